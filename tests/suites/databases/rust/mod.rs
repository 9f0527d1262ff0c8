//! The Rust library with real servers. Each test starts one set of servers, and runs many cases on it.

mod bad_input;
mod commits;
mod faults;
mod nested;
mod services;
mod single;
mod statements;
mod tenants;
mod wide;

use std::fmt::Debug;

use covenant_sql::{Builder, Covenant, Error, Event, MAX_TIMEOUT, Transaction};
use covenant_tests::databases::{Databases, ORDERS, STOCK, Setup};
use covenant_tests::prelude::*;

const INSERT_ORDER: &str = "INSERT INTO orders (item) VALUES ($1) RETURNING id";
const TAKE_PEN: &str = "UPDATE stock SET n = n - 1 WHERE item = 'pen'";
const ORDERS_TABLE: &str =
    "CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text NOT NULL)";
const STOCK_TABLE: &str = "CREATE TABLE stock (item varchar(64) PRIMARY KEY, n int NOT NULL CHECK (n >= 0)); \
                           INSERT INTO stock VALUES ('pen', 1000)";

/// Starts the servers, with the tables of the guide.
async fn shop(setup: Setup<'_>) -> Result<Databases> {
    let databases = setup.start().await?;
    tokio::try_join!(
        databases.orders.run(ORDERS_TABLE),
        databases.stock.run(STOCK_TABLE)
    )?;
    Ok(databases)
}

/// The deadline is so far away that no test can pass because a sweep or a server's timeout cleaned up.
fn without_pools(databases: &Databases) -> Builder {
    let builder = Covenant::builder(databases.client().clone());
    builder.timeout(MAX_TIMEOUT).commit_timeout(WAIT_LIMIT)
}

fn builder(databases: &Databases) -> Result<Builder> {
    Ok(without_pools(databases)
        .postgres(ORDERS, databases.orders.postgres_pool()?)
        .mysql(STOCK, databases.stock.mysql_pool()?)
        .keys_in(ORDERS))
}

/// Inserts an order with a cached statement, and returns its id.
async fn order(tx: &Transaction) -> Result<i64, Error> {
    let orders = tx.postgres(ORDERS).await?;
    let insert = orders.prepare_cached(INSERT_ORDER).await?;
    Ok(orders.query_one(&insert, &[&"pen"]).await?.get(0))
}

/// As [`sell`], and the library sends only text.
async fn sell_as_text(tx: Transaction) -> Result<i64, Error> {
    let order = tx
        .postgres(ORDERS)
        .await?
        .query_one(INSERT_ORDER, &[&"pen"])
        .await?;
    take(&tx).await.map(|_| order.get(0))
}

async fn take(tx: &Transaction) -> Result<u64, Error> {
    tx.mysql(STOCK).await?.exec_drop(TAKE_PEN, ()).await
}

/// Works in both databases at the same time.
async fn sell(tx: Transaction) -> Result<i64, Error> {
    Ok(tokio::try_join!(order(&tx), take(&tx))?.0)
}

/// A transaction that has sold a pen, and is still open.
async fn selling(covenant: &Covenant) -> Result<Transaction> {
    let tx = covenant.begin();
    sell(tx.clone()).await?;
    Ok(tx)
}

/// A library with one connection to the orders, and a statement on it whose text the library has never seen.
async fn hiding(databases: &Databases, sql: &str) -> Result<(Covenant, tokio_postgres::Statement)> {
    let pool = databases.orders.postgres_pool()?;
    pool.resize(1);
    let statement = pool.get().await?.prepare(sql).await?;
    let builder = without_pools(databases).postgres(ORDERS, pool);
    Ok((
        builder.mysql(STOCK, databases.stock.mysql_pool()?).build()?,
        statement,
    ))
}

fn event(subject: &str) -> Event {
    covenant_tests::relay::event(subject, 1)
}

async fn subjects(databases: &Databases) -> Result<String> {
    let feed = databases.json(0, "event tail --from oldest").await?;
    Ok(feed.column("events", "subject")?.join(" "))
}

/// The number of orders, and of pens that were taken.
async fn counts(databases: &Databases) -> Result<(i64, i64)> {
    tokio::try_join!(
        databases.orders.number("SELECT count(*) FROM orders"),
        databases
            .stock
            .number("SELECT 1000 - n FROM stock WHERE item = 'pen'")
    )
}

/// Waits until nothing is prepared or open, and then expects these counts.
async fn settles(databases: &Databases, expected: (i64, i64)) -> Result<()> {
    databases.nothing_prepared().await?;
    eventually(async || {
        let open = "SELECT count(*) FROM pg_locks WHERE relation = 'orders'::regclass";
        ensure!(
            databases.orders.number(open).await? == 0,
            "a transaction is open in orders"
        );
        databases.stock.run("SELECT n FROM stock FOR UPDATE NOWAIT").await
    })
    .await?;
    let found = counts(databases).await?;
    ensure!(found == expected, "the counts are {found:?}, not {expected:?}");
    Ok(())
}

/// Expects an error whose variant and message have these texts.
#[track_caller]
fn fails<T>(result: Result<T, impl Debug + ToString>, texts: &[&str]) -> Result<()> {
    let line = std::panic::Location::caller();
    let error = result
        .err()
        .with_context(|| format!("{line}: no error with {texts:?}"))?;
    contains(&format!("{error:?} {}", error.to_string()), texts).context(line)
}
