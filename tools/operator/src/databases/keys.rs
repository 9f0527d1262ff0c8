//! Shows the business keys of transactions, and says what became of a key.

use std::time::Duration;

use covenant_client::v1::{FindKeyResponse, Heuristic, Outcome, TransactionState};
use covenant_client::{Client, Error, View};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::object::Object;

use super::is_sql_id;
use crate::view::transaction;

/// Longer than the coordinator waits for a silent agent.
const FIND_TIMEOUT: Duration = Duration::from_secs(30);

const LACKS_ROW: &str = "A transaction with this key has committed, but no database shows the key's row. The commit is \
    still on its way, or the row was deleted or lost.";

const NOT_TAKEN: &str = "No database has the key's row. So the key has not taken effect, unless its row was deleted. A \
    run that is still open, or that the application rolled back itself, is not listed.";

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

/// Whether a key has taken effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// A transaction with it has committed.
    Taken,
    /// None has committed so far.
    NotTaken,
    /// A database could not be asked, or a decision is lost.
    Unknown,
}

/// What became of one key.
pub struct Fate {
    /// The key.
    pub key: String,
    /// Its transactions. The first is the one that took effect, or else one that may still do so, or else the latest.
    pub transactions: Vec<View>,
    /// The answer.
    pub effect: Effect,
    /// The answer and its evidence, in sentences.
    pub verdict: String,
    /// Whether a part of one of its transactions was lost or decided manually.
    pub may_be_partial: bool,
}

impl Fate {
    /// Asks the coordinator, which asks the databases.
    pub async fn read(client: &Client, key: &str) -> Result<Self, Error> {
        let operators = client.operators();
        let found = operators.find_key(key, FIND_TIMEOUT).await?;
        // An application may have put anything into its own table.
        let ids = rows_of(&found).map(|(_, id)| id.clone());
        let mut ids = Vec::from_iter(ids.filter(|id| is_sql_id(id)));
        let others = found.transaction_ids.iter();
        let new = others.filter(|id| rows_of(&found).all(|row| row.1 != *id));
        ids.extend(new.cloned());
        let transactions = operators.find(ids, READ_TIMEOUT).await?;
        let losses = operators.all_losses(READ_TIMEOUT).await?;
        Ok(Self::judge(key, &found, transactions, |id| {
            losses.iter().any(|loss| loss.id == id)
        }))
    }

    fn judge(
        key: &str,
        found: &FindKeyResponse,
        mut transactions: Vec<View>,
        is_lost: impl Fn(&str) -> bool,
    ) -> Self {
        let mut unrecorded = "";
        // The row was written by the transaction itself, so it proves the commit.
        for one in &mut transactions {
            let has_row = rows_of(found).any(|(_, id)| *id == one.transaction_id);
            if has_row
                && (matches!(one.outcome(), Outcome::NotFound | Outcome::Expired)
                    || transaction::is_fence(one))
            {
                (one.outcome, one.state) = (Outcome::Committed.into(), TransactionState::Committed.into());
                unrecorded = " The coordinator has no record of that transaction, which is normal if it wrote to only one \
                              database or its outcome has expired.";
            }
        }
        transactions.sort_by_key(|one| one.outcome() != Outcome::Committed);
        let unasked = found.databases.iter().filter(|one| !one.problem.is_empty());
        let unasked =
            Vec::from_iter(unasked.map(|one| format!("{} ({})", one.database, one.problem))).join(", ");
        let has = |outcome| transactions.iter().any(|one| one.outcome() == outcome);
        let (effect, mut verdict) = match rows_of(found).next() {
            Some((database, id)) => (
                Effect::Taken,
                format!("The key took effect in transaction {id}, and {database} has its row.{unrecorded}"),
            ),
            None if has(Outcome::Committed) && unasked.is_empty() => (Effect::Taken, LACKS_ROW.to_owned()),
            None if has(Outcome::Committed) => (
                Effect::Taken,
                format!("A transaction with this key has committed. These could not be asked for its row: {unasked}."),
            ),
            None if !unasked.is_empty() => (
                Effect::Unknown,
                format!("It is not known whether the key took effect. Its row may be in a database that could not be asked: {unasked}."),
            ),
            None if [Outcome::Unknown, Outcome::Expired, Outcome::NotFound].into_iter().any(has) => (
                Effect::Unknown,
                "No database has the key's row, but the outcome of a transaction with this key is not known.".to_owned(),
            ),
            None if has(Outcome::InProgress) => (Effect::NotTaken, "A transaction with this key is not decided yet.".to_owned()),
            None => (Effect::NotTaken, NOT_TAKEN.to_owned()),
        };
        let is_manual = |one: &View| !matches!(one.heuristic(), Heuristic::Unspecified | Heuristic::None);
        let partial = transactions
            .iter()
            .find(|one| is_manual(one) || is_lost(&one.transaction_id));
        if let Some(View { transaction_id, .. }) = partial {
            verdict += &format!(
                " A part of {transaction_id} was lost or decided manually, so run `covenant reconcile`."
            );
        }
        Self {
            key: key.to_owned(),
            may_be_partial: partial.is_some(),
            transactions,
            effect,
            verdict,
        }
    }

    /// The rows for [`transaction::KEYED`].
    pub fn rows(&self) -> impl Iterator<Item = Object> {
        self.transactions
            .iter()
            .map(|one| transaction::object(one).with("key", &self.key))
    }
}

/// Each database that has the key's row, with the transaction that the row names.
fn rows_of(found: &FindKeyResponse) -> impl Iterator<Item = (&String, &String)> {
    let databases = found.databases.iter();
    databases.flat_map(|one| one.keys.iter().map(|row| (&one.database, &row.transaction_id)))
}

#[cfg(test)]
mod tests {
    use covenant_client::v1::{DatabaseEvidence, UsedKey};

    use super::*;

    #[test]
    fn a_key_is_never_called_unused_while_that_is_not_known_nor_whole_while_a_part_is_lost() {
        use Effect::{NotTaken, Taken, Unknown};
        for (has_row, problem, outcome, is_lost, effect) in [
            (false, "", Outcome::Aborted, false, NotTaken),
            (false, "", Outcome::InProgress, false, NotTaken),
            (false, "down", Outcome::Aborted, false, Unknown),
            (false, "", Outcome::Unknown, false, Unknown),
            (false, "", Outcome::Expired, true, Unknown),
            (false, "down", Outcome::Committed, false, Taken),
            (false, "", Outcome::Committed, true, Taken),
            (true, "", Outcome::Committed, true, Taken),
            (true, "", Outcome::NotFound, false, Taken),
        ] {
            let row = UsedKey {
                key: "k".into(),
                transaction_id: "T".into(),
            };
            let database = DatabaseEvidence {
                problem: problem.into(),
                keys: Vec::from_iter(has_row.then_some(row)),
                ..Default::default()
            };
            let found = FindKeyResponse {
                databases: vec![database],
                ..Default::default()
            };
            let view = View {
                transaction_id: "T".into(),
                outcome: outcome.into(),
                ..View::default()
            };
            let fate = Fate::judge("k", &found, vec![view], |_| is_lost);
            assert_eq!(
                (fate.effect, fate.may_be_partial),
                (effect, is_lost),
                "{}",
                fate.verdict
            );
        }
    }
}
