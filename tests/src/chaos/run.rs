//! Defines the options of a chaos run and carries it out: load and faults, recovery, querying every id, and the final
//! checks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use covenant_client::{Client, View};
use covenant_proto::v1::StateFilter;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::callers::{self, Counts};
use super::checker::{self, Verdict};
use super::history::{Asked, Ends, LogSize, Said, When};
use super::inject::inject;
use super::lines::CALLER_LINES;
use super::nodes::{ASK_TIMEOUT, Kept, Nodes};
use super::plan::{self, Fault, Kind, Line, Scope};
use super::summary::{self, Summary};
use super::take_over::{self, Findings};
use crate::binary::scratch;
use crate::cluster::PATIENCE;
use crate::offline::{Log, disk_bytes};
use crate::postgres::connect;
use crate::report::{Format, progress};
use crate::snapshot::{LedgerReader, Snapshot, transactions};
use crate::wait::wait_until;

/// The time allowed for all transactions to finish after the faults have ended (L1, L2, L3).
pub const QUIET_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of ids queried concurrently.
const ASKING: usize = 32;

/// The maximum number of ids in a run, because the lists read at its end are bounded.
pub const MAX_ASKED: u64 = 900_000;

/// Run transfers through faults and check that no money was lost, created or left held.
#[derive(Parser, Clone)]
#[command(after_help = "\
Without a fault flag all kinds are injected. --disk-full needs root and loop devices; --clock needs a C compiler.

With --namespaces the coordinator, each ledger and the callers are hosts of their own, in network namespaces, and --cut cuts
hosts from each other: one host from all (unplug), or what one host sends to another is lost and the other's packets arrive
(lose_up to the coordinator's host, lose_down from it); each for less than TCP repeats, and for longer than the keep-alive
of a session. A cut met something if the kernel counted packets that it lost. All packets are lost or none, and none comes
late, twice or in another order. Needs root and iproute2; nothing is left on the machine, however the run ends.

With --etcd three coordinators share three etcd members, and faults come one at a time: the owner is killed, paused past its
lease, cut from etcd or cut from everybody; etcd's leader is killed; a standby loses its directory. The run goes on until each
has hit something, and reports the longest time that a ledger held money.

Exit codes: 0 every claim holds; 1 a claim does not hold: the data is kept and the line says where; 3 nothing is violated,
but a kind of fault or a claim met nothing; 70 not carried through.")]
pub struct Options {
    /// The seed for the fault plan and the callers' transactions.
    #[arg(long, default_value_t = 7)]
    pub seed: u64,
    /// How long the load lasts, e.g. 60s or 30m; at least 1s.
    #[arg(long, default_value = "60s", value_parser = duration)]
    duration: Duration,
    /// The number of ledgers.
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<usize>::new().range(2..=16))]
    pub participants: usize,
    /// The storage of each ledger; the list is repeated as needed.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "sled")]
    ledgers: Vec<Kept>,
    /// Kill processes: all kinds of them, or those named.
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0.., require_equals = false)]
    kill: Option<Vec<Victim>>,
    /// Stop processes for a while.
    #[arg(long)]
    pause: bool,
    /// Cut connections.
    #[arg(long)]
    cut: bool,
    /// Fill disks.
    #[arg(long)]
    disk_full: bool,
    /// Step wall clocks.
    #[arg(long)]
    clock: bool,
    /// Give each process its own simulated host, and make cuts between hosts.
    #[arg(long)]
    pub namespaces: bool,
    /// Run three coordinators on etcd, and make them take over from each other.
    #[arg(long, conflicts_with_all = ["kill", "pause", "cut", "disk_full", "clock", "namespaces"])]
    pub etcd: bool,
    /// The owner's lease.
    #[arg(long, requires = "etcd", default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1_000..=30_000))]
    pub lease_ms: u64,
    /// The run fails if money is held for this much longer than the lease.
    #[arg(long, requires = "etcd", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(..=600_000))]
    pub margin_ms: u64,
    /// Test this program instead of building one.
    #[arg(long, value_name = "PATH")]
    pub covenant: Option<PathBuf>,
    /// The number of callers.
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000))]
    pub callers: usize,
    /// The maximum number of ids per second, over all callers.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub rate: u64,
    /// How to print the report.
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Victim {
    Coordinator,
    Participant,
    Database,
}

