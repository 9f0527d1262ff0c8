//! `covenant ledger` runs the demo participant, on a directory or in a PostgreSQL database.

mod monitor;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use covenant_client::Link;
use covenant_fault::Side;
use covenant_ledger::{Backend, CHECKPOINT_RECORDS, Error, Ledger, LedgerService, OpenSpec, Options};
use covenant_net::Gate;
use covenant_participant::{AdminService, Config, Handle, JoinState, Monitor, Participant, Resource};
use covenant_postgres::START_WAIT_MS;
use covenant_postgres_ledger::PostgresLedger;
use covenant_proto::ledger::v1::ledger_service_server::LedgerServiceServer;
use covenant_proto::ledger::v1::reservation_service_server::ReservationServiceServer;
use covenant_proto::v1::participant_admin_service_server::ParticipantAdminServiceServer;
use covenant_rules::Name;
use covenant_trace::{Exporter, OFF};
use serde::Serialize;
use tokio::net::TcpListener;
use tonic::transport::Server;

use self::monitor::{LedgerMonitor, Store};
use crate::exit::{Exit, Failure};
use crate::init::{Init, InitArgs};
use crate::logging::LogArgs;
use crate::servers;
use crate::stop::{Stop, StopArgs};

/// How long the ready line waits for the first join. After that it says `"joined": false`.
const JOIN_WAIT_MS: u64 = 3_000;

/// How long shutdown waits for running calls.
const LEAVE_MS: u64 = 5_000;

/// How long shutdown waits for the last spans to reach the collector.
const SPANS_MS: u64 = 1_000;

/// The pause before retrying a start that lost its database connection.
const START_PAUSE_MS: u64 = 500;

/// The ping interval for a caller's idle connection, and the timeout for the reply.
const KEEP_ALIVE_MS: u64 = 10_000;

/// The maximum number of concurrent calls on one connection.
const MAX_CONCURRENT_STREAMS: u32 = 256;

/// Run a ledger, the demo participant.
#[derive(clap::Args)]
#[command(after_help = "\
The ledger connects to the coordinator and joins under its name. If the connection is lost, it reconnects
automatically. SIGTERM and SIGINT stop it, and prepared branches stay prepared.

