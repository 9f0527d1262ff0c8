//! Says whether an agent may be stopped for good without leaving a branch behind.
//!
//! A database that does not answer may have prepared branches, so only an operator can give that one up.

use covenant_agent::xa::Tag;

use crate::activity::Activity;
use crate::coordinator::Coordinator;
use crate::prepared::Prepared;
use crate::{Database, Error, State};

pub(crate) async fn obstacle(
    state: &State,
    (database, coordinator): (&Database, &Coordinator),
    activity: &Activity,
) -> Option<String> {
    // The owner's agent, or another process, has the name.
    let is_on_standby =
        *state == State::Waiting && coordinator.is_local() && coordinator.log().await.is_err();
    if *state == State::Standby || is_on_standby {
        return None;
    }
    let found = unfinished(database, coordinator).await;
    // An application may be about to prepare its next branch.
    let is_used = *state == State::Joined && !activity.is_idle();
    let found = found.unwrap_or_else(|error| Some(error.to_string()));
    found.or_else(|| is_used.then(|| "it was in use during the last seconds".to_owned()))
}

async fn unfinished(database: &Database, coordinator: &Coordinator) -> Result<Option<String>, Error> {
    let (name, log) = (&coordinator.name, coordinator.log().await?);
    if let count @ 1.. = coordinator.unfinished().await?.len() {
        return Ok(Some(format!("it has unfinished commits ({count})")));
    }
    let listed = async { database.connect().await?.all_prepared().await };
    let prepared = match listed.await {
        Ok(prepared) => prepared,
        Err(_) if coordinator.holder().await?.identity.is_none() => Vec::new(),
        Err(error) => {
            return Ok(Some(format!(
                "it may have prepared branches, and cannot be asked ({error}). If it is gone for good, run `covenant \
                 participant retire {name}`"
            )));
        }
    };
    let tag = Tag::of(name.as_str());
    let is_ours = |of| of == log.lineage || log.former.contains(&of);
    let is_own =
        |one: &&Prepared| matches!(one, Prepared::Branch(id) if id.tag == tag && is_ours(id.branch.log));
    let count = prepared.iter().filter(is_own).count();
    Ok((count > 0).then(|| format!("it has prepared branches ({count})")))
}
