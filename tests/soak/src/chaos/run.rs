//! Carries out a chaos run: load and faults, recovery, querying every id, and the final checks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use covenant_client::{Client, View};
use covenant_proto::v1::StateFilter;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::accidents;
use super::bookings;
use super::callers::{self, Counts};
use super::checker::{self, Verdict};
use super::databases;
use super::feed::{self, Reader};
use super::history::{Asked, Ends, History, LogSize, Said, When};
use super::inject::inject;
use super::lines::CALLER_LINES;
use super::loss_checks;
use super::nodes::{ASK_TIMEOUT, Kept, Nodes};
use super::options::Options;
use super::orders::{Order, Stage};
use super::plan::{self, Fault, Kind, Line, Scope};
use super::restore::Restore;
use super::summary::{self, Summary};
use super::takeover::{self, Findings};
use crate::report::progress;
use covenant_tests::binary::scratch;
use covenant_tests::cluster::WAIT_LIMIT;
use covenant_tests::offline::{Log, disk_bytes};
use covenant_tests::postgres::connect;
use covenant_tests::snapshot::{LedgerReader, Snapshot, transactions, wait_for_sagas};
use covenant_tests::wait::wait_until;

/// The time allowed for all transactions to finish after the faults have ended (L1, L2, L3).
pub const QUIET_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of ids queried concurrently.
const ASKING: usize = 32;

/// The most ids that finish before the first fault. Faults may leave the system hardly ever whole, so without these a
/// slow machine would have too few final answers to check.
const WARM_UP_IDS: u64 = 100;

/// How many outcomes' worth of disk a saga may take, with its definition, its history and its steps' outcomes.
const KEPT_PER_SAGA: usize = 8;

/// Carries out a run. If a claim is violated, the directory is kept and named in the report.
pub async fn run(options: &Options) -> Result<Summary> {
    options.validate()?;
    let directory = scratch()?.keep();
    let summary = if options.accidents {
        accidents::carry_through(options, &directory).await
    } else if options.databases {
        databases::carry_through(options, &directory).await
    } else {
        carry_through(options, &directory).await
    };
    let summary =
        summary.with_context(|| format!("kept in {}; again: {}", directory.display(), Options::command()))?;
    if summary.verdict() != Verdict::Violated {
        std::fs::remove_dir_all(directory)?;
    }
    Ok(summary)
}

async fn carry_through(options: &Options, directory: &Path) -> Result<Summary> {
    progress("starting");
    let (kinds, participants) = (options.kinds(), options.participants);
    let kept = options.kept();
    let with_disks = kinds.contains(&Kind::DiskFull);
    let nodes = Nodes::start(directory, &kept, with_disks, options).await?;
    let scope = Scope {
        seed: options.seed,
        duration_ms: u64::try_from(options.duration.as_millis())?,
        participants,
        databases: (0..participants).filter(|n| kept[*n] == Kept::Postgres).collect(),
        caller_lines: if options.namespaces { 1 } else { CALLER_LINES },
        as_hosts: options.namespaces,
        kinds,
    };
    let faults = plan::plan(&scope);
    let restore = Restore::plan(options, &nodes, directory);
    let ((met, on_etcd), mut history) = load_and_inject(options, &nodes, &faults, restore.as_ref()).await?;
    history.asked.extend(on_etcd.history);
    let loss = match restore {
        Some(restore) => Some(restore.repair(&history).await.context("following the runbook")?),
        None => None,
    };

    let healed_ms = heal_and_ask(&nodes, &mut history).await?;
    progress("looking at what is left");
    let ends = ends(&nodes, directory, &history).await?;
    let checks = match &loss {
        Some(loss) => loss_checks::check(&history, participants, &ends, loss),
        None => checker::check(&history, participants, &ends),
    };
    let mut summary = Summary {
        checks: [checks, on_etcd.checks].concat(),
        kinds: scope.kinds,
        figures: json!({
            "seed": options.seed,
            "duration_ms": scope.duration_ms,
            "participants": participants,
            "callers": options.callers,
            "command": Options::command(),
            "injected": summary::injected(&faults, &met, &nodes).await?,
            "load": summary::load(&history),
            "mended_ms": healed_ms,
            "logs": ends.logs,
            "kept": null,
        }),
        faults: faults.into_iter().zip(met).collect(),
    };
    if options.etcd {
        summary.figures["injected"] = on_etcd.figures;
    }
    if let Some(loss) = loss {
        summary.figures["injected"]["restore"] = loss.figures();
    }
    if summary.verdict() == Verdict::Violated {
        std::fs::write(directory.join("history.json"), serde_json::to_vec(&history)?)?;
        summary.figures["kept"] = json!(directory);
    }
    Ok(summary)
}