When it is ready, it prints one line on stdout:
{\"ready\":true,\"listen\":\"127.0.0.1:7410\",\"joined\":true,...}. `joined` is false if the coordinator was
not reached within 3 s.

Exit codes:
  0   stopped
  2   an argument is wrong, or the directory is in memory or belongs to something else
  4   its PostgreSQL was not reached
  5   permission was denied
  6   the port or the directory is in use, the directory has a newer format, or another process has taken its
      place in its database
  70  the log is corrupt or cannot be written to disk

Examples:
  covenant ledger --name ledger-a --data-dir data/a --open alice=500000:THB
  covenant ledger --name ledger-b --data-dir data/b --listen 127.0.0.1:7411 --open bob=0:THB --open carol=0:THB
  covenant ledger --name ledger-c --postgres postgresql://covenant@localhost/ledger --listen 127.0.0.1:7412 --open dora=0:THB

A PostgreSQL server must have max_prepared_transactions set: each branch in doubt takes one.")]
pub(crate) struct Args {
    /// The name under which the ledger joins. It must stay the same for as long as its data is kept.
    #[arg(long, value_name = "NAME", value_parser = Name::new)]
    name: Name,
    /// The data directory, which must be on a disk (not tmpfs). If it is missing or empty, a new store is created.
    #[arg(long, value_name = "DIR", required_unless_present = "postgres")]
    data_dir: Option<PathBuf>,
    /// Keep the ledger in a PostgreSQL database instead, e.g. postgresql://user@host/database. Its tables are created
    /// if they do not exist.
    #[arg(long, value_name = "URL", conflicts_with_all = ["data_dir", "checkpoint_records", "no_init"])]
    postgres: Option<String>,
    #[command(flatten)]
    init: InitArgs,
    #[command(flatten)]
    insecure: crate::tls::InsecureArgs,
    /// The coordinator to join, as http://HOST:PORT or https://HOST:PORT. For a cluster, separate several addresses
    /// with commas.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:7400")]
    coordinator: String,
    /// The address to listen on. Port 0 picks a free port, which the ready line reports.
    #[arg(long, value_name = "ADDRESS", default_value_t = SocketAddr::from((Ipv4Addr::LOCALHOST, 7410)), value_parser = crate::parse::listen_address)]
    listen: SocketAddr,
    /// The HTTP address for /metrics, /livez and /readyz. Port 0 picks a free port. Default: not served.
    #[arg(long, value_name = "ADDRESS", value_parser = crate::parse::listen_address)]
    metrics_listen: Option<SocketAddr>,
    /// Where to send traces over OTLP/gRPC, such as http://127.0.0.1:4317, or off. Default: the variable
    /// OTEL_EXPORTER_OTLP_ENDPOINT, or off.
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<String>,
    /// Open an account with a balance in minor units, such as alice=500000:THB. An existing account is not changed.
    /// May be repeated.
    #[arg(long, value_name = "NAME=AMOUNT:CURRENCY")]
    open: Vec<OpenSpec>,
    /// Write a checkpoint after this many log records. A restart replays only the records after the last checkpoint.
    #[arg(long, value_name = "N", default_value_t = CHECKPOINT_RECORDS, value_parser = clap::value_parser!(u64).range(1..))]
    checkpoint_records: u64,
    /// For tests: abort the process at a crash point of protocol.md, section 9.
    #[arg(long, value_name = "NAME[:TRANSACTION_ID]", hide = true)]
    crash_at: Vec<String>,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    stop: StopArgs,
}

/// The fields of a ledger's ready line.
#[derive(Serialize)]
struct About {
    listen: SocketAddr,
    metrics_listen: Option<SocketAddr>,
    name: String,
    lineage: String,
    incarnation: u64,
    /// The number of branches in doubt after the replay, before the first join.
    in_doubt: usize,
    joined: bool,
    /// Why it has not joined; null if it has.
    away: Option<String>,
}

/// A ledger's process before its store is open.
struct Start {
    args: Args,
    config: Config,
    stop: Stop,
    gate: Gate,
    listener: TcpListener,
    metrics_listen: Option<SocketAddr>,
    monitor: LedgerMonitor,
}

/// A ledger that has its accounts and has begun to join.
struct Opened<L> {
    ledger: L,
    store: Store,
    in_doubt: usize,
    handle: Handle,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    Link::new(&args.coordinator).map_err(|error| match error {
        covenant_client::Error::Refused(_) => error.into(),
        _ => Failure::usage("COORDINATOR", format!("--coordinator: {error}")),
    })?;
    let crash = servers::crash_plan(&args.crash_at, args.listen)?
        .of_side(Side::Participant)
        .map_err(|error| Failure::usage("CRASH_AT", format!("--crash-at: {error}")))?;
    args.log.start()?;
    let gate = args.insecure.gate(&[Some(args.listen), args.metrics_listen])?;
    let (url, directory) = (args.postgres.clone().unwrap_or_default(), args.data_dir.clone());
    let monitor = match &directory {
        Some(directory) => {
            LedgerMonitor::of_directory(&args.init.given().unwrap_or(Init::Auto).check(directory, true)?)
        }
        None => LedgerMonitor::of_database(&url),
    };
    let stop = args.stop.start()?;
    let listener = servers::bind("--listen", args.listen).await?;
    let metrics = servers::bind_metrics(args.metrics_listen).await?;
    let exporter = exporter(&args)?;
    let start = Start {
        config: Config {
            crash,
            spans: exporter.as_ref().map(Exporter::spans),
            ..Config::new(args.name.clone(), &args.coordinator)
        },
        args,
        stop: stop.clone(),
        gate: gate.clone(),
        listener,
        metrics_listen: metrics.as_ref().and_then(|metrics| metrics.local_addr().ok()),
        monitor: monitor.clone(),
    };
    if let Some(metrics) = metrics {
        // Before the replay, so that /readyz can say why a start takes long.
        tokio::spawn(covenant_monitor::serve_behind(gate, metrics, monitor));
    }
    let server = async {
        match &directory {
            Some(directory) => serve_directory(directory, start).await,
            None => serve_database(&url, start).await,
        }
    };
    let ended = stop.bounded(Duration::from_millis(LEAVE_MS), server).await;
    if let Some(exporter) = exporter {
        exporter.end(Duration::from_millis(SPANS_MS)).await;
    }
    ended
}

fn exporter(args: &Args) -> Result<Option<Exporter>, Failure> {
    let of_all = || Some(covenant_trace::Variables::of_process().endpoint()?.1);
    let endpoint = args.otlp_endpoint.clone().or_else(of_all);
    let Some(endpoint) = endpoint.filter(|endpoint| ![OFF, ""].contains(&&**endpoint)) else {
        return Ok(None);
    };
    let name = args.name.as_str();
    let exporter = Exporter::start(&endpoint, name, name);
    exporter
        .map(Some)
        .map_err(|error| Failure::usage("OTLP_ENDPOINT", format!("--otlp-endpoint: {error}")))
}

async fn serve_directory(directory: &Path, start: Start) -> Result<(), Failure> {
    let options = Options {
        name: Some(start.args.name.clone()),
        crash: start.config.crash.clone(),
        checkpoint_records: start.args.checkpoint_records,
        ..Options::default()
    };
    tokio::select! {
        () = servers::wait_for_room(directory) => {}
        () = start.stop.clone().wait() => return Ok(()),
    }
    let ledger = Ledger::open(directory, options)
        .await
        .map_err(|error| match &error {
            corrupt if corrupt.is_damage() => servers::corrupt_log(failure(corrupt), directory),
            other => failure(other),
        })?;
    let store = Store::Directory(ledger.clone());
    let opened = join(&start, ledger.clone(), ledger.clone(), store).await?;
    // The journal logs that its directory is gone when it is asked, and an idle ledger would not ask.
    let watch = async {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            ledger.journal().is_gone();
        }
    };
    tokio::select! {
        served = serve(start, opened) => served?,
        () = watch => {}
    }
    // Forces what was appended lazily. Correctness does not depend on it; the next replay is shorter.
    let close = move || ledger.close().map_err(|error| servers::one_line(&error));
    if let Ok(Err(why)) = tokio::task::spawn_blocking(close).await {
        tracing::warn!("{why}");
    }
    Ok(())
}

