//! Measures the times that the manual promises, such as "within a second", and exits with 1 if one is exceeded.
//!
//! Run `tests/scripts/run-bin promises` on an otherwise idle machine. The databases, the coordinator and the library
//! have their default timeouts. Where the manual says "about", half as much again is allowed.

use std::time::Instant;

use covenant_programs::percentile;
use covenant_soak::report::{self, Format};
use covenant_sql::{Covenant, Error, Transaction};
use covenant_tests::databases::{Database, Kind, ORDERS, STOCK, Setup};
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use covenant_tests::wait::wait_closely;
use serde_json::json;

const ROUNDS: usize = 5;

/// After so long without a transaction, an agent looks for waits less often.
const IDLE: Duration = Duration::from_secs(11);

const TABLE: &str = "CREATE TABLE seat (id int PRIMARY KEY, n int); INSERT INTO seat VALUES (0, 0), (1, 0)";
const TAKE: [&str; 2] = [
    "UPDATE seat SET n = n + 1 WHERE id = 0",
    "UPDATE seat SET n = n + 1 WHERE id = 1",
];

/// The promises that were not kept.
#[derive(Default)]
struct Broken(Vec<String>);

impl Broken {
    /// Repeats `work`, which returns when the promised time began. The slowest round counts. Returns the median.
    async fn time(
        &mut self,
        what: &str,
        limit_ms: u32,
        mut work: impl AsyncFnMut() -> Result<Instant>,
    ) -> Result<f64> {
        let mut times = [0.0; ROUNDS];
        for time in &mut times {
            *time = work().await.context(what.to_owned())?.elapsed().as_millis() as f64;
        }
        let [median, slowest] = [50, 100].map(|percent| percentile(&times, percent));
        Format::Table
            .print(&json!({what: format!("median {median} ms, slowest {slowest} ms, limit {limit_ms} ms")}));
        self.0
            .extend((slowest > limit_ms.into()).then(|| what.to_owned()));
        Ok(median)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    report::build()?;
    let mut broken = Broken::default();
    locks(&mut broken).await?;
    changed_files(&mut broken).await?;
    ensure!(
        broken.0.is_empty(),
        "slower than promised: {}",
        broken.0.join("; ")
    );
    Ok(())
}

async fn locks(broken: &mut Broken) -> Result<()> {
    let orders = Database::plain_postgres(ORDERS, &["max_prepared_transactions=16"]).await?;
    let databases = Setup::default()
        .start_on(orders, Database::mysql(STOCK, &[]).await?)
        .await?;
    let [orders, stock] = databases.both();
    tokio::try_join!(orders.run(TABLE), stock.run(TABLE))?;
    let builder = Covenant::builder(databases.client().clone()).postgres(ORDERS, orders.postgres_pool()?);
    let covenant = &builder.mysql(STOCK, stock.mysql_pool()?).build()?;

    let deadlock = async || cycle(covenant, orders, stock).await;
    if broken.time("deadlock", 1_000, deadlock).await? > 500.0 {
        broken.0.push("the usual deadlock".to_owned());
    }
    let after_idling = async || {
        tokio::time::sleep(IDLE).await;
        deadlock().await
    };
    broken.time("deadlock after idling", 1_000, after_idling).await?;
    // MariaDB needs the most looks for this. Each round begins at another moment between two of them.
    let mut idle = IDLE;
    let after_idling = async || {
        idle += Duration::from_millis(110);
        tokio::time::sleep(idle).await;
        waits_for_itself(covenant, stock).await
    };
    broken
        .time("stock: waiting for itself after idling", 1_000, after_idling)
        .await?;
    for database in [orders, stock] {
        let name = |what| format!("{}: {what}", database.name);
        let work = async || waits_for_itself(covenant, database).await;
        broken.time(&name("waiting for itself"), 1_000, work).await?;
        for (what, limit_ms, end) in [
            ("locks of a discarded call", 1_500, End::Discard),
            ("locks of a lost receipt, commit", 4_500, End::Commit),
            ("locks of a lost receipt, rollback", 4_500, End::Rollback),
        ] {
            let work = async || release(covenant, database, end).await;
            broken.time(&name(what), limit_ms, work).await?;
        }
    }
    databases.nothing_prepared().await
}

async fn run(tx: &Transaction, database: &Database, sql: &str) -> Result<(), Error> {
    match database.kind {
        Kind::Postgres => tx.postgres(&database.name).await?.batch_execute(sql).await,
        _ => tx.mysql(&database.name).await?.query_drop(sql).await.map(drop),
    }
}

/// Lets a called service lock a row, and returns its receipt.
async fn serve(covenant: &Covenant, context: &str, database: &Database) -> Result<String> {
    let service = covenant.join(context).await?;
    run(service.transaction(), database, TAKE[0]).await?;
    Ok(service.finish().await?)
}

/// Ends when the victim has its error and the other transaction has its row.
async fn cycle(covenant: &Covenant, here: &Database, there: &Database) -> Result<Instant> {
    let (one, other) = (covenant.begin(), covenant.begin());
    tokio::try_join!(run(&one, here, TAKE[0]), run(&other, there, TAKE[0]))?;
    let finish = async |tx: Transaction, database| {
        let taken = run(&tx, database, TAKE[0]).await;
        tx.rollback().await.and(taken)
    };
    let began = Instant::now();
    match tokio::join!(finish(one, there), finish(other, here)) {
        (Ok(()), Err(Error::Deadlock { .. })) | (Err(Error::Deadlock { .. }), Ok(())) => Ok(began),
        ends => bail!("expected one victim: {ends:?}"),
    }
}

async fn waits_for_itself(covenant: &Covenant, database: &Database) -> Result<Instant> {
    database.nothing_prepared().await?;
    let tx = covenant.begin();
    let call = tx.call().await?;
    let receipt = serve(covenant, call.context(), database).await?;
    call.accept(Some(&receipt))?;
    let began = Instant::now();
    let ended = run(&tx, database, TAKE[0]).await;
    ensure!(matches!(ended, Err(Error::Deadlock { .. })), "{ended:?}");
    tx.rollback().await?;
    Ok(began)
}

/// What makes a called service's branch useless.
#[derive(Clone, Copy)]
enum End {
    /// The caller discards the receipt, and goes on.
    Discard,
    /// The receipt never comes, and the caller commits.
    Commit,
    /// The receipt never comes, and the caller gives up.
    Rollback,
}

/// Ends when another program gets the row that a called service has locked.
async fn release(covenant: &Covenant, database: &Database, end: End) -> Result<Instant> {
    let (tx, mut other) = (covenant.begin(), database.session().await?);
    run(&tx, database, TAKE[1]).await?;
    let call = tx.call().await?;
    let receipt = serve(covenant, call.context(), database).await?;
    call.discard(matches!(end, End::Discard).then_some(&receipt));
    match end {
        End::Discard => {}
        End::Commit => drop(tx.clone().commit().await?),
        End::Rollback => tx.clone().rollback().await?,
    }
    let began = Instant::now();
    tokio::time::timeout(WAIT_LIMIT, other.run(TAKE[0])).await??;
    Ok(began)
}

async fn changed_files(broken: &mut Broken) -> Result<()> {
    let mut cluster = Plan::new()?.with_tls()?.start().await?;
    let pki = cluster.pki();
    let renew = || pki.run("renew coordinator c1").map(drop);
    let work = async || noticed(cluster.coordinator.process(), "TLS files were loaded", renew).await;
    broken.time("renewed certificate", 500, work).await?;

    let directory = scratch()?;
    let coordinator = Launch::coordinator(&directory.path().join("c1"))?.start().await?;
    let (file, (mail, _reserved)) = (directory.path().join("people.csv"), free_port()?);
    let write = || {
        Ok(std::fs::write(
            &file,
            "account,name,email,push_token\na/b,B,b@example.com,\n",
        )?)
    };
    write()?;
    let flags = format!("--recipients people.csv --smtp smtp+plain://{mail} --mail-from a@example.com");
    let notify = coordinator
        .covenant("notify")
        .words(flags)
        .dir(&directory)
        .spawn()?;
    notify.says(&["read 1 recipients"]).await?;
    let work = async || noticed(&notify, "read 1 recipients", write).await;
    broken.time("changed recipients", 1_500, work).await.map(drop)
}

/// Changes a file, and ends when the process logs this text once more.
async fn noticed(process: &Process, text: &str, change: impl Fn() -> Result<()>) -> Result<Instant> {
    let count = || process.stderr().join("\n").matches(text).count();
    let before = count();
    change()?;
    let began = Instant::now();
    let is_logged = async || (count() > before).then_some(began).context("it was not noticed");
    wait_closely(text, WAIT_LIMIT, is_logged).await
}
