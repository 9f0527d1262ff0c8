//! Starts and stops a coordinator: listeners first, then recovery, then the loop.

use std::net::SocketAddr;
use std::time::Duration;

use covenant_fault::CrashPlan;
use covenant_journal::Room;
use covenant_net::Gate;
use covenant_rules::coordinator::Order;
use covenant_rules::{Control, Operator};
use covenant_trace::Exporter;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::config::Retention;
use crate::crash::Crash;
use crate::driver::{self, Driver, Handle, Phase, Unfinished};
use crate::monitor::Monitor;
use crate::{Config, Error, grpc, recovery};

/// How often a start on a full disk looks for room.
const ROOM_PERIOD: Duration = Duration::from_millis(500);

/// How long connections have to end after the loop did; a silent one may never (hyper).
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the last spans have to reach their collector when the server stops.
const SPANS_TIMEOUT: Duration = Duration::from_secs(1);

/// What a server says of itself when it is ready.
#[derive(Clone, Debug, Serialize)]
pub struct Ready {
    /// The address it listens on.
    pub listen: SocketAddr,
    /// The address of its metrics, if it has one.
    pub metrics_listen: Option<SocketAddr>,
    /// Its configured name.
    pub name: String,
    /// The lineage of its log.
    pub lineage: String,
    /// The counter of this start.
    pub incarnation: u64,
    /// Records replayed, the checkpoint's among them.
    pub replayed: u64,
    /// Transactions that go on after the replay.
    pub in_progress: usize,
    /// The tail of the log was lost (section 5): nothing new is run, and nothing is presumed.
    pub suspect: bool,
    /// Milliseconds from the call to SERVING.
    pub start_ms: u64,
}

/// Where a coordinator is heard.
#[derive(Debug)]
pub struct Listeners {
    /// gRPC, for callers, participants and operators.
    pub grpc: TcpListener,
    /// HTTP, for those who watch: metrics, liveness and readiness.
    pub metrics: Option<TcpListener>,
}

impl From<TcpListener> for Listeners {
    fn from(grpc: TcpListener) -> Self {
        Self { grpc, metrics: None }
    }
}

/// Runs a coordinator on the listeners until `shutdown` resolves; then refuses new work, finishes what is
/// decided within `sessions.drain_ms`, and returns.
///
/// # Errors
/// [`Error`] for a configuration out of bounds and for a log that does not open; a log that fails later ends
/// the process, because the result of a failed force is not known.
pub async fn serve(
    config: Config,
    listeners: impl Into<Listeners>,
    crash: CrashPlan,
    ready: impl FnOnce(Ready) + Send,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), Error> {
    let (_, unchanged) = watch::channel(config.retention.clone());
    serve_retaining(config, listeners, crash, ready, shutdown, unchanged).await
}

/// The same, and keeps outcomes as `retention` says whenever that changes, which is an order like any other.
///
/// # Errors
/// As [`serve`].
pub async fn serve_retaining(
    config: Config,
    listeners: impl Into<Listeners>,
    crash: CrashPlan,
    ready: impl FnOnce(Ready) + Send,
    shutdown: impl Future<Output = ()> + Send,
    retention: watch::Receiver<Retention>,
) -> Result<(), Error> {
    let left = serve_reporting(config, listeners, crash, ready, shutdown, retention).await;
    left.map(drop)
}

/// The same, and returns the transactions that were still unfinished after `sessions.drain_ms`.
///
/// # Errors
/// As [`serve`].
pub async fn serve_reporting(
    config: Config,
    listeners: impl Into<Listeners>,
    crash: CrashPlan,
    ready: impl FnOnce(Ready) + Send,
    shutdown: impl Future<Output = ()> + Send,
    retention: watch::Receiver<Retention>,
) -> Result<Vec<Unfinished>, Error> {
    let setup = Setup {
        crash,
        retention: Some(retention),
        gate: None,
    };
    serve_with(config, listeners, setup, ready, shutdown).await
}

/// What a program gives its coordinator beside the configuration.
#[derive(Default)]
#[non_exhaustive]
pub struct Setup {
    /// Where to crash on purpose.
    pub crash: CrashPlan,
    /// Changes of the retention.
    pub retention: Option<watch::Receiver<Retention>>,
    /// A gate that the program can reconfigure; by default the one that the configuration describes.
    pub gate: Option<Gate>,
}