async fn serve_database(url: &str, start: Start) -> Result<(), Failure> {
    let until = Instant::now() + Duration::from_millis(START_WAIT_MS);
    loop {
        match open_database(url, &start).await {
            Err(error) if error.is_transient() && Instant::now() < until => {
                let why = Failure::from(error).message;
                tracing::warn!(
                    why,
                    "the database connection was lost during startup; starting again"
                );
                tokio::time::sleep(Duration::from_millis(START_PAUSE_MS)).await;
            }
            opened => return serve(start, opened?).await,
        }
    }
}

#[expect(clippy::result_large_err, reason = "it runs once, at the start")]
async fn open_database(url: &str, start: &Start) -> Result<Opened<PostgresLedger>, StartError> {
    let options = covenant_postgres::Options {
        crash: start.config.crash.clone(),
        ..covenant_postgres::Options::default()
    };
    let ledger = PostgresLedger::open(url, &start.args.name, options).await?;
    let database = ledger.participant().clone();
    join(start, ledger, database.clone(), Store::Database(database)).await
}

/// Opens the accounts that are missing, and begins to join.
#[expect(clippy::result_large_err, reason = "it runs once, at the start")]
async fn join<L: Backend>(
    start: &Start,
    ledger: L,
    resource: impl Resource,
    store: Store,
) -> Result<Opened<L>, StartError> {
    for spec in &start.args.open {
        let (_, opened) = ledger.open_account(spec).await?;
        tracing::info!(account = %spec.account, opened, "account");
    }
    Ok(Opened {
        ledger,
        store,
        in_doubt: resource.in_doubt().await?.len(),
        handle: Participant::start(start.config.clone(), Arc::new(resource)).await?,
    })
}

/// Serves until a signal comes, then leaves the session. Fails if the participant's driver ends first.
async fn serve(start: Start, opened: Opened<impl Backend>) -> Result<(), Failure> {
    let (name, handle) = (&start.args.name, &opened.handle);
    let listen = start.listener.local_addr().unwrap_or(start.args.listen);
    let (lineage, incarnation) = match &opened.store {
        Store::Directory(ledger) => (ledger.lineage(), ledger.incarnation()),
        Store::Database(database) => (database.lineage(), database.incarnation()),
    };
    let backups = covenant_coordinator::backup::Source::default();
    if let Store::Directory(ledger) = &opened.store {
        backups.offer(ledger.journal());
    }
    start.monitor.started(Monitor::new(handle.clone()), opened.store);
    let admin = AdminService::new(name.clone(), handle.clone());
    let grpc = Server::builder()
        .accept_http1(true)
        .layer(covenant_http::Api::of_ledger())
        .layer(start.gate.clone())
        .max_concurrent_streams(Some(MAX_CONCURRENT_STREAMS))
        .http2_keepalive_interval(Some(Duration::from_millis(KEEP_ALIVE_MS)))
        .http2_keepalive_timeout(Some(Duration::from_millis(KEEP_ALIVE_MS)))
        .add_service(backups.service())
        .add_service(ReservationServiceServer::new(LedgerService::new(
            opened.ledger.clone(),
        )))
        .add_service(LedgerServiceServer::new(LedgerService::new(opened.ledger)))
        .add_service(ParticipantAdminServiceServer::new(admin))
        .serve_with_incoming_shutdown(
            start.gate.incoming_with_http(start.listener),
            start.stop.clone().wait(),
        );
    let ready = async {
        let away = wait_joined(handle).await;
        servers::print_ready(About {
            listen,
            metrics_listen: start.metrics_listen,
            name: name.to_string(),
            lineage: lineage.to_string(),
            incarnation: incarnation.counter,
            in_doubt: opened.in_doubt,
            joined: away.is_none(),
            away,
        })
    };
    tokio::select! {
        (ready, grpc) = futures_util::future::join(ready, grpc) => {
            ready?;
            grpc.map_err(|error| Failure::internal("LEDGER", servers::one_line(&error)))?;
        }
        () = start.stop.wait() => {}
        () = handle.ended() => {
            return Err(match &*handle.joined().borrow() {
                JoinState::Ended { reason } => Failure::new(Exit::WrongState, "PARTICIPANT", &**reason),
                _ => Failure::internal("PARTICIPANT", "the participant's driver ended; start the ledger again"),
            });
        }
    }
    if let Err(error) = handle.shutdown(Duration::from_millis(LEAVE_MS)).await {
        tracing::warn!("{}", servers::one_line(&error));
    }
    Ok(())
}