fn duration(text: &str) -> Result<Duration, String> {
    match covenant_kit::parse::duration(text)? {
        whole if whole.subsec_nanos() == 0 && whole <= Duration::from_hours(24) => Ok(whole),
        _ => Err("give whole seconds from 1s to 1d, such as 60s or 30m".to_owned()),
    }
}

impl Options {
    /// The kinds of faults to inject.
    pub fn kinds(&self) -> Vec<Kind> {
        let killed = |victim| {
            self.kill
                .as_ref()
                .is_some_and(|named| named.is_empty() || named.contains(&victim))
        };
        let has_database = self.ledgers.contains(&Kept::Postgres);
        let possible = Kind::ALL
            .into_iter()
            .filter(|kind| has_database || *kind != Kind::KillDatabase);
        let chosen: Vec<Kind> = possible
            .clone()
            .filter(|kind| match kind {
                Kind::KillCoordinator => killed(Victim::Coordinator),
                Kind::KillParticipant => killed(Victim::Participant),
                Kind::KillDatabase => killed(Victim::Database),
                Kind::Pause => self.pause,
                Kind::Cut => self.cut,
                Kind::DiskFull => self.disk_full,
                Kind::Clock => self.clock,
            })
            .collect();
        if chosen.is_empty() && !self.etcd {
            return possible.collect();
        }
        chosen
    }

    /// The command that repeats the run.
    fn command() -> String {
        let words: Vec<String> = std::env::args().skip(1).collect();
        let profile = if cfg!(debug_assertions) { "" } else { "--release " };
        format!(
            "cargo run {profile}-p covenant-tests --bin chaos -- {}",
            words.join(" ")
        )
    }
}

