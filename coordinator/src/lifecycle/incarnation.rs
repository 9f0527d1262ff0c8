//! Runs one *incarnation* of a coordinator: starts the listeners, stands by if it is in a cluster, recovers, and runs the
//! loop.
//!
//! A new one begins whenever the process loses a shared log, or finds that the log has gone back. It keeps no state from
//! the last one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use covenant_cluster::{Member, Tenure};
use covenant_journal::Room;
use covenant_net::Gate;
use covenant_rules::coordinator::Order;
use covenant_rules::{Control, Operator};
use covenant_trace::Spans;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::restore::renew_lineage;
use super::standby;
use crate::config::Retention;
use crate::driver::{self, Driver, Handle, Inputs, Phase, Unfinished};
use crate::monitoring::metrics::Monitor;
use crate::sagas::http_steps::HttpServices;
use crate::storage::crash::Crash;
use crate::storage::recovery::{self, Indexes};
use crate::{Config, Error, grpc};

/// How often startup checks a full disk for free space.
const ROOM_PERIOD: Duration = Duration::from_millis(500);

/// How long connections get to close after the loop has ended. hyper may never close a silent one.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The same in a cluster, where clients look for the next owner once their connection ends.
const CLUSTER_CLOSE_TIMEOUT: Duration = Duration::from_millis(50);

/// The report that a server gives when it is ready.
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
    /// How many records were replayed, including the checkpoint's.
    pub replayed: u64,
    /// How many transactions are unfinished after the replay.
    pub in_progress: usize,
    /// The tail of the log was lost (section 5): nothing new is run, and nothing is presumed.
    pub suspect: bool,
    /// Milliseconds from the start until the server began to serve.
    pub start_ms: u64,
}

/// The sockets on which a coordinator listens.
#[derive(Debug)]
pub struct Listeners {
    /// gRPC, for callers, participants and operators.
    pub grpc: TcpListener,
    /// HTTP, for metrics, liveness and readiness.
    pub metrics: Option<TcpListener>,
}

impl From<TcpListener> for Listeners {
    fn from(grpc: TcpListener) -> Self {
        Self { grpc, metrics: None }
    }
}

/// The state that all incarnations of a process share.
pub(crate) struct Process<R> {
    pub(crate) config: Config,
    pub(crate) gate: Gate,
    pub(crate) crash: Crash,
    pub(crate) member: Option<Arc<Member>>,
    pub(crate) spans: Option<Spans>,
    pub(crate) http_services: HttpServices,
    pub(crate) retention: Option<watch::Receiver<Retention>>,
    pub(crate) is_stopping: watch::Receiver<bool>,
    pub(crate) ready: Option<R>,
    pub(crate) standing_by: Option<Box<dyn FnOnce() + Send>>,
    pub(crate) serving: Option<Box<dyn Fn() + Send>>,
    pub(crate) local: Option<grpc::Arrivals>,
}

/// The servers that already listen while the log is opened, and their ways to the loop.
struct Served<'a> {
    handle: Handle,
    inputs: Inputs,
    backups: &'a crate::backup::Source,
    listen: SocketAddr,
    metrics_listen: Option<SocketAddr>,
}

