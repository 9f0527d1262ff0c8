//! Tells the coordinator what the database remembers of other logs, one of which may be lost (A23). It decides nothing.
//!
//! For each log, the agent's row has *marks* that say how far the database has come in it. A committed branch has left
//! a *proof* row, unless the agent has deleted that.

use std::collections::BTreeMap;

use covenant_agent::xa::{MAX_DURATION_MS, XaId};
use covenant_codec::ids;
use covenant_losses::{MAX_OTHER_BRANCHES, MAX_OTHER_LOGS, partners};
use covenant_proto::v1::{LogEvidence, OtherLog};
use covenant_rules::{Floor, Lineage, UnixMillis};

use crate::agent::context::Context;
use crate::servers::connection::Connection;
use crate::servers::prepared::Prepared;
use crate::stored::tables::Tables;
use crate::{Database, Error};

pub(crate) struct OtherLogs {
    pub(crate) logs: Vec<OtherLog>,
    /// For each log, in their order: the databases with which this one has shared its commits, and whether it is
    /// *closed*, that is, replaced with all its losses settled.
    pub(crate) evidence: Vec<LogEvidence>,
}

impl Database {
    /// The logs that this database has worked with under any name, except those that it is known to be shared with. It
    /// changes nothing.
    ///
    /// # Errors
    /// Why an agent could not work.
    pub async fn earlier_logs(&self) -> Result<Vec<Lineage>, Error> {
        let Some(mut connection) = self.open(None).await? else {
            return Ok(Vec::new());
        };
        // An agent's tag has hex digits, and those of the other rows begin with a later letter.
        let prefix = connection.prefix();
        let read = format!("SELECT DISTINCT log FROM {prefix}mark WHERE substr(tag, 1, 1) < 'g' ORDER BY 1");
        let rows = connection.rows(&read).await?.concat();
        connection.close().await;
        let logs = rows.iter().filter_map(|log| u128::from_str_radix(log, 16).ok());
        Ok(logs
            .map(Lineage)
            .filter(|log| !self.shared_logs.contains(log))
            .collect())
    }
}

/// Reads the marks of the most recent other logs. A second row has the time of each, in the column `log_position`.
async fn marks(connection: &mut Connection, database: &Database, tables: Tables) -> Result<OtherLogs, Error> {
    let (prefix, tag, clock, own) = (connection.prefix(), tables.tag, tables.clock_tag(), tables.log.0);
    let read = format!(
        "SELECT m.log, m.low_counter, m.low_seq, m.promised_counter, coalesce(c.log_position, 0) \
         FROM {prefix}mark m LEFT JOIN {prefix}mark c ON c.tag = '{clock}' AND c.log = m.log \
         WHERE m.tag = '{tag}' AND m.log <> '{own:032x}' ORDER BY 5 DESC, 1 LIMIT {MAX_OTHER_LOGS}"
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
    let logs = Vec::from_iter(connection.rows(&read).await?.iter().filter_map(log));
    let mut evidence = Vec::new();
    for one in &logs {
        let log = ids::from_lineage(one.log.unwrap_or_default());
        let found = Tables { log, ..tables }.evidence(connection).await?;
        let since = found
            .coverage
            .since(ids::from_floor(one.low_water.unwrap_or_default()));
        evidence.push(LogEvidence {
            partners_since: since.map(ids::floor),
            partners: partners::write(&found.partners),
            closed: found.closed_at == Some(stored(one)),
            shared: database.shared_logs.contains(&log),
        });
    }
    Ok(OtherLogs { logs, evidence })
}

/// When the log's marks were last stored, or 0.
fn stored(log: &OtherLog) -> UnixMillis {
    log.stored
        .as_ref()
        .and_then(covenant_client::from_timestamp)
        .unwrap_or_default()
}

/// Reads the marks of the most recent other logs, with their prepared branches and their proofs.
pub(crate) async fn read(
    connection: &mut Connection,
    database: &Database,
    tables: Tables,
    now: UnixMillis,
) -> Result<OtherLogs, Error> {
    let OtherLogs { mut logs, evidence } = marks(connection, database, tables).await?;
    if logs.is_empty() {
        return Ok(OtherLogs { logs, evidence });
    }
    // The proofs are read last, because another session may be committing a branch now.
    let prepared = connection.all_prepared().await?;
    let prepared = Prepared::with_tag(&prepared, tables.tag).map(|id| (id.branch.clone(), false));
    let proven = tables
        .overdue_proofs(connection, 0..now + 2 * MAX_DURATION_MS)
        .await?;
    let places = logs.iter().enumerate();
    let places = BTreeMap::from_iter(places.filter_map(|(at, one)| Some((ids::from_lineage(one.log?), at))));
    let all = prepared.chain(proven.into_iter().map(|branch| (branch, true)));
    for (branch, is_proven) in all
        .filter(|(one, _)| places.contains_key(&one.log))
        .take(MAX_OTHER_BRANCHES)
    {
        let (log, tag) = (&mut logs[places[&branch.log]], tables.tag);
        let list = if is_proven {
            &mut log.proven
        } else {
            &mut log.prepared
        };
        list.push(XaId { branch, tag }.to_string());
    }
    Ok(OtherLogs { logs, evidence })
}

/// Reports the other logs' marks again, because a change shows that their log is not lost. Returns the logs that may be
/// stored as closed now, each with the time of its marks.
pub(crate) async fn report_again(
    connection: &mut Connection,
    agent: &Context,
    tables: Tables,
) -> Result<Vec<(Lineage, UnixMillis)>, Error> {
    let OtherLogs { logs, evidence } = marks(connection, &agent.database, tables).await?;
    let open = logs.iter().zip(&evidence).filter(|(_, more)| !more.closed);
    let mut open =
        Vec::from_iter(open.filter_map(|(one, _)| Some((ids::from_lineage(one.log?), stored(one)))));
    // The next thorough sweep tries again.
    let (is_first, is_superseded) = (false, false);
    let closed = agent
        .coordinator
        .compare_logs(tables.log, logs, evidence, is_first, is_superseded);
    let closed = closed.await.unwrap_or_default().closed;
    open.retain(|(log, _)| closed.contains(&ids::lineage(*log)));
    Ok(open)
}
