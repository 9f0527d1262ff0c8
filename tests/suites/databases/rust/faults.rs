//! Lost answers, dropped commits, and a coordinator that restarts.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use covenant_sql::{Client, Committed};
use covenant_tests::databases::{mysql_options, postgres_pool};
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::{Chunk, Proxy};
use tokio::sync::{Notify, SetOnce};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn every_answer_is_true_when_answers_are_lost_and_the_coordinator_restarts() -> Result<()> {
    let mut databases = shop(Setup::default()).await?;
    no_statement_runs_if_begin_fails(&databases).await?;
    a_branch_that_stays_attached_to_its_session_is_refused(&databases).await?;
    lost_answers_of_databases(&databases).await?;
    settles(&databases, (2, 2)).await?;
    lost_answers_of_the_coordinator(&databases).await?;
    settles(&databases, (5, 5)).await?;

    let covenant = builder(&databases)?.build()?;
    let tx = selling(&covenant).await?;
    databases.coordinator.kill_and_restart().await?;
    tx.commit().await?;

    let hasty = builder(&databases)?
        .commit_timeout(Duration::from_secs(2))
        .build()?;
    let tx = selling(&hasty).await?;
    databases.coordinator.kill()?;
    eventually(async || {
        fails(
            databases.client().get("T", None, Duration::ZERO).await,
            &["NeverSent"],
        )
    })
    .await?;
    fails(tx.commit().await, &["Aborted", "COORDINATOR_UNREACHABLE"])?;
    settles(&databases, (6, 6)).await?;

    // The first run names the log that goes while it works, and the second one the new log.
    let (worked, replaced) = (Notify::new(), SetOnce::new());
    let run = counted(&covenant, "new-log", async |tx| {
        let id = sell(tx).await;
        worked.notify_one();
        replaced.wait().await;
        id
    });
    let replace = async {
        worked.notified().await;
        databases.coordinator.restart_with_new_log().await?;
        databases.wait_joined().await?;
        Ok(replaced.set(())?)
    };
    let ((runs, _), ()) = tokio::try_join!(run, replace)?;
    assert_eq!(runs, 2);
    settles(&databases, (7, 7)).await
}

/// Runs the block under a key, and returns how often it ran.
async fn counted<T, F>(
    covenant: &Covenant,
    key: &str,
    block: impl Fn(Transaction) -> F,
) -> Result<(u32, Committed<T>)>
where
    F: Future<Output = Result<T, Error>>,
{
    let runs = AtomicU32::new(0);
    let committed = covenant.run(key, |tx| {
        runs.fetch_add(1, Ordering::Relaxed);
        block(tx)
    });
    let committed = committed.await?;
    Ok((runs.into_inner(), committed))
}

/// A proxy that replaces a text by another of the same length.
async fn rewriting(to: SocketAddr, old: &'static str, new: &'static str) -> Result<Proxy> {
    let proxy = Proxy::start(to).await?;
    proxy.tap(Box::new(move |Chunk { mut bytes, .. }| {
        if let Some(at) = bytes.windows(old.len()).position(|text| text == old.as_bytes()) {
            bytes[at..at + old.len()].copy_from_slice(new.as_bytes());
        }
        Box::pin(async { Some(bytes) })
    }));
    Ok(proxy)
}

async fn a_branch_that_stays_attached_to_its_session_is_refused(databases: &Databases) -> Result<()> {
    let proxy = rewriting(databases.stock.address, "slave_mode = 1", "slave_mode = 0").await?;
    // Only MySQL runs what is in the comment.
    let detach = |value| format!("SET @unused = 0 /*!80029 , GLOBAL xa_detach_on_prepare = {value} */");
    databases.stock.admin(&detach("OFF")).await?;
    let pool = mysql_async::Pool::new(mysql_options(&databases.stock.url_at(proxy.address()))?);
    let covenant = without_pools(databases).postgres(ORDERS, databases.orders.postgres_pool()?);
    let covenant = covenant.mysql(STOCK, pool).build()?;
    fails(
        covenant.run_without_key(sell).await,
        &["Setup", "attached to its session"],
    )?;
    databases.stock.admin(&detach("ON")).await?;
    settles(databases, (0, 0)).await
}

async fn no_statement_runs_if_begin_fails(databases: &Databases) -> Result<()> {
    const INSERT: &str = "INSERT INTO orders (item) VALUES ('pen')";
    let proxy = rewriting(databases.orders.address, "BEGIN;", "XEGIN;").await?;
    let pool = postgres_pool(&databases.orders.url_at(proxy.address()))?;
    pool.resize(1);
    let prepared = pool.get().await?.prepare_cached(INSERT).await?;
    let covenant = without_pools(databases)
        .postgres(ORDERS, pool)
        .keys_in(ORDERS)
        .build()?;
    for way in 0..4 {
        let tx = covenant.begin();
        let orders = tx.postgres(ORDERS).await?;
        let result = match way {
            0 => orders.execute(&prepared, &[]).await.map(drop),
            1 => orders.execute(INSERT, &[]).await.map(drop),
            2 => orders.prepare_cached(INSERT).await.map(drop),
            _ => orders.batch_execute(INSERT).await,
        };
        fails(result, &["42601"])?;
        fails(order(&tx).await, &["STATEMENT_FAILED"])?;
    }
    fails(covenant.begin_with_key("unbegun").await, &["42601"])?;
    let keys = "SELECT count(*) FROM covenant_agent.key WHERE key = 'unbegun'";
    assert_eq!(databases.orders.number(keys).await?, 0);
    settles(databases, (0, 0)).await
}

