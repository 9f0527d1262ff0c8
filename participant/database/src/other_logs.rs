//! Tells the coordinator what the database remembers of other logs, one of which may be lost (A23). It decides nothing.

use std::collections::BTreeMap;

use covenant_agent::xa::{MAX_DURATION_MS, XaId};
use covenant_codec::ids;
use covenant_proto::v1::OtherLog;
use covenant_rules::{Floor, Lineage, UnixMillis};

use crate::Error;
use crate::connection::Connection;
use crate::coordinator::Coordinator;
use crate::prepared::Prepared;
use crate::tables::Tables;

/// The limits of one report.
const MAX_LOGS: usize = 16;
const MAX_BRANCHES: usize = 20_000;

/// Reads the marks of the most recent other logs.
async fn marks(connection: &mut Connection, tables: Tables) -> Result<Vec<OtherLog>, Error> {
    let (prefix, tag, clock, own) = (connection.prefix(), tables.tag, tables.clock_tag(), tables.log.0);
    let read = format!(
        "SELECT m.log, m.low_counter, m.low_seq, m.promised_counter, coalesce(c.log_position, 0) \
         FROM {prefix}mark m LEFT JOIN {prefix}mark c ON c.tag = '{clock}' AND c.log = m.log \
         WHERE m.tag = '{tag}' AND m.log <> '{own:032x}' ORDER BY 5 DESC, 1 LIMIT {MAX_LOGS}"
    );
    let log = |row: &Vec<String>| {
        let [counter, seq, promised, stored] = [1, 2, 3, 4].map(|at| row[at].parse::<u64>().ok());
        let (counter, seq) = (counter?, seq?);
        Some(OtherLog {
            log: Some(ids::lineage(Lineage(u128::from_str_radix(&row[0], 16).ok()?))),
            low_water: Some(ids::floor(Floor { counter, seq })),
            stored: stored.filter(|time| *time > 0).map(covenant_client::to_timestamp),
            has_commits: promised? > 0,
            ..OtherLog::default()
        })
    };
    Ok(connection.rows(&read).await?.iter().filter_map(log).collect())
}

/// Reports the marks with the branches, and returns the marks.
pub(crate) async fn report(
    connection: &mut Connection,
    coordinator: &Coordinator,
    tables: Tables,
    (now, is_first): (UnixMillis, bool),
) -> Result<Vec<OtherLog>, Error> {
    let marks = marks(connection, tables).await?;
    if marks.is_empty() {
        // The database may be an empty one, or a copy from before a log that is lost.
        return coordinator
            .report_other_logs(Vec::new(), is_first)
            .await
            .map(|()| marks);
    }
    // The proofs are read last, because another session may be committing a branch now.
    let prepared = connection
        .all_prepared()
        .await?
        .into_iter()
        .filter_map(|one| match one {
            Prepared::Branch(id) if id.tag == tables.tag => Some((id.branch, false)),
            Prepared::Branch(_) | Prepared::Other(_) => None,
        });
    let proven = tables
        .overdue_proofs(connection, 0..now + 2 * MAX_DURATION_MS)
        .await?;
    let mut logs = marks.clone();
    let places = marks.iter().enumerate();
    let places = BTreeMap::from_iter(places.filter_map(|(at, one)| Some((ids::from_lineage(one.log?), at))));
    let all = prepared.chain(proven.into_iter().map(|branch| (branch, true)));
    for (branch, is_proven) in all
        .filter(|(one, _)| places.contains_key(&one.log))
        .take(MAX_BRANCHES)
    {
        let (log, tag) = (&mut logs[places[&branch.log]], tables.tag);
        let list = if is_proven {
            &mut log.proven
        } else {
            &mut log.prepared
        };
        list.push(XaId { branch, tag }.to_string());
    }
    coordinator.report_other_logs(logs, is_first).await?;
    Ok(marks)
}

/// Reports the marks if they have changed, which shows that their log is not lost.
pub(crate) async fn report_changes(
    connection: &mut Connection,
    coordinator: &Coordinator,
    tables: Tables,
    reported: &[OtherLog],
) -> Result<(), Error> {
    if !reported.is_empty() {
        let marks = marks(connection, tables).await?;
        if marks != reported {
            // The next thorough sweep tries again.
            drop(coordinator.report_other_logs(marks, false).await);
        }
    }
    Ok(())
}
