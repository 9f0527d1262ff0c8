//! Holds what all transactions of one `Covenant` share.

use std::sync::Arc;
use std::time::Duration;

use covenant_agent::xa::{MAX_DURATION_MS, Tag};
use covenant_rules::Lineage;

use crate::Error;
use crate::protocol::directory::{Answer, Directory};
use crate::session::Pool;
use crate::testing::TestMode;

/// The default time from a global transaction's first use to its deadline.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time to a global transaction's deadline, and the maximum of the commit timeout.
pub const MAX_TIMEOUT: Duration = Duration::from_millis(MAX_DURATION_MS);
/// How long a statement waits for a lock by default, in a global transaction.
pub const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a commit waits for the coordinator by default.
pub const DEFAULT_COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `run` runs its block by default, at most.
pub const DEFAULT_RUNS: u32 = 10;

pub(crate) struct Database {
    pub(crate) name: Arc<str>,
    pub(crate) tag: Tag,
    /// `None` for a database that only other services use.
    pub(crate) pool: Option<Box<dyn Pool>>,
}

pub(crate) struct Settings {
    pub(crate) directory: Directory,
    /// Never empty.
    pub(crate) databases: Vec<Arc<Database>>,
    pub(crate) keys_in: Option<String>,
    /// This and the lock timeout are `None` unless the application gave them.
    pub(crate) timeout: Option<Duration>,
    pub(crate) lock_timeout: Option<Duration>,
    pub(crate) commit_timeout: Duration,
    pub(crate) runs: u32,
    pub(crate) test_mode: Option<TestMode>,
}

impl Settings {
    pub(crate) fn find(&self, name: &str) -> Option<&Arc<Database>> {
        self.databases.iter().find(|database| *database.name == *name)
    }

    /// A database with its pool.
    pub(crate) fn local(&self, name: &str) -> Result<(&Arc<Database>, &dyn Pool), Error> {
        let found = self.find(name).and_then(|one| Some((one, one.pool.as_deref()?)));
        found.ok_or_else(|| {
            let local = self.databases.iter().filter(|one| one.pool.is_some());
            let names = Vec::from_iter(local.map(|one| &*one.name));
            let message = format!(
                "there is no pool for a database named {name:?}, only for {names:?}; correct the name, or give the builder its pool"
            );
            Error::setup("DATABASE_UNKNOWN", message)
        })
    }

    /// Lets other transactions learn from this error: it drops cached answers that may have caused it, and tells the
    /// coordinator if the database would fail them too.
    pub(crate) fn note(&self, database: &str, error: &Error) {
        // The error may be due to an old description of the database.
        if matches!(error, Error::Setup(_)) {
            self.directory.forget();
        }
        if let Some(code) = error.to_report().filter(|_| self.test_mode.is_none()) {
            self.directory.report(database, code);
        }
    }

    /// The limit of a wait for a lock in a global transaction, and of every wait for a key.
    pub(crate) fn lock_wait(&self) -> Duration {
        self.lock_timeout.unwrap_or(DEFAULT_LOCK_TIMEOUT)
    }

    /// The coordinator's log and clock, for a branch that may never need them. `None` if it does not answer soon.
    pub(crate) async fn clock_if_near(&self, name: &str) -> Option<Answer> {
        let others = self.databases.iter().map(|one| &*one.name);
        let names = Vec::from_iter([name].into_iter().chain(others.filter(|other| *other != name)));
        self.directory.any_if_near(&names).await
    }

    /// The coordinator's log and clock.
    pub(crate) async fn clock(&self, log: Option<Lineage>) -> Result<Answer, Error> {
        let names = Vec::from_iter(self.databases.iter().map(|one| &*one.name));
        self.directory.any(&names, log, self.commit_timeout).await
    }
}
