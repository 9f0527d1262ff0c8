//! Describes the bank's transfers, the answers to them, and its tables.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use covenant_tests::databases::{Database, Kind};
use covenant_tests::faults::dice::Dice;

/// The accounts in each database. They are few enough for transfers to meet each other's locks.
pub(super) const ACCOUNTS: usize = 200;

/// What each account has at first. It may go below zero.
pub(super) const OPENING: i64 = 1_000;

/// How a transfer is carried out.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Shape {
    /// The front service debits one database, and the back service credits each of them.
    TwoServices,
    /// The front service debits one database and credits another.
    OneService,
    /// The front service works in one database, so it commits without the coordinator.
    OneDatabase,
    /// Like `TwoServices`, but the front service fails after the call. It must never take effect.
    Refused,
}

/// An amount for one account. The service chooses the account anew each time: a repeated call would otherwise wait for the
/// row that its lost predecessor has locked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Leg {
    pub(super) database: usize,
    pub(super) amount: i64,
}

/// What a client asks for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Transfer {
    pub(super) key: String,
    pub(super) shape: Shape,
    /// The front service's legs. The key is kept in the database of the first.
    pub(super) front: Vec<Leg>,
    pub(super) back: Vec<Leg>,
}

impl Transfer {
    pub(super) fn random(number: usize, databases: usize, dice: &mut Dice) -> Self {
        let shape = match dice.below(10) {
            0..6 => Shape::TwoServices,
            6..8 => Shape::OneService,
            8 => Shape::OneDatabase,
            _ => Shape::Refused,
        };
        let home = dice.below(databases);
        let credited = match shape {
            Shape::TwoServices | Shape::Refused => Vec::from_iter((0..databases).filter(|at| *at != home)),
            Shape::OneService => vec![(home + 1 + dice.below(databases - 1)) % databases],
            Shape::OneDatabase => vec![home],
        };
        // Both services in one database give its agent a list of two branches.
        let again = (shape == Shape::TwoServices && dice.chance(30)).then_some(home);
        let leg = |database| Leg {
            database,
            amount: dice.within(1, 100) as i64,
        };
        let mut back = Vec::from_iter(credited.into_iter().chain(again).map(leg));
        let mut front = vec![Leg {
            database: home,
            amount: -back.iter().map(|leg| leg.amount).sum::<i64>(),
        }];
        if matches!(shape, Shape::OneService | Shape::OneDatabase) {
            front.append(&mut back);
        }
        let key = format!("key-{number}");
        Self {
            key,
            shape,
            front,
            back,
        }
    }

    /// All its legs, sorted.
    pub(super) fn legs(&self) -> Vec<Leg> {
        let mut legs = [&self.front[..], &self.back].concat();
        legs.sort();
        legs
    }
}

/// One send of a transfer. Its number is stored with the entries, so that each answer can be checked by itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) number: usize,
    pub(super) transfer: Transfer,
}

/// The answer to a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer {
    /// This request committed the transfer, in the transaction `id`.
    Committed { id: String, is_visible: bool },
    /// The key had taken effect, in the transaction `id`.
    Repeated { id: String },
    /// This request had no effect, for this reason.
    Aborted(String),
    /// The service does not know.
    Unknown(String),
    /// An error that no fault of the run justifies, such as a lost branch or a wrong setting.
    Unjustified(String),
    /// The client got no answer.
    Lost(String),
}

impl Answer {
    pub(super) fn word(&self) -> &'static str {
        match self {
            Self::Committed { .. } => "committed",
            Self::Repeated { .. } => "repeated",
            Self::Aborted(_) => "aborted",
            Self::Unknown(_) => "unknown",
            Self::Unjustified(_) => "unjustified",
            Self::Lost(_) => "lost",
        }
    }
}

/// A transfer with the answers to its requests, by their numbers.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Sent {
    pub(super) transfer: Transfer,
    pub(super) answers: Vec<Answer>,
    /// The legs that could be read right after an answer said that they are visible. Only some clients look.
    pub(super) seen: Option<usize>,
}

/// A row of the table `entry`. The table has no unique key, so that a second effect shows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub(super) struct Entry {
    pub(super) leg: Leg,
    pub(super) account: usize,
    pub(super) transaction_id: String,
    pub(super) request: usize,
}

/// What the databases contain.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize)]
pub(super) struct Books {
    /// For each database, by account.
    pub(super) balances: Vec<Vec<i64>>,
    /// By key, and sorted.
    pub(super) entries: BTreeMap<String, Vec<Entry>>,
    /// The transaction that the library has stored for each key.
    pub(super) keys: BTreeMap<String, String>,
}

impl Books {
    pub(super) async fn open(database: &Database) -> Result<()> {
        let accounts = Vec::from_iter((0..ACCOUNTS).map(|id| format!("({id}, {OPENING})"))).join(", ");
        let sql = format!(
            "CREATE TABLE account (id INT PRIMARY KEY, balance BIGINT NOT NULL);
             CREATE TABLE entry (transfer VARCHAR(32), amount BIGINT, account INT, transaction_id CHAR(32), request INT);
             CREATE INDEX by_transfer ON entry (transfer);
             INSERT INTO account VALUES {accounts}"
        );
        database.run(&sql).await
    }

    pub(super) async fn read(databases: &[Database]) -> Result<Self> {
        let mut books = Self::default();
        for (at, database) in databases.iter().enumerate() {
            let balances = database.rows("SELECT balance FROM account ORDER BY id").await?;
            let balances: Result<_, _> = balances.iter().map(|row| row[0].parse()).collect();
            books.balances.push(balances?);
            for row in database.rows("SELECT * FROM entry").await? {
                books.entries.entry(row[0].clone()).or_default().push(Entry {
                    leg: Leg {
                        database: at,
                        amount: row[1].parse()?,
                    },
                    account: row[2].parse()?,
                    transaction_id: row[3].clone(),
                    request: row[4].parse()?,
                });
            }
            let keys = format!("SELECT * FROM {}", agent_table(database, "key"));
            for row in database.rows(&keys).await? {
                books.keys.insert(row[0].clone(), row[1].clone());
            }
        }
        books.entries.values_mut().for_each(|entries| entries.sort());
        Ok(books)
    }
}

/// The name of one of the agent's tables in this database.
pub(super) fn agent_table(database: &Database, table: &str) -> String {
    match database.kind {
        Kind::Postgres => format!("covenant_agent.{table}"),
        _ => format!("covenant_{table}"),
    }
}
