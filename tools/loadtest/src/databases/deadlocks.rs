//! Measures transfers in opposite directions on a few hot rows, with deadlock detection and with a lock timeout alone.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use covenant_client::Client;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::table::{Column, Table, column};
use covenant_kit::temp_dir;
use covenant_servers::postgres::{Installed, Server};
use covenant_sql::{Covenant, Error};
use futures_util::future::try_join_all;
use serde::Serialize;

use super::sides::{UPDATE, not_committed, pool};
use super::{concurrency_at_most, room};
use crate::options::Options;
use crate::postgres::{self, DATABASES, failed};
use crate::report::PROFILE;
use crate::servers::Servers;

/// The hot rows of each database.
const ROWS: u32 = 5;

const DEFAULT_CONCURRENCY: u32 = 8;

const COLUMNS: &[Column] = &[
    column("DEADLOCKS END BY", "side"),
    column("COMMITS", "committed").right(),
    column("RATIO", "to_lock_timeout").right(),
    column("REPEATED RUNS", "repeated_runs").right(),
    column("MOST RUNS OF A KEY", "most_runs").right(),
    column("SLOWEST KEY MS", "slowest_ms").right(),
    column("KEYS GIVEN UP", "given_up").right(),
];

#[derive(Default, Serialize)]
struct Side {
    side: &'static str,
    /// Before the end of the measured time. The keys that are running then are finished, and count in the other figures.
    committed: u64,
    to_lock_timeout: f64,
    repeated_runs: u32,
    most_runs: u32,
    slowest_ms: u64,
    given_up: u64,
}

/// How one key ended.
struct Key {
    runs: u32,
    took: Duration,
    is_committed: bool,
    is_in_time: bool,
}

/// Runs each side for `--duration` on the same rows, and checks the sums.
pub async fn measure_deadlocks(options: &Options) -> Result<(Object, Table), Failure> {
    let callers = concurrency_at_most(options.load.concurrency.unwrap_or(DEFAULT_CONCURRENCY))?;
    let (installed, directory) = (Installed::find()?, temp_dir::make_shared("covenant-bench-")?);
    let room = room(callers);
    let server = postgres::start(&installed, directory.path(), &[&room[0], &room[1]])?;
    let databases = postgres::create(&server, ROWS).await.map_err(failed)?;
    let (mut sides, mut committed) = (Vec::new(), 0);
    for (name, flags) in [
        ("detection", &[][..]),
        ("lock-timeout", &["--no-deadlock-detection"]),
    ] {
        say(&format!("{callers} at a time, with {name}"));
        let coordinator =
            Servers::with_databases(DATABASES.map(|name| (name, server.url(name))), flags).await?;
        let covenant = application(&server, &coordinator.all[0].url, callers).await?;
        let until = Instant::now() + options.load.duration;
        let caller = |at: u32| {
            let seed = options.load.seed + u64::from(at);
            caller(&covenant, format!("{name}-{at}"), seed, until)
        };
        let keys = try_join_all((0..callers).map(caller)).await?;
        let keys = Vec::from_iter(keys.into_iter().flatten());
        let count = |is: fn(&Key) -> bool| keys.iter().filter(|key| is(key)).count() as u64;
        committed += count(|key| key.is_committed);
        sides.push(Side {
            side: name,
            committed: count(|key| key.is_committed && key.is_in_time),
            repeated_runs: keys.iter().map(|key| key.runs.saturating_sub(1)).sum(),
            most_runs: keys.iter().map(|key| key.runs).max().unwrap_or(0),
            slowest_ms: keys
                .iter()
                .map(|key| key.took.as_millis() as u64)
                .max()
                .unwrap_or(0),
            given_up: count(|key| !key.is_committed),
            ..Side::default()
        });
    }
    check(&databases, committed).await?;
    let base = sides[1].committed.max(1) as f64;
    for side in &mut sides {
        side.to_lock_timeout = (10.0 * side.committed as f64 / base).round() / 10.0;
    }
    let report = Object::default()
        .with("profile", PROFILE)
        .with("postgres_version", installed.version);
    let report = report.with("concurrency", callers).with("sides", &sides);
    Ok((report, Table::of(COLUMNS, &sides, false)))
}

/// It has the library's default lock timeout of 5 s.
async fn application(server: &Server, endpoint: &str, callers: u32) -> Result<Covenant, Failure> {
    let mut builder = Covenant::builder(Client::new(endpoint)?).keys_in(DATABASES[0]);
    for name in DATABASES {
        builder = builder.postgres(name, pool(server.url(name), callers as usize).await?);
    }
    builder.build().map_err(not_committed)
}

/// Makes one transfer after the other. Each takes from a row in one database first, and then gives to a row in the other.
async fn caller(covenant: &Covenant, name: String, seed: u64, until: Instant) -> Result<Vec<Key>, Failure> {
    let (mut random, mut keys) = (fastrand::Rng::with_seed(seed), Vec::new());
    while Instant::now() < until {
        let (from, began, runs) = (random.usize(..2), Instant::now(), &AtomicU32::new(0));
        let legs = [(from, -1_i64), (1 - from, 1)]
            .map(|(at, amount)| (DATABASES[at], i64::from(random.u32(..ROWS)), amount));
        let key = format!("{name}-{}", keys.len());
        let transfer = covenant.run(&key, |tx| async move {
            runs.fetch_add(1, Ordering::Relaxed);
            for (database, row, amount) in legs {
                let connection = tx.postgres(database).await?;
                connection
                    .execute(&connection.prepare_cached(UPDATE).await?, &[&row, &amount])
                    .await?;
            }
            Ok(())
        });
        let is_committed = match transfer.await {
            Ok(_) => true,
            Err(Error::Conflict { .. } | Error::Deadlock { .. }) => false,
            Err(error) => return Err(not_committed(error)),
        };
        keys.push(Key {
            runs: runs.load(Ordering::Relaxed),
            took: began.elapsed(),
            is_committed,
            is_in_time: Instant::now() <= until,
        });
    }
    Ok(keys)
}

async fn check(databases: &[tokio_postgres::Client], committed: u64) -> Result<(), Failure> {
    let books = "SELECT sum(balance)::bigint, (SELECT count(*) FROM covenant_agent.key) FROM accounts";
    let mut sum = 0;
    let mut keys = 0;
    for database in databases {
        let row = database.query_one(books, &[]).await.map_err(failed)?;
        (sum, keys) = (sum + row.get::<_, i64>(0), keys + row.get::<_, i64>(1));
    }
    if (sum, keys) != (0, committed.cast_signed()) {
        let why =
            format!("the accounts add up to {sum}, and {keys} keys took effect; expected 0 and {committed}");
        return Err(Failure::new(Exit::Negative, "MONEY", why));
    }
    Ok(())
}
