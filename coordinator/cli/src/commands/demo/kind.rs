//! The kinds of ledgers that the demo runs, and what each needs to be started.
//!
//! The story looks at ledgers through their `LedgerService` and at their ready lines only, so a kind is a program that takes
//! the flags of `covenant ledger`, `--crash-at p.decision.received` and `--stop-with-stdin` included.

use std::io;
use std::path::Path;
use std::process::Stdio;

use clap::ValueEnum;
use covenant_postgres_server::{Error, Installed, Server};

use super::child::Program;
use crate::exit::{Exit, Failure};

/// What makes the virtual environment of the Python ledger, in the repository.
const ENVIRONMENT: &str = "participant/python/environment.py";

/// What keeps the books of a ledger.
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
    pub(super) fn pair(text: &str) -> Result<[Self; 2], String> {
        let known: Vec<String> = Self::value_variants().iter().map(ToString::to_string).collect();
        let way = format!(
            "give two kinds, for example sled,sled; the kinds are: {}",
            known.join(", ")
        );
        let kinds: Option<Vec<Self>> = text
            .split(',')
            .map(|kind| Self::from_str(kind, false).ok())
            .collect();
        kinds.and_then(|kinds| kinds.try_into().ok()).ok_or(way)
    }

    /// Brings what a ledger of this kind needs, and says how it is started on data in this place.
    pub(super) async fn program(self, data: &Path, databases: &mut Vec<Server>) -> Result<Program, Failure> {
        match self {
            Self::Sled => Program::this(&["ledger", "--data-dir", &data.display().to_string()]),
            Self::Python => Ok(python().await?.with(&["--data-dir", &data.display().to_string()])),
            Self::Postgres => {
                let installed = Installed::find().map_err(failed)?;
                let server =
                    Server::make(&installed, data, &["max_prepared_transactions=64"]).map_err(failed)?;
                let url = server.url("postgres");
                databases.push(server);
                Program::this(&["ledger", "--postgres", &url])
            }
        }
    }
}

/// The Python ledger: that of the checkout, installed below `target/` at first use; outside a checkout, the one on the path.
async fn python() -> Result<Program, Failure> {
    let failed = |why: String| Failure::new(Exit::WrongState, "PYTHON", why);
    let here = [std::env::current_exe(), std::env::current_dir()];
    let repository = here
        .iter()
        .flatten()
        .flat_map(|place| place.ancestors())
        .find(|place| place.join(ENVIRONMENT).is_file());
    let Some(repository) = repository else {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut candidates = std::env::split_paths(&path).map(|place| place.join("covenant-ledger-python"));
        let why = "covenant-ledger-python is not on the PATH; install the Python package with \
                   `pip install 'covenant-participant[ledger] @ git+REPOSITORY_URL#subdirectory=participant/python'`";
        let installed = candidates.find(|program| program.is_file());
        return Ok(Program::new(
            &installed.ok_or_else(|| failed(why.to_owned()))?,
            &[],
        ));
    };
    let made = tokio::process::Command::new("python3")
        .arg(repository.join(ENVIRONMENT))
        .arg(repository.join("target/python"))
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
        let way = "the reason stands above; without Python, choose other --ledgers";
        return Err(failed(format!(
            "no virtual environment for the Python ledger: {way}"
        )));
    }
    let python = String::from_utf8_lossy(&made.stdout);
    Ok(Program::new(
        python.trim_end().as_ref(),
        &["-m", "covenant_ledger"],
    ))
}

fn failed(error: Error) -> Failure {
    match error {
        Error::NotInstalled(_) => Failure::new(Exit::WrongState, "NO_POSTGRES", error.to_string()),
        Error::Io(_) | Error::Server(_) => Failure::internal("POSTGRES", error.to_string()),
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.to_possible_value() {
            Some(value) => f.write_str(value.get_name()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ledgers_are_two_known_kinds_and_a_refusal_names_them_all() {
        for kind in Kind::value_variants() {
            assert_eq!(Kind::pair(&format!("sled,{kind}")), Ok([Kind::Sled, *kind]));
        }
        for bad in ["", "sled", "sled,", "sled,sled,sled", "sled,paper", "Sled,sled"] {
            let why = Kind::pair(bad).unwrap_err();
            assert!(
                Kind::value_variants()
                    .iter()
                    .all(|kind| why.contains(&kind.to_string())),
                "{bad}: {why}"
            );
        }
    }
}
