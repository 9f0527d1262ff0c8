//! Says whether an agent may be stopped for good without leaving a branch behind.
//!
//! A database that does not answer may have prepared branches, so only an operator can give that one up.

use covenant_agent::xa::Tag;

use crate::activity::Activity;
use crate::coordinator::{Coordinator, Log};
use crate::prepared::Prepared;
use crate::{Database, Error, State};

pub(crate) async fn obstacle(
    (state, is_in_cluster): (&State, bool),
    (database, coordinator): (&Database, &Coordinator),
    activity: &Activity,
) -> Option<String> {
    let log = coordinator.log().await;
    // The owner's agent, or another process, has the name. This one may still have to take over.
    let found = if *state == State::Standby || is_in_cluster && *state == State::Waiting && log.is_err() {
        Ok(prepared(database, coordinator, log.ok().as_ref())
            .await
            .ok()
            .flatten())
    } else {
        async { unfinished(database, coordinator, &log?).await }.await
    };
    // An application may be about to prepare its next branch.
    let is_used = *state == State::Joined && !activity.is_idle();
    let found = found.unwrap_or_else(|error| Some(error.to_string()));
    found.or_else(|| is_used.then(|| "it was in use during the last seconds".to_owned()))
}

async fn unfinished(
    database: &Database,
    coordinator: &Coordinator,
    log: &Log,
) -> Result<Option<String>, Error> {
    if let count @ 1.. = coordinator.unfinished().await?.len() {
        return Ok(Some(format!("it has unfinished commits ({count})")));
    }
    Ok(match prepared(database, coordinator, Some(log)).await {
        Ok(found) => found,
        Err(_) if coordinator.holder().await?.identity.is_none() => None,
        Err(error) => Some(format!(
            "it may have prepared branches, and cannot be asked ({error}). If it is gone for good, run `covenant participant \
             retire {}`",
            coordinator.name
        )),
    })
}

/// Without the log, the branches of every log count.
async fn prepared(
    database: &Database,
    coordinator: &Coordinator,
    log: Option<&Log>,
) -> Result<Option<String>, Error> {
    let (all, tag) = (
        database.connect().await?.all_prepared().await?,
        Tag::of(coordinator.name.as_str()),
    );
    let is_ours = |of| log.is_none_or(|log| of == log.lineage || log.former.contains(&of));
    let is_own =
        |one: &&Prepared| matches!(one, Prepared::Branch(id) if id.tag == tag && is_ours(id.branch.log));
    let count = all.iter().filter(is_own).count();
    Ok((count > 0).then(|| format!("it has prepared branches ({count})")))
}
