//! Deadlocks on real servers. The lock timeouts are longer than the tests wait, so only the coordinator can end a wait.

mod cycles;
mod reporters;
mod sharers;

use covenant_agent::xa::first_run;
use covenant_proto::v1::lock_service_client::LockServiceClient;
use covenant_proto::v1::{ListWaitsRequest, ListWaitsResponse};
use covenant_sql::{Covenant, Error, MAX_TIMEOUT, Transaction};
use covenant_tests::databases::{Database, Databases, Kind, Setup, describe};
use covenant_tests::prelude::*;
use futures_util::future::join_all;
use tokio::task::JoinHandle;

const TABLE: &str = "CREATE TABLE seat (id int PRIMARY KEY, n int NOT NULL); \
                     INSERT INTO seat VALUES (0, 0), (1, 0), (2, 0), (3, 0), (4, 0)";

/// Two databases on each of the two servers, so that two agents share the one list of lock waits that MariaDB has.
struct Bank {
    databases: Databases,
    /// "orders" and "orders2" in PostgreSQL, then "stock" and "stock2".
    all: [Database; 4],
    covenant: Covenant,
}

impl Bank {
    async fn start() -> Result<Self> {
        // PostgreSQL's own detector must not come first where a cycle is inside one database.
        let setup = Setup {
            postgres: &["deadlock_timeout=10min"],
            ..Setup::default()
        };
        let (orders, stock) = setup.servers().await?;
        let (orders2, stock2) = (orders.another("orders2").await?, stock.another("stock2").await?);
        let all = [orders.clone(), orders2, stock.clone(), stock2];
        let more = |launch: Launch| launch.with_database(&all[1]).with_database(&all[3]);
        let databases = Setup {
            coordinator: Some(&more),
            ..setup
        }
        .start_on(orders, stock)
        .await?;
        for database in &all {
            database.run(TABLE).await?;
            eventually(async || describe(databases.client(), &database.name).await).await?;
        }
        let covenant = application(&databases, &all)?;
        Ok(Self {
            databases,
            all,
            covenant,
        })
    }

    /// Begins transactions, and returns them from the oldest to the youngest.
    fn begin<const N: usize>(&self) -> [Transaction; N] {
        let mut all = std::array::from_fn(|_| self.covenant.begin());
        all.sort_by_key(|tx: &Transaction| (first_run(tx.id()), tx.id().to_owned()));
        all
    }
}

fn application(databases: &Databases, all: &[Database]) -> Result<Covenant> {
    let builder = Covenant::builder(databases.client().clone());
    let mut builder = builder
        .timeout(MAX_TIMEOUT)
        .lock_timeout(MAX_TIMEOUT)
        .commit_timeout(WAIT_LIMIT);
    for database in all {
        builder = match database.kind {
            Kind::Postgres => builder.postgres(&database.name, database.postgres_pool()?),
            _ => builder.mysql(&database.name, database.mysql_pool()?),
        };
    }
    Ok(builder.build()?)
}

async fn waits(databases: &Databases) -> Result<ListWaitsResponse> {
    let list = |channel, _| async {
        LockServiceClient::new(channel)
            .list_waits(ListWaitsRequest {})
            .await
    };
    Ok(databases
        .client()
        .link()
        .ask(WAIT_LIMIT, list)
        .await?
        .into_inner())
}

/// Waits until the coordinator knows exactly so many lock waits.
async fn waiting(databases: &Databases, count: usize) -> Result<ListWaitsResponse> {
    eventually(async || {
        let listed = waits(databases).await?;
        ensure!(listed.waits.len() == count, "{:#?}", listed.waits);
        Ok(listed)
    })
    .await
}

fn take(row: usize) -> String {
    format!("UPDATE seat SET n = n + 1 WHERE id = {row}")
}

async fn run(tx: &Transaction, database: &Database, sql: &str) -> Result<(), Error> {
    match database.kind {
        Kind::Postgres => tx.postgres(&database.name).await?.batch_execute(sql).await,
        _ => tx.mysql(&database.name).await?.query_drop(sql).await.map(drop),
    }
}

/// Lets a called service run a statement. Its branch stays prepared until the transaction ends.
async fn call(bank: &Bank, tx: &Transaction, database: &Database, sql: &str) -> Result<()> {
    let call = tx.call().await?;
    let service = bank.covenant.join(call.context()).await?;
    run(service.transaction(), database, sql).await?;
    Ok(call.accept(Some(&service.finish().await?))?)
}

/// Runs a last statement in the background, and then commits.
fn finish(tx: Transaction, database: &Database, sql: &str) -> JoinHandle<Result<(), Error>> {
    let (database, sql) = (database.clone(), sql.to_owned());
    tokio::spawn(async move {
        run(&tx, &database, &sql).await?;
        tx.commit().await.map(drop)
    })
}

/// Expects that all commit but the one at `victim`, whose error has this length and these texts.
async fn only_victim(
    ends: Vec<JoinHandle<Result<(), Error>>>,
    victim: usize,
    (expected, texts): (usize, &[&str]),
) -> Result<()> {
    let ends = tokio::time::timeout(WAIT_LIMIT, join_all(ends)).await;
    for (at, end) in ends
        .context("the deadlock was not broken")?
        .into_iter()
        .enumerate()
    {
        match end? {
            Ok(()) if at != victim => {}
            Err(Error::Deadlock {
                description, length, ..
            }) if at == victim => {
                ensure!(length == Some(expected as u32), "{length:?}: {description}");
                contains(&description, texts)?;
            }
            end => bail!("number {at} ended with {end:?}, and the victim should be number {victim}"),
        }
    }
    Ok(())
}
