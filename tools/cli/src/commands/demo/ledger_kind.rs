//! Builds the start command for each kind of ledger that the demo can run.
//!
//! The demo uses only a ledger's `LedgerService` and ready line. So a kind can be any program that takes the flags of
//! `covenant ledger`, including `--crash-at p.decision.received` and `--stop-with-stdin`.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use clap::ValueEnum;
use covenant_kit::child::{command, covenant};
use covenant_servers::postgres::{Installed, Server};

use crate::exit::{Exit, Failure};

/// The script that creates the Python ledger's virtual environment, relative to the repository.
const ENVIRONMENT: &str = "participant/python/environment.py";

/// A ledger implementation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Kind {
    /// `covenant ledger` on a log of its own.
    Sled,
    /// The Python participant, on SQLite.
    Python,
    /// `covenant ledger` in a PostgreSQL database, on a server of the demo's own.
    Postgres,
}

impl Kind {
    /// Reads the kinds of ledger-a and ledger-b, e.g. `sled,sled`.
    pub(super) fn pair(text: &str) -> Result<[Self; 2], &'static str> {
        let kind = |name| Self::from_str(name, false).ok();
        let pair = text.split_once(',').and_then(|(a, b)| Some([kind(a)?, kind(b)?]));
        pair.ok_or("give two kinds, for example sled,sled; the kinds are: sled, python, postgres")
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Sets up what this kind needs, and returns the command that starts a ledger on `data`.
    pub(super) async fn program(self, data: &Path, databases: &mut Vec<Server>) -> Result<Command, Failure> {
        match self {
            Self::Sled => covenant(&["ledger", "--data-dir", &data.display().to_string()]),
            Self::Python => {
                let mut python = python().await?;
                python.arg("--data-dir").arg(data);
                Ok(python)
            }
            Self::Postgres => {
                let installed = Installed::find()?;
                let server = Server::make(&installed, data, &["max_prepared_transactions=64"])?;
                let url = server.url("postgres");
                databases.push(server);
                covenant(&["ledger", "--postgres", &url])
            }
        }
    }
}

/// The Python ledger's command. In a checkout the ledger is installed under `target/` on first use; elsewhere it must
/// be on the PATH.
async fn python() -> Result<Command, Failure> {
    let failed = |why: String| Failure::new(Exit::WrongState, "PYTHON", why);
    let here = [std::env::current_exe(), std::env::current_dir()];
    let mut places = here.iter().flatten().flat_map(|place| place.ancestors());
    let repository = places.find(|place| place.join(ENVIRONMENT).is_file());
    let Some(repository) = repository else {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut candidates = std::env::split_paths(&path).map(|place| place.join("covenant-ledger-python"));
        let why = "covenant-ledger-python is not on the PATH; install the Python package with \
                   `pip install 'covenant-participant[ledger] @ git+REPOSITORY_URL#subdirectory=participant/python'`";
        let installed = candidates.find(|program| program.is_file());
        return Ok(command(installed.ok_or_else(|| failed(why.to_owned()))?, &[]));
    };
    let made = tokio::process::Command::new("python3")
        .arg(repository.join(ENVIRONMENT))
        .arg(repository.join("target/python"))
        .arg("ledger")
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => failed(
                "there is no python3; install Python 3.10 or later (on Debian: apt-get install python3-venv)"
                    .to_owned(),
            ),
            _ => failed(format!("python3 did not start: {error}")),
        })?;
    if !made.status.success() {
        let way = "the reason is printed above; to run without Python, change --ledgers";
        return Err(failed(format!(
            "no virtual environment for the Python ledger: {way}"
        )));
    }
    let python = String::from_utf8_lossy(&made.stdout);
    Ok(command(python.trim_end(), &["-m", "covenant_ledger"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ledgers_are_two_known_kinds_and_a_refusal_names_them_all() {
        for &kind in Kind::value_variants() {
            assert_eq!(Kind::pair(&format!("sled,{}", kind.name())).unwrap()[1], kind);
            for bad in ["", "sled", "sled,", "sled,sled,sled", "sled,paper", "Sled,sled"] {
                assert!(Kind::pair(bad).unwrap_err().contains(&kind.name()), "{bad}");
            }
        }
    }
}
