//! Measures PostgreSQL's own two-phase commit: two databases of one temporary server, with one branch in each.
//!
//! PostgreSQL gets every advantage: a Unix socket, no coordinator and no coordinator log, no look-up of earlier ids, both
//! branches at once, prepared statements, and two round trips per branch. No two clients use the same account, so none waits
//! for a lock.

use std::path::Path;
use std::time::{Duration, Instant};

use covenant_kit::exit::Failure;
use covenant_kit::temp_dir;
use covenant_servers::postgres::{Installed, Server};
use tokio::task::JoinSet;
use tokio_postgres::{Client, Error, NoTls};

use crate::options::Options;
use crate::tally::Tally;

/// The numbers of clients that are tried; the best counts.
const CLIENTS: [u32; 5] = [1, 8, 16, 32, 64];

/// Server settings: room for two prepared branches per client, all pages in memory, and forced commits.
const SETTINGS: [&str; 5] = [
    "max_prepared_transactions=300",
    "max_connections=300",
    "shared_buffers=256MB",
    "fsync=on",
    "synchronous_commit=on",
];

pub(crate) const DATABASES: [&str; 2] = ["ledger_0", "ledger_1"];

/// The fill factor leaves room on each page, so that an update need not touch the index.
const TABLES: &str = "
    CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 50);
    CREATE TABLE entries (transfer bigint NOT NULL, account bigint NOT NULL, amount bigint NOT NULL)";

/// Prepared in SQL, so that a whole branch is one message with one reply. The driver's own prepared statements would add a
/// Sync, and so a write by the server, after each statement.
const STATEMENT: &str = "
    PREPARE post AS WITH moved AS (UPDATE accounts SET balance = balance + $3 WHERE id = $2)
    INSERT INTO entries (transfer, account, amount) VALUES ($1, $2, $3)";

/// One of several clients that run at the same time.
pub(crate) trait Caller: Send + 'static {
    /// Moves 1 from this account of the first database to the same account of the second.
    fn transfer(&self, number: u64, account: u64) -> impl Future<Output = Result<(), Failure>> + Send;
}

impl Caller for [Client; 2] {
    async fn transfer(&self, number: u64, account: u64) -> Result<(), Failure> {
        let prepare = |amount| {
            format!(
                "BEGIN; EXECUTE post({number}, {account}, {amount}); PREPARE TRANSACTION '{account}/{amount}'"
            )
        };
        let commit = |amount| format!("COMMIT PREPARED '{account}/{amount}'");
        for [debit, credit] in [[-1, 1].map(prepare), [-1, 1].map(commit)] {
            tokio::try_join!(self[0].batch_execute(&debit), self[1].batch_execute(&credit))
                .map_err(failed)?;
        }
        Ok(())
    }
}

pub(crate) fn failed(error: Error) -> Failure {
    Failure::internal("POSTGRES", format!("PostgreSQL: {error:?}"))
}

/// Starts a server under `directory`. The settings in `more` override the usual ones.
pub(crate) fn start(installed: &Installed, directory: &Path, more: &[&str]) -> Result<Server, Failure> {
    let settings = [&SETTINGS, more].concat();
    Ok(Server::make(installed, &directory.join("data"), &settings)?)
}

/// Returns a tally for each number of clients.
pub(crate) async fn measure(installed: &Installed, options: &Options) -> Result<Vec<(u32, Tally)>, Failure> {
    let directory = temp_dir::make_shared("covenant-bench-")?;
    let server = start(installed, directory.path(), &[])?;
    let accounts = options.load.accounts;
    let databases = create(&server, accounts.max(1_000)).await.map_err(failed)?;
    let mut tallies = Vec::new();
    for clients in CLIENTS {
        let run = |time| run(&server, clients, (accounts / clients).max(1).into(), time);
        run(options.warm_up).await?;
        tallies.push((clients, run(options.load.duration).await?));
    }
    let mut sum = 0;
    for database in databases {
        let row = database.query_one("SELECT sum(balance)::bigint FROM accounts", &[]);
        sum += row.await.map_err(failed)?.get::<_, i64>(0);
    }
    if sum != 0 {
        let why = format!("the accounts of PostgreSQL add up to {sum}, not 0");
        return Err(Failure::internal("MONEY", why));
    }
    Ok(tallies)
}

async fn connect(server: &Server, database: &str, setup: &str) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(&server.url(database), NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute(setup).await?;
    Ok(client)
}

/// Creates both databases with this many empty accounts, and returns a connection to each.
pub(crate) async fn create(server: &Server, accounts: u32) -> Result<Vec<Client>, Error> {
    let fill = format!("{TABLES}; INSERT INTO accounts SELECT generate_series(0, {accounts} - 1), 0");
    let mut databases = Vec::new();
    for name in DATABASES {
        connect(server, "postgres", &format!("CREATE DATABASE {name}")).await?;
        let database = connect(server, name, &fill).await?;
        database.batch_execute("VACUUM ANALYZE accounts").await?;
        databases.push(database);
    }
    Ok(databases)
}

async fn run(server: &Server, clients: u32, accounts_each: u64, time: Duration) -> Result<Tally, Failure> {
    let mut pairs = Vec::new();
    for _ in 0..clients {
        let [from, to] = DATABASES.map(|name| connect(server, name, STATEMENT));
        pairs.push([from.await.map_err(failed)?, to.await.map_err(failed)?]);
    }
    drive(pairs, accounts_each, time).await
}

/// Lets each caller make one transfer after the other, on accounts of its own.
pub(crate) async fn drive(
    callers: Vec<impl Caller>,
    accounts_each: u64,
    time: Duration,
) -> Result<Tally, Failure> {
    let callers = Vec::from_iter(callers.into_iter().map(|caller| (caller, Tally::default())));
    let (began, mut tasks) = (Instant::now(), JoinSet::new());
    for (client, (caller, mut tally)) in (0..).zip(callers) {
        tasks.spawn(async move {
            while began.elapsed() < time {
                let (start, number) = (Instant::now(), tally.outcomes.committed);
                let account = client * accounts_each + number % accounts_each;
                caller.transfer(number, account).await?;
                tally.latencies.record(start.elapsed());
                tally.outcomes.committed += 1;
            }
            tally.seconds = began.elapsed().as_secs_f64();
            Ok::<_, Failure>(tally)
        });
    }
    let mut tallies = tasks.join_all().await.into_iter();
    tallies.try_fold(Tally::default(), |sum, tally| Ok(sum.merge(tally?)))
}
