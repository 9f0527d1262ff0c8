//! Compares Covenant's throughput and latency with three references, in one run on the same cores.
//!
//! | reference | what |
//! |---|---|
//! | baseline | the same messages and forced bytes, record by record, through the shipped transport and journal, no protocol |
//! | file | the same with a bare file in place of the journal |
//! | postgres | the transfer as two branches in two databases of one server, PREPARE TRANSACTION and COMMIT PREPARED |
//!
//! Record sizes are read from the log that Covenant has just written. At each concurrency, Covenant, the baseline and the
//! file run back to back, so that drift in the machine's speed affects all three. Only the ratios are comparable
//! between machines.

use std::time::Duration;

use covenant_journal::Journal;
use covenant_kit::exit::Failure;
use covenant_kit::object::Object;
use covenant_kit::table::Table;
use covenant_proto::log::v1::CoordinatorRecordKind::{Commit, End};
use covenant_proto::log::v1::LedgerRecordKind::{Committed, Prepared};
use covenant_servers::postgres::Installed;
use serde::Serialize;

use crate::baseline::{Job, LogKind, Sizes};
use crate::callers::{self, Phase};
use crate::options::Options;
use crate::report::{PROFILE, measure_on};
use crate::servers::Servers;
use crate::tally::{Percentiles, Tally};
use crate::{plot, postgres};

/// The first level gives the latency, and the best rate of any level gives the throughput.
const CONCURRENCIES: [u32; 4] = [1, 64, 256, 1_024];

/// The maximum duration of one measurement, so that the whole run stays under ten minutes.
const MAX_DURATION: Duration = Duration::from_secs(20);

/// The result of a comparison.
#[derive(Default, Serialize)]
pub struct Comparison {
    profile: &'static str,
    machine: Machine,
    #[serde(flatten)]
    ratios: Object,
    product: Vec<Measured>,
    #[serde(rename = "floor")]
    baseline: Vec<Measured>,
    file: Vec<Measured>,
    postgres: Vec<Measured>,
    postgres_version: String,
    record_sizes: Object,
}

#[derive(Default, Serialize)]
struct Machine {
    cores: usize,
    cpu: String,
}

#[derive(Serialize)]
struct Measured {
    concurrency: u32,
    transfers_per_second: f64,
    latency_us: Percentiles,
}

impl Measured {
    fn of((concurrency, tally): (u32, Tally)) -> Self {
        Self {
            concurrency,
            transfers_per_second: tally.decided() as f64 / tally.seconds,
            latency_us: tally.latencies.percentiles(),
        }
    }
}

/// Measures the product and the three references.
pub async fn compare(options: &Options) -> Result<Comparison, Failure> {
    if options.load.duration > MAX_DURATION {
        let why = format!("--compare takes a --duration of at most {MAX_DURATION:?}");
        return Err(Failure::usage("DURATION", why));
    }
    let installed = Installed::find()?;
    let (mut all, mut options) = (Comparison::default(), options.clone());
    let mut sizes = [Sizes::default(); 2];
    for concurrency in CONCURRENCIES {
        options.load.concurrency = Some(concurrency);
        let mut servers = Servers::of(&options).await?;
        let report = measure_on(&servers, &options).await?;
        if !report.adds_up() {
            return Err(Failure::internal("MONEY", report.money.wrong.join("; ")));
        }
        servers.children.clear();
        if all.product.is_empty() {
            let (coordinator, ledger) = (servers.path("coordinator"), servers.path("ledger-0"));
            sizes[0] = record_sizes(&coordinator, "coordinator", Commit as u8, End as u8)?;
            sizes[1] = record_sizes(&ledger, "ledger", Prepared as u8, Committed as u8)?;
        }
        drop(servers);
        all.product.push(Measured {
            concurrency,
            transfers_per_second: report.transactions_per_second,
            latency_us: report.latency_us,
        });
        all.baseline
            .push(baseline(&options, LogKind::Journal, sizes).await?);
        all.file.push(baseline(&options, LogKind::File, sizes).await?);
    }
    let tallies = postgres::measure(&installed, &options).await?;
    all.postgres = tallies.into_iter().map(Measured::of).collect();
    let [baseline, file, postgres] = all.ratios();
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpuinfo.lines().find_map(|line| line.strip_prefix("model name"));
    Ok(Comparison {
        profile: PROFILE,
        machine: Machine {
            cores: std::thread::available_parallelism().map_or(0, Into::into),
            cpu: cpu.unwrap_or("").trim_matches([' ', '\t', ':']).to_owned(),
        },
        ratios: Object::default()
            .with("ratio_to_postgres", postgres.0)
            .with("ratio_to_floor", baseline.0)
            .with("ratio_to_file", file.0)
            .with("p50_ratio_to_postgres", postgres.1)
            .with("p50_ratio_to_floor", baseline.1)
            .with("p50_ratio_to_file", file.1),
        postgres_version: installed.version,
        record_sizes: Object::default()
            .with("commit", sizes[0].forced)
            .with("end", sizes[0].lazy)
            .with("prepared", sizes[1].forced)
            .with("committed", sizes[1].lazy),
        ..all
    })
}

