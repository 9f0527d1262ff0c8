//! Looks up *proofs*, the rows that show which branches have committed, and business keys for an operator. It also
//! corrects the keys of lost commits that an operator settles.
//!
//! It uses a connection of its own, because finding a key by its transaction reads the whole table. Many idle agents
//! would all log in at once, so they use the one that they have.

use std::collections::BTreeSet;
use std::time::Duration;

use covenant_agent::xa::{self, XaId};
use covenant_proto::v1::{DatabaseEvidence, TakeLookupResponse, UsedKey};
use tokio::time::{Instant, sleep_until};

use super::work::Work;
use crate::Error;
use crate::servers::connection::Connection;
use crate::stored::tables::Tables;

/// The shortest time between two questions that bring no lookup.
const PERIOD: Duration = Duration::from_millis(500);

impl Work<'_> {
    /// Answers lookups until the session must end.
    pub(super) async fn serve_lookups(&self) -> Error {
        loop {
            let asked = Instant::now();
            // The session notices and logs a coordinator that does not answer.
            let Ok(Some(lookup)) = self.coordinator.take_lookup().await else {
                sleep_until(asked + PERIOD).await;
                continue;
            };
            let answer = async |connection: &mut Connection| {
                // After a failover, the address may lead to a server that the coordinator has not admitted.
                let own = self.progress.stored().incarnation;
                self.tables.own_start(connection, own).await?;
                correct_keys(connection, &lookup).await?;
                look(connection, self.tables, &lookup.xa_ids).await
            };
            let is_in_place = self.activity.is_idle() && self.neighbours.are_many();
            let found = match is_in_place {
                true => self.pool.with(answer).await,
                false => async { answer(&mut self.database.connect().await?).await }.await,
            };
            let (evidence, error) = match found {
                Ok(evidence) => (evidence, None),
                Err(error) => {
                    let (problem, empty) = (error.to_string(), DatabaseEvidence::default());
                    (DatabaseEvidence { problem, ..empty }, Some(error))
                }
            };
            if let Err(error) = self.coordinator.answer_lookup(lookup.number, evidence).await {
                tracing::debug!("the answer to a lookup is lost: {error}");
            }
            if let Some(error) = error.filter(|error| is_in_place && !matches!(error, Error::Statement(_))) {
                return error;
            }
        }
    }
}

/// Finds the proofs and the keys of these branches' transactions, and the rows of the keys that are asked for by name.
async fn look(
    connection: &mut Connection,
    tables: Tables,
    xa_ids: &[String],
) -> Result<DatabaseEvidence, Error> {
    let ids = Vec::from_iter(xa_ids.iter().filter_map(|text| XaId::parse(text)));
    let mut evidence = DatabaseEvidence::default();
    for key in xa_ids
        .iter()
        .filter_map(|text| text.strip_prefix(xa::KEY_QUESTION))
    {
        let (prefix, wanted) = (connection.prefix(), literal(connection, key));
        let read = format!("SELECT k.transaction_id FROM {prefix}key k WHERE k.key = {wanted}");
        let (key, transaction_id) = (key.to_owned(), connection.rows(&read).await?.concat().concat());
        evidence.keys.push(UsedKey { key, transaction_id });
    }
    if ids.is_empty() {
        return Ok(evidence);
    }
    // All branches of a transaction have one deadline, by which the proofs are sorted.
    let proofs = connection.proofs(&tables.row_key(), &ids).await?.found;
    let proofs = proofs.iter().filter_map(|proof| XaId::parse(proof));
    let proofs = BTreeSet::from_iter(proofs.map(|id| id.branch.transaction_id.to_string()));
    let asked = Vec::from_iter(ids.iter().map(|id| id.branch.transaction_id.to_string()));
    let is_proven = |id: &&String| proofs.contains(id.as_str());
    evidence.proven = asked.iter().filter(is_proven).cloned().collect();
    let (prefix, asked) = (connection.prefix(), asked.join("', '"));
    let keys =
        format!("SELECT k.key, k.transaction_id FROM {prefix}key k WHERE k.transaction_id IN ('{asked}')");
    let used = |row: Vec<String>| {
        let [key, transaction_id] = row.try_into().ok()?;
        Some(UsedKey { key, transaction_id })
    };
    let rows = connection.rows(&keys).await?;
    evidence.keys = rows.into_iter().filter_map(used).collect();
    Ok(evidence)
}

/// A key as SQL. Only hex digits are put into a statement.
fn literal(connection: &Connection, key: &str) -> String {
    let hex = String::from_iter(key.bytes().map(|byte| format!("{byte:02x}")));
    match connection {
        Connection::Postgres(_) => format!("convert_from(decode('{hex}', 'hex'), 'UTF8')"),
        Connection::MySql(_) => format!("X'{hex}'"),
    }
}

/// Each key has a statement of its own, so that none waits for the lock on another key.
async fn correct_keys(connection: &mut Connection, lookup: &TakeLookupResponse) -> Result<(), Error> {
    let prefix = connection.prefix();
    let literals = |UsedKey { key, transaction_id }: &UsedKey| {
        xa::first_run(transaction_id)?;
        Some((literal(connection, key), format!("'{transaction_id}'")))
    };
    let [insert, delete] =
        [&lookup.insert, &lookup.delete].map(|all| Vec::from_iter(all.iter().filter_map(literals)));
    let keep = connection.either(
        "ON CONFLICT DO NOTHING",
        "ON DUPLICATE KEY UPDATE transaction_id = transaction_id",
    );
    for (key, id) in insert {
        let insert = format!("INSERT INTO {prefix}key VALUES ({key}, {id}, DEFAULT) {keep}");
        connection.rows(&insert).await?;
    }
    for (key, id) in delete {
        let delete =
            format!("DELETE FROM {prefix}key WHERE {prefix}key.key = {key} AND transaction_id = {id}");
        connection.rows(&delete).await?;
    }
    Ok(())
}
