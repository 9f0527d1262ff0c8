//! Quiet points, and the tasks of docs/operating/tasks.md with the real tools, on a bank whose accounts add up to 0.

mod moves;
mod points;
mod quiet;
mod tasks;
mod triggers;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use covenant_sql::Covenant;
use covenant_tests::databases::{
    Database, Databases, Manual, ORDERS, STOCK, Setup, replace_data, with_programs,
};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;

const CALLERS: usize = 16;

/// The pause of a caller that leaves the processors to other tests.
const PACE: Duration = Duration::from_millis(100);

const BINLOG: &[&str] = &["log-bin=bin", "binlog-format=ROW", "server-id=1"];

const FOREIGN_PREPARE: &str =
    "XA START 'x'; INSERT INTO moves VALUES ('old'); XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'";

async fn bank(setup: Setup<'_>) -> Result<Databases> {
    let site = setup.start().await?;
    let accounts = Vec::from_iter((0..=CALLERS).map(|id| format!("({id}, 0)"))).join(", ");
    for database in site.both() {
        let tables = "CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL); \
            CREATE TABLE moves (name varchar(64) PRIMARY KEY)";
        (database.run(&format!("{tables}; INSERT INTO account VALUES {accounts}"))).await?;
    }
    Ok(site)
}

/// The statements of a transfer in "orders" and in "stock".
fn statements(name: &str, account: usize) -> [[String; 2]; 2] {
    [-1, 1].map(|amount| {
        [
            format!("UPDATE account SET balance = balance + {amount} WHERE id = {account}"),
            format!("INSERT INTO moves (name) VALUES ('{name}')"),
        ]
    })
}

/// Prepares a transfer on the account that no caller uses.
async fn prepared(site: &Databases, name: &str) -> Result<Manual> {
    let mut transaction = site.begin(Duration::from_secs(60))?;
    for (database, sql) in site.both().into_iter().zip(statements(name, CALLERS)) {
        transaction.prepare(database, &sql.join("; ")).await?;
    }
    Ok(transaction)
}

/// What the callers have seen.
#[derive(Default)]
struct Seen {
    /// Each transfer that was told success, with the time that it took.
    done: Mutex<Vec<(String, Duration)>>,
    /// The runs of the blocks, also those that were repeated or failed.
    runs: AtomicUsize,
    is_stopped: AtomicBool,
}

/// Sixteen callers that make transfers, each on an account of its own.
struct Load {
    seen: Arc<Seen>,
    callers: JoinSet<()>,
    _turn: SemaphorePermit<'static>,
}

impl Load {
    async fn start(site: &Databases, pace: Duration) -> Result<Self> {
        let builder = Covenant::builder(site.client().clone()).postgres(ORDERS, site.orders.postgres_pool()?);
        let covenant = (builder.mysql(STOCK, site.stock.mysql_pool()?).keys_in(ORDERS)).build()?;
        Self::of(pace, move |name, account, seen| {
            let covenant = covenant.clone();
            async move {
                let work = |tx: covenant_sql::Transaction| {
                    let [first, second] = statements(&name, account);
                    seen.runs.fetch_add(1, Ordering::SeqCst);
                    async move {
                        let (orders, stock) = (tx.postgres(ORDERS).await?, tx.mysql(STOCK).await?);
                        for (first, second) in first.iter().zip(&second) {
                            orders.execute(first, &[]).await?;
                            stock.query_drop(second).await?;
                        }
                        Ok::<_, covenant_sql::Error>(())
                    }
                };
                covenant.run(&name, work).await.is_ok()
            }
        })
        .await
    }

    async fn of<F>(
        pace: Duration,
        transfer: impl Fn(String, usize, Arc<Seen>) -> F + Clone + Send + 'static,
    ) -> Result<Self>
    where
        F: Future<Output = bool> + Send,
    {
        // More of them leave the agents on two cores too little time to answer within a hold.
        static AT_ONCE: Semaphore = Semaphore::const_new(2);
        let turn = AT_ONCE.acquire().await?;
        let (seen, mut callers, run) = (
            Arc::<Seen>::default(),
            JoinSet::new(),
            covenant_client::unix_now(),
        );
        for account in 0..CALLERS {
            let (seen, transfer) = (seen.clone(), transfer.clone());
            callers.spawn(async move {
                for number in (0..).take_while(|_| !seen.is_stopped.load(Ordering::SeqCst)) {
                    let (name, began) = (format!("t{run}-{account}-{number}"), Instant::now());
                    if transfer(name.clone(), account, seen.clone()).await {
                        seen.done
                            .lock()
                            .expect("no caller panics")
                            .push((name, began.elapsed()));
                    }
                    tokio::time::sleep(pace + pace * account as u32 / 8).await;
                }
            });
        }
        let load = Self {
            seen,
            callers,
            _turn: turn,
        };
        load.advances().await.map(|()| load)
    }

