//! Shows the business keys of transactions, and says what became of a key.

use std::time::Duration;

use covenant_client::v1::{Outcome, TransactionState};
use covenant_client::{Client, Error, View};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::object::Object;

use super::is_sql_id;
use crate::view::transaction;

/// Longer than the coordinator waits for a silent agent.
const FIND_TIMEOUT: Duration = Duration::from_secs(30);

/// The key of each of at most 1,000 transactions, where the coordinator knows it.
pub async fn of(client: &Client, transactions: &[View]) -> Result<Vec<Option<String>>, Error> {
    let ids = transactions.iter().map(|one| one.transaction_id.clone());
    let keys = match Vec::from_iter(ids.filter(|id| is_sql_id(id))) {
        ids if ids.is_empty() => Vec::new(),
        ids => client.operators().keys(ids, READ_TIMEOUT).await?,
    };
    let mut keys =
        std::collections::BTreeMap::from_iter(keys.into_iter().map(|one| (one.transaction_id, one.key)));
    Ok(transactions
        .iter()
        .map(|one| keys.remove(&one.transaction_id))
        .collect())
}

/// The rows for [`transaction::KEYED`].
pub async fn rows(client: &Client, transactions: &[View]) -> Result<Vec<Object>, Error> {
    let both = transactions.iter().zip(of(client, transactions).await?);
    Ok(both
        .map(|(one, key)| transaction::object(one).with("key", key))
        .collect())
}

/// What became of one key.
pub struct Fate {
    /// The key.
    pub key: String,
    /// Its transactions. The first is the one that took effect, or else one that may still do so, or else the latest.
    pub transactions: Vec<View>,
    /// The answer, as a sentence.
    pub verdict: String,
    /// Whether a database has its row; `None` if none does and one could not be asked.
    pub has_row: Option<bool>,
}

impl Fate {
    /// Asks the coordinator, which asks the databases.
    pub async fn read(client: &Client, key: &str) -> Result<Self, Error> {
        let found = client.operators().find_key(key, FIND_TIMEOUT).await?;
        let rows = found
            .databases
            .iter()
            .flat_map(|one| one.keys.iter().map(|row| (&one.database, &row.transaction_id)));
        let rows = Vec::from_iter(rows);
        // An application may have put anything into its own table.
        let mut ids = Vec::from_iter(
            rows.iter()
                .map(|(_, id)| (*id).clone())
                .filter(|id| is_sql_id(id)),
        );
        let took_effect = ids.len();
        ids.extend(
            found
                .transaction_ids
                .iter()
                .filter(|id| rows.iter().all(|row| row.1 != *id))
                .cloned(),
        );
        let mut transactions = client.operators().find(ids, READ_TIMEOUT).await?;
        let mut is_unrecorded = false;
        // The row was written by the transaction itself, so it proves the commit.
        for one in transactions.iter_mut().take(took_effect) {
            if matches!(one.outcome(), Outcome::NotFound | Outcome::Expired) {
                (one.outcome, one.state) = (Outcome::Committed.into(), TransactionState::Committed.into());
                is_unrecorded = true;
            }
        }
        let unasked = found.databases.iter().filter(|one| !one.problem.is_empty());
        let unasked =
            Vec::from_iter(unasked.map(|one| format!("{} ({})", one.database, one.problem))).join(", ");
        let has = |outcome| transactions.iter().any(|one| one.outcome() == outcome);
        let verdict = match rows.first() {
            Some((database, id)) if is_unrecorded => format!(
                "The key took effect in transaction {id}, and {database} has its row. The coordinator has no record of that \
                 transaction, which is normal if it wrote to only one database or its outcome has expired."
            ),
            Some((database, id)) => format!("The key took effect in transaction {id}, and {database} has its row."),
            None if !unasked.is_empty() => format!("The key's row may be in a database that could not be asked: {unasked}."),
            None if has(Outcome::Committed) => "A transaction with this key has committed, but no database shows the key's row. \
                The commit is still on its way, or the row was deleted or lost."
                .to_owned(),
            None if has(Outcome::InProgress) => "A transaction with this key is not decided yet.".to_owned(),
            None => "No database has the key's row. So the key has not taken effect, unless its row was deleted. A run that is \
                still open, or that the application rolled back itself, is not listed."
                .to_owned(),
        };
        Ok(Self {
            key: key.to_owned(),
            has_row: Some(!rows.is_empty()).filter(|has| *has || unasked.is_empty()),
            transactions,
            verdict,
        })
    }

    /// The rows for [`transaction::KEYED`].
    pub fn rows(&self) -> impl Iterator<Item = Object> {
        self.transactions
            .iter()
            .map(|one| transaction::object(one).with("key", &self.key))
    }
}
