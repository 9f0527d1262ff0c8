//! `covenant serve` runs a coordinator.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use covenant_coordinator::config::Retention;
use covenant_coordinator::{Config, Error, Listeners, Setup, serve_with};
use covenant_database::Route;
use covenant_net::Gate;
use serde_json::json;
use tokio::sync::{mpsc, watch};

use super::database::{Change, Running};
use super::first_start;
use crate::exit::{Exit, Failure};
use crate::init::Init;
use crate::logging::LogArgs;
use crate::servers;
use crate::settings::{ConfigArgs, Settings, refused};
use crate::stop::{StopArgs, on_hangup};

/// Run a coordinator.
#[derive(clap::Args)]
#[command(after_help = "\
When the coordinator is ready, it prints one line on stdout:
{\"ready\":true,\"listen\":\"127.0.0.1:7400\",...}. Logs go to stderr.

With --database, applications can put their own SQL into transactions (docs/guides/databases.md). The ready line
then waits for the databases' agents, and gives their states. A new log is created only if all databases say that
they have never worked with one. Later, the coordinator also runs while a database is down or unsuitable, and the
agent logs the reason and keeps trying. Give standbys the same databases.

On SIGTERM or SIGINT it refuses new work, waits for running transactions, and stops. It waits for at most
sessions.drain_ms (10 s by default; also COVENANT_SESSIONS__DRAIN_MS). Participants can still join during that
time.

On SIGHUP it reads the configuration again, and applies retention.*, tls_*, access_file and insecure. It also
adds the new databases, and removes each missing one as soon as it has nothing unfinished. Other changes need a
restart. A file that may be incomplete changes nothing.

Every option can also come from a file: see `covenant config show --help`. `covenant config check` tries the
configuration before a start.

Exit codes:
  0   stopped
  2   the configuration is wrong, or the directory is in memory or belongs to something else
  4   there is no store yet, and a database could not be asked whether this is the first start
  5   permission was denied
  6   the port or the directory is in use, or the directory has a newer format
  8   stopped with unfinished transactions, which are listed
  70  the log is corrupt or cannot be written to disk

Examples:
  covenant serve --data-dir data/c1
  covenant serve --data-dir data/c1 --database orders=postgres://shop@db1/orders --database stock=mysql://shop@db2/stock
  covenant serve --data-dir data/c1 --listen 127.0.0.1:0 --log-format json")]
pub(crate) struct Args {
    #[command(flatten)]
    config: ConfigArgs,
    /// For tests: abort the process at a crash point of protocol.md, section 9.
    #[arg(long, value_name = "NAME[:TRANSACTION_ID]", hide = true)]
    crash_at: Vec<String>,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    stop: StopArgs,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    // The log starts before the variables are read, because they may cause warnings.
    let file = args.config.file();
    match &file {
        Ok(Settings { process, .. }) => args.log.start_over(process.log_format, &process.log_level)?,
        Err(_) => args.log.start()?,
    }
    let settings = args.config.complete(file?)?;
    let process = &settings.process;
    // An agent opens its next connection only after the last one has failed.
    let (connect, connections) =
        mpsc::channel(process.databases.len() + settings.config.sessions.max_participants);
    let is_shared = settings.config.cluster.is_on();
    let agents = Running::new(Route::Local(connect), process.agents.clone(), is_shared);
    let databases = agents.plan(process.databases.clone())?;
    let _creating = first_start::prepare(&settings).await?;
    let (mut config, mut setup) = (settings.config.clone(), Setup::default());
    setup.http_services = crate::http_services::read(process.http_services())?;
    setup.crash = servers::crash_plan(&args.crash_at, config.listen)?;
    let gate = crate::tls::coordinator_gate(&config)?;
    setup.gate = Some(gate.clone());
    let stop = args.stop.start()?;
    let metrics = config.metrics_address().map_err(refused)?;
    let listeners = Listeners {
        grpc: servers::bind("--listen", config.listen).await?,
        metrics: servers::bind_metrics(metrics).await?,
    };
    let drain = Duration::from_millis(config.sessions.drain_ms);
    let about = json!({
        "listen": listeners.grpc.local_addr().ok(),
        "metrics_listen": listeners.metrics.as_ref().and_then(|metrics| metrics.local_addr().ok()),
        "name": config.name,
    });
    let page = super::page::start_beside(&process.page, &listeners.grpc, &gate).await?;
    let standby_page = page.clone();
    setup.standing_by = Some(Box::new(|| {
        print_ready(about, "standby", standby_page, BTreeMap::new())
    }));
    let has_agents = agents.apply(databases) > 0;
    (setup.local, setup.databases) = (Some(connections), agents.test_results());
    let (woken, started) = (agents.clone(), agents.clone());
    setup.serving = Some(Box::new(move || woken.wake()));
    let ready = move |about| match has_agents {
        true => drop(tokio::spawn(async move {
            print_ready(about, "owner", page, started.settled().await)
        })),
        false => print_ready(about, "owner", page, BTreeMap::new()),
    };
    let stopped = stop.clone().wait();
    config.cluster.create |= process.init == Init::Always;
    let (changes, retention) = watch::channel(config.retention.clone());
    setup.retention = Some(retention);
    reload_on_hangup(args.config, settings, gate, &agents, changes)?;
    let data_dir = config.data_dir.clone();
    let server = async {
        let left = serve_with(config, listeners, setup, ready, stopped).await;
        servers::check_finished(
            &left.map_err(|error| failure(&error, &data_dir, is_shared))?,
            drain,
        )
    };
    stop.bounded(drain, server).await
}

/// Only the first call prints, because a standby that takes over has already printed its ready line.
fn print_ready(
    about: impl serde::Serialize,
    role: &str,
    page: Option<String>,
    databases: BTreeMap<String, &str>,
) {
    #[derive(serde::Serialize)]
    struct Line<'a, T> {
        #[serde(flatten)]
        about: T,
        role: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        page: Option<String>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        databases: BTreeMap<String, &'a str>,
    }
    static PRINTED: std::sync::Once = std::sync::Once::new();
    PRINTED.call_once(|| {
        if let Err(failure) = servers::print_ready(Line {
            about,
            role,
            page,
            databases,
        }) {
            tracing::error!(code = failure.code, "{}", failure.message);
        }
    });
}

