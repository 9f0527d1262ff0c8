//! Holds the databases that a command was given, and turns their errors into the command's failures.

use std::time::Duration;

use covenant_database::quiet::{self, Quiet};
use covenant_database::{Database, Error, snapshot};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::progress::Progress;
use covenant_rules::Name;

/// How many transactions or schemas of one database a message names.
pub(crate) const MAX_NAMED: usize = 10;

/// Some databases, each with the name of its agent.
pub struct Databases(pub Vec<(Name, Database)>);

impl Databases {
    /// The database with this name, or the failure that says how to give its URL.
    pub fn get(&self, name: &str) -> Result<&Database, Failure> {
        let found = self.0.iter().find(|(one, _)| one.as_str() == name);
        found.map(|(_, database)| database).ok_or_else(|| {
            let why = format!(
                "the database {name:?} has no URL; give it as NAME=URL, with --database or in COVENANT_DATABASES, or give --config"
            );
            Failure::usage("DATABASE_URL", why)
        })
    }

    /// All of them, in the order in which they were given.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Database)> {
        self.0.iter().map(|(name, database)| (name.as_str(), database))
    }
}

/// The failure for an error of a snapshot.
pub fn failed(error: snapshot::Error) -> Failure {
    let why = error.to_string();
    match error {
        snapshot::Error::Hold(error) => error.into(),
        snapshot::Error::NoStamp(_) => Failure::usage("DATABASE_URL", why),
        snapshot::Error::Database(_, Error::Statement(_)) => {
            Failure::new(Exit::Negative, "QUERY_FAILED", why)
        }
        snapshot::Error::Database(..) => Failure::new(Exit::NeverSent, "DATABASE_UNAVAILABLE", why),
    }
}

/// Fails at a pooler that shares sessions. It is for commands that change their sessions' settings, or run programs
/// that do.
pub(crate) async fn refuse_pooler(name: &str, database: &Database) -> Result<(), Failure> {
    let is_shared = database.shares_sessions().await;
    if is_shared.map_err(|error| failed(snapshot::Error::Database(name.into(), error)))? {
        let why = "the URL leads to a pooler that shares sessions, where this command's settings would break the queries \
            of other clients; give the address of the server itself, or of a pool in session mode";
        return Err(Failure::usage("DATABASE_URL", format!("{name}: {why}")));
    }
    Ok(())
}

/// Returns when the databases with these names are quiet.
pub async fn begin_quiet(
    databases: &Databases,
    names: &[&str],
    patience: Duration,
) -> Result<Quiet, Failure> {
    if names.is_empty() {
        let why = "no database has an address; give NAME=URL, with --database or in COVENANT_DATABASES, or give --config";
        return Err(Failure::usage("DATABASE_URL", why));
    }
    let named = names.iter().map(|name| Ok((*name, databases.get(name)?)));
    let (named, progress) = (named.collect::<Result<Vec<_>, Failure>>()?, Progress::default());
    covenant_database::try_visit(named.iter().map(|(name, database)| refuse_pooler(name, database))).await?;
    progress.show("waiting for the prepared branches to end");
    Quiet::begin(named, patience).await.map_err(not_quiet)
}

/// The failure for an error of a quiet point.
pub fn not_quiet(error: quiet::Error) -> Failure {
    match error {
        quiet::Error::Database(name, error) => failed(snapshot::Error::Database(name, error)),
        quiet::Error::Busy(databases) => {
            let describe = |(name, ids): &(String, Vec<String>)| match ids.len() {
                0 => format!(
                    "in {name}, another session keeps a lock on the table of proofs, as a second quiet point does"
                ),
                count => format!(
                    "in {name}, the transactions in the way ({count}) are {}",
                    ids[..count.min(MAX_NAMED)].join(", ")
                ),
            };
            let why = Vec::from_iter(databases.iter().map(describe)).join("; ");
            let why = format!("the databases did not get quiet, and the applications go on: {why}");
            Failure {
                next: vec!["covenant branch list".into()],
                ..Failure::new(Exit::WrongState, "STILL_PREPARED", why)
            }
        }
        other => Failure::new(Exit::Unknown, "QUIET_BROKEN", other.to_string()),
    }
}
