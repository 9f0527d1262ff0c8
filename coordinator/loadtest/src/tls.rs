//! Measures what mutual TLS costs: a cluster in clear text and one with TLS take turns in one run.

use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::table::{Column, Table, column};

use crate::events::TURNS;
use crate::options::Options;
use crate::report::{PROFILE, measure_on};
use crate::servers::Servers;

const COLUMNS: &[Column] = &[
    column("CLEAR TEXT/S", "clear_per_second").right(),
    column("MUTUAL TLS/S", "tls_per_second").right(),
    column("RATIO", "tls_to_clear").right(),
];

/// Runs the load on both clusters in turns, and checks the money after each. With TLS, callers and ledgers have certificates.
pub async fn measure_tls(options: &Options) -> Result<(Object, Table), Failure> {
    let clusters = [Servers::of(options).await?, Servers::with_tls(options).await?];
    let mut rates = [0.0; 2];
    for (at, turn) in TURNS.map(usize::from).into_iter().zip(1..) {
        let report = measure_on(&clusters[at], options).await?;
        let (rate, url) = (report.transactions_per_second, &clusters[at].all[0].url);
        say(&format!(
            "turn {turn} of {}: {rate:.0} transfers a second at {url}",
            TURNS.len()
        ));
        if !report.adds_up() {
            return Err(Failure::new(
                Exit::Negative,
                "MONEY",
                report.money.wrong.join("; "),
            ));
        }
        rates[at] += rate / (TURNS.len() / 2) as f64;
    }
    let [clear, tls] = rates;
    let report = Object::default()
        .with("profile", PROFILE)
        .with("concurrency", options.load.concurrency())
        .with("clear_per_second", clear as u64)
        .with("tls_per_second", tls as u64)
        .with("tls_to_clear", (100.0 * tls / clear).round() / 100.0);
    let table = Table::of(COLUMNS, [&report], false);
    Ok((report, table))
}