/// As [`serve_reporting`], with every choice.
///
/// # Errors
/// As [`serve`].
pub async fn serve_with(
    config: Config,
    listeners: impl Into<Listeners>,
    setup: Setup,
    ready: impl FnOnce(Ready) + Send,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<Vec<Unfinished>, Error> {
    config.validate()?;
    let gate = setup.gate.map_or_else(|| config.gate(), Ok)?;
    let started = Instant::now();
    let Listeners { grpc, metrics } = listeners.into();
    let listen = grpc.local_addr().unwrap_or(config.listen);
    let metrics_listen = metrics.as_ref().and_then(|metrics| metrics.local_addr().ok());
    let crash = Crash::new(setup.crash)?;
    let (handle, inputs) = driver::channel();
    let mut phase = handle.phase.clone();
    // Both listeners answer at once: during the replay they say "recovering". The set ends its task when it is dropped.
    let monitor = Monitor::new(handle.clone(), config.store());
    let pages = |listener| covenant_monitor::serve_behind(gate.clone(), listener, monitor);
    let _monitor = JoinSet::from_iter(metrics.map(pages));
    let (stop, stopped) = oneshot::channel::<()>();
    let backups = covenant_backup::Source::default();
    let port = (gate.clone(), grpc);
    let transport = grpc::serve(config.clone(), port, handle.clone(), backups.service(), stopped);
    let mut transport = tokio::spawn(transport);

    tokio::pin!(shutdown);
    tokio::select! {
        () = wait_for_room(&config, &inputs.phase) => {}
        () = &mut shutdown => return Ok(Vec::new()),
    }
    let mut recovered = recover(config.clone(), crash.clone()).await?;
    let journal = recovered.journal.clone();
    let about = Ready {
        listen,
        metrics_listen,
        name: config.name.clone(),
        lineage: recovered.machine.lineage().to_string(),
        incarnation: recovered.machine.incarnation().counter,
        replayed: recovered.replayed,
        in_progress: recovered.machine.fold().open.len(),
        suspect: recovered.machine.is_suspect(),
        start_ms: 0,
    };
    let effects = std::mem::take(&mut recovered.effects);
    let export = |endpoint| Exporter::start(endpoint, "covenant", &config.name);
    let exporter = config.collector()?.map(export).transpose()?;
    let spans = exporter.as_ref().map(Exporter::spans);
    let (drain, draining) = oneshot::channel();
    let driver = Driver::new(&config, recovered, crash, inputs, spans, gate);
    let mut driver = tokio::spawn(driver.run(effects, draining));

    // It ends with the channel, whose other end the caller has.
    if let Some(retention) = setup.retention {
        tokio::spawn(retain(handle, config, retention));
    }
    let life = async {
        // The loop says Serving when the new incarnation is durable; without it there is no loop any more.
        if phase.wait_for(|phase| !phase.is_starting()).await.is_ok() {
            let start_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
            backups.offer(&journal);
            ready(Ready { start_ms, ..about });
        }
        (&mut shutdown).await;
    };
    tokio::select! {
        ended = &mut driver => return ended?,
        ended = &mut transport => return ended?.and(Err(Error::TransportEnded)),
        () = life => {}
    }
    // The loop has not ended, so it listens.
    let _ = drain.send(());
    let result = driver.await?;
    let _ = stop.send(());
    if let Some(exporter) = exporter {
        exporter.end(SPANS_TIMEOUT).await;
    }
    // What does not close in time is cut by the end of the process.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, transport).await;
    result
}

/// A start on a full disk would end the process, again and again: it waits, and goes on by itself.
async fn wait_for_room(config: &Config, phase: &watch::Sender<Phase>) {
    let room = Room::of(&config.data_dir);
    if room.lets_start() {
        return;
    }
    phase.send_replace(Phase::NoRoom);
    tracing::error!(data_dir = %config.data_dir.display(), "the disk is full: the start waits until it has room");
    while !room.lets_start() {
        tokio::time::sleep(ROOM_PERIOD).await;
    }
    phase.send_replace(Phase::Recovering);
}

/// Gives each new retention to the machine as an order, so that it is recorded and audited.
async fn retain(handle: Handle, mut config: Config, mut retention: watch::Receiver<Retention>) {
    while retention.changed().await.is_ok() {
        config.retention = retention.borrow_and_update().clone();
        let order = Order::Control(Control::Retain(config.limits().retention()));
        let by = Operator {
            who: "SIGHUP".into(),
            why: "the configuration was read again".into(),
        };
        let given = handle.call(|driver| Ok(driver.operate(order, by))).await;
        match async { given?.wait().await }.await {
            Ok(()) => tracing::info!(retention = ?config.retention, "outcomes are kept so from now on"),
            Err(why) => tracing::warn!("the retention is as it was: {}", why.message()),
        }
    }
}

async fn recover(config: Config, crash: Crash) -> Result<recovery::Recovered, Error> {
    let recovered = tokio::task::spawn_blocking(move || recovery::recover(&config, &crash)).await??;
    tracing::info!(
        replayed = recovered.replayed,
        checkpoint = recovered.checkpoint,
        open = recovered.machine.fold().open.len(),
        quarantined = recovered.machine.fold().quarantined.len(),
        quarantined_outcomes = recovered.archive.damage().len(),
        snapshots_removed = recovered.report.snapshots_removed,
        pages_dropped = recovered.report.pages_dropped,
        drop_attempts = recovered.report.drop_attempts,
        "replayed the log"
    );
    if recovered.machine.is_suspect() {
        tracing::error!(
            code = "SUSPECT",
            "the log is SUSPECT: it was restored from a backup, or its last records are gone. Decisions that it has are \
             carried out; nothing new is run, and every other question is answered UNKNOWN. Follow RUNBOOK.md, SUSPECT, \
             before you run `covenant coordinator clear-suspect`"
        );
    }
    Ok(recovered)
}
