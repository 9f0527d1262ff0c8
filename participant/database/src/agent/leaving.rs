//! Says whether an agent may be stopped for good without leaving a branch behind.
//!
//! A database that does not answer may have prepared branches, so only an operator can give that one up.

use crate::agent::context::Context;
use crate::agent::coordinator::Log;
use crate::servers::prepared::Prepared;
use crate::{Error, State};

/// Why the agent must go on running, if it must.
pub(crate) async fn obstacle(agent: &Context, state: &State, is_in_cluster: bool) -> Option<String> {
    let log = agent.coordinator.log().await;
    // The owner's agent, or another process, has the name. This one may still have to take over.
    let found = if *state == State::Standby || is_in_cluster && *state == State::Waiting && log.is_err() {
        Ok(prepared(agent, log.ok().as_ref()).await.ok().flatten())
    } else {
        async { unfinished(agent, &log?).await }.await
    };
    // An application may be about to prepare its next branch.
    let is_used = *state == State::Joined && !agent.activity.is_idle();
    let found = found.unwrap_or_else(|error| Some(error.to_string()));
    found.or_else(|| is_used.then(|| "it was in use during the last seconds".to_owned()))
}

/// Describes the commits or the prepared branches that still need the agent, if there are any.
async fn unfinished(agent: &Context, log: &Log) -> Result<Option<String>, Error> {
    let coordinator = &agent.coordinator;
    if let count @ 1.. = coordinator.unfinished().await? {
        return Ok(Some(format!("it has unfinished commits ({count})")));
    }
    Ok(match prepared(agent, Some(log)).await {
        Ok(found) => found,
        Err(_) if coordinator.holder().await?.identity.is_none() => None,
        Err(error) => Some(format!(
            "it may have prepared branches, and cannot be asked ({error}). If it is gone for good, run `covenant participant \
             retire {}`",
            coordinator.name
        )),
    })
}

/// Describes the agent's prepared branches, if it has any. Without the log, the branches of every log count.
async fn prepared(agent: &Context, log: Option<&Log>) -> Result<Option<String>, Error> {
    let (all, tag) = (agent.database.connect().await?.all_prepared().await?, agent.tag);
    let is_ours = |of| log.is_none_or(|log| of == log.lineage || log.former.contains(&of));
    let own = Prepared::with_tag(&all, tag).filter(|id| is_ours(id.branch.log));
    let count = own.count();
    Ok((count > 0).then(|| format!("it has prepared branches ({count})")))
}
