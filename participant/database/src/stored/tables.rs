//! Reads and writes the agent's tables, in SQL that all servers understand.
//!
//! A branch commits a *proof* row with its work. The agent has a row of *marks* for each coordinator's log, which only
//! the *incarnation*, or start, that it names may raise. Only numbers and hex digits are put into a statement: the rows
//! have the agent's *tag*, a hash of its name.

use std::ops::Range;

use covenant_agent::progress::{Coverage, Row, Write};
use covenant_agent::xa::{Tag, XaId};
use covenant_agent::{BranchId, Marks};
use covenant_rules::{Floor, Incarnation, Lineage, UnixMillis};

use crate::Error;
use crate::servers::connection::Connection;
use crate::servers::reads::{Finished, Listed, Proofs, RowKey, START, marks};
use crate::stored::chain;

/// The most overdue proofs that one sweep reads, newest first.
pub(crate) const MAX_SCANNED_PROOFS: usize = 100_000;

/// The rows of one agent for one coordinator log.
#[derive(Clone, Copy)]
pub(crate) struct Tables {
    pub(crate) tag: Tag,
    pub(crate) log: Lineage,
}

/// Reads the [`START`] columns. `prefix` is for the error's message.
pub(crate) fn read_row(row: &[String], prefix: &str) -> Result<Row, Error> {
    let numbers = Vec::from_iter(row.iter().filter_map(|value| value.parse::<u64>().ok()));
    let Ok([counter, bits, position, stored @ ..]) = <[u64; 7]>::try_from(numbers) else {
        return Err(Error::Stored(format!(
            "the table {prefix}mark has the invalid row {row:?}; restore it from a backup"
        )));
    };
    Ok(Row {
        incarnation: Incarnation { counter, bits },
        position,
        marks: marks(stored),
    })
}

/// The words that make an insertion of marks update the row if it exists.
pub(crate) fn or_else(connection: &Connection) -> &'static str {
    connection.either("ON CONFLICT (tag, log) DO UPDATE SET", "ON DUPLICATE KEY UPDATE")
}

/// Reads the server's name and the database's identity.
pub(crate) async fn describe(connection: &mut Connection) -> Result<(String, Lineage), Error> {
    if let [row] = &connection.describe().await?[..]
        && let Ok(identity) = u128::from_str_radix(&row[1], 16)
    {
        return Ok((row[0].clone(), Lineage(identity)));
    }
    let prefix = connection.prefix();
    Err(Error::Stored(format!(
        "the table {prefix}identity must have exactly one valid row; restore it from a backup"
    )))
}

/// The tag of an agent's row for stamps.
pub(crate) fn stamp_tag(agent: Tag) -> String {
    format!("s{:.11}", agent.to_string())
}

/// When any agent last stored its marks, by its coordinator's clock. It is 0 if none has.
pub(crate) async fn last_stored(connection: &mut Connection) -> Result<UnixMillis, Error> {
    latest_time(connection, "t%").await
}

/// The latest time in the rows whose tag is like this pattern.
pub(crate) async fn latest_time(connection: &mut Connection, tags: &str) -> Result<UnixMillis, Error> {
    let prefix = connection.prefix();
    let read = format!("SELECT coalesce(max(log_position), 0) FROM {prefix}mark WHERE tag LIKE '{tags}'");
    read_time(connection, &read).await
}

/// Runs a query that gives one time, in milliseconds.
pub(crate) async fn read_time(connection: &mut Connection, query: &str) -> Result<UnixMillis, Error> {
    let text = connection.rows(query).await?.concat().concat();
    (text.parse()).map_err(|_| Error::Statement(format!("{text:?} is no time")))
}

impl Tables {
    pub(crate) fn ids(self, branches: &[BranchId]) -> Vec<XaId> {
        let id = |branch: &BranchId| XaId {
            branch: branch.clone(),
            tag: self.tag,
        };
        branches.iter().map(id).collect()
    }

    fn key(self) -> String {
        format!("tag = '{}' AND log = '{:032x}'", self.tag, self.log.0)
    }

    pub(crate) fn row_key(self) -> RowKey {
        RowKey {
            tag: self.tag.to_string(),
            log: format!("{:032x}", self.log.0),
        }
    }

    /// The tag of a second row, whose `log_position` is the time when the marks were last stored, and whose two marks
    /// are the [`Coverage`]. A new column would keep older agents out, and an older dump would not replace a new table.
    pub(crate) fn clock_tag(self) -> String {
        format!("t{:.11}", self.tag.to_string())
    }

