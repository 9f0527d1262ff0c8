//! Measures what snapshots cost the commits, on small and on large tables, and with a holder that never releases.

use std::time::Duration;

use covenant_client::Client;
use covenant_database::Database;
use covenant_database::snapshot::{Holder, Reader};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::table::{Column, Table, column};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::sides::Application;
use super::{Bench, concurrency_at_most};
use crate::options::Options;
use crate::postgres::{self, DATABASES};
use crate::report::PROFILE;

const DEFAULT_CONCURRENCY: u32 = 16;

const PERIOD: Duration = Duration::from_secs(1);

const MAX_HOLD: Duration = Duration::from_secs(1);

/// Each side has this many turns, and goes first in half of the rounds.
const ROUNDS: u32 = 10;

const COLUMNS: &[Column] = &[
    column("ACCOUNTS", "accounts").right(),
    column("READER", "reader"),
    column("HOLDS", "holds").right(),
    column("COMMITS", "committed").right(),
    column("RATIO OF RATES", "to_none").right(),
    column("SLOWEST TRANSACTION MS", "slowest_ms").right(),
];

#[derive(Clone, Copy, Default, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Reading {
    #[default]
    None,
    EverySecond,
    /// It takes one hold and does nothing more.
    Frozen,
}

#[derive(Default, Serialize)]
struct Side {
    accounts: u32,
    reader: Reading,
    holds: u32,
    committed: u64,
    seconds: f64,
    to_none: Option<f64>,
    slowest_ms: u64,
}

fn failed(why: impl std::fmt::Display) -> Failure {
    Failure::internal("CHILD", format!("a snapshot stopped the benchmark: {why}"))
}

/// Runs transfers with and without a reader that adds up both databases, and checks each sum.
pub async fn measure_snapshots(
    options: &Options,
    has_mariadb: bool,
) -> Result<(Object, Vec<Table>), Failure> {
    let callers = concurrency_at_most(options.load.concurrency.unwrap_or(DEFAULT_CONCURRENCY))?;
    let mut all = Vec::new();
    for accounts in [1, 10].map(|factor| factor * options.load.accounts.max(callers)) {
        let mut bench = Bench::start(has_mariadb, callers, accounts).await?;
        let (urls, endpoint) = (bench.stores.urls(), bench.coordinator.all[0].url.clone());
        let application = Application::connect(urls.clone(), &endpoint, callers).await?;
        let mut turn = async |side: &mut Side, time| {
            let load = postgres::drive(
                vec![application.clone(); callers as usize],
                (accounts / callers).into(),
                time,
            );
            let (tally, holds) = tokio::try_join!(load, read(side.reader, &endpoint, &urls, time))?;
            side.holds += holds;
            side.committed += tally.outcomes.committed;
            side.seconds += tally.seconds;
            side.slowest_ms = side.slowest_ms.max(tally.latencies.0.max() / 1_000);
            bench.stores.check("covenant", tally.outcomes.committed).await
        };
        turn(&mut Side::default(), options.warm_up).await?;
        let mut sides = [Reading::None, Reading::EverySecond, Reading::Frozen].map(|reader| Side {
            accounts,
            reader,
            ..Side::default()
        });
        for round in 1..=ROUNDS as usize {
            say(&format!("{accounts} accounts, round {round} of {ROUNDS}"));
            for at in [round % 2, 1 - round % 2] {
                turn(&mut sides[at], options.load.duration / ROUNDS).await?;
            }
        }
        turn(&mut sides[2], PERIOD).await?;
        let [without, with, _] = sides.each_ref().map(|side| side.committed as f64 / side.seconds);
        sides[1].to_none = Some((100.0 * with / without).round() / 100.0);
        all.extend(sides);
    }
    let report = Object::default()
        .with("profile", PROFILE)
        .with("concurrency", callers);
    let report = report
        .with("max_hold_ms", MAX_HOLD.as_millis() as u64)
        .with("sides", &all);
    Ok((report, vec![Table::of(COLUMNS, &all, false)]))
}

/// Reads for the time of one turn, on new connections as the command does. Returns the number of holds.
async fn read(reading: Reading, endpoint: &str, urls: &[String; 2], time: Duration) -> Result<u32, Failure> {
    let holder = Holder {
        operators: Client::new(endpoint)?.operators(),
        actor: "bench".into(),
        reason: "covenant bench".into(),
        max_hold: MAX_HOLD,
    };
    let (began, mut holds) = (Instant::now(), 0);
    while reading != Reading::None && holds * PERIOD < time {
        sleep_until(began + holds * PERIOD + (time - holds * PERIOD).min(PERIOD) / 2).await;
        holds += 1;
        if reading == Reading::Frozen {
            let request = holder.request(DATABASES.map(String::from).into());
            match holder.operators.hold_commits(&request, READ_TIMEOUT).await {
                // On a busy machine, its time can run out before it is answered. That delays commits just as long.
                Err(covenant_client::Error::Refused(why)) if why.reason == "HOLD_BROKEN" => {}
                held => drop(held?),
            }
        } else if let sum @ (..=-1 | 1..) = add_up(&holder, urls).await? {
            let why = format!("a snapshot adds up to {sum}, and not to 0");
            return Err(Failure::new(Exit::Negative, "MONEY", why));
        }
    }
    Ok(holds)
}

async fn add_up(holder: &Holder, urls: &[String; 2]) -> Result<i64, Failure> {
    let (mut readers, mut sum) = (Vec::new(), 0);
    for (name, url) in DATABASES.iter().zip(urls) {
        let database = Database::new(url).map_err(failed)?;
        readers.push(Reader::connect(name, &database).await.map_err(failed)?);
    }
    holder.open(&mut readers).await.map_err(failed)?;
    for mut reader in readers {
        let found = reader
            .query("SELECT sum(balance) FROM accounts")
            .await
            .map_err(failed)?;
        sum += found.number().ok_or_else(|| failed("a sum is no number"))?;
        reader.close().await;
    }
    Ok(sum)
}
