//! Gives a restored database an identity of its own, so that it is never taken for its original (N9).

use std::time::Duration;

use covenant_agent::xa::Tag;
use covenant_rules::{Decision, Floor, Lineage};

use super::Error;
use super::reader::has_stamp;
use crate::Database;
use crate::servers::connection::Connection;
use crate::servers::prepared::Prepared;

/// What makes a restored database part of a new site.
#[derive(Clone, Copy, Debug)]
pub struct Adoption {
    /// The random number that the backup wrote into the database, which this one must have.
    pub stamp: i64,
    /// A random number, from which its new identity follows.
    pub seed: u128,
    /// The original site's log.
    pub former: Lineage,
    /// The database has every commit of that log below this mark, and stores that.
    pub mark: Floor,
}

impl Adoption {
    /// Adopts a database that was loaded from a dump. Its agent has this name.
    ///
    /// # Errors
    /// The database is unchanged after an error.
    pub async fn of_loaded(self, name: &str, database: &Database) -> Result<(), Error> {
        (self.adopt(name, database, false).await).map_err(|error| Error::Database(name.to_owned(), error))
    }

    /// Adopts a database that was recovered to a point. It keeps the stamp, so that a restore which fails at another
    /// database can be repeated without a new recovery.
    ///
    /// # Errors
    /// The database's data is unchanged after an error.
    pub async fn of_recovered(self, name: &str, database: &Database) -> Result<(), Error> {
        (self.adopt(name, database, true).await).map_err(|error| Error::Database(name.to_owned(), error))
    }

    async fn adopt(self, name: &str, database: &Database, is_recovered: bool) -> Result<(), crate::Error> {
        let (mut connection, tag) = (database.connect().await?, Tag::of(name));
        // The point may have caught a branch that changed nothing, before its rollback. No agent will end it (U4).
        if is_recovered && let Connection::Postgres(_) = connection {
            let all = connection.all_prepared().await?;
            for id in Prepared::with_tag(&all, tag).filter(|id| id.branch.log == self.former) {
                connection.finish(Decision::Abort, id).await?;
            }
        }
        let (seed, log, Floor { counter, seq }) = (self.seed, format!("{:032x}", self.former.0), self.mark);
        let (prefix, except) = (connection.prefix(), format!("AND bits <> {}", self.stamp));
        let except = if is_recovered { &*except } else { "" };
        let identity = connection.either("identity", "seed");
        // Without their times, no other log is taken for a lost one (A23). The proofs would never be deleted (A10).
        let statements = format!(
            "UPDATE {prefix}identity SET {identity} = '{seed:032x}'; \
             DELETE FROM {prefix}mark WHERE incarnation = 0 AND tag <> '{tag}' {except}; \
             UPDATE {prefix}mark SET incarnation = 0; \
             UPDATE {prefix}mark SET low_counter = {counter}, low_seq = {seq} \
             WHERE tag = '{tag}' AND log = '{log}' AND (low_counter, low_seq) < ({counter}, {seq}); \
             DELETE FROM {prefix}proof WHERE xa_id LIKE '%.{log}.{tag}.%'"
        );
        let change = async |connection: &mut Connection| {
            let why = "it lacks the backup's stamp, so the dump was not loaded into it";
            (has_stamp(connection, self.stamp).await?).ok_or_else(|| crate::Error::Statement(why.into()))?;
            connection.execute(&statements).await
        };
        connection.in_transaction(Duration::from_secs(60), change).await?;
        connection.close().await;
        Ok(())
    }
}