/// A proxy that passes one request on, and cuts its connection instead of passing the answer back.
struct Lossy(Proxy, Arc<Mutex<Trap>>);

#[derive(Default)]
struct Trap {
    text: Option<&'static str>,
    connection: Option<u64>,
}

impl Lossy {
    async fn start(to: SocketAddr) -> Result<Self> {
        let (proxy, trap) = (Proxy::start(to).await?, Arc::<Mutex<Trap>>::default());
        let shared = trap.clone();
        proxy.tap(Box::new(move |chunk| {
            let mut trap = shared.lock().expect("no tap panics");
            let has = |text: &mut &str| String::from_utf8_lossy(&chunk.bytes).contains(*text);
            if chunk.is_up && trap.text.take_if(has).is_some() {
                trap.connection = Some(chunk.connection);
            }
            let is_lost = !chunk.is_up && trap.connection == Some(chunk.connection);
            Box::pin(async move { (!is_lost).then_some(chunk.bytes) })
        }));
        Ok(Self(proxy, trap))
    }

    fn lose_the_answer_to(&self, text: &'static str) {
        self.1.lock().expect("no tap panics").text = Some(text);
    }
}

async fn lost_answers_of_databases(databases: &Databases) -> Result<()> {
    let (orders, stock) = tokio::try_join!(
        Lossy::start(databases.orders.address),
        Lossy::start(databases.stock.address)
    )?;
    let lossy = |keys_in| -> Result<Builder> {
        let options = mysql_options(&databases.stock.url_at(stock.0.address()))?;
        Ok(without_pools(databases)
            .postgres(
                ORDERS,
                postgres_pool(&databases.orders.url_at(orders.0.address()))?,
            )
            .mysql(STOCK, mysql_async::Pool::new(options))
            .keys_in(keys_in))
    };
    let (in_orders, in_stock) = (lossy(ORDERS)?.build()?, lossy(STOCK)?.build()?);
    let only_order = async |tx: Transaction| order(&tx).await;
    let only_take = async |tx: Transaction| take(&tx).await;

    // Without a key nobody can tell. With one, the call finds its own commit and returns the block's value.
    orders.lose_the_answer_to("; COMMIT");
    fails(in_orders.run_without_key(only_order).await, &["Unknown"])?;
    orders.lose_the_answer_to("; COMMIT");
    let (runs, committed) = counted(&in_orders, "lost", only_order).await?;
    let newest = databases.orders.number("SELECT max(id) FROM orders").await?;
    assert_eq!((runs, committed.value), (1, newest));
    stock.lose_the_answer_to("ONE PHASE");
    fails(in_stock.run_without_key(only_take).await, &["Unknown"])?;
    stock.lose_the_answer_to("ONE PHASE");
    assert_eq!(counted(&in_stock, "lost", only_take).await?.0, 1);

    orders.lose_the_answer_to("PREPARE TRANSACTION");
    fails(in_orders.run_without_key(sell).await, &["DATABASE_UNREACHABLE"])?;
    settles(databases, (2, 2)).await?;
    // Only the sweep finishes this one.
    stock.lose_the_answer_to("XA PREPARE");
    let brief = lossy(STOCK)?.timeout(Duration::from_secs(3)).build()?;
    fails(brief.run_without_key(sell).await, &["Aborted"])
}

async fn lost_answers_of_the_coordinator(databases: &Databases) -> Result<()> {
    let lossy = Lossy::start(databases.coordinator.launch().address()).await?;
    let through = |wait| -> Result<Covenant> {
        Ok(Covenant::builder(Client::new(&lossy.0.url())?)
            .postgres(ORDERS, databases.orders.postgres_pool()?)
            .mysql(STOCK, databases.stock.mysql_pool()?)
            .keys_in(ORDERS)
            .timeout(MAX_TIMEOUT)
            .commit_timeout(wait)
            .build()?)
    };
    let covenant = through(WAIT_LIMIT)?;
    lossy.lose_the_answer_to("covenant-sql/1");
    covenant.run_without_key(sell).await?;

    // A commit that is dropped after it sent Execute leaves its branches prepared, and the late request commits them.
    let (tx, met) = (selling(&covenant).await?, lossy.0.met());
    lossy.0.cut(Cut::HoldUp);
    let is_sent = eventually(async || {
        for database in databases.both() {
            ensure!(database.prepared().await?.len() == 1);
        }
        (lossy.0.met() > met).then_some(()).context("nothing is held")
    });
    tokio::select! {
        ended = tx.commit() => bail!("{ended:?}"),
        sent = is_sent => sent?,
    }
    for database in databases.both() {
        assert_eq!(database.prepared().await?.len(), 1);
    }
    lossy.0.heal(Cut::HoldUp);
    settles(databases, (4, 4)).await?;

    // No answer ever comes, so only the key shows the commit.
    let hasty = through(Duration::from_secs(4))?;
    let (runs, committed) = counted(&hasty, "unanswered", async |tx| {
        let id = sell(tx).await;
        lossy.0.cut(Cut::HoldDown);
        id
    })
    .await?;
    assert_eq!((runs, committed.not_visible), (1, vec![STOCK.to_owned()]));
    Ok(())
}