/// Runs the load on a baseline, with the record sizes of a coordinator and of a ledger.
async fn baseline(options: &Options, log: LogKind, sizes: [Sizes; 2]) -> Result<Measured, Failure> {
    let mut servers = Servers::empty()?;
    for (name, role) in [("coordinator", 0), ("ledger-0", 1), ("ledger-1", 1)] {
        let job = Job {
            coordinator: servers.all.first().map(|first| first.url.clone()),
            directory: servers.path(name),
            sizes: sizes[role],
            log,
        };
        servers.add(name, servers.spawn_job(name, &job)?).await?;
    }
    callers::run(&servers, options, Phase::WarmUp).await?;
    let tally = callers::run(&servers, options, Phase::Measure).await?;
    Ok(Measured::of((options.load.concurrency(), tally)))
}

/// The mean payload sizes of two kinds of records in a stopped log.
fn record_sizes(directory: &str, role: &str, forced: u8, lazy: u8) -> Result<Sizes, Failure> {
    let failed = |error| Failure::internal("RECORD_SIZES", format!("{directory}: {error}"));
    let options = covenant_journal::Options::new(role);
    let opened = Journal::open(std::path::Path::new(directory), options).map_err(failed)?;
    let mut by_kind = [(0, 0); 256];
    for replayed in opened.replay {
        let replayed = replayed.map_err(failed)?;
        // A checkpoint's records have no LSN.
        if let (Some(_), Ok(record)) = (replayed.lsns, replayed.record) {
            let (count, bytes) = &mut by_kind[usize::from(record.head.kind)];
            // The baseline's lazy records have no transaction id, so the real record's id counts as payload.
            let id = record.head.transaction_id.filter(|_| record.head.kind == lazy);
            *count += 1;
            *bytes += record.payload.len() + id.map_or(0, |id| id.len());
        }
    }
    let mean = |kind: u8| {
        let (count, bytes): (usize, usize) = by_kind[usize::from(kind)];
        let why =
            format!("the log has no record of kind {kind} after its checkpoint; run the benchmark again");
        let mean = (bytes + count / 2).checked_div(count);
        mean.ok_or_else(|| Failure::internal("RECORD_SIZES", why))
    };
    Ok(Sizes {
        forced: mean(forced)?,
        lazy: mean(lazy)?,
    })
}

impl Comparison {
    fn series(&self) -> [&[Measured]; 4] {
        [&self.product, &self.baseline, &self.file, &self.postgres]
    }

    /// The product divided by each reference: the best rate, and the p50 of one transfer at a time.
    fn ratios(&self) -> [(f64, f64); 3] {
        let [own, references @ ..] = self.series().map(|all| {
            let rates = all.iter().map(|one| one.transfers_per_second);
            (rates.fold(0.0, f64::max), all[0].latency_us.p50 as f64)
        });
        references.map(|(rate, p50)| (own.0 / rate, own.1 / p50))
    }

    /// The rates as an SVG.
    pub fn plot(&self) -> String {
        let point = |one: &Measured| (f64::from(one.concurrency), one.transfers_per_second);
        let lines = self.series().map(|all| all.iter().map(point).collect());
        let Machine { cores, cpu } = &self.machine;
        plot::svg(&lines, &format!("{cores} cores, {cpu}; every log fsynced"))
    }

    /// The result as tables.
    pub fn tables(&self) -> Vec<Table> {
        let names = ["covenant", "baseline", "file", "postgres"].map(String::from);
        let mut rates = Table::new(&["WHAT", "AT A TIME", "PER SECOND", "P50 US", "P99 US"]);
        for (name, all) in names.iter().zip(self.series()) {
            for one in all {
                let rate = format!("{:.0}", one.transfers_per_second);
                let [p50, p99] = [one.latency_us.p50, one.latency_us.p99].map(|us| us.to_string());
                rates.row(vec![name.clone(), one.concurrency.to_string(), rate, p50, p99]);
            }
        }
        let mut ratios = Table::new(&["RATIO TO", "BEST RATE", "P50, ONE AT A TIME"]);
        for (name, (rate, p50)) in names.into_iter().skip(1).zip(self.ratios()) {
            ratios.row(vec![name, format!("{rate:.2}"), format!("{p50:.2}")]);
        }
        vec![rates.right(&[1, 2, 3, 4]), ratios.right(&[1, 2])]
    }
}
