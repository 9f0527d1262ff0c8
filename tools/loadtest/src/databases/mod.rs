//! Measures an application's own SQL in two databases, through Covenant and without any coordinator.
//!
//! The sides take turns on the same server, tables and pools, so that drift in the machine's speed affects all of them.
//! This process is the application.

mod counts;
mod deadlocks;
mod figures;
mod many;
mod shards;
mod sides;
mod snapshots;
mod stores;
mod tap;

use std::time::{Duration, Instant};

use covenant_kit::exit::Failure;
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::table::Table;
use covenant_monitor::ProcessFigures;

use crate::options::Options;
use crate::postgres::{self, DATABASES};
use crate::report::PROFILE;
use crate::servers::Servers;
use crate::tally::Tally;
pub use deadlocks::measure_deadlocks;
use figures::{Level, Turn};
pub use many::measure_many_databases;
pub use shards::Many;
use sides::{Application, Side};
pub use snapshots::measure_snapshots;
use stores::Stores;

/// The first gives the latency, and the second the throughput.
const CONCURRENCIES: [u32; 2] = [1, 64];

/// Each caller needs two processes of PostgreSQL.
const MAX_CONCURRENCY: u32 = 256;

/// The server's connections beside those of the callers: for the agents and the checks.
const SPARE_CONNECTIONS: u32 = 100;

/// Each round is one order of the sides, so every side is first, second and last equally often.
const ROUNDS: [[Side; 3]; 6] = {
    use Side::{Bare, Covenant, OneMessage};
    [
        [Covenant, Bare, OneMessage],
        [Bare, Covenant, OneMessage],
        [Covenant, OneMessage, Bare],
        [OneMessage, Covenant, Bare],
        [OneMessage, Bare, Covenant],
        [Bare, OneMessage, Covenant],
    ]
};

/// The longest pause after a turn of Covenant. The agents delete their proofs once a second, and that work must not slow
/// down the next side or count as its CPU time.
const MAX_AFTERMATH: Duration = Duration::from_millis(1_200);

/// The fields are dropped in order: the coordinator ends before its databases.
struct Bench {
    coordinator: Servers,
    stores: Stores,
}

/// Runs one UPDATE in each of two PostgreSQL databases, through Covenant and with bare two-phase commit, and checks the sums.
pub async fn measure_databases(options: &Options) -> Result<(Object, Vec<Table>), Failure> {
    measure(options, false).await
}

/// As [`measure_databases`], with the second database in MariaDB or MySQL.
pub async fn measure_with_mariadb(options: &Options) -> Result<(Object, Vec<Table>), Failure> {
    measure(options, true).await
}

async fn measure(options: &Options, has_mariadb: bool) -> Result<(Object, Vec<Table>), Failure> {
    let concurrencies = (options.load.concurrency).map_or(CONCURRENCIES.to_vec(), |given| vec![given]);
    let most = concurrency_at_most(concurrencies.iter().copied().fold(0, u32::max))?;
    let mut bench = Bench::start(has_mariadb, most, options.load.accounts.max(most)).await?;
    let mut levels = Vec::new();
    for concurrency in concurrencies {
        levels.push(bench.level(options, concurrency).await?);
    }
    say("counting statements and round trips");
    let counts = counts::count(&mut bench.stores).await?;
    let report = Object::default()
        .with("profile", PROFILE)
        .with("postgres_version", bench.stores.versions.0)
        .with("mariadb_version", &bench.stores.versions.1)
        .with("rounds", ROUNDS.len())
        .with("committed", bench.stores.committed)
        .with_list("counts", counts);
    Ok(figures::report(report, &levels, has_mariadb))
}

fn concurrency_at_most(callers: u32) -> Result<u32, Failure> {
    if callers > MAX_CONCURRENCY {
        let why = format!(
            "--concurrency is {callers}, but this benchmark takes at most {MAX_CONCURRENCY}: each caller needs two connections"
        );
        return Err(Failure::usage("CONCURRENCY", why));
    }
    Ok(callers)
}

/// The server's settings for so many callers.
fn room(callers: u32) -> [String; 2] {
    ["max_connections", "max_prepared_transactions"]
        .map(|name| format!("{name}={}", 2 * callers + SPARE_CONNECTIONS))
}

impl Bench {
    async fn start(has_mariadb: bool, callers: u32, accounts: u32) -> Result<Self, Failure> {
        let stores = Stores::start(has_mariadb, callers, accounts).await?;
        let [first, second] = stores.urls();
        let coordinator =
            Servers::with_databases([(DATABASES[0], first), (DATABASES[1], second)], &[]).await?;
        Ok(Self { coordinator, stores })
    }

    async fn level(&mut self, options: &Options, concurrency: u32) -> Result<Level, Failure> {
        let endpoint = &self.coordinator.all[0].url;
        let application = Application::connect(self.stores.urls(), endpoint, concurrency).await?;
        let accounts_each = (options.load.accounts / concurrency).max(1).into();
        let mut turn = async |side, time| {
            let callers = vec![application.caller(side); concurrency as usize];
            self.turn(side, postgres::drive(callers, accounts_each, time))
                .await
        };
        say(&format!("{concurrency} at a time: warming up"));
        for side in Side::ALL {
            turn(side, options.warm_up).await?;
        }
        let mut level = Level::new(concurrency);
        for (sides, round) in ROUNDS.into_iter().zip(1..) {
            let mut rates = Vec::new();
            for side in sides {
                let measured = turn(side, options.load.duration / ROUNDS.len() as u32).await?;
                rates.push(format!("{} {:.0}", side.name(), measured.rate()));
                level.add(side, measured);
            }
            say(&format!(
                "{concurrency} at a time, round {round} of {}, transactions a second: {}",
                ROUNDS.len(),
                rates.join(", ")
            ));
        }
        Ok(level)
    }

    async fn turn(
        &mut self,
        side: Side,
        load: impl Future<Output = Result<Tally, Failure>>,
    ) -> Result<Turn, Failure> {
        let (before, began) = (self.cpu_us()?, Instant::now());
        let tally = load.await?;
        if side == Side::Covenant {
            tokio::time::sleep(began.elapsed().min(MAX_AFTERMATH)).await;
        }
        let after = self.cpu_us()?;
        self.stores.check(side.name(), tally.outcomes.committed).await?;
        let cpu_us = std::array::from_fn(|at| after[at].saturating_sub(before[at]));
        Ok(Turn { tally, cpu_us })
    }

    /// The CPU time so far of the application, the coordinator, PostgreSQL and MariaDB.
    fn cpu_us(&self) -> Result<[u64; 4], Failure> {
        let coordinator = &self.coordinator.children[0];
        let of = |process| {
            let why = || format!("/proc has no process {process}\n{}", coordinator.log_tail());
            let figures = ProcessFigures::of(process).ok_or_else(|| Failure::internal("CHILD", why()));
            figures.map(|figures| figures.cpu_us)
        };
        let [postgres, mariadb] = self.stores.cpu_us()?;
        Ok([of(std::process::id())?, of(coordinator.id())?, postgres, mariadb])
    }
}
