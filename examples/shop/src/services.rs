//! Keeps each service's SQLite database, and serves the saga's actions on it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use covenant_action::sqlite::{Handler, complete, serve};
use covenant_action::{Action, Answer, Failure};
use covenant_client::Link;
use futures_util::future::try_join_all;
use rusqlite::{Connection, OptionalExtension, TransactionBehavior};

use crate::business::{SERVICES, add};
use crate::{Error, PATIENCE, ledger};

/// Each `id` is an order's. Only the saga uses `waiting`, and only the choreography uses `marks`.
const TABLES: &str = "
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS books (name TEXT PRIMARY KEY, count INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS replies (id TEXT PRIMARY KEY, yes INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS waiting (id TEXT PRIMARY KEY, key TEXT NOT NULL, change INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS marks (id TEXT, mark TEXT, PRIMARY KEY (id, mark));";

/// The balances of accounts and the counts of services, by name.
pub type Books = BTreeMap<String, i64>;

/// The databases of all services. Several processes may use them at once.
pub struct Shop {
    directory: PathBuf,
}

impl Shop {
    /// Creates the databases that are missing in this directory.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let shop = Self {
            directory: directory.into(),
        };
        for (service, name, count) in SERVICES {
            let db = shop.connect(service)?;
            db.execute_batch(TABLES)?;
            db.execute("INSERT OR IGNORE INTO books VALUES (?1, ?2)", (name, count))?;
            covenant_outbox::sqlite::create_tables(&db)?;
        }
        Ok(shop)
    }

    /// Serves all services for the coordinator at this address, until the future is dropped.
    pub async fn serve(&self, coordinator: &str) -> Result<(), Error> {
        let services = SERVICES.map(|(name, ..)| {
            let needs_reply = matches!(name, "payments" | "delivery");
            serve(name, coordinator, self.path(name), Service { needs_reply })
        });
        try_join_all(services).await?;
        Ok(())
    }

    /// Takes the reply of the provider (`payments`) or the courier (`delivery`) for these orders, as a webhook would.
    /// It may come before the order's action. Only an order's first reply counts.
    pub fn reply(&self, service: &str, orders: &[impl AsRef<str>], yes: bool) -> Result<(), Error> {
        let mut db = self.connect(service)?;
        let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        for order in orders.iter().map(AsRef::as_ref) {
            tx.execute("INSERT OR IGNORE INTO replies VALUES (?1, ?2)", (order, yes))?;
            let sql = "DELETE FROM waiting WHERE id = ?1 RETURNING key, change";
            let waiting = tx.query_one(sql, [order], |row| <(String, i64)>::try_from(row));
            if let Some((key, change)) = waiting.optional()? {
                complete(&tx, &key, answer(&tx, yes, change)?)?;
            }
        }
        Ok(tx.commit()?)
    }

    /// Reads the services' databases and these ledgers.
    pub async fn books(&self, ledgers: &[Link]) -> Result<Books, Error> {
        let mut books = Books::new();
        for (service, name, _) in SERVICES {
            let db = self.connect(service)?;
            let count = db.query_one("SELECT count FROM books", [], |row| row.get(0))?;
            books.insert(name.into(), count);
        }
        for link in ledgers {
            let accounts = ledger::accounts(link).await?;
            books.extend(accounts.into_iter().map(|one| (one.account, one.posted)));
        }
        Ok(books)
    }

    pub(crate) fn connect(&self, service: &str) -> rusqlite::Result<Connection> {
        let db = Connection::open(self.path(service))?;
        db.busy_timeout(PATIENCE)?;
        Ok(db)
    }

    fn path(&self, service: &str) -> PathBuf {
        self.directory.join(format!("{service}.db"))
    }
}

/// What the provider or the courier has said about an order.
pub(crate) fn reply_to(tx: &Connection, order: &str) -> rusqlite::Result<Option<bool>> {
    let sql = "SELECT yes FROM replies WHERE id = ?1";
    tx.query_one(sql, [order], |row| row.get(0)).optional()
}

/// An action's operation is the change of the service's count, as text. The barrier handles repeats and cancellations.
struct Service {
    needs_reply: bool,
}

impl Handler for Service {
    fn act(&self, tx: &Connection, action: &Action) -> Result<Answer, Failure> {
        let text = String::from_utf8_lossy(&action.operation);
        let unreadable = |_| Failure::Impossible(format!("{text:?} is no whole number"));
        let change = text.parse().map_err(unreadable)?;
        if !self.needs_reply || !action.undoes.is_empty() {
            return Ok(answer(tx, true, change)?);
        }
        if let Some(yes) = reply_to(tx, &action.saga_id)? {
            return Ok(answer(tx, yes, change)?);
        }
        let row = (&action.saga_id, &action.key, change);
        tx.execute("INSERT INTO waiting VALUES (?1, ?2, ?3)", row)?;
        Ok(Answer::Accepted)
    }
}

fn answer(tx: &Connection, yes: bool, change: i64) -> rusqlite::Result<Answer> {
    Ok(if !yes {
        Answer::Refused("the request was declined".into())
    } else if add(tx, change)? {
        Answer::Done(Vec::new())
    } else {
        Answer::Refused("none is left".into())
    })
}
