//! Transactions over many databases.

use std::path::Path;

use covenant_client::Client;
use covenant_sql::{Covenant, MAX_TIMEOUT};
use covenant_tests::databases::{Database, STOCK};
use covenant_tests::prelude::*;

use super::fails;

const MOST: usize = 46;

/// Starts a coordinator that has many names for one database. Each name has a branch of its own.
///
/// A commit wakes all their agents, which then open some 200 connections. On a busy machine that can take longer than the
/// default 5 s for votes. These tests count databases, so they must not depend on the time.
async fn shards(server: &Database, count: usize, directory: &Path) -> Result<(Vec<String>, Client, Server)> {
    let names = Vec::from_iter((0..count).map(|at| format!("shard{at}")));
    let with = |launch: Launch, name| launch.argument(format!("--database={name}={}", server.url()));
    let launch = names.iter().fold(Launch::coordinator(directory)?, with);
    let votes = MAX_TIMEOUT.as_millis() / 2;
    let launch = launch.variable("COVENANT_TRANSACTIONS__DEFAULT_DEADLINE_MS", votes);
    let (client, coordinator) = (Client::with_link(launch.link()?), launch.start().await?);
    let joined = format!("joined={count}");
    eventually(async || coordinator.covenant("status").json(0).await?.has(&joined)).await?;
    Ok((names, client, coordinator))
}

#[tokio::test(flavor = "multi_thread")]
async fn in_mysql_reads_do_not_count_before_a_commit() -> Result<()> {
    let (server, directory) = (
        Database::mysql(STOCK, &["max_connections=600"]).await?,
        scratch()?,
    );
    server.run("CREATE TABLE item (n int)").await?;
    let (names, client, _coordinator) = shards(&server, MOST + 1, directory.path()).await?;
    let mut builder = Covenant::builder(client);
    for name in &names {
        builder = builder.mysql(name, server.mysql_pool()?);
    }
    let covenant = builder.timeout(MAX_TIMEOUT).build()?;
    let read_all = async || {
        let tx = covenant.begin();
        for name in &names {
            tx.mysql(name).await?.query_drop("SELECT 1").await?;
        }
        anyhow::Ok(tx)
    };
    fails(
        read_all().await?.commit().await,
        &["Misuse", "more than 46 databases"],
    )?;
    let (tx, write) = (read_all().await?, "INSERT INTO item VALUES (1)");
    for name in &names[..MOST] {
        tx.mysql(name).await?.query_drop(write).await?;
    }
    let written = tx.mysql(&names[MOST]).await?.query_drop(write).await;
    fails(written, &["Misuse", "more than 46 databases"])
}

#[cfg(feature = "long")]
mod long {
    use covenant_tests::databases::ORDERS;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_databases_that_it_writes_to_count_and_one_too_many_is_refused_at_once() -> Result<()> {
        let server =
            Database::postgres(ORDERS, &["max_connections=400", "max_prepared_transactions=100"]).await?;
        server.run("CREATE TABLE item (n int)").await?;
        let directory = scratch()?;
        let (names, client, _coordinator) = shards(&server, 60, directory.path()).await?;
        let mut builder = Covenant::builder(client);
        for name in &names {
            builder = builder.postgres(name, server.postgres_pool()?);
        }
        let covenant = builder.timeout(MAX_TIMEOUT).commit_timeout(MAX_TIMEOUT).build()?;
        let (read, write) = ("SELECT 1", "INSERT INTO item VALUES (1)");

        let tx = covenant.begin();
        for (at, name) in names.iter().enumerate() {
            let sql = if at < names.len() - MOST { read } else { write };
            tx.postgres(name).await?.execute(sql, &[]).await?;
        }
        tx.commit().await?;

        let tx = covenant.begin();
        for name in names[..MOST].iter().chain(&names[..1]) {
            tx.postgres(name).await?.execute(write, &[]).await?;
        }
        let last = tx.postgres(&names[MOST]).await?;
        last.execute(read, &[]).await?;
        fails(
            last.execute(write, &[]).await,
            &["Misuse", "more than 46 databases"],
        )?;
        fails(tx.commit().await, &["Misuse", "more than 46 databases"])?;
        server.nothing_prepared().await?;
        assert_eq!(server.number("SELECT count(*) FROM item").await?, MOST as i64);
        Ok(())
    }
}
