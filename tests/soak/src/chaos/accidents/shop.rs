//! Places orders through the library, each once for its key, and reads the books. An order is one row in each database.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use covenant_client::{UnixMillis, unix_now};
use covenant_sql::{Client, Covenant, Error};
use futures_util::future::join_all;
use serde_json::json;

use super::reports::{Books, Report};
use crate::chaos::checker::Check;
use covenant_tests::databases::{Database, Databases, ORDERS, STOCK};
use covenant_tests::prelude::*;

const CLIENTS: u32 = 4;

/// The time until a transaction's deadline, and the limit of each wait.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How many new orders [`Shop::sells`] waits for.
const SOME: usize = 4;

/// An order that only one database has.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Half {
    pub(super) key: String,
    pub(super) lacking: String,
    /// When its call began and ended.
    pub(super) placed: [UnixMillis; 2],
}

pub(super) struct Shop {
    databases: [Database; 2],
    coordinator: String,
    pause: Duration,
    sent: Cell<u64>,
    committed: Cell<usize>,
    /// The keys whose callers were told of a commit, and that no operator has reversed.
    confirmed: RefCell<BTreeSet<String>>,
    /// The keys of the last accident's half-done orders, and the requests that wait to be repeated.
    lost: RefCell<Vec<String>>,
    to_repeat: RefCell<Vec<String>>,
    /// Whether those orders are still as the accident left them.
    is_uncorrected: Cell<bool>,
    /// Whether "orders" may have lost keys that nobody can name, so that every key is refused.
    pub(super) has_doubt: Cell<bool>,
    /// When the call of each transaction began and ended.
    placed: RefCell<BTreeMap<String, [UnixMillis; 2]>>,
    /// The calls that have not been compared with the books yet, and how often each answer was.
    reports: RefCell<Vec<Report>>,
    told: RefCell<BTreeMap<String, usize>>,
}

impl Shop {
    pub(super) async fn open(databases: &Databases, rate: u64) -> Result<Self> {
        for database in databases.both() {
            let table = "CREATE TABLE entry (transaction_id CHAR(32) PRIMARY KEY, name VARCHAR(32))";
            database.run(table).await?;
        }
        Ok(Self {
            databases: databases.both().map(Database::clone),
            coordinator: databases.coordinator.url(),
            pause: Duration::from_secs(CLIENTS.into()) / u32::try_from(rate)?,
            sent: Cell::default(),
            committed: Cell::default(),
            confirmed: RefCell::default(),
            lost: RefCell::default(),
            to_repeat: RefCell::default(),
            is_uncorrected: Cell::default(),
            has_doubt: Cell::default(),
            placed: RefCell::default(),
            reports: RefCell::default(),
            told: RefCell::default(),
        })
    }

    pub(super) fn figures(&self) -> Value {
        json!({"ids": self.sent.get(), "committed": self.committed.get(), "told": *self.told.borrow()})
    }