impl<R: FnOnce(Ready)> Process<R> {
    fn stopping(&self) -> impl Future<Output = ()> + use<R> {
        let mut is_stopping = self.is_stopping.clone();
        async move { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) }
    }

    /// Runs one incarnation, and returns the transactions that it leaves unfinished.
    pub(crate) async fn run_incarnation(
        &mut self,
        Listeners { grpc, metrics }: Listeners,
    ) -> Result<Vec<Unfinished>, Error> {
        let listen = grpc.local_addr().unwrap_or(self.config.listen);
        let metrics_listen = metrics.as_ref().and_then(|metrics| metrics.local_addr().ok());
        let (handle, inputs) = driver::channel(self.member.clone());
        // Both listeners answer at once, with "recovering" during the replay. Dropping the JoinSet ends its task.
        let monitor = Monitor::new(handle.clone(), self.config.store());
        let _monitor = JoinSet::from_iter(
            metrics.map(|listener| covenant_monitor::serve_behind(self.gate.clone(), listener, monitor)),
        );
        let (stop, stopped) = oneshot::channel::<()>();
        let backups = crate::backup::Source::default();
        let mut transport = JoinSet::from_iter([grpc::serve(
            self.config.clone(),
            self.gate.clone(),
            grpc,
            self.local.clone(),
            handle.clone(),
            backups.service(),
            stopped,
        )]);
        let result = tokio::select! {
            Some(ended) = transport.join_next() => return ended?.and(Err(Error::TransportEnded)),
            result = self.work(Served { handle, inputs, backups: &backups, listen, metrics_listen }) => result,
        };
        drop(stop);
        let limit = self
            .member
            .as_ref()
            .map_or(CLOSE_TIMEOUT, |_| CLUSTER_CLOSE_TIMEOUT);
        let _ = timeout(limit, transport.join_next()).await;
        transport.shutdown().await;
        result
    }

    async fn work(&mut self, served: Served<'_>) -> Result<Vec<Unfinished>, Error> {
        let (started, stopping) = (Instant::now(), self.stopping());
        let (leadership, indexes) = tokio::select! {
            biased;
            () = stopping => return Ok(Vec::new()),
            turn = self.wait_for_turn(&served.inputs.phase) => turn?.unzip(),
        };
        let (config, crash) = (self.config.clone(), self.crash.clone());
        let result = match recover(config, crash, leadership.clone(), indexes.flatten()).await {
            Ok(recovered) => self.drive(recovered, served, started).await,
            Err(error) => Err(error),
        };
        match leadership.filter(|_| result.is_err()) {
            // The journal stopped because this server lost the log. The process continues as a standby.
            Some(leadership) if !leadership.lasts() => return Ok(Vec::new()),
            Some(leadership) => leadership.release("").await,
            None => {}
        }
        result
    }

    async fn drive(
        &mut self,
        mut recovered: recovery::Recovered,
        served: Served<'_>,
        started: Instant,
    ) -> Result<Vec<Unfinished>, Error> {
        let (journal, handle) = (recovered.journal.clone(), served.handle);
        let about = Ready {
            listen: served.listen,
            metrics_listen: served.metrics_listen,
            name: self.config.name.clone(),
            lineage: recovered.machine.lineage().to_string(),
            incarnation: recovered.machine.incarnation().counter,
            replayed: recovered.replayed,
            in_progress: recovered.machine.durable_state().open.len(),
            suspect: recovered.machine.is_suspect(),
            start_ms: 0,
        };
        let effects = std::mem::take(&mut recovered.effects);
        let (drain, draining) = oneshot::channel();
        let driver = Driver::new(
            &self.config,
            recovered,
            self.crash.clone(),
            served.inputs,
            self.spans.clone(),
            self.http_services.clone(),
            self.gate.clone(),
        );
        let driver = tokio::spawn(driver.run(effects, draining));
        let mut phase = handle.phase.clone();
        let changes = self.retention.clone();
        let _retaining =
            JoinSet::from_iter(changes.map(|changes| retain(handle, self.config.clone(), changes)));
        let serving = async {
            // The loop sets the phase once the new incarnation is durable. An error means that the loop has ended.
            if phase.wait_for(|phase| !phase.is_starting()).await.is_ok() {
                served.backups.offer(&journal);
                self.serving.iter().for_each(|tell| tell());
                let start_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                if let Some(ready) = self.ready.take() {
                    ready(Ready { start_ms, ..about });
                }
            }
            self.stopping().await;
            drop(drain);
            std::future::pending().await
        };
        tokio::select! {
            ended = driver => ended?,
            never = serving => never,
        }
    }

    /// Waits until this server may open the log. In a cluster it returns the leadership.
    async fn wait_for_turn(
        &mut self,
        phase: &watch::Sender<Phase>,
    ) -> Result<Option<(Arc<Tenure>, Option<Indexes>)>, Error> {
        let Some(member) = &self.member else {
            wait_for_room(&self.config, phase).await;
            return Ok(None);
        };
        let owned = standby::stand_by(member, || self.standing_by.take().map_or((), |tell| tell())).await?;
        if let Some(changes) = &mut self.retention {
            self.config.retention = changes.borrow_and_update().clone();
        }
        Ok(Some(
            owned.expect("a member leaves only after its last incarnation"),
        ))
    }
}

