//! Reads who waits for whom in a PostgreSQL database, and cancels one waiting statement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use covenant_participant::waits::{LockOwner, LockWait, MAX_WAITS};

use crate::sharers::sharers;
use crate::sql::query;
use crate::{Connection, Error};

/// A statement that has run for less than this is not reported. Most waits for a busy row end sooner.
pub const MIN_WAIT_MS: u64 = 20;

/// The `application_name` of a quiet point's session. It soon gives up a wait, so a cycle through it needs no victim.
pub const QUIET_POINT: &str = "covenant quiet point";

/// One row for each waiter and blocker. While nobody waits, it runs only its last condition, which reads no locks. With 500
/// sessions on the server, `pg_stat_activity` takes three times as long.
const WAITERS: &str = "
    SELECT w.pid, w.application_name, (extract(epoch FROM w.query_start) * 1000000)::int8,
        (extract(epoch FROM clock_timestamp() - w.query_start) * 1000)::int8,
        pg_has_role(w.usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE'), blocker, b.application_name
    FROM (SELECT * FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock' AND usesysid IS NOT NULL
            AND query_start < clock_timestamp() - $1::int8 * interval '1 ms' AND application_name <> $3
            ORDER BY query_start LIMIT $2) w
        CROSS JOIN LATERAL unnest(pg_blocking_pids(w.pid)) AS blocker LEFT JOIN pg_stat_activity b ON b.pid = blocker
    WHERE EXISTS (SELECT FROM pg_stat_get_backend_idset() id WHERE CASE
        WHEN pg_stat_get_backend_dbid(id) = (SELECT oid FROM pg_database WHERE datname = current_database())
        THEN pg_stat_get_backend_wait_event_type(id) = 'Lock' END)
    ORDER BY 3, 1, 6";

/// The table of each wait, and the prepared transactions that block it, which `pg_blocking_pids` gives only as 0. A session
/// that waits for a row waits for the transaction that changed it, and meanwhile holds a lock on the tuple. The arithmetic is
/// PostgreSQL's table of conflicting lock modes.
const LOCKS: &str = "
    WITH l AS MATERIALIZED (
        SELECT pid, granted, locktype, relation, transactionid, virtualtransaction,
            (locktype, database, relation, page, tuple, virtualxid, transactionid, classid, objid, objsubid)::text AS tag,
            array_position(ARRAY['AccessShareLock', 'RowShareLock', 'RowExclusiveLock', 'ShareUpdateExclusiveLock', 'ShareLock',
                'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'], mode) AS mode
        FROM pg_locks WHERE mode <> 'SIReadLock' AND (NOT granted OR pid IS NULL OR locktype = 'tuple'))
    SELECT DISTINCT w.pid, coalesce(w.relation, t.relation)::regclass::text, p.gid, w.locktype = 'tuple'
    FROM l w LEFT JOIN l t ON t.pid = w.pid AND t.granted
        LEFT JOIN (l h JOIN l own ON own.virtualtransaction = h.virtualtransaction AND own.pid IS NULL
            JOIN pg_prepared_xacts p ON p.transaction = own.transactionid)
        ON h.pid IS NULL AND h.tag = w.tag AND h.mode + w.mode >= 9 - (least(h.mode, w.mode) >= 3)::int AND (h.mode, w.mode) <> (5, 5)
    WHERE NOT w.granted ORDER BY 1, 3";

/// The check and the signal are one statement, so the session has no time to begin much else between them.
const CANCEL: &str = "
    SELECT pg_cancel_backend(pid) FROM pg_stat_activity
    WHERE pid = $1 AND (extract(epoch FROM query_start) * 1000000)::int8 = $2 AND wait_event_type = 'Lock'";

/// Who holds a lock or waits for one.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// A session, with its process id and its `application_name`.
    Session(i32, &'a str),
    /// A prepared transaction, with its `gid`.
    Prepared(&'a str),
}

/// Lists the waits in the connection's database, the longest first. For a holder that works for a transaction of Covenant,
/// `transaction` gives the id, and whether it is another coordinator's.
///
/// # Errors
/// If a query fails.
pub async fn waits(
    connection: &Connection,
    transaction: impl Fn(Holder<'_>) -> Option<(String, bool)>,
) -> Result<Vec<LockWait>, Error> {
    let limits = (MIN_WAIT_MS.cast_signed(), MAX_WAITS as i64);
    let edges = query(connection, WAITERS, &[&limits.0, &limits.1, &QUIET_POINT]).await?;
    if edges.is_empty() {
        return Ok(Vec::new());
    }
    let (mut waits, mut places) = (Vec::<LockWait>::new(), BTreeMap::new());
    let locks = query(connection, LOCKS, &[]).await?;
    let owner = |holder: Holder<'_>| {
        let (transaction_id, foreign) = transaction(holder).unwrap_or((String::new(), true));
        let session = match holder {
            Holder::Session(pid, _) => format!("pid {pid}"),
            Holder::Prepared(gid) if transaction_id.is_empty() => format!("prepared transaction {gid}"),
            Holder::Prepared(_) => String::new(),
        };
        LockOwner {
            transaction_id,
            session,
            prepared: matches!(holder, Holder::Prepared(_)),
            foreign,
            in_doubt: false,
        }
    };
    for row in &edges {
        let session = |pid, name| Holder::Session(row.get(pid), row.get::<_, Option<_>>(name).unwrap_or(""));
        let pid: i32 = row.get(0);
        let place = *places.entry(pid).or_insert_with(|| {
            let waited = Duration::from_millis(row.get::<_, i64>(3).try_into().unwrap_or(0));
            waits.push(LockWait {
                id: format!("{pid} {}", row.get::<_, i64>(2)),
                waiter: Some(owner(session(0, 1))),
                waited: waited.try_into().ok(),
                cancellable: row.get(4),
                ..LockWait::default()
            });
            waits.len() - 1
        });
        // The workers of a parallel query appear under their leader's pid, several times.
        let blocker = (![0, pid].contains(&row.get(5))).then(|| owner(session(5, 6)));
        let blockers = &mut waits[place].blockers;
        blockers.extend(blocker.filter(|one| blockers.last() != Some(one)));
    }
    for row in &locks {
        if let Some(wait) = places.get(&row.get(0)).map(|place| &mut waits[*place]) {
            wait.table = row.get::<_, Option<_>>(1).unwrap_or_default();
            if let Some(gid) = row.get(2) {
                wait.blockers.insert(0, owner(Holder::Prepared(gid)));
            }
        }
    }
    let mut longest_first = Vec::from_iter(places.keys().copied());
    longest_first.sort_by_key(|pid| places[pid]);
    for sharer in sharers(connection, &longest_first).await? {
        let name = &sharer.name;
        let blocker = owner(
            sharer
                .pid
                .map_or(Holder::Prepared(name), |pid| Holder::Session(pid, name)),
        );
        let blockers = &mut waits[places[&sharer.waiter]].blockers;
        blockers.extend((!blockers.contains(&blocker)).then_some(blocker));
    }
    let queued = locks.iter().filter(|row| row.get(3));
    let queued = queued.filter_map(|row| places.get(&row.get(0)).copied());
    pass_on_blockers(&mut waits, &queued.collect());
    waits.retain(|wait| !wait.blockers.is_empty());
    Ok(waits)
}

/// Only the first in a row's queue is shown as waiting for the row's holder. The others wait for that holder too, and without
/// those edges a cycle through one of them would make everybody before it a victim.
fn pass_on_blockers(waits: &mut [LockWait], queued: &BTreeSet<usize>) {
    let first = waits
        .iter()
        .enumerate()
        .filter(|(place, _)| !queued.contains(place));
    let first = first.filter_map(|(_, wait)| Some((wait.waiter.clone()?.session, wait.blockers.clone())));
    let first = BTreeMap::from_iter(first);
    for &place in queued {
        let blockers = &mut waits[place].blockers;
        let holders = blockers
            .iter()
            .filter_map(|one| first.get(&one.session))
            .flatten();
        let holders = Vec::from_iter(holders.filter(|one| !blockers.contains(one)).cloned());
        blockers.splice(..0, holders);
    }
}

/// The process id of the session whose wait has this id.
#[must_use]
pub fn pid(wait: &str) -> Option<i32> {
    wait.split_once(' ')?.0.parse().ok()
}

/// Cancels the statement of this wait, if it is still waiting. It then fails with SQLSTATE 57014. Returns whether it was.
///
/// # Errors
/// If the role may not cancel it, or the query fails.
pub async fn cancel(connection: &Connection, wait: &str) -> Result<bool, Error> {
    let began = wait
        .split_once(' ')
        .and_then(|(_, began)| began.parse::<i64>().ok());
    Ok(!query(connection, CANCEL, &[&pid(wait), &began]).await?.is_empty())
}