/// Waits for the first join. Returns the reason if it does not happen in time.
async fn wait_joined(handle: &Handle) -> Option<String> {
    let mut joined = handle.joined();
    let wait = joined.wait_for(JoinState::is_joined);
    if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_millis(JOIN_WAIT_MS), wait).await {
        return None;
    }
    let reason = match &*joined.borrow() {
        JoinState::Away { reason } => reason.as_deref().unwrap_or("not reached yet").to_owned(),
        JoinState::Joined { .. } => return None,
        JoinState::Ended { reason } => reason.to_string(),
    };
    tracing::warn!(reason, "not joined yet; still trying to connect");
    Some(reason)
}

/// Why a ledger did not open.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum StartError {
    Ledger(#[from] Error),
    Postgres(#[from] covenant_postgres::Error),
    Participant(#[from] covenant_participant::Error),
}

impl StartError {
    /// Whether the database did not answer, so that another attempt may succeed.
    fn is_transient(&self) -> bool {
        match self {
            Self::Ledger(error) => matches!(error, Error::Database(_)),
            Self::Postgres(error) => error.is_away(),
            Self::Participant(error) => matches!(error, covenant_participant::Error::Resource(_)),
        }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match &error {
            StartError::Ledger(error) => failure(error),
            StartError::Postgres(error) => postgres_failure(error),
            StartError::Participant(covenant_participant::Error::Address { .. }) => {
                Self::usage("COORDINATOR", servers::one_line(&error))
            }
            StartError::Participant(error) => Self::internal("PARTICIPANT", servers::one_line(error)),
        }
    }
}

fn failure(error: &Error) -> Failure {
    match error {
        Error::Journal(error) => servers::journal_failure(error),
        Error::OtherName { .. } => Failure::usage("DATA_DIRECTORY", servers::one_line(error)),
        Error::Open(error) => Failure::new(Exit::WrongState, "OPEN_ACCOUNT", format!("--open: {error}")),
        other => Failure::internal("LEDGER", servers::one_line(other)),
    }
}

fn postgres_failure(error: &covenant_postgres::Error) -> Failure {
    use covenant_postgres::Error as Pg;
    let message = servers::one_line(error);
    match error {
        Pg::ReadOnly => Failure::new(Exit::WrongState, "POSTGRES", message),
        down if down.is_away() => {
            let why = format!("{message}; start the database, or correct --postgres");
            Failure::new(Exit::NeverSent, "POSTGRES", why)
        }
        Pg::Address(_)
        | Pg::Tls(_)
        | Pg::UnescapedPassword
        | Pg::Unsupported(_)
        | Pg::MissingPassword { .. }
        | Pg::OtherName { .. } => Failure::usage("POSTGRES", message),
        Pg::NotAllowed { .. } => Failure::new(Exit::NotAllowed, "POSTGRES", message),
        Pg::Setting { .. }
        | Pg::Unsuitable(_)
        | Pg::InUse { .. }
        | Pg::NewerSchema { .. }
        | Pg::Owner { .. }
        | Pg::Stray { .. }
        | Pg::Database(_) => Failure::new(Exit::WrongState, "POSTGRES", message),
        _ => Failure::internal("POSTGRES", message),
    }
}
