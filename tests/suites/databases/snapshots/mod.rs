//! Snapshots of a bank whose accounts are in two databases, and add up to 0.

mod holds;
mod load;
mod query;
mod site_objects;
mod site_refusals;
mod site_reports;
mod sites;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use covenant_client::Client;
use covenant_database::snapshot::{Holder, Reader};
use covenant_sql::{Covenant, Error};
use covenant_tests::databases::{Database, Databases, Manual, ORDERS, STOCK, Setup};
use covenant_tests::prelude::*;
use tokio::task::JoinSet;

const TABLES: &str = "CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL); \
    INSERT INTO account VALUES (0, 0), (1, 0), (2, 0), (3, 0); CREATE TABLE transfer (name varchar(64) PRIMARY KEY)";
const SUM: &str = "SELECT sum(balance) AS total FROM account";

async fn bank(setup: Setup<'_>) -> Result<Databases> {
    let databases = setup.start().await?;
    tokio::try_join!(databases.orders.run(TABLES), databases.stock.run(TABLES))?;
    Ok(databases)
}

fn library(client: &Client, [orders, stock]: [&Database; 2]) -> Result<Covenant> {
    let builder = Covenant::builder(client.clone()).timeout(Duration::from_secs(10));
    let builder = builder
        .postgres(ORDERS, orders.postgres_pool()?)
        .mysql(STOCK, stock.mysql_pool()?);
    Ok(builder.keys_in(ORDERS).build()?)
}

/// Moves 1. The name is its key, a row in each database, and the subject of its event.
async fn transfer(covenant: &Covenant, name: &str, account: u32) -> Result<(), Error> {
    let work = |tx: covenant_sql::Transaction| async move {
        let sql = |amount| format!("UPDATE account SET balance = balance + {amount} WHERE id = {account}");
        let note = format!("INSERT INTO transfer VALUES ('{name}')");
        let (orders, stock) = (tx.postgres(ORDERS).await?, tx.mysql(STOCK).await?);
        for (first, second) in [(sql(-1), sql(1)), (note.clone(), note)] {
            orders.execute(&first, &[]).await?;
            stock.query_drop(&second).await?;
        }
        tx.emit(covenant_tests::relay::event(name, 1))
    };
    covenant.run(name, work).await.map(drop)
}

/// Makes transfers, four at a time, until it is dropped.
struct Load {
    committed: std::sync::Arc<AtomicU64>,
    _callers: JoinSet<()>,
}

impl Load {
    async fn start(covenant: &Covenant) -> Result<Self> {
        let (committed, mut callers) = (std::sync::Arc::<AtomicU64>::default(), JoinSet::new());
        for account in 0..4 {
            let (covenant, committed) = (covenant.clone(), committed.clone());
            callers.spawn(async move {
                // The pace leaves the processors to other tests, also while a server is down.
                let mut pace = tokio::time::interval(Duration::from_millis(40 + u64::from(account)));
                pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
                for number in 0..u32::MAX {
                    pace.tick().await;
                    let is_done = transfer(&covenant, &format!("t{account}-{number}"), account)
                        .await
                        .is_ok();
                    committed.fetch_add(is_done.into(), Ordering::SeqCst);
                }
            });
        }
        let load = Self {
            committed,
            _callers: callers,
        };
        load.advances().await.map(|()| load)
    }

    fn committed(&self) -> i64 {
        self.committed.load(Ordering::SeqCst).cast_signed()
    }

    async fn advances(&self) -> Result<()> {
        let before = self.committed();
        let has_more = async || {
            (self.committed() > before + 4)
                .then_some(())
                .context("nothing commits")
        };
        wait_until("more transfers", 3 * WAIT_LIMIT, has_more).await
    }
}

/// Prepares a transfer without a library.
async fn prepared(databases: &Databases) -> Result<Manual> {
    let mut transaction = databases.begin(Duration::from_secs(60))?;
    for (database, amount) in databases.both().into_iter().zip([-1, 1]) {
        transaction
            .prepare(
                database,
                &format!("UPDATE account SET balance = balance + {amount} WHERE id = 0"),
            )
            .await?;
    }
    Ok(transaction)
}

fn holder(client: &Client) -> Holder {
    Holder {
        operators: client.operators(),
        actor: "test".into(),
        reason: "a report".into(),
        max_hold: Duration::from_secs(5),
    }
}

async fn snapshot(client: &Client, databases: [&Database; 2]) -> Result<Vec<Reader>> {
    let mut readers = Vec::new();
    for one in databases {
        readers.push(Reader::connect(&one.name, &covenant_database::Database::new(&one.url())?).await?);
    }
    holder(client).open(&mut readers).await?;
    Ok(readers)
}

fn urls([orders, stock]: [&Database; 2]) -> String {
    format!("{ORDERS}={} {STOCK}={}", orders.url(), stock.url())
}

fn with_urls(command: Cmd, databases: [&Database; 2]) -> Cmd {
    command.env("COVENANT_DATABASES", urls(databases))
}

fn backup(site: &Databases, to: &Path) -> Cmd {
    with_urls(site.covenant("backup --site --max-hold 5s"), site.both())
        .arg("--to")
        .arg(to)
}

/// The data directory has the backup's name, with the extension `data`.
fn restore(backup: &Path, into: [&Database; 2]) -> Cmd {
    let command = covenant("restore --from").arg(backup).arg("--data-dir");
    with_urls(command.arg(backup.with_extension("data")), into)
}

fn query(databases: &Databases, [orders, stock]: [&str; 2]) -> Cmd {
    let command = with_urls(
        databases.covenant("database query --max-hold 5s"),
        databases.both(),
    );
    command.args([format!("{ORDERS}={orders}"), format!("{STOCK}={stock}")])
}

/// A client program of the servers under test.
fn real(name: &str) -> std::path::PathBuf {
    let named = std::env::var_os(if name.starts_with("pg_") {
        "PG_BINDIR"
    } else {
        "MYSQL_BINDIR"
    });
    named.map_or(name.into(), |named| {
        Path::new(&named).with_file_name("bin").join(name)
    })
}

/// Writes a program that passes `--version` on, and otherwise runs the script. `$REAL` is the real one.
fn stand_in(directory: &Path, name: &str, script: &str) -> Result<()> {
    let (path, real) = (directory.join(name), real(name));
    std::fs::write(
        &path,
        format!("#!/bin/sh\nREAL={real:?}\n[ \"$1\" != --version ] || exec $REAL \"$1\"\n{script}\n"),
    )?;
    Ok(std::fs::set_permissions(path, PermissionsExt::from_mode(0o755))?)
}
