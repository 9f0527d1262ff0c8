//! Tells a first start from a lost log, for a coordinator with databases.
//!
//! An empty directory and an empty store look the same in both cases. But a database remembers every log that it has worked
//! with, so a new log is created only if all databases answer that they remember none.

use std::time::Duration;

use covenant_cluster::Probe;
use tokio::task::JoinSet;

use super::database::open_all;
use crate::exit::{Exit, Failure};
use crate::init::{Init, lacks_store};
use crate::servers::cluster_failure;
use crate::settings::{Process, Settings};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Fails if the coordinator may not start on its directory. In a cluster, it starts anyway and waits for a log, which the
/// returned task creates if that is allowed.
pub(super) async fn prepare(settings: &Settings) -> Result<JoinSet<()>, Failure> {
    let (config, process) = (&settings.config, &settings.process);
    check_directory(settings).await?;
    if !config.cluster.is_on() || settings.init() != Init::Once {
        return Ok(JoinSet::new());
    }
    let probe = Probe::new(&config.cluster).map_err(|error| cluster_failure(&error))?;
    Ok(JoinSet::from_iter([create_in_store(probe, process.clone())]))
}

/// Fails if the directory has no store, and must not get one.
pub(super) async fn check_directory(settings: &Settings) -> Result<(), Failure> {
    let (config, process) = (&settings.config, &settings.process);
    let path = process.init.check(&config.data_dir, settings.names_data_dir())?;
    if settings.init() != Init::Once || config.cluster.is_on() || !lacks_store(&path) {
        return Ok(());
    }
    let lack = format!("there is no store in {}", path.display());
    check_unused(process, "NO_STORE", &lack).await
}

/// Fails unless a log may be created at this URL.
pub(super) async fn check_store(url: &str, process: &Process) -> Result<(), Failure> {
    check_unused(process, "NO_LOG", &format!("{url} has no log")).await
}

async fn check_unused(process: &Process, code: &str, lack: &str) -> Result<(), Failure> {
    let databases = open_all(process).map_err(|failure| Failure {
        message: format!("{lack}, and the databases cannot be asked whether there was one before"),
        ..failure
    })?;
    let answers = covenant_database::visit(databases.iter().map(|(_, one)| one.earlier_logs())).await;
    let mut unanswered = Ok(());
    for ((name, _), answer) in databases.iter().zip(answers) {
        match answer.as_deref() {
            Ok([]) => {}
            Ok([log, ..]) => {
                let why = format!(
                    "{lack}, but the database {name} has worked with the log {:032x}, so no new one is created. Correct the \
                     path or the URL, mount the volume, or restore a backup. If that log is lost for good, start once with --init. If \
                     it belongs to another coordinator or to a finished trial, add it to agents.shared_with",
                    log.0
                );
                return Err(Failure::usage(code, why));
            }
            Err(error) => {
                let why = format!(
                    "{lack}, and the database {name} cannot say whether there was one before: {error}. Start again \
                     when it answers, or give --init if this is certainly the first start"
                );
                unanswered = Err(Failure::new(Exit::NeverSent, "DATABASE_UNAVAILABLE", why));
            }
        }
    }
    unanswered
}

async fn create_in_store(probe: Probe, process: Process) {
    let mut logged = String::new();
    // The coordinator itself reports what is wrong with the store.
    let lacks_log = async || probe.has_log().await.ok().map(|has| !has);
    loop {
        match lacks_log().await {
            Some(false) => return,
            Some(true) => match check_store(probe.url(), &process).await {
                Ok(()) if probe.create_log().await.is_ok() => return,
                // Another member may have created the log and joined the databases meanwhile.
                Err(failure) if failure.message != logged && lacks_log().await == Some(true) => {
                    tracing::error!(code = failure.code, "{}", failure.message);
                    logged = failure.message;
                }
                _ => {}
            },
            None => {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
