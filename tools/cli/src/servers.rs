//! Starts server processes: binds sockets, prints the ready line, and maps start-up errors to exit codes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use covenant_fault::CrashPlan;
use rustix::io::Errno;
use serde::Serialize;
use tokio::net::TcpListener;

pub(crate) use crate::exit::journal_failure;
use crate::exit::{Exit, Failure};
use crate::output;

/// How often a start on a full disk checks for free space.
const ROOM_PERIOD: Duration = Duration::from_millis(500);

/// The ready line of a server.
#[derive(Serialize)]
struct ReadyLine<T> {
    ready: bool,
    #[serde(flatten)]
    about: T,
}

/// Prints the one line that a server writes to stdout.
pub(crate) fn print_ready(about: impl Serialize) -> Result<(), Failure> {
    output::write(&output::compact(&ReadyLine { ready: true, about })?).map(drop)
}

/// Waits for free disk space, because a start on a full disk would crash again.
pub(crate) async fn wait_for_room(directory: &Path) {
    let room = covenant_journal::Room::of(directory);
    if room.lets_start() {
        return;
    }
    tracing::error!(data_dir = %directory.display(), "the disk is full: startup is waiting for free space");
    while !room.lets_start() {
        tokio::time::sleep(ROOM_PERIOD).await;
    }
}

/// Parses `--crash-at`, which is allowed only on a loopback address.
pub(crate) fn crash_plan(points: &[String], listen: SocketAddr) -> Result<CrashPlan, Failure> {
    if !points.is_empty() && !listen.ip().is_loopback() {
        let why = format!("--crash-at is for tests on a loopback address, and --listen is {listen}");
        return Err(Failure::usage("CRASH_AT", why));
    }
    CrashPlan::parse(points.iter().map(String::as_str))
        .map_err(|error| Failure::usage("CRASH_AT", format!("--crash-at: {error}")))
}

/// Binds the address of a server's metrics, if it has one.
pub(crate) async fn bind_metrics(listen: Option<SocketAddr>) -> Result<Option<TcpListener>, Failure> {
    match listen {
        Some(listen) => bind("--metrics-listen", listen).await.map(Some),
        None => Ok(None),
    }
}