    /// Reads the agent's row, if it has one for this log.
    pub(crate) async fn start(self, connection: &mut Connection) -> Result<Option<Row>, Error> {
        let (prefix, key) = (connection.prefix(), self.key());
        let rows = connection
            .rows(&format!("SELECT {START} FROM {prefix}mark WHERE {key}"))
            .await?;
        rows.first().map(|row| read_row(row, prefix)).transpose()
    }

    /// Reads the row, and finds these branches among the prepared transactions.
    pub(crate) async fn look(
        self,
        connection: &mut Connection,
        branches: &[BranchId],
    ) -> Result<(Option<Row>, Listed), Error> {
        let (row, listed) = connection.look(&self.row_key(), &self.ids(branches)).await?;
        let start = row.map(|row| read_row(&row, connection.prefix()));
        Ok((start.transpose()?, listed))
    }

    /// Reads the row, and fails unless it has this incarnation.
    pub(crate) async fn own_start(self, connection: &mut Connection, own: Incarnation) -> Result<Row, Error> {
        let start = self.start(connection).await?;
        start
            .filter(|start| start.incarnation == own)
            .ok_or(Error::Replaced)
    }

    /// Stores a new incarnation in place of that of `last`. If another agent does the same, only one of them is stored,
    /// so the caller must read the row again.
    pub(crate) async fn raise_incarnation(
        self,
        connection: &mut Connection,
        last: Option<Row>,
        counter: u64,
    ) -> Result<Incarnation, Error> {
        // The columns are signed.
        let bits = getrandom::u64()
            .map_err(|why| Error::Unavailable(format!("there are no random numbers: {why}")))?
            >> 1;
        let before = last.map_or(0, |last| last.incarnation.counter);
        let prefix = connection.prefix();
        let raise = match last {
            Some(_) => format!(
                "UPDATE {prefix}mark SET incarnation = {counter}, bits = {bits} WHERE {} AND incarnation = {before}",
                self.key()
            ),
            None => format!(
                "INSERT INTO {prefix}mark (tag, log, incarnation, bits) VALUES ('{}', '{:032x}', {counter}, {bits})",
                self.tag, self.log.0
            ),
        };
        let raised = connection.rows(&raise).await;
        // The key of the first row may be another agent's by now.
        if last.is_some() || self.start(connection).await?.is_none() {
            raised?;
        }
        Ok(Incarnation { counter, bits })
    }

    /// Raises the mark that lies above every acknowledged attempt. It fails if a later start has replaced this one.
    pub(crate) async fn promise(
        self,
        connection: &mut Connection,
        own: Incarnation,
        Floor { counter, seq }: Floor,
    ) -> Result<(), Error> {
        let (prefix, key) = (connection.prefix(), self.key());
        let raise = format!(
            "UPDATE {prefix}mark SET promised_counter = {counter}, promised_seq = {seq} \
             WHERE {key} AND (promised_counter, promised_seq) < ({counter}, {seq}) AND incarnation = {} AND bits = {}",
            own.counter, own.bits
        );
        connection.rows(&raise).await?;
        self.own_start(connection, own).await.map(drop)
    }

    pub(crate) async fn wait_for_standbys(self, connection: &mut Connection) -> Result<(), Error> {
        connection.wait_for_standbys(&self.row_key()).await
    }

    /// Keeps the row and its table as they are, until the open transaction ends.
    pub(crate) async fn lock(self, connection: &mut Connection) -> Result<(), Error> {
        let mut lock = format!(
            "SELECT 1 FROM {}mark WHERE {} FOR UPDATE",
            connection.prefix(),
            self.key()
        );
        if let Connection::Postgres(_) = connection {
            // The server might end a deadlock with a restore by cancelling the restore. A dump locks the proofs before the
            // marks, so this does too. For any other order, it gives up before the server's default second has passed.
            lock = format!(
                "SELECT FROM covenant_agent.proof WHERE false; {lock}; SELECT set_config('lock_timeout', '500', true)"
            );
        }
        connection.rows(&lock).await.map(drop)
    }

