//! Finishes decided branches while the agent cannot use its tables, or is not admitted (A19).
//!
//! A dump or a migration may hold those tables and wait for a prepared branch. Listing and finishing branches needs no table,
//! and a decision does not change. The next session reads the proofs and acknowledges.

use covenant_agent::Overdue;

use crate::Error;
use crate::agent::context::Context;
use crate::servers::prepared::Prepared;

/// Commits or rolls back each prepared branch of the current log that is decided. An overdue one is aborted first.
pub(crate) async fn finish_decided(agent: &Context) -> Result<(), Error> {
    let (log, tag) = (agent.coordinator.log().await?, agent.tag);
    let mut connection = agent.database.connect().await?;
    for prepared in connection.all_prepared().await? {
        let Prepared::Branch(id) = prepared else { continue };
        if id.tag != tag || id.branch.log != log.lineage {
            continue;
        }
        let is_overdue = Overdue::at_first_sight(&id.branch, log.now);
        let decision = match agent.coordinator.judge(&id, is_overdue).await {
            Ok(verdict) => verdict.decision(),
            Err(Error::Refused(..)) => None,
            Err(error) => return Err(error),
        };
        let Some(decision) = decision else { continue };
        match agent.triggers.finish(&mut connection, decision, &id).await {
            // The branch that the lock's holder waits for may be a later one.
            Ok(_) | Err(Error::Statement(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
