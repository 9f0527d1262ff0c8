//! Creates and migrates tables.

use deadpool_postgres::ClientWrapper as Connection;

use crate::Error;
use crate::sql::{batch, query};

/// A database schema and its migrations. Its *format* is the number of steps applied so far.
#[derive(Clone, Copy, Debug)]
pub struct Schema {
    /// Its name: lower-case letters and `_`.
    pub name: &'static str,
    /// The SQL of each migration, in order. Never change a step that was released.
    pub steps: &'static [&'static str],
}

impl Schema {
    /// Applies the missing steps, in one transaction.
    ///
    /// # Errors
    /// [`Error::NewerSchema`] or a database error; nothing has changed then.
    pub async fn migrate(&self, connection: &Connection) -> Result<(), Error> {
        let Self { name, steps } = *self;
        let start = format!(
            "BEGIN; SET LOCAL client_min_messages TO warning; CREATE SCHEMA IF NOT EXISTS {name}; \
             CREATE TABLE IF NOT EXISTS {name}.format (steps integer NOT NULL)"
        );
        batch(connection, &start).await?;
        let found = format!("SELECT coalesce(max(steps), 0) FROM {name}.format");
        let found: i32 = query(connection, &found, &[]).await?[0].get(0);
        let taken = usize::try_from(found).unwrap_or(usize::MAX);
        if taken > steps.len() {
            connection.batch_execute("ROLLBACK").await?;
            let known = steps.len();
            return Err(Error::NewerSchema {
                schema: name,
                found,
                known,
            });
        }
        for step in &steps[taken..] {
            connection.batch_execute(step).await?;
        }
        if taken < steps.len() {
            // Earlier rows stay: the table has no key, so PostgreSQL refuses a DELETE once it is in a publication.
            let note = format!("INSERT INTO {name}.format VALUES ({})", steps.len());
            batch(connection, &note).await?;
        }
        batch(connection, "COMMIT").await
    }
}

/// The participant's own tables. An xid is stored as 40 bytes, big-endian: lineage, counter, bits, seq.
pub(crate) const COVENANT: Schema = Schema {
    name: "covenant",
    steps: &["
-- Who this participant is.
CREATE TABLE covenant.participant (lineage uuid NOT NULL, name text NOT NULL, made_at timestamptz NOT NULL DEFAULT now());
-- Its starts.
CREATE TABLE covenant.incarnation (
    counter bigint PRIMARY KEY, bits bigint NOT NULL, started_at timestamptz NOT NULL DEFAULT now());
-- What can be seen of a branch while its own transaction cannot; committed before that is prepared, gone when it has ended.
CREATE TABLE covenant.announced (
    xid bytea PRIMARY KEY, transaction_id text NOT NULL, operation bytea NOT NULL, position bigint NOT NULL,
    since timestamptz NOT NULL DEFAULT now());
-- Written by the branch itself: it is there if the branch committed. Goes below the floor.
CREATE TABLE covenant.committed (xid bytea PRIMARY KEY, transaction_id text NOT NULL, position bigint NOT NULL);
-- Written by the branch itself: which attempt of a transaction took effect here. Kept: 'once' lasts as long as these rows.
CREATE TABLE covenant.effect (transaction_id text COLLATE \"C\" PRIMARY KEY, xid bytea NOT NULL);
-- What was decided by hand. Goes below the floor once it is forgotten.
CREATE TABLE covenant.heuristic (
    xid bytea PRIMARY KEY, transaction_id text NOT NULL, committed boolean NOT NULL, who text NOT NULL, why text NOT NULL,
    at timestamptz NOT NULL DEFAULT now(), forgotten boolean NOT NULL DEFAULT false);
-- Of each coordinator's log: what may be forgotten, and the highest position seen.
CREATE TABLE covenant.floor (lineage uuid PRIMARY KEY, counter bigint NOT NULL, seq bigint NOT NULL);
CREATE TABLE covenant.position (lineage uuid PRIMARY KEY, lsn bigint NOT NULL);
","
-- Who decided a branch by hand, as covenant.v1.AuditedOrder, and SHA-256 over the hash before it and that. Nothing removes a row.
CREATE TABLE covenant.audit (number bigint PRIMARY KEY, hash bytea NOT NULL, item bytea NOT NULL);
","
-- Where a branch stands in its caller's trace, if that is recorded.
ALTER TABLE covenant.announced ADD COLUMN trace uuid, ADD COLUMN span bigint, ADD COLUMN trace_state text;
"],
};
