//! Measures the cost of mutual TLS or etcd, by loading a plain cluster and one with the feature in turns.

use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::table::{Column, Table, column};
use serde_json::{Value, json};

use crate::events::TURNS;
use crate::options::Options;
use crate::report::{PROFILE, measure_on};
use crate::servers::Servers;

const WITH_TLS: &[Column] = &[
    column("CLEAR TEXT/S", "clear_per_second").right(),
    column("MUTUAL TLS/S", "tls_per_second").right(),
    column("RATIO", "tls_to_clear").right(),
];

const ON_ETCD: &[Column] = &[
    column("LOG IN", "log"),
    column("TRANSFERS/S", "per_second").right(),
    column("RATIO", "to_disk").right(),
    column("P50 US", "p50_us").right(),
    column("US PER BATCH", "us_per_batch").right(),
    column("RECORDS PER BATCH", "records_per_batch").right(),
    column("OWNER CPU US/TX", "owner_cpu_us").right(),
];

/// The reports of one cluster's turns.
#[derive(Default)]
pub(crate) struct Turns(Vec<Value>);

impl Turns {
    /// Runs one more turn, and checks the money after it. Returns its rate.
    pub(crate) async fn take(&mut self, servers: &Servers, options: &Options) -> Result<f64, Failure> {
        let report = measure_on(servers, options).await?;
        if !report.adds_up() {
            return Err(Failure::new(
                Exit::Negative,
                "MONEY",
                report.money.wrong.join("; "),
            ));
        }
        // Through text, because the sums of money do not fit into a `Value` as they are.
        let text = serde_json::to_string(&report).and_then(|text| serde_json::from_str(&text));
        self.0
            .push(text.map_err(|error| Failure::internal("CHILD", error.to_string()))?);
        Ok(report.transactions_per_second)
    }

    pub(crate) fn mean(&self, pointer: &str) -> f64 {
        self.0
            .iter()
            .filter_map(|report| report.pointer(pointer)?.as_f64())
            .sum::<f64>()
            / self.0.len() as f64
    }

    pub(crate) fn rate(&self) -> f64 {
        self.mean("/transactions_per_second")
    }

    pub(crate) fn relative_to(&self, plain: &Self) -> f64 {
        (100.0 * self.rate() / plain.rate()).round() / 100.0
    }
}

/// Loads a plain cluster and the other in turns, and checks the money after each.
async fn beside_plain(other: Servers, options: &Options) -> Result<([Turns; 2], Object), Failure> {
    let (clusters, mut turns) = ([Servers::of(options).await?, other], <[Turns; 2]>::default());
    for (at, turn) in TURNS.map(usize::from).into_iter().zip(1..) {
        let rate = turns[at].take(&clusters[at], options).await?;
        let url = &clusters[at].all[0].url;
        say(&format!(
            "round {turn} of {}: {rate:.0} transfers a second at {url}",
            TURNS.len()
        ));
    }
    let profile = Object::default().with("profile", PROFILE);
    Ok((turns, profile.with("concurrency", options.load.concurrency())))
}

/// Compares clear text with mutual TLS, where callers and ledgers have certificates.
pub async fn measure_tls(options: &Options) -> Result<(Object, Table), Failure> {
    let ([clear, tls], report) = beside_plain(Servers::with_tls(options).await?, options).await?;
    let report = report
        .with("clear_per_second", clear.rate() as u64)
        .with("tls_per_second", tls.rate() as u64)
        .with("tls_to_clear", tls.relative_to(&clear));
    let table = Table::of(WITH_TLS, [&report], false);
    Ok((report, table))
}

/// Compares a log in a directory with a log on this etcd that has an owner and two standbys.
pub async fn measure_etcd(options: &Options, url: &str) -> Result<(Object, Table), Failure> {
    let now = covenant_client::unix_now();
    let log = format!("{}/bench-{now}", url.trim_end_matches('/'));
    say(&format!("the keys of {log} will stay in etcd"));
    let ([disk, etcd], report) = beside_plain(Servers::on_etcd(options, &log).await?, options).await?;
    let rows = [("disk", &disk), ("etcd", &etcd)].map(|(log, turns)| {
        let batches = turns.mean("/processes/0/forced_writes");
        json!({
            "log": log,
            "per_second": turns.rate() as u64,
            "to_disk": turns.relative_to(&disk),
            "p50_us": turns.mean("/latency_us/p50") as u64,
            "us_per_batch": (1e6 * turns.mean("/seconds") / batches) as u64,
            "records_per_batch": (turns.mean("/processes/0/records") / batches).round() as u64,
            "owner_cpu_us": turns.mean("/processes/0/cpu_us_per_transaction") as u64,
        })
    });
    Ok((report.with("logs", &rows), Table::of(ON_ETCD, &rows, false)))
}