/// Runs the callers and the faults. Returns whether each fault hit anything, and what the callers were told.
async fn load_and_inject(
    options: &Options,
    nodes: &Nodes,
    faults: &[Fault],
    restore: Option<&Restore<'_>>,
) -> Result<((Vec<bool>, Findings), History)> {
    let (mut began, counts) = (Instant::now(), Arc::<Counts>::default());
    let clients = (0..CALLER_LINES).map(|line| Client::new(&nodes.lines.url(Line::Callers(line))));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let (mut reader, readers_client) = (Reader::default(), clients[0].clone());
    let mut callers = JoinSet::new();
    for (caller, client) in (0..options.callers).zip(clients.into_iter().cycle()) {
        let calls = callers::call(options.clone(), caller, client, counts.clone());
        callers.spawn(calls);
    }
    let injecting = async {
        // A low rate must not delay the faults for long.
        let due = WARM_UP_IDS.min(options.rate / 2);
        if !faults.is_empty() && due > 0 {
            wait_until("the warm-up", QUIET_TIMEOUT, async || {
                ensure!(
                    counts.over() >= due,
                    "{} of {due} ids have finished",
                    counts.over()
                );
                Ok(())
            })
            .await?;
            began = Instant::now();
        }
        let until = *counts.until.get_or_init(|| began + options.duration);
        let injecting = try_join_all(faults.iter().map(async |fault| {
            tokio::time::sleep_until(began + Duration::from_millis(fault.at_ms)).await;
            let met = inject(nodes, &counts, *fault).await;
            met.with_context(|| format!("injecting {fault:?}"))
        }));
        if options.etcd {
            return Ok((
                Vec::new(),
                takeover::inject(options, nodes, &counts, until).await?,
            ));
        }
        let Some(restore) = restore else {
            return anyhow::Ok((injecting.await?, Findings::default()));
        };
        counts.is_extended.store(true, Ordering::Relaxed);
        let (met, ()) = tokio::try_join!(injecting, restore.back_up(&counts, began, until))?;
        restore.lose().await?;
        counts.is_extended.store(false, Ordering::Relaxed);
        Ok((met, Findings::default()))
    };
    let all = async { anyhow::Ok((injecting.await?, callers.join_all().await)) };
    let (met, histories) = tokio::select! {
        ended = all => ended?,
        never = reader.follow(&readers_client) => never,
        never = show_progress(&counts, options.duration) => never,
    };
    let mut history = History {
        reader,
        ..History::default()
    };
    for one in histories {
        history.asked.extend(one.asked);
        history.orders.extend(one.orders);
    }
    Ok((met, history))
}

