//! Prepares a log that was restored together with its databases, from one moment (N9).
//!
//! It lacks nothing that those databases have, so it is not SUSPECT. Whatever else it knows may have gone on since, and
//! nothing is presumed about that.

use std::collections::{BTreeMap, BTreeSet};

use covenant_journal::Opened;
use covenant_rules::coordinator::{Cleared, DurableState};
use covenant_rules::{Floor, Limits, Lineage, Name, Operator, Record};

use super::restore::Restored;
use crate::Error;
use crate::clock::unix_millis;

/// What a site's restore has made of its log, and what the log knows outside the site.
#[derive(Debug)]
#[non_exhaustive]
pub struct Site {
    /// The log's lineage in the backup.
    pub former: Lineage,
    /// Its new lineage.
    pub lineage: Lineage,
    /// For each database, a mark just above its last commit.
    pub marks: BTreeMap<Name, Floor>,
    /// The participants other than the databases.
    pub participants: Vec<Name>,
    /// The XA resources.
    pub resources: Vec<Name>,
    /// The services whose barriers are not in the databases.
    pub services: Vec<String>,
    /// The HTTP services of open sagas.
    pub http_services: BTreeSet<String>,
    /// The consumers of the feed.
    pub consumers: Vec<String>,
    /// How many open sagas have steps outside the databases. They wait for an operator (G11).
    pub halted_sagas: usize,
}

/// As [`crate::renew_lineage`], for a log whose databases are restored from the same hold. `databases` has their new
/// identities, and `barriers` the ids of the services' barriers in them.
///
/// # Errors
/// The errors that starting on a corrupt log would give.
pub async fn renew_site(
    opened: Opened,
    databases: &BTreeMap<Name, Lineage>,
    barriers: &[String],
    by: Operator,
) -> Result<Site, Error> {
    let (mut log, now) = (Restored::read(opened)?, unix_millis());
    let marks = finish_commits(&mut log, databases);
    let (mut participants, mut resources) = (Vec::new(), Vec::new());
    for (name, holder) in &mut log.durable.participants {
        match (databases.get(name), holder.lineage) {
            (Some(identity), _) => holder.lineage = *identity,
            (None, Lineage::NOBODY) => {}
            (None, Lineage::RESOURCE) => resources.push(name.clone()),
            (None, _) => participants.push(name.clone()),
        }
    }
    let (inside, outside): (BTreeMap<_, _>, _) =
        (log.reader.sagas.barriers.clone().into_iter()).partition(|(_, id)| barriers.contains(id));
    let replay = log.reader.sagas.replay.get_or_insert_default();
    let (halted_sagas, http_services) = replay.halt_outside(now, |service| inside.contains_key(service));
    log.durable.cleared = Some(Cleared {
        position: DurableState::NOTHING_LOST,
        // R3: an id from before the restore may have run at the original. Later ones run at once.
        at: now.saturating_sub(Limits::DEFAULT.max_created_ahead_ms),
        start: log.durable.starts.last().map_or(0, |start| start.counter) + 1,
        by,
    });
    let consumers = log.reader.feed.consumers.names().cloned().collect();
    let (former, lineage) = log.write().await?;
    let services = outside.into_keys().collect();
    Ok(Site {
        former,
        lineage,
        marks,
        participants,
        resources,
        services,
        http_services,
        consumers,
        halted_sagas,
    })
}

/// The databases had every commit (N3), but the log may lack its END. Returns their marks.
fn finish_commits(log: &mut Restored, databases: &BTreeMap<Name, Lineage>) -> BTreeMap<Name, Floor> {
    let acknowledged = |name: &Name| {
        log.durable
            .participants
            .get(name)
            .map(|one| one.acknowledged.of(one.lineage))
    };
    let names = databases.keys();
    let mut marks =
        BTreeMap::from_iter(names.map(|name| (name.clone(), acknowledged(name).unwrap_or_default())));
    for xid in Vec::from_iter(log.durable.open.iter().map(|(xid, _)| xid)) {
        let Some(open) = log.durable.open.get_mut(&xid).filter(|open| !open.ended) else {
            continue;
        };
        let voters = open.outcome.yes_voters().map(|(name, _)| name.clone());
        let (inside, outside): (Vec<_>, Vec<_>) = voters.partition(|name| databases.contains_key(name));
        for (_, mark) in marks
            .iter_mut()
            .filter(|(name, _)| inside.contains(name) && log.durable.lineage == Some(xid.lineage))
        {
            *mark = Floor::above(xid).max(*mark);
        }
        match outside.is_empty() {
            true => log.apply(Record::End(xid)),
            false => open.resolved.extend(inside),
        }
    }
    marks
}