    /// Raises the highest known record number of the log and the mark below which the database has every commit. It
    /// notes the time and the coverage too. The row must be locked.
    pub(crate) async fn store(
        self,
        connection: &mut Connection,
        Write { stored, coverage, .. }: Write,
        now: UnixMillis,
    ) -> Result<(), Error> {
        let (prefix, key, clock, log) = (connection.prefix(), self.key(), self.clock_tag(), self.log.0);
        let (or_else, position, Floor { counter, seq }) =
            (or_else(connection), stored.position, stored.low_water);
        let Coverage { from, until } = coverage;
        let [a, b, c, d] = [from.counter, from.seq, until.counter, until.seq];
        let mut write = format!(
            "UPDATE {prefix}mark SET low_counter = {counter}, low_seq = {seq} \
             WHERE {key} AND (low_counter, low_seq) < ({counter}, {seq}); \
             UPDATE {prefix}mark SET log_position = {position} WHERE {key} AND log_position < {position}; \
             INSERT INTO {prefix}mark (tag, log, {START}) VALUES ('{clock}', '{log:032x}', 0, 0, {now}, {a}, {b}, {c}, {d}) \
             {or_else} log_position = {now}, low_counter = {a}, low_seq = {b}, promised_counter = {c}, promised_seq = {d}"
        );
        if let Connection::MySql(_) = connection {
            write = format!("{write}; {}", chain::advance(self.tag));
        }
        connection.execute(&write).await
    }

    /// Writes the random number by which a reader recognises its snapshot. It goes into a third row, for the reasons of
    /// [`Tables::clock_tag`].
    pub(crate) async fn stamp(self, connection: &mut Connection, stamp: i64) -> Result<(), Error> {
        let (prefix, tag, or_else) = (connection.prefix(), stamp_tag(self.tag), or_else(connection));
        let log = self.log.0;
        let write = format!(
            "INSERT INTO {prefix}mark (tag, log, incarnation, bits) VALUES ('{tag}', '{log:032x}', 0, {stamp}) \
             {or_else} bits = {stamp}"
        );
        connection.execute(&write).await
    }

    /// If the database was restored as a copy of another site, that site's logs. The restore has set their incarnations
    /// to 0 (N9).
    pub(crate) async fn logs_of_original(self, connection: &mut Connection) -> Result<Vec<Lineage>, Error> {
        let (prefix, tag) = (connection.prefix(), self.tag);
        let read = format!("SELECT log FROM {prefix}mark WHERE tag = '{tag}' AND incarnation = 0");
        let rows = connection.rows(&read).await?.concat();
        let logs = rows.iter().filter_map(|log| u128::from_str_radix(log, 16).ok());
        Ok(logs.map(Lineage).collect())
    }

    /// Whether any agent has a row. The table is empty only before the first start, and while a dump is being loaded.
    pub(crate) async fn has_any_row(connection: &mut Connection) -> Result<bool, Error> {
        let read = format!("SELECT 1 FROM {}mark LIMIT 1", connection.prefix());
        Ok(!connection.rows(&read).await?.is_empty())
    }

    /// Says for each of these branches whether it has a proof. The marks are of the same snapshot.
    pub(crate) async fn proofs(
        self,
        connection: &mut Connection,
        branches: &[BranchId],
    ) -> Result<(Vec<bool>, Marks), Error> {
        let ids = self.ids(branches);
        let Proofs { marks, found } = connection.proofs(&self.row_key(), &ids).await?;
        let is_proven = |id: &XaId| found.contains(&id.to_string());
        Ok((ids.iter().map(is_proven).collect(), marks))
    }

    /// Commits a branch. The result has the marks if the branch's proof was found in the same round trip.
    pub(crate) async fn commit_and_read(
        self,
        connection: &mut Connection,
        branch: BranchId,
    ) -> Result<Finished<Marks>, Error> {
        let (key, tag) = (self.row_key(), self.tag);
        let id = XaId { branch, tag };
        let Finished::Gone(proofs) = connection.commit_and_read(&key, &id).await? else {
            return Ok(Finished::Unsure);
        };
        let proven = proofs.filter(|one| one.found.contains(&id.to_string()));
        Ok(Finished::Gone(proven.map(|one| one.marks)))
    }

    /// The proofs with this agent's tag and one of these deadlines, of any log.
    pub(crate) async fn overdue_proofs(
        self,
        connection: &mut Connection,
        Range { start, end }: Range<UnixMillis>,
    ) -> Result<Vec<BranchId>, Error> {
        let (prefix, tag) = (connection.prefix(), self.tag);
        let list = format!(
            "SELECT xa_id FROM {prefix}proof WHERE deadline >= {start} AND deadline < {end} AND xa_id LIKE '%.{tag}.%' \
             ORDER BY deadline DESC LIMIT {MAX_SCANNED_PROOFS}"
        );
        let rows = connection.rows(&list).await?;
        let ids = rows.iter().filter_map(|row| XaId::parse(&row[0]));
        Ok(ids.filter(|id| id.tag == tag).map(|id| id.branch).collect())
    }
}
