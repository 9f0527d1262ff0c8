//! A participant that owes acknowledgements for hours: joined and silent, then away. What that costs the coordinator has
//! bounds: messages by the back-off, log lines by the changes of state, memory by the transactions.
//!
//! The clock is shortened: the pauses between two attempts are a thousandth of the default ones, so a second here has the
//! attempts of a quarter of an hour.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::Branch;
use covenant_tests::metrics::Samples;
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, hello};
use tokio::time::{Instant, interval, sleep, timeout_at};

use super::watched_plan;

/// The name of the participant that does not acknowledge.
const SILENT: &str = "silent";

/// How many branches it owes.
const OWED: usize = 100;

/// How long it is silent, and then away.
const PHASE: Duration = Duration::from_secs(5);

/// How long nothing is sent to whoever is away, while nothing else goes on.
const QUIET_PHASE: Duration = Duration::from_secs(1);

/// The honest branches that may be under way at a time: they are repeated as fast.
const HONEST: usize = 20;

/// The longest pause between two attempts, in milliseconds.
const RETRY_CAP_MS: u64 = 10;

/// The load meanwhile: a transfer in each of these.
const LOAD_PERIOD: Duration = Duration::from_millis(20);

/// How much the coordinator may grow meanwhile, in bytes.
const MAX_GROWTH_BYTES: f64 = 32.0 * 1024.0 * 1024.0;

/// The lines that are about no transaction: starts, joinings, and sessions that broke.
const MAX_OTHER_LINES: usize = 30;

/// Transfers between honest ledgers until then, all of which commit.
async fn load(cluster: &Cluster, phase: &str, until: Instant) -> Result<()> {
    let mut pace = interval(LOAD_PERIOD);
    for number in 0.. {
        pace.tick().await;
        if Instant::now() >= until && number > 50 {
            break;
        }
        cluster
            .commits(&Transfer::new(format!("{phase}-{number}"), 1))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_participant_that_is_down_for_hours_costs_bounded_calls_lines_and_memory() -> Result<()> {
    let mut plan = watched_plan()?;
    plan.coordinator = plan
        .coordinator
        .variable("COVENANT_TRANSACTIONS__RETRY_BASE_MS", 1)
        .variable("COVENANT_TRANSACTIONS__RETRY_CAP_MS", RETRY_CAP_MS)
        .variable("COVENANT_LOG", "info,covenant::transaction=debug")
        .variable("COVENANT_LOG_FORMAT", "json");
    let mut cluster = plan.start().await?;
    let mut silent = Rogue::join(&cluster.coordinator.url(), hello(SILENT, 1)).await?;
    let owed = |n| Transfer::new(format!("owed-{n}"), 0).with_branches(vec![Branch::new(SILENT, vec![])]);
    let callers: Vec<_> = (0..OWED).map(|n| cluster.send(owed(n))).collect();
    let mut attempts = Vec::new();
    for _ in 0..OWED {
        let xid = silent.prepare().await?;
        silent.yes(xid).await?;
        attempts.push(xid);
    }
    for caller in callers {
        caller.await??;
    }

    // Joined and silent: it reads, and says nothing.
    let before = cluster.coordinator.samples().await?;
    retries_are_bounded(&cluster, &mut silent, &before).await?;

    // Away: nothing is sent to it at all, which shows once the honest transfers have ended.
    drop(silent);
    load(&cluster, "away", Instant::now() + PHASE).await?;
    let of = |name: &str, participant: &str| format!("{name}{{participant=\"{participant}\"}}");
    let away = eventually(async || {
        let samples = cluster.coordinator.samples().await?;
        samples.are(&[
            (&of("covenant_participant_up", SILENT), 0.0),
            (&of("covenant_in_doubt", LEDGER_A), 0.0),
            (&of("covenant_in_doubt", LEDGER_B), 0.0),
        ])?;
        Ok(samples)
    })
    .await?;
    sleep(QUIET_PHASE).await;
    let after = cluster.coordinator.samples().await?;
    ensure!(retries(&after)? == retries(&away)?, "COMMIT was sent to nobody");
    ensure!(after.value(&of("covenant_in_doubt", SILENT))? == OWED as f64);
    let memory = |samples: &Samples| samples.value("process_resident_memory_bytes");
    let grown = memory(&after)? - memory(&before)?;
    ensure!(grown < MAX_GROWTH_BYTES, "it grew by {grown} bytes");

    let mut silent = Rogue::join(&cluster.coordinator.url(), hello(SILENT, 2)).await?;
    for xid in attempts {
        silent.commit(xid).await?;
    }
    cluster.quiet(QUIET_TIMEOUT).await?;
    lines_are_bounded(&cluster.coordinator.process().stderr())
}

fn retries(samples: &Samples) -> Result<f64> {
    samples.value("covenant_retries_total")
}

async fn retries_are_bounded(cluster: &Cluster, silent: &mut Rogue, before: &Samples) -> Result<()> {
    let began = Instant::now();
    let until = began + PHASE;
    let reads = async {
        // What has come already is read without a look at the clock.
        while Instant::now() < until
            && let Ok(read) = timeout_at(until, silent.next()).await
        {
            read?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(reads, load(cluster, "silent", until))?;

    let stormed = cluster.coordinator.samples().await?;
    let sent = retries(&stormed)? - retries(before)?;
    // A pause is at least three quarters of the longest one, once it has grown to that.
    let pauses = began.elapsed().as_millis() as f64 / (RETRY_CAP_MS as f64 * 0.75);
    let most = (OWED + HONEST) as f64 * (pauses + 5.0);
    ensure!(
        sent > OWED as f64 * 20.0 && sent <= most,
        "{sent} of at most {most} were sent again"
    );
    Ok(())
}

/// Each transaction has one line for each change of state, and there are few other lines.
fn lines_are_bounded(lines: &[String]) -> Result<()> {
    let (mut transactions, mut others) = (BTreeMap::<String, Vec<String>>::new(), Vec::new());
    for line in lines {
        let line: Value = serde_json::from_str(line).with_context(|| format!("{line} is no JSON"))?;
        if let (Some(state), Some(id)) = (line["state"].as_str(), line["transaction_id"].as_str()) {
            let states = transactions.entry(id.to_owned()).or_default();
            states.push(format!("{state}: {}", line["branches"]));
        } else {
            others.push(line);
        }
    }
    ensure!(others.len() <= MAX_OTHER_LINES, "{others:?}");
    ensure!(transactions.len() > OWED + 100);
    for (id, states) in transactions {
        let is_whole =
            states[0].starts_with("PREPARING") && states[states.len() - 1].starts_with("COMMITTED");
        let repeats = BTreeSet::from_iter(&states).len() < states.len();
        ensure!(is_whole && !repeats, "{id}: {states:#?}");
    }
    Ok(())
}