    fn done(&self) -> Vec<(String, Duration)> {
        self.seen.done.lock().expect("no caller panics").clone()
    }

    async fn advances(&self) -> Result<()> {
        let before = self.done().len();
        let has_more = async || {
            (self.done().len() > before + 2 * CALLERS)
                .then_some(())
                .context("nothing commits")
        };
        wait_until("more transfers", 3 * WAIT_LIMIT, has_more).await
    }

    /// Lets the running transfers end, and checks the site. Returns how many runs did not commit.
    async fn end(mut self, site: &Databases) -> Result<usize> {
        self.advances().await?;
        self.seen.is_stopped.store(true, Ordering::SeqCst);
        while self.callers.join_next().await.transpose()?.is_some() {}
        let (done, runs) = (self.done(), self.seen.runs.load(Ordering::SeqCst));
        drop(self);
        is_whole(site, &done).await?;
        Ok(runs - done.len())
    }
}

/// The transfers of a database, and the sum of its accounts.
async fn content(database: &Database) -> Result<(BTreeSet<String>, i64)> {
    let names = database
        .rows("SELECT name FROM moves WHERE name NOT LIKE 'old%'")
        .await?;
    let sum = database.number("SELECT sum(balance) FROM account").await?;
    Ok((names.concat().into_iter().collect(), sum))
}

/// Both databases have the same transfers, with all these among them, and nothing needs an operator.
async fn is_whole(site: &Databases, done: &[(String, Duration)]) -> Result<usize> {
    for database in site.both() {
        // A transfer whose connection broke while it prepared ends at its deadline.
        let has_none = async || {
            database
                .prepared()
                .await?
                .is_empty()
                .then_some(())
                .context("one is prepared")
        };
        wait_until("the end of all branches", 3 * WAIT_LIMIT, has_none).await?;
    }
    let ((paid, less), (got, more)) = (content(&site.orders).await?, content(&site.stock).await?);
    ensure!(
        paid == got,
        "split: {:?}",
        Vec::from_iter(paid.symmetric_difference(&got))
    );
    ensure!(
        (-less, more) == (got.len() as i64, got.len() as i64),
        "{less} and {more} for {}",
        got.len()
    );
    ensure!(
        done.iter().all(|(name, _)| got.contains(name)),
        "a transfer that was told success is gone"
    );
    wait_until("a green status", 3 * WAIT_LIMIT, async || {
        site.json(0, "status").await?.has("needs=[]")
    })
    .await?;
    site.exits(0, "reconcile").await.map(|_| got.len())
}

fn urls([orders, stock]: [&Database; 2]) -> String {
    format!("{} {}", orders.named_url(), stock.named_url())
}

/// The command, with the site's addresses.
fn on(site: &Databases, command: Cmd) -> Cmd {
    let command = command.env("COVENANT_ENDPOINT", site.coordinator.url());
    command
        .env("COVENANT_DATABASES", urls(site.both()))
        .dir(site.directory())
}

/// The block of the page that has this text.
fn block(text: &str) -> Result<String> {
    let page = std::fs::read_to_string(repository().join("docs/operating/tasks.md"))?;
    let found = markdown::blocks(&page, "sh")
        .into_iter()
        .find(|one| one.contains(text));
    found.with_context(|| format!("no block has {text:?}"))
}

fn follow(site: &Databases, text: &str) -> Result<Cmd> {
    Ok(on(site, with_programs(&block(text)?)))
}

/// Writes the file with which MariaDB's programs reach this server as its superuser.
fn option_file(database: &Database, path: &Path) -> Result<()> {
    let url = database.admin_url();
    let socket = url.split_once("socket=").context("no socket")?.1;
    Ok(std::fs::write(
        path,
        format!("[client]\nuser=root\nsocket={socket}\n"),
    )?)
}

/// Starts a coordinator on the directory that a restore has filled.
async fn started(data: &Path, orders: Database, stock: Database) -> Result<Databases> {
    let put_in_place = |launch: Launch| {
        std::fs::rename(data, launch.data_dir()).expect("both are on one disk");
        launch
    };
    let setup = Setup {
        coordinator: Some(&put_in_place),
        ..Setup::default()
    };
    setup.start_on(orders, stock).await
}

async fn has_rows(database: &Database, query: &str) -> Result<()> {
    ensure!(!database.rows(query).await?.is_empty(), "no row: {query}");
    Ok(())
}