    /// Places orders until `work` is done, and returns when the last has ended.
    pub(super) async fn under_load<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let [orders, stock] = &self.databases;
        let covenant = Covenant::builder(Client::new(&self.coordinator)?)
            .postgres(ORDERS, orders.postgres_pool()?)
            .mysql(STOCK, stock.mysql_pool()?)
            .keys_in(ORDERS);
        let covenant = covenant
            .timeout(TIMEOUT)
            .lock_timeout(TIMEOUT)
            .commit_timeout(TIMEOUT)
            .build()?;
        let is_over = Cell::new(false);
        let client = async |_| {
            while !is_over.get() {
                self.order(&covenant).await;
                tokio::time::sleep(self.pause).await;
            }
        };
        let work = async {
            let result = work.await;
            is_over.set(true);
            result
        };
        tokio::join!(work, join_all((0..CLIENTS).map(client))).0
    }

    async fn order(&self, covenant: &Covenant) {
        self.sent.update(|sent| sent + 1);
        let key = &self
            .to_repeat
            .borrow_mut()
            .pop()
            .unwrap_or_else(|| format!("order-{}", self.sent.get()));
        let (mut ids, was_uncorrected) = (Vec::new(), self.is_uncorrected.get());
        let began = unix_now();
        let ran = covenant.run(key, |tx| {
            ids.push(tx.id().to_owned());
            async move {
                let insert = insert(key, tx.id());
                let orders = tx.postgres(ORDERS).await?;
                // With this, the library prepares its own statements, and the restores replace their tables.
                orders.prepare_cached("SELECT").await?;
                orders.batch_execute(&insert).await?;
                tx.mysql(STOCK).await?.query_drop(&insert).await?;
                Ok::<_, Error>(())
            }
        });
        let error = ran.await.err();
        let times = ids.iter().map(|id| (id.clone(), [began, unix_now()]));
        self.placed.borrow_mut().extend(times);
        if error.is_none() {
            self.committed.update(|committed| committed + 1);
            self.confirmed.borrow_mut().insert(key.clone());
        }
        self.reports.borrow_mut().push(Report {
            key: key.clone(),
            ids,
            error,
            was_half_done: was_uncorrected && self.is_uncorrected.get() && self.lost.borrow().contains(key),
        });
    }

    /// Compares the calls since the last time with the books, in which nothing may be prepared.
    pub(super) async fn compare_reports(&self, check: &mut Check) -> Result<()> {
        let (books, lost) = (
            self.books().await?,
            BTreeSet::from_iter(self.lost.borrow().clone()),
        );
        for report in self.reports.take() {
            let holds = books
                .each_ref()
                .map(|book| book.iter().filter(|(_, key)| **key == report.key));
            check.look(report.is_true(&books, &lost, self.has_doubt.get()), || {
                format!(
                    "{report:?}, but the databases hold {:?}",
                    holds.map(Vec::from_iter)
                )
            });
            *self.told.borrow_mut().entry(report.told()).or_default() += 1;
        }
        Ok(())
    }

    pub(super) fn has_lost(&self, key: &String) -> bool {
        self.lost.borrow().contains(key)
    }

    /// Waits until every repeat is sent.
    pub(super) async fn has_repeated(&self) -> Result<()> {
        eventually(async || {
            self.to_repeat
                .borrow()
                .is_empty()
                .then_some(())
                .context("repeats are waiting")
        })
        .await
    }

    /// Waits for that, and until some more orders have committed.
    pub(super) async fn sells(&self) -> Result<()> {
        self.has_repeated().await?;
        let enough = self.committed.get() + SOME;
        eventually(async || {
            (self.committed.get() >= enough)
                .then_some(())
                .context("no order commits")
        })
        .await
    }

    /// Has the callers of these orders send them again.
    pub(super) fn repeat(&self, halves: &BTreeMap<String, Half>) {
        self.lost
            .replace(halves.values().map(|half| half.key.clone()).collect());
        self.is_uncorrected.set(true);
        self.repeat_again(true);
    }

    /// The operator is about to change the half-done orders.
    pub(super) fn begin_corrections(&self) {
        self.is_uncorrected.set(false);
    }

    pub(super) fn repeat_again(&self, are_confirmed: bool) {
        let lost = self.lost.borrow();
        self.confirmed
            .borrow_mut()
            .retain(|key| are_confirmed || !lost.contains(key));
        self.to_repeat.replace(lost.clone());
    }

    async fn books(&self) -> Result<Books> {
        let read = async |database: &Database| {
            let rows = database.rows("SELECT transaction_id, name FROM entry").await?;
            anyhow::Ok(
                rows.into_iter()
                    .map(|row| (row[0].clone(), row[1].clone()))
                    .collect(),
            )
        };
        Ok([read(&self.databases[0]).await?, read(&self.databases[1]).await?])
    }

    pub(super) async fn halves(&self) -> Result<BTreeMap<String, Half>> {
        let ([orders, stock], mut halves) = (self.books().await?, BTreeMap::new());
        for (has, other, lacking) in [(&orders, &stock, STOCK), (&stock, &orders, ORDERS)] {
            for (id, key) in has.iter().filter(|(id, _)| !other.contains_key(*id)) {
                let (key, lacking) = (key.clone(), lacking.to_owned());
                let placed = self.placed.borrow().get(id).copied().unwrap_or_default();
                halves.insert(id.clone(), Half { key, lacking, placed });
            }
        }
        Ok(halves)
    }

    pub(super) async fn has_all_that_it_confirmed(&self) -> Result<()> {
        for book in self.books().await? {
            let keys = BTreeSet::from_iter(book.into_values());
            let lost = Vec::from_iter(self.confirmed.borrow().difference(&keys).cloned());
            ensure!(lost.is_empty(), "lost are {lost:?}");
        }
        Ok(())
    }

    pub(super) async fn has_no_key_twice(&self) -> Result<()> {
        for database in &self.databases {
            let twice = database
                .rows("SELECT name FROM entry GROUP BY name HAVING count(*) > 1")
                .await?;
            ensure!(twice.is_empty(), "{} has {twice:?} twice", database.name);
        }
        Ok(())
    }

    /// Adds an order's row to the databases with these names, which are separated by spaces.
    pub(super) async fn insert(&self, names: &str, key: &str, id: &str) -> Result<()> {
        self.run(names, &insert(key, id)).await
    }

    pub(super) async fn delete(&self, names: &str, id: &str) -> Result<()> {
        self.run(names, &format!("DELETE FROM entry WHERE transaction_id = '{id}'"))
            .await
    }

    /// Completes or undoes an order whose key the coordinator does not know.
    pub(super) async fn correct_with_key(
        &self,
        id: &str,
        Half { key, lacking, .. }: &Half,
        completes: bool,
    ) -> Result<()> {
        let of_key = if completes {
            self.insert(lacking, key, id).await?;
            format!("INSERT INTO covenant_agent.key VALUES ('{key}', '{id}') ON CONFLICT DO NOTHING")
        } else {
            self.delete(&format!("{ORDERS} {STOCK}"), id).await?;
            format!("DELETE FROM covenant_agent.key WHERE transaction_id = '{id}'")
        };
        self.run(ORDERS, &of_key).await
    }

    async fn run(&self, names: &str, sql: &str) -> Result<()> {
        for database in self.databases.iter().filter(|one| names.contains(&one.name)) {
            database.run(sql).await?;
        }
        Ok(())
    }
}

fn insert(key: &str, id: &str) -> String {
    format!("INSERT INTO entry VALUES ('{id}', '{key}')")
}
