//! Runs the servers, and compares their whole content with what the answers so far have promised.

use covenant_tests::databases::{Databases, Setup};
use covenant_tests::prelude::*;
use covenant_tests::snapshot::LedgerReader;
use serde_json::json;

use crate::script::EVENT_TYPE;

/// Two databases with the tables `effect` and `hot`, a ledger and a coordinator.
pub(crate) struct Shop {
    pub(crate) databases: Databases,
    /// The rows that must exist, each as `DATABASE: LABEL`.
    rows: Vec<String>,
    /// The data of the events that must exist.
    events: Vec<String>,
    /// What bob must have at the ledger.
    paid: i64,
}

impl Shop {
    pub(crate) async fn start() -> Result<Self> {
        Self::start_with(Setup {
            ledger: true,
            postgres: &["shared_preload_libraries=pg_stat_statements"],
            ..Setup::default()
        })
        .await
    }

    pub(crate) async fn start_with(setup: Setup<'_>) -> Result<Self> {
        Self::on(setup.start().await?).await
    }

    pub(crate) async fn on(databases: Databases) -> Result<Self> {
        for database in databases.both() {
            // It has no key, so a repeated effect shows as a second row.
            database
                .run("CREATE TABLE effect (label varchar(64) NOT NULL)")
                .await?;
            let hot = "CREATE TABLE hot (id int PRIMARY KEY, n int NOT NULL); INSERT INTO hot VALUES (1, 0)";
            database.run(hot).await?;
        }
        let (rows, events) = (Vec::new(), Vec::new());
        Ok(Self {
            databases,
            rows,
            events,
            paid: 0,
        })
    }

    /// Notes a row that one database must have from now on.
    pub(crate) fn expect_in(&mut self, database: &str, label: &str) {
        self.rows.push(format!("{database}: {label}"));
        self.rows.sort();
    }

    /// Notes rows that both databases must have from now on.
    pub(crate) fn expect(&mut self, labels: &[&str]) {
        for database in self.databases.both().map(|database| database.name.clone()) {
            for label in labels {
                self.expect_in(&database, label);
            }
        }
    }

    /// Whether a row with this label was noted.
    pub(crate) fn expects(&self, label: &str) -> bool {
        self.rows.iter().any(|row| row.ends_with(&format!(": {label}")))
    }

    /// Checks a commit: its rows can be read at once, and nothing of it is left.
    pub(crate) async fn gained(&mut self, labels: &[&str]) -> Result<()> {
        self.expect(labels);
        self.has_its_rows().await?;
        self.settles().await
    }

    /// The committed rows of both databases, each as `DATABASE: LABEL`.
    pub(crate) async fn read(&self) -> Result<Vec<String>> {
        let mut rows = Vec::new();
        for database in self.databases.both() {
            let labels = database.rows("SELECT label FROM effect").await?.concat();
            rows.extend(labels.iter().map(|label| format!("{}: {label}", database.name)));
        }
        rows.sort();
        Ok(rows)
    }

    /// Fails unless the databases have exactly the expected rows now.
    pub(crate) async fn has_its_rows(&self) -> Result<()> {
        let (mut surplus, mut missing) = (self.read().await?, Vec::new());
        for row in &self.rows {
            match surplus.iter().position(|found| found == row) {
                Some(index) => drop(surplus.remove(index)),
                None => missing.push(row),
            }
        }
        ensure!(
            surplus.is_empty() && missing.is_empty(),
            "the rows {missing:?} are missing, and {surplus:?} should not be there"
        );
        Ok(())
    }

    /// Waits until nothing is prepared or open, and then expects exactly the noted rows.
    pub(crate) async fn settles(&self) -> Result<()> {
        let (orders, stock) = (&self.databases.orders, &self.databases.stock);
        self.databases.nothing_prepared().await?;
        wait_until("the end of every open transaction", WAIT_LIMIT, async || {
            let locks = "SELECT count(*) FROM pg_locks WHERE relation = 'effect'::regclass";
            ensure!(orders.number(locks).await? == 0, "one is open in orders");
            stock.run("SELECT label FROM effect FOR UPDATE NOWAIT").await
        })
        .await?;
        self.has_its_rows().await
    }

    /// Waits until each database has exactly this many prepared branches.
    pub(crate) async fn has_prepared(&self, count: usize) -> Result<()> {
        eventually(async || {
            for database in self.databases.both() {
                let prepared = database.prepared().await?;
                ensure!(prepared.len() == count, "{} has {prepared:?}", database.name);
            }
            Ok(())
        })
        .await
    }

    /// Fails unless so many `lock` steps have committed in each database since the last call.
    pub(crate) async fn was_locked(&self, times: i64) -> Result<()> {
        for database in self.databases.both() {
            let found = database.number("SELECT n FROM hot").await?;
            ensure!(
                found == times,
                "{} was locked {found} times, not {times}",
                database.name
            );
            database.run("UPDATE hot SET n = 0").await?;
        }
        Ok(())
    }

    /// Notes an event that the feed must have from now on.
    pub(crate) fn expect_event(&mut self, label: &str) {
        self.events.push(json!({"label": label}).to_string());
        self.events.sort();
    }

    /// Waits until the feed has this new event, and no other new one.
    pub(crate) async fn published(&mut self, label: &str) -> Result<()> {
        self.expect_event(label);
        self.has_its_events().await
    }

    /// Waits until the feed has exactly the noted events. Parallel calls add theirs in any order.
    pub(crate) async fn has_its_events(&self) -> Result<()> {
        eventually(async || {
            let feed = self.databases.json(0, "event tail --from oldest").await?;
            let is_typed = feed
                .column("events", "type")?
                .iter()
                .all(|name| *name == EVENT_TYPE);
            let mut data = feed.column("events", "data")?;
            data.sort_unstable();
            ensure!(
                is_typed && data == self.events,
                "the events are not {:?}: {feed}",
                self.events
            );
            Ok(())
        })
        .await
    }

    /// Fails unless bob has got this much at the ledger since the last call, and nothing is held there.
    pub(crate) async fn bob_got(&mut self, more: i64) -> Result<()> {
        self.paid += more;
        let amount = self.paid;
        let ledger = self.databases.ledger.as_ref().context("there is a ledger")?;
        let view = LedgerReader::of(LEDGER_A, ledger.launch())?.view().await?;
        let mut accounts = view.accounts.iter();
        let has_it = accounts.any(|account| account.account == "bob" && account.posted == amount);
        ensure!(
            has_it && view.holds.is_empty(),
            "bob should have {amount}: {view:?}"
        );
        Ok(())
    }
}