fn reload_on_hangup(
    source: ConfigArgs,
    started: Settings,
    gate: Gate,
    agents: &Arc<Running>,
    changes: watch::Sender<Retention>,
) -> Result<(), Failure> {
    // They must stop with the server, and the handler of the signal stays.
    let agents = Arc::downgrade(agents);
    let applied = Mutex::new(started.reloaded_keys());
    on_hangup(move || {
        let Some(agents) = agents.upgrade() else {
            return Ok(());
        };
        let read = source.load()?;
        let mut applied = applied.lock().unwrap_or_else(PoisonError::into_inner);
        let keys = read.reloaded_keys();
        keys.check_complete(&applied)?;
        let (retention, databases) = reload(read, &started, &gate, &agents)?;
        *applied = keys;
        changes.send_replace(retention);
        agents.reload(databases);
        Ok(())
    })
}

/// Applies the TLS settings, and returns what else can change. A failure changes nothing.
fn reload(
    read: Settings,
    started: &Settings,
    gate: &Gate,
    agents: &Running,
) -> Result<(Retention, Change), Failure> {
    let Settings {
        config: read,
        mut process,
        ..
    } = read;
    let databases = agents.plan(process.databases.clone())?;
    let Config {
        retention,
        tls_dir,
        tls_ca,
        tls_cert,
        tls_key,
        access_file,
        insecure,
        ..
    } = read.clone();
    let config = Config {
        retention,
        tls_dir,
        tls_ca,
        tls_cert,
        tls_key,
        access_file,
        insecure,
        ..started.config.clone()
    };
    // Repeat the start-up checks, with the addresses that are actually bound.
    crate::tls::coordinator_gate(&config)?;
    gate.reconfigure(&config.tls_files(), insecure)?;
    let (tls, clear_text) = (gate.has_tls(), gate.is_open());
    tracing::info!(tls, clear_text, config.tls_dir, "reloaded the TLS settings");
    process.databases.clone_from(&started.process.databases);
    if read != config || process != started.process {
        tracing::warn!(
            "only retention.* and the TLS settings were reloaded, with the list of databases; the other changed keys need \
             a restart"
        );
    }
    Ok((config.retention, databases))
}

/// Advice for a plain directory started with `--log`, or a replica started without it.
fn wrong_kind(error: &Error, data_dir: &Path) -> Option<String> {
    use covenant_journal::Error::OtherRole;
    let path = data_dir.display();
    match (error, error.of_cluster()) {
        (_, Some(covenant_cluster::Error::Replica(OtherRole { found, .. }))) if found == "coordinator" => {
            Some(format!(
                "{path} has a log of its own. Move it first with `covenant log copy --from {path} --to URL`, \
             or start without --log"
            ))
        }
        (Error::Journal(OtherRole { .. }), _) if covenant_cluster::is_replica(data_dir) => Some(format!(
            "{path} is a replica of a shared log, and may lack decisions. Give --log, or move the log out with `covenant log copy \
             --from URL --to {path}`. If its store is lost: docs/operating/runbook.md, LOG_CLOSED"
        )),
        _ => None,
    }
}

pub(super) fn failure(error: &Error, data_dir: &Path, is_shared: bool) -> Failure {
    if let Some(why) = wrong_kind(error, data_dir) {
        return Failure::usage("DATA_DIRECTORY", why);
    }
    let is_corrupt = match (error.of_cluster(), error) {
        (Some(covenant_cluster::Error::Replica(cause)), _) | (None, Error::Journal(cause)) => {
            cause.is_damage()
        }
        _ => false,
    };
    if is_corrupt && is_shared {
        let error = error
            .to_string()
            .replace("keep the directory, copy it, and restore from a backup", "");
        let error = error.trim_end_matches([';', ':', ' ']);
        let way = "Move its directory aside and start again, so that it copies another coordinator's replica. \
            Restore from a backup only if no coordinator has one";
        return Failure::internal(
            "DATA_DIRECTORY",
            format!("the replica is corrupt. {way}. ({error})"),
        );
    }
    if let Some(error) = error.of_cluster() {
        return servers::cluster_failure(error);
    }
    match error {
        Error::Config(error) => refused(error),
        Error::CrashPlan(error) => Failure::usage("CRASH_AT", format!("--crash-at: {error}")),
        Error::Journal(error) if error.is_damage() => {
            servers::corrupt_log(servers::journal_failure(error), data_dir)
        }
        Error::TooManyQuarantined { .. } | Error::NoLineage { .. } => {
            servers::corrupt_log(Failure::internal("COORDINATOR", error.to_string()), data_dir)
        }
        Error::Journal(error) => servers::journal_failure(error),
        other => Failure::internal("COORDINATOR", servers::one_line(other)),
    }
}