/// `[::]` stands for every address of the machine, also if its kernel has no IPv6.
pub(crate) async fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error)
            if address.ip().is_unspecified() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) =>
        {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

/// Binds a listening address. `flag` is the option to name in error messages.
pub(crate) async fn bind(flag: &str, listen: SocketAddr) -> Result<TcpListener, Failure> {
    listen_on(listen).await.map_err(|error| {
        let other = format!("give another {flag}");
        let (exit, way) = match error.kind() {
            io::ErrorKind::AddrInUse => (
                Exit::WrongState,
                format!("stop the process that is using it, or {other}"),
            ),
            io::ErrorKind::PermissionDenied => (Exit::NotAllowed, "give a port above 1023".to_owned()),
            io::ErrorKind::AddrNotAvailable => (Exit::Usage, "give an address of this machine".to_owned()),
            _ => (Exit::Internal, other),
        };
        let why = format!("cannot listen on {listen}: {error}; {way}");
        Failure::new(exit, "LISTEN", why)
    })
}

/// Adds the number of readable records, and the offline recovery commands, to the failure of a corrupt log.
pub(crate) fn corrupt_log(mut failure: Failure, directory: &Path) -> Failure {
    let found = covenant_journal::Salvage::of(directory)
        .into_iter()
        .flatten()
        .flatten();
    let readable = found.filter(|found| found.record.is_ok()).count();
    failure.message += &format!(
        ". {readable} records are still readable. For the steps to recover, with or without a backup, \
         see docs/operating/runbook.md, Corrupt log"
    );
    let directory = crate::parse::option("--data-dir", &directory.to_string_lossy());
    failure.next = vec![
        format!("covenant log dump --unfinished {directory}"),
        "covenant restore --from BACKUP --data-dir NEW_DIR".to_owned(),
    ];
    failure
}

/// Converts a cluster error to a failure with the matching exit code.
pub(crate) fn cluster_failure(error: &covenant_cluster::Error) -> Failure {
    use covenant_cluster::Error;
    let exit = match error {
        Error::Replica(error) => return journal_failure(error),
        Error::Settings(_) => Exit::Usage,
        Error::Unavailable(_) | Error::Database(_) => Exit::NeverSent,
        _ => Exit::WrongState,
    };
    Failure::new(exit, error.code(), error.to_string())
}

/// Lists the transactions that a coordinator's stop left unfinished, and fails if there are any.
pub(crate) fn check_finished(
    left: &[covenant_coordinator::Unfinished],
    drain: Duration,
) -> Result<(), Failure> {
    if left.is_empty() {
        return Ok(());
    }
    for one in left {
        let (id, participants) = (&one.transaction_id, one.participants.join(", "));
        let state = if one.committed {
            "is committed"
        } else {
            "will abort"
        };
        tracing::error!("unfinished: {id} {state}, and waits for {participants}");
    }
    let why = format!(
        "{} transactions did not finish within {drain:?} (sessions.drain_ms). Nothing is lost, but their participants hold \
         what they reserved until a coordinator starts on this data directory again",
        left.len()
    );
    Err(Failure::new(Exit::Unfinished, "STOPPED_UNFINISHED", why))
}

/// An error with all its causes on one line.
pub(crate) fn one_line(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |cause| cause.source());
    let mut text = String::new();
    for cause in causes.map(ToString::to_string) {
        // Some errors already include their cause.
        if !text.ends_with(&cause) {
            let separator = if text.is_empty() { "" } else { ": " };
            text.push_str(separator);
            text.push_str(&cause);
        }
    }
    text.replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    #[test]
    fn crash_points_are_for_loopback_only_and_must_exist() {
        let loopback = "127.0.0.1:0".parse().unwrap();
        let points = |point: &str| vec![point.to_owned()];
        assert!(crash_plan(&points("c.commit.forced:T100"), loopback).is_ok());
        assert!(crash_plan(&[], "0.0.0.0:7400".parse().unwrap()).is_ok());
        for (points, listen) in [
            (points("c.commit.forced"), "0.0.0.0:7400".parse().unwrap()),
            (points("c.nonsense"), loopback),
        ] {
            assert_eq!(crash_plan(&points, listen).unwrap_err().exit, Exit::Usage);
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_wrong_state_with_the_way_out() {
        let listener = bind("--listen", "127.0.0.1:0".parse().unwrap()).await.unwrap();
        let failure = bind("--listen", listener.local_addr().unwrap())
            .await
            .unwrap_err();
        assert_eq!(failure.exit, Exit::WrongState);
        assert!(failure.message.contains("--listen"), "{}", failure.message);
    }

    #[test]
    fn a_failed_open_has_the_exit_code_of_its_cause() {
        use covenant_journal::Error as Journal;
        let path = PathBuf::from("data");
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        for (error, exit) in [
            (Journal::NotADirectory { path: path.clone() }, Exit::Usage),
            (Journal::NotOnDisk { path: path.clone() }, Exit::Usage),
            (
                Journal::Locked {
                    path: path.clone(),
                    holder: "7".into(),
                },
                Exit::WrongState,
            ),
            (
                Journal::NewerFormat {
                    path: path.clone(),
                    found: 2,
                    supported: 1,
                },
                Exit::WrongState,
            ),
            (
                Journal::Io {
                    action: "open",
                    path: path.clone(),
                    source: denied,
                },
                Exit::NotAllowed,
            ),
            (
                Journal::Gap {
                    expected: 1,
                    found: 3,
                },
                Exit::Internal,
            ),
        ] {
            assert_eq!(journal_failure(&error).exit, exit, "{error}");
        }
    }
}