/// Waits for free disk space. Starting on a full disk would crash the process at every restart.
async fn wait_for_room(config: &Config, phase: &watch::Sender<Phase>) {
    let room = Room::of(&config.data_dir);
    if room.lets_start() {
        return;
    }
    phase.send_replace(Phase::NoRoom);
    tracing::error!(
        data_dir = %config.data_dir.display(),
        "the disk is full: the coordinator cannot start until it has room"
    );
    while !room.lets_start() {
        tokio::time::sleep(ROOM_PERIOD).await;
    }
    phase.send_replace(Phase::Recovering);
}

/// Gives each new retention to the machine as an admin command, so that it is recorded and audited.
async fn retain(handle: Handle, mut config: Config, mut retention: watch::Receiver<Retention>) {
    while retention.changed().await.is_ok() {
        config.retention = retention.borrow_and_update().clone();
        let limits = config.limits().retention();
        let in_force = handle.call(|driver| Ok(driver.machine.retention())).await;
        if in_force.is_ok_and(|old| old == limits) {
            continue;
        }
        let command = Order::Control(Control::Retain(limits));
        let by = Operator {
            who: "SIGHUP".into(),
            why: "the configuration was read again".into(),
        };
        let given = handle.call(|driver| Ok(driver.operate(command, by))).await;
        match async { given?.wait().await }.await {
            Ok(()) => tracing::info!(retention = ?config.retention, "the new retention is in effect"),
            Err(why) => tracing::warn!("the retention was not changed: {}", why.message()),
        }
    }
}

async fn recover(
    config: Config,
    crash: Crash,
    leadership: Option<Arc<Tenure>>,
    indexes: Option<Indexes>,
) -> Result<recovery::Recovered, Error> {
    let runtime = tokio::runtime::Handle::current();
    let recover = move || {
        let recovered = recovery::recover(&config, &crash, leadership.clone(), indexes)?;
        let suspect = recovered.machine.durable_state().suspect.as_ref();
        if !recovered.end.has_gone_back(suspect) {
            return Ok(recovered);
        }
        recovered.journal.close()?;
        drop(recovered);
        let (former, lineage) = runtime.block_on(renew_lineage(recovery::open(
            &config,
            &crash,
            leadership.clone(),
        )?))?;
        tracing::warn!(%former, %lineage, "the log has gone back, so it has a new lineage, and the databases are compared");
        recovery::recover(&config, &crash, leadership, None)
    };
    let recovered: recovery::Recovered = tokio::task::spawn_blocking(recover).await??;
    tracing::info!(
        replayed = recovered.replayed,
        checkpoint = recovered.checkpoint,
        open = recovered.machine.durable_state().open.len(),
        quarantined = recovered.machine.durable_state().quarantined.len(),
        quarantined_outcomes = recovered.archive.corrupt_items().len(),
        snapshots_removed = recovered.report.snapshots_removed,
        pages_dropped = recovered.report.pages_dropped,
        drop_attempts = recovered.report.drop_attempts,
        "replayed the log"
    );
    if recovered.machine.is_suspect() {
        tracing::error!(
            code = "SUSPECT",
            "the log is SUSPECT: it was restored from a backup, or its last records were lost. The decisions in \
             the log are carried out. No new transaction is run, and every other query is answered UNKNOWN. \
             `covenant status` gives the next step"
        );
    }
    Ok(recovered)
}
