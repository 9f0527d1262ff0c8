//! Starts and stops a coordinator's process.
//!
//! The ports stay open from one incarnation to the next, so no other process can take them.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use covenant_cluster::{About, Databases, Member, Replica};
use covenant_fault::CrashPlan;
use covenant_net::Gate;
use covenant_trace::Exporter;
use futures_util::future::BoxFuture;
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::incarnation::{Listeners, Process, Ready};
use crate::config::Retention;
use crate::driver::Unfinished;
use crate::sagas::http_steps::HttpServices;
use crate::storage::crash::Crash;
use crate::storage::recovery;
use crate::{Config, Error};

/// How long the last spans have to reach their collector when the server stops.
const SPANS_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of [`serve_with`] that are not part of the configuration.
#[derive(Default)]
#[non_exhaustive]
pub struct Setup {
    /// Where to crash on purpose.
    pub crash: CrashPlan,
    /// Changes of the retention. Each is applied as an audited admin command.
    pub retention: Option<watch::Receiver<Retention>>,
    /// The HTTP services that sagas may call.
    pub http_services: HttpServices,
    /// A gate that the program can reconfigure; by default the one that the configuration describes.
    pub gate: Option<Gate>,
    /// Called when the server first stands by for another owner. `ready` is called when it first owns the log.
    pub standing_by: Option<Box<dyn FnOnce() + Send>>,
    /// The connections of database agents that run in this process. Each is served as HTTP/2, with ParticipantService,
    /// AgentService and the others that an agent calls, and without TLS or roles. Calls get UNAVAILABLE while the server stands by or
    /// recovers. The connections are closed when it stops or loses the log, and an agent then sends a new one.
    pub local: Option<mpsc::Receiver<DuplexStream>>,
    /// Called whenever the server begins to serve, so that those agents need not wait for their next try.
    pub serving: Option<Box<dyn Fn() + Send>>,
    /// What the tests of those agents' databases have found. In a cluster, the other coordinators are told.
    pub databases: Option<watch::Receiver<Databases>>,
}

/// Runs a coordinator on the listeners until `shutdown` resolves. It then refuses new work, waits up to
/// `sessions.drain_ms` for unfinished transactions, and returns those that are still unfinished.
///
/// Most programs pass `Setup::default()`. `ready` is called once, when the coordinator begins to serve.
///
/// # Errors
/// [`Error`] for a configuration out of bounds and for a log that does not open. A log that fails later ends
/// the process, because the result of a failed force is not known.
pub async fn serve_with(
    config: Config,
    listeners: impl Into<Listeners>,
    setup: Setup,
    ready: impl FnOnce(Ready) + Send,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<Vec<Unfinished>, Error> {
    serve_boxed(
        config,
        listeners.into(),
        setup,
        Box::new(ready),
        Box::pin(shutdown),
    )
    .await
}

/// A generic or async function is compiled in each program that calls it. This one has the server compiled once, here.
fn serve_boxed<'a>(
    config: Config,
    listeners: Listeners,
    setup: Setup,
    ready: Box<dyn FnOnce(Ready) + Send + 'a>,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<Vec<Unfinished>, Error>> {
    Box::pin(run(config, listeners, setup, ready, shutdown))
}

async fn run(
    config: Config,
    listeners: Listeners,
    setup: Setup,
    ready: impl FnOnce(Ready) + Send,
    shutdown: BoxFuture<'_, ()>,
) -> Result<Vec<Unfinished>, Error> {
    config.validate()?;
    let gate = setup.gate.map_or_else(|| config.gate(), Ok)?;
    let crash = Crash::new(setup.crash)?;
    let export = |endpoint| Exporter::start(endpoint, "covenant", &config.name);
    let exporter = config.collector()?.map(export).transpose()?;
    let (stop, is_stopping) = watch::channel(false);
    let mut process = Process {
        member: join_cluster(&config, &listeners, &gate, &crash).await?,
        spans: exporter.as_ref().map(Exporter::spans),
        http_services: setup.http_services,
        retention: setup.retention,
        ready: Some(ready),
        standing_by: setup.standing_by,
        serving: setup.serving,
        local: setup.local.map(|arrivals| Arc::new(arrivals.into())),
        config,
        gate,
        crash,
        is_stopping,
    };
    let _reporting = JoinSet::from_iter(process.member.clone().zip(setup.databases).map(report_databases));
    let stopping = async {
        shutdown.await;
        stop.send_replace(true);
        std::future::pending().await
    };
    let result = tokio::select! {
        result = run_incarnations(&mut process, listeners) => result,
        never = stopping => never,
    };
    if let Some(member) = &process.member {
        member.leave().await;
    }
    if let Some(exporter) = exporter {
        exporter.end(SPANS_TIMEOUT).await;
    }
    result
}

async fn report_databases((member, mut results): (Arc<Member>, watch::Receiver<Databases>)) {
    loop {
        member.report_databases(results.borrow_and_update().clone());
        if results.changed().await.is_err() {
            return;
        }
    }
}

async fn run_incarnations(
    process: &mut Process<impl FnOnce(Ready)>,
    listeners: Listeners,
) -> Result<Vec<Unfinished>, Error> {
    // The ports stay open between two incarnations.
    let share = |listener: &TcpListener| {
        let shared = listener
            .as_fd()
            .try_clone_to_owned()
            .and_then(|socket| TcpListener::from_std(socket.into()));
        shared.map_err(|_| Error::TransportEnded)
    };
    loop {
        let grpc = share(&listeners.grpc)?;
        let metrics = listeners.metrics.as_ref().map(share).transpose()?;
        let left = process.run_incarnation(Listeners { grpc, metrics }).await?;
        if *process.is_stopping.borrow() {
            drop(listeners);
            // The standby may be stopping too, so report unfinished transactions unless it has taken over.
            let is_settled = match &process.member {
                Some(member) => left.is_empty() || member.is_taken_over().await,
                None => false,
            };
            return Ok(if is_settled { Vec::new() } else { left });
        }
    }
}

async fn join_cluster(
    config: &Config,
    listeners: &Listeners,
    gate: &Gate,
    crash: &Crash,
) -> Result<Option<Arc<Member>>, Error> {
    if !config.cluster.is_on() {
        return Ok(None);
    }
    let about = About {
        name: config.name.clone(),
        listen: listeners.grpc.local_addr().unwrap_or(config.listen),
        credentials: gate.credentials().clone(),
    };
    let (config, options) = (config.clone(), recovery::options(config, crash));
    let join = move || {
        Member::new(&config.cluster, about, || {
            Replica::open(&config.data_dir, &options)
        })
    };
    Ok(Some(tokio::task::spawn_blocking(join).await??))
}