async fn show_progress(counts: &Counts, duration: Duration) -> ! {
    loop {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let [sent, committed, aborted, open] =
            [&counts.asked, &counts.committed, &counts.aborted, &counts.open].map(load);
        let began = counts
            .until
            .get()
            .map_or_else(Instant::now, |until| *until - duration);
        let (now, end) = (began.elapsed().as_secs(), duration.as_secs());
        progress(&format!(
            "{now} of {end} s: {sent} sent, {committed} committed, {aborted} aborted, {open} unanswered"
        ));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Restarts dead servers, waits until all has finished, and queries every id before and after one more restart.
/// Returns the milliseconds until all had finished.
async fn heal_and_ask(nodes: &Nodes, history: &mut History) -> Result<u64> {
    progress("ending the faults");
    let began = Instant::now();
    nodes.revive_all().await?;
    quiet(nodes).await?;
    let healed_ms = u64::try_from(began.elapsed().as_millis())?;
    progress(&format!(
        "asking for {} ids",
        history.asked.len() + history.orders.len()
    ));
    ask_all(&nodes.client, history, When::Healed).await;
    quiet(nodes).await?;
    progress("killing and starting everything once more");
    nodes.kill_and_start_all().await?;
    quiet(nodes).await?;
    ask_all(&nodes.client, history, When::Restarted).await;
    Ok(healed_ms)
}

/// The coordinator's unfinished transactions.
async fn open(client: &Client) -> Result<Vec<View>> {
    let mut open = Vec::new();
    for state in [
        StateFilter::InProgress,
        StateFilter::Committing,
        StateFilter::InDoubt,
    ] {
        open.extend(transactions(client, state).await?);
    }
    Ok(open)
}

/// Waits until no saga runs and nothing is in progress, in doubt or held.
async fn quiet(nodes: &Nodes) -> Result<()> {
    wait_for_sagas(&nodes.client).await?;
    wait_until("everything to end", QUIET_TIMEOUT, async || {
        let open = open(&nodes.client).await?;
        ensure!(open.is_empty(), "{} are open: {:?}", open.len(), open[0]);
        for node in &nodes.participants {
            let holds = LedgerReader::new(&node.name, &node.launch.url())?.holds().await?;
            ensure!(holds.is_empty(), "{} holds {holds:?}", node.name);
        }
        let page = nodes.client.participants(0, "", ASK_TIMEOUT).await?;
        for one in &page.participants {
            let open = (one.in_progress, one.in_doubt);
            ensure!(open == (0, 0), "{} has {open:?} open", one.name);
        }
        Ok(())
    })
    .await
}

/// Queries every id, and sends again those without a final outcome.
async fn ask_all(client: &Client, history: &mut History, when: When) {
    let ask = async |asked: &mut Asked| {
        let said = Said::of(&client.get(&asked.id, Some(asked.created), WAIT_LIMIT).await);
        asked.answered(when, said.clone());
        if !said.is_final() {
            let said = asked.send(client, WAIT_LIMIT).await;
            asked.answered(when, said);
        }
    };
    stream::iter(&mut history.asked)
        .for_each_concurrent(ASKING, ask)
        .await;
    let ask = async |order: &mut Order| {
        order.look_up(client, when, WAIT_LIMIT).await;
        if order.stage() == Stage::NotFound {
            order.start(client, when, true, WAIT_LIMIT).await;
        }
    };
    stream::iter(&mut history.orders)
        .for_each_concurrent(ASKING, ask)
        .await;
}

/// Reads the final state, stops the servers, and inspects their logs.
async fn ends(nodes: &Nodes, directory: &Path, history: &History) -> Result<Ends> {
    let mut world = Snapshot {
        transactions: open(&nodes.client).await?,
        ledgers: Vec::new(),
    };
    for node in &nodes.participants {
        world
            .ledgers
            .push(LedgerReader::new(&node.name, &node.launch.url())?.view().await?);
    }
    let feed = feed::read_all(&nodes.client).await?;
    let ids = history.asked.len() + KEPT_PER_SAGA * history.orders.len() + feed.len();
    nodes.stop_all().await?;
    let (mut processes, mut starts, mut logs) = (Vec::new(), 0, Vec::new());
    for node in nodes.all() {
        let state = node.state.lock().await;
        processes.extend(state.wrong.iter().cloned());
        starts += state.starts;
        if let Some(url) = node.launch.database() {
            processes.extend(left_in(&node.name, url).await?);
            continue;
        }
        let entries = world.ledgers.iter().find(|ledger| ledger.name == node.name);
        if node.name == bookings::SERVICE || (entries.is_none() && nodes.lines.replicas.is_some()) {
            // The service has no log, and a replica does not open as a plain one.
            continue;
        }
        let role = entries.map_or("coordinator", |_| "ledger");
        logs.push(LogSize {
            process: node.name.clone(),
            bytes: disk_bytes(node.launch.data_dir())?,
            kept: entries.map_or(ids, |ledger| ledger.entries.len()) as u64,
            replayed: match node.kept {
                // Pages of SQLite's own log, which a clean stop removes.
                Kept::Python => (node.launch.data_dir().join("ledger.db-wal").metadata())
                    .map_or(0, |log| log.len() / 4096),
                _ => Log::read(node.launch.data_dir(), role)?.records.len() as u64,
            },
            starts: state.starts as u64,
        });
    }
    Ok(Ends {
        world,
        bookings: bookings::read(&nodes.service.launch.data_dir().join(bookings::DATABASE))?,
        feed,
        processes,
        leaked: running_in(directory)?,
        logs,
        starts,
    })
}

/// Describes any prepared or announced transactions left in a stopped ledger's database.
async fn left_in(name: &str, url: &str) -> Result<Option<String>> {
    let left = "SELECT (SELECT count(*) FROM pg_prepared_xacts), (SELECT count(*) FROM covenant.announced)";
    let row = connect(url).await?.query_one(left, &[]).await?;
    let (prepared, announced): (i64, i64) = (row.get(0), row.get(1));
    let is_clean = (prepared, announced) == (0, 0);
    Ok(
        (!is_clean)
            .then(|| format!("{name} left {prepared} transactions prepared and {announced} announced")),
    )
}

/// The running processes whose command line names `directory`.
fn running_in(directory: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        let path: PathBuf = entry?.path();
        // A process that exits meanwhile has not leaked.
        let line = std::fs::read(path.join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        if line.contains(&*directory.to_string_lossy()) {
            found.push(format!("{}: {line}", path.display()));
        }
    }
    Ok(found)
}
