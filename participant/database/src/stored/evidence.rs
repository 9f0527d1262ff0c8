//! Reads and writes the rows in the agent's table `mark` that count only when a coordinator's log is lost (A10, A23).
//!
//! A *partner's* row sums up the commits that this database has shared with another, and whose proof rows it has
//! deleted. A *closed* log has been replaced, and an operator has settled what followed. A *superseded* one has been restored,
//! and its successor has committed here (A29). These rows reuse the columns of the agent's own row, because a new column would keep older agents out.

use covenant_agent::Marks;
use covenant_agent::progress::{Coverage, Partner, Partners, Row};
use covenant_losses::MAX_DATABASES;
use covenant_rules::{Floor, UnixMillis};

use crate::Error;
use crate::servers::connection::Connection;
use crate::servers::reads::START;
use crate::stored::tables::{Tables, or_else, read_row};

/// What the rows beside an agent's own say about one log.
#[derive(Default)]
pub(crate) struct Evidence {
    /// The range of attempts for which `partners` is complete. It is written together with the time of the agent's
    /// marks.
    pub(crate) coverage: Coverage,
    /// It also has those of other agents in this database. Their keys differ, so they do no harm.
    pub(crate) partners: Partners,
    /// The time that the log's marks had when it was closed. If they have another now, the log is in use again.
    pub(crate) closed_at: Option<UnixMillis>,
}

impl Tables {
    /// The key of the row that says that the log is closed.
    fn closed_tag(self) -> String {
        format!("x{:.11}", self.tag.to_string())
    }

    fn superseded_tag(self) -> String {
        format!("r{:.11}", self.tag.to_string())
    }

    /// Reads all these rows for this log. What has no row gets its default.
    pub(crate) async fn evidence(self, connection: &mut Connection) -> Result<Evidence, Error> {
        let (prefix, clock, closed) = (connection.prefix(), self.clock_tag(), self.closed_tag());
        let read = format!(
            "SELECT tag, {START} FROM {prefix}mark WHERE log = '{:032x}' AND (tag IN ('{clock}', '{closed}') OR tag LIKE 'p%') \
             ORDER BY log_position DESC",
            self.log.0
        );
        let mut evidence = Evidence::default();
        for row in connection.rows(&read).await? {
            let Row { position, marks, .. } = read_row(&row[1..], prefix)?;
            let Marks { low_water, promised } = marks;
            let pair = row[0]
                .strip_prefix('p')
                .and_then(|hex| u64::from_str_radix(hex, 16).ok());
            if row[0] == clock {
                (evidence.coverage.from, evidence.coverage.until) = (low_water, promised);
            } else if row[0] == closed {
                evidence.closed_at = Some(position);
            } else if let Some(pair) = pair.filter(|_| evidence.partners.len() < MAX_DATABASES) {
                let partner = Partner {
                    mark: low_water,
                    created: position,
                    decided: (promised.counter, promised.seq),
                };
                evidence.partners.insert(pair, partner);
            }
        }
        Ok(evidence)
    }

    /// Raises each partner's row to at least this mark above the shared commits, the youngest one's begin, and the last
    /// one's decision. Repeating it changes nothing.
    pub(crate) async fn add_partners(
        self,
        connection: &mut Connection,
        partners: &Partners,
    ) -> Result<(), Error> {
        let (prefix, log, or_else) = (connection.prefix(), self.log.0, or_else(connection));
        let add = |(pair, partner): (&u64, &Partner)| {
            let (Floor { counter, seq }, created, (decided, last)) =
                (partner.mark, partner.created, partner.decided);
            let key = format!("tag = 'p{pair:011x}' AND log = '{log:032x}'");
            format!(
                "INSERT INTO {prefix}mark (tag, log, incarnation, bits, log_position) \
                 VALUES ('p{pair:011x}', '{log:032x}', 0, 0, {created}) \
                 {or_else} log_position = GREATEST({prefix}mark.log_position, {created}); \
                 UPDATE {prefix}mark SET low_counter = {counter}, low_seq = {seq} \
                 WHERE {key} AND (low_counter, low_seq) < ({counter}, {seq}); \
                 UPDATE {prefix}mark SET promised_counter = {decided}, promised_seq = {last} \
                 WHERE {key} AND (promised_counter, promised_seq) < ({decided}, {last})"
            )
        };
        if partners.is_empty() {
            return Ok(());
        }
        let statements = Vec::from_iter(partners.iter().map(add));
        connection.execute(&statements.join("; ")).await
    }

    /// Notes that the log is closed for as long as its marks have this time.
    pub(crate) async fn close(self, connection: &mut Connection, stored: UnixMillis) -> Result<(), Error> {
        self.note_time(connection, &self.closed_tag(), stored).await
    }

    /// Notes that the log is superseded for as long as its marks have their present time.
    pub(crate) async fn supersede(self, connection: &mut Connection) -> Result<(), Error> {
        let stored = self.time_of(connection, &self.clock_tag()).await?.unwrap_or(0);
        self.note_time(connection, &self.superseded_tag(), stored).await
    }

    pub(crate) async fn is_superseded(self, connection: &mut Connection) -> Result<bool, Error> {
        let Some(then) = self.time_of(connection, &self.superseded_tag()).await? else {
            return Ok(false);
        };
        Ok(self.time_of(connection, &self.clock_tag()).await?.unwrap_or(0) == then)
    }

    async fn time_of(self, connection: &mut Connection, tag: &str) -> Result<Option<UnixMillis>, Error> {
        let (prefix, log) = (connection.prefix(), self.log.0);
        let read =
            format!("SELECT log_position FROM {prefix}mark WHERE tag = '{tag}' AND log = '{log:032x}'");
        Ok(connection.rows(&read).await?.concat().concat().parse().ok())
    }

    async fn note_time(self, connection: &mut Connection, tag: &str, time: UnixMillis) -> Result<(), Error> {
        let (prefix, log, or_else) = (connection.prefix(), self.log.0, or_else(connection));
        let write = format!(
            "INSERT INTO {prefix}mark (tag, log, incarnation, bits, log_position) \
             VALUES ('{tag}', '{log:032x}', 0, 0, {time}) {or_else} log_position = {time}"
        );
        connection.execute(&write).await
    }
}
