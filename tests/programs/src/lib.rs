//! Measurements that `figures` and `growth` share. The load is `covenant bench`, which also checks that the money adds up.

use std::time::Instant;

use covenant_soak::report::progress;
use covenant_tests::prelude::*;
use covenant_tests::process::memory_kib;

/// How many transfers are under way in a full load.
pub const CONCURRENCY: u64 = 256;

/// Runs a `covenant bench` for `seconds` and returns its report.
pub async fn bench(command: Cmd, callers: u64, seconds: u64) -> Result<Value> {
    let flags = format!("--warm-up 1s --concurrency {callers} --duration {seconds}s");
    let timeout = Duration::from_secs(seconds + 300);
    command.words(flags).timeout(timeout).json(0).await
}

/// Runs `covenant bench` against a running cluster and returns its report.
pub async fn load(cluster: &Cluster, callers: u64, seconds: u64) -> Result<Value> {
    let command = cluster.covenant("bench").words(cluster.ledger_flags());
    bench(command, callers, seconds).await
}

/// Runs loads until at least `transfers` transfers have committed. Returns their number and their rate per second.
pub async fn fill(cluster: &Cluster, transfers: u64, seconds: u64) -> Result<(u64, f64)> {
    let (mut committed, mut measured) = (0, 0.0);
    while committed < transfers {
        progress(&format!("{committed} of {transfers} outcomes"));
        let report = load(cluster, CONCURRENCY, seconds).await?;
        committed += report.number("outcomes.committed")? as u64;
        measured += report.number("seconds")?;
    }
    Ok((committed, committed as f64 / measured))
}

/// Kills and restarts a server five times. Returns the median milliseconds until it is ready.
pub async fn restart_ms(server: &mut Server) -> Result<f64> {
    let mut times = [0.0; 5];
    for time in &mut times {
        server.kill()?;
        let began = Instant::now();
        server.restart().await?;
        *time = began.elapsed().as_millis() as f64;
    }
    Ok(percentile(&times, 50))
}

/// `VmRSS` or `VmHWM` of a server, in MiB.
pub fn memory_mb(server: &mut Server, field: &str) -> Result<u64> {
    Ok(memory_kib(server.process().id(), field)? / 1_024)
}

/// A percentile of at least one value.
pub fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    sorted[(sorted.len() - 1) * percent / 100]
}