/// Carries out a run. If a claim is violated, the directory is kept and named in the report.
pub async fn run(options: &Options) -> Result<Summary> {
    let kills_database = options.kill.iter().flatten().any(|who| *who == Victim::Database);
    ensure!(
        !kills_database || options.ledgers.contains(&Kept::Postgres),
        "--kill database needs a ledger that is kept in one: --ledgers sled,postgres"
    );
    let most = options.rate.saturating_mul(options.duration.as_secs());
    ensure!(
        most <= MAX_ASKED,
        "--rate times --duration is {most} ids; the bound is {MAX_ASKED}: give a lower --rate"
    );
    let directory = scratch()?.keep();
    let summary = carry_through(options, &directory).await;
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
    let kept = Vec::from_iter(options.ledgers.iter().copied().cycle().take(participants));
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
    let ((met, on_etcd), mut history) = load_and_inject(options, &nodes, &faults).await?;
    history.extend(on_etcd.history);

    progress("mending");
    let mended_ms = mend(&nodes).await?;
    progress(&format!("asking for {} ids", history.len()));
    ask_all(&nodes.client, &mut history, When::Mended).await;
    quiet(&nodes).await?;
    progress("killing and starting everything once more");
    nodes.kill_and_start_all().await?;
    quiet(&nodes).await?;
    ask_all(&nodes.client, &mut history, When::Restarted).await;
    progress("looking at what is left");
    let ends = ends(&nodes, directory, history.len()).await?;
    let mut summary = Summary {
        checks: [checker::check(&history, participants, &ends), on_etcd.checks].concat(),
        kinds: scope.kinds,
        figures: json!({
            "seed": options.seed,
            "duration_ms": scope.duration_ms,
            "participants": participants,
            "callers": options.callers,
            "command": Options::command(),
            "injected": summary::injected(&faults, &met, &nodes).await?,
            "load": summary::load(&history),
            "mended_ms": mended_ms,
            "logs": ends.logs,
            "kept": null,
        }),
        faults: faults.into_iter().zip(met).collect(),
    };
    if options.etcd {
        summary.figures["injected"] = on_etcd.figures;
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
) -> Result<((Vec<bool>, Findings), Vec<Asked>)> {
    let (began, counts) = (Instant::now(), Arc::<Counts>::default());
    let clients = (0..CALLER_LINES).map(|line| Client::new(&nodes.lines.url(Line::Callers(line))));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let (mut callers, until) = (JoinSet::new(), began + options.duration);
    for (caller, client) in (0..options.callers).zip(clients.into_iter().cycle()) {
        let calls = callers::call(options.clone(), until, caller, client, counts.clone());
        callers.spawn(calls);
    }
    let injecting = try_join_all(faults.iter().map(async |fault| {
        tokio::time::sleep_until(began + Duration::from_millis(fault.at_ms)).await;
        let met = inject(nodes, &counts, *fault).await;
        met.with_context(|| format!("injecting {fault:?}"))
    }));
    let injecting = async {
        if options.etcd {
            return Ok((
                Vec::new(),
                take_over::inject(options, nodes, &counts, until).await?,
            ));
        }
        anyhow::Ok((injecting.await?, Findings::default()))
    };
    let mut all = std::pin::pin!(async { Ok((injecting.await?, callers.join_all().await.concat())) });
    loop {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let [sent, committed, aborted, open] =
            [&counts.asked, &counts.committed, &counts.aborted, &counts.open].map(load);
        let (now, end) = (began.elapsed().as_secs(), options.duration.as_secs());
        progress(&format!(
            "{now} of {end} s: {sent} sent, {committed} committed, {aborted} aborted, {open} unanswered"
        ));
        if let Ok(ended) = tokio::time::timeout(Duration::from_secs(1), &mut all).await {
            return ended;
        }
    }
}

/// Restarts dead servers and waits until all transactions have finished. Returns the milliseconds that took.
async fn mend(nodes: &Nodes) -> Result<u64> {
    let began = Instant::now();
    for node in nodes.all() {
        let mut life = node.life.lock().await;
        node.revive(&mut life).await?;
    }
    nodes.wait_joined().await?;
    quiet(nodes).await?;
    Ok(u64::try_from(began.elapsed().as_millis())?)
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

/// Waits until nothing is in progress, in doubt or held.
async fn quiet(nodes: &Nodes) -> Result<()> {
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
async fn ask_all(client: &Client, history: &mut [Asked], when: When) {
    let ask = async |asked: &mut Asked| {
        let said = Said::of(&client.get(&asked.id, Some(asked.created), PATIENCE).await);
        asked.answered(when, said.clone());
        if !said.is_final() {
            let said = Said::of(&client.execute(&asked.transaction(), PATIENCE).await);
            asked.answered(when, said);
        }
    };
    stream::iter(history).for_each_concurrent(ASKING, ask).await;
}

/// Reads the final state, stops the servers, and inspects their logs.
async fn ends(nodes: &Nodes, directory: &Path, ids: usize) -> Result<Ends> {
    let mut world = Snapshot {
        transactions: open(&nodes.client).await?,
        ledgers: Vec::new(),
    };
    for node in &nodes.participants {
        world
            .ledgers
            .push(LedgerReader::new(&node.name, &node.launch.url())?.view().await?);
    }
    nodes.stop_all().await?;
    let (mut processes, mut lives, mut logs) = (Vec::new(), 0, Vec::new());
    for node in nodes.all() {
        let life = node.life.lock().await;
        processes.extend(life.wrong.iter().cloned());
        lives += life.lives;
        if let Some(url) = node.launch.database() {
            processes.extend(left_in(&node.name, url).await?);
            continue;
        }
        let entries = world.ledgers.iter().find(|ledger| ledger.name == node.name);
        if entries.is_none() && nodes.lines.replicas.is_some() {
            // A replica does not open as a plain log.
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
            starts: life.lives as u64,
        });
    }
    Ok(Ends {
        world,
        processes,
        leaked: running_in(directory)?,
        logs,
        lives,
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
