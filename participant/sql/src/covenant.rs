//! Builds the entry point of the library, and begins and joins transactions.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use covenant_agent::xa::Tag;
use covenant_client::Client;
use covenant_rules::Name;

use crate::protocol::directory::Directory;
use crate::protocol::wire::wall_clock;
use crate::session::Pool;
use crate::settings::{Database, Settings};
use crate::transaction::Ender;
use crate::{DEFAULT_COMMIT_TIMEOUT, DEFAULT_RUNS, Error, Joined, MAX_TIMEOUT, Transaction};

/// An application's databases and their coordinator. Cheap to clone; make one for the whole process.
#[derive(Clone)]
pub struct Covenant {
    pub(crate) settings: Arc<Settings>,
}

impl Covenant {
    /// Starts to describe an application whose transactions this coordinator decides.
    pub fn builder(coordinator: Client) -> Builder {
        Builder(Settings {
            directory: Directory::new(coordinator),
            databases: Vec::new(),
            keys_in: None,
            timeout: None,
            lock_timeout: None,
            commit_timeout: DEFAULT_COMMIT_TIMEOUT,
            runs: DEFAULT_RUNS,
            test_mode: None,
        })
    }

    /// Begins a transaction. Nothing is sent. It needs no coordinator until it becomes *global*, by using a second database, a
    /// call, an operation or an event.
    pub fn begin(&self) -> Transaction {
        Transaction::begin(&self.settings, Ender::Application, wall_clock())
    }

    /// Joins the transaction of a caller, given the text of its [`Call::context`](crate::Call::context).
    /// [`Covenant::server_layer`] does this for HTTP and gRPC.
    ///
    /// # Errors
    /// The context is malformed, has passed its deadline, or names another coordinator's log.
    pub async fn join(&self, context: &str) -> Result<Joined, Error> {
        Joined::new(&self.settings, context).await
    }
}

impl fmt::Debug for Covenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.settings.databases.iter().map(|one| &one.name));
        f.debug_struct("Covenant").field("databases", &names).finish()
    }
}

/// Names the databases and the timeouts. A database's name is that of its agent, as in `covenant serve --database NAME=URL`.
#[must_use]
pub struct Builder(Settings);

impl Builder {
    /// Names a database that only the called services use. A service without any database of its own needs one such name,
    /// because the coordinator tells its log and its time only with the description of a database.
    pub fn remote(self, name: &str) -> Self {
        self.database(name, None)
    }

    /// The database that stores the keys of [`Covenant::run`]. Every replica must name the same one, and it must not change.
    pub fn keys_in(mut self, name: &str) -> Self {
        self.0.keys_in = Some(name.to_owned());
        self
    }

    /// The time from a transaction's first use to its deadline. By default a global transaction has 30 s, and any other has no
    /// deadline. A global transaction never gets more than 60 s, because if the application dies during its commit, rows stay
    /// locked until then. A called service works under its caller's deadline.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = Some(timeout);
        self
    }

    /// How long a statement waits for a lock before it fails with [`Error::Conflict`], unless the session's own limit is shorter.
    /// By default it is 5 s in a global transaction and for a key, and otherwise only the session's limit applies. This also ends
    /// a deadlock that the coordinator cannot see. MySQL and MariaDB round it up to whole seconds.
    pub fn lock_timeout(mut self, timeout: Duration) -> Self {
        self.0.lock_timeout = Some(timeout);
        self
    }

    /// How long a commit waits for the databases to prepare, and then for the coordinator: 10 s each by default. It also
    /// limits the wait for the first description of a database.
    pub fn commit_timeout(mut self, timeout: Duration) -> Self {
        self.0.commit_timeout = timeout;
        self
    }

    /// How often [`Covenant::run`] tries at most: 10 times by default. A deadlock's victim gets further runs, even with 1.
    pub fn runs(mut self, runs: u32) -> Self {
        self.0.runs = runs;
        self
    }

    /// Makes transactions work without the coordinator and the agents' tables. They commit in one database after the other, so
    /// an error still undoes everything, but a crash does not. A call to another service needs no receipt.
    #[cfg(feature = "testing")]
    pub fn test_mode(mut self, test_mode: &crate::TestMode) -> Self {
        self.0.test_mode = Some(test_mode.clone());
        self
    }

    /// Checks the settings. Nothing is sent, so the coordinator and the databases may still be down.
    ///
    /// # Errors
    /// [`Error::Setup`] if there is no database, a name is invalid or repeated, a timeout is below 1 ms, or the commit timeout
    /// is above 60 s.
    pub fn build(self) -> Result<Covenant, Error> {
        let settings = self.0;
        let wrong = |message: String| Err(Error::setup("BAD_ARGUMENT", message));
        if settings.databases.is_empty() {
            return wrong("no database is named; give the builder `postgres`, `mysql` or `remote`".into());
        }
        for (index, database) in settings.databases.iter().enumerate() {
            let name = &database.name;
            if let Err(why) = Name::new(name) {
                return wrong(format!("a database cannot be named {name:?}: {why}"));
            }
            if settings.databases[..index]
                .iter()
                .any(|other| other.name == *name)
            {
                return wrong(format!(
                    "the database {name} is named twice; give each name one pool"
                ));
            }
        }
        if let Some(name) = &settings.keys_in {
            settings.local(name)?;
        }
        for (name, value) in [
            ("timeout", settings.timeout),
            ("lock_timeout", settings.lock_timeout),
            ("commit_timeout", Some(settings.commit_timeout)),
        ] {
            if let Some(value) = value.filter(|value| *value < Duration::from_millis(1)) {
                return wrong(format!("`{name}` is {value:?}; give at least 1ms"));
            }
        }
        if settings.commit_timeout > MAX_TIMEOUT {
            let value = settings.commit_timeout;
            return wrong(format!(
                "`commit_timeout` is {value:?}; give at most {MAX_TIMEOUT:?}"
            ));
        }
        if settings.runs == 0 {
            return wrong("`runs` is 0; give at least 1".into());
        }
        let settings = Arc::new(settings);
        Ok(Covenant { settings })
    }

    pub(crate) fn database(mut self, name: &str, pool: Option<Box<dyn Pool>>) -> Self {
        self.0.databases.push(Arc::new(Database {
            name: name.into(),
            tag: Tag::of(name),
            pool,
        }));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wrong_settings_are_refused_with_their_value() {
        let empty = || Covenant::builder(Client::new("http://127.0.0.1:7400").unwrap());
        let one = || empty().remote("orders");
        for (builder, expected) in [
            (empty(), "no database is named"),
            (empty().remote("a b"), "cannot be named \"a b\""),
            (one().remote("orders"), "orders is named twice"),
            (one().keys_in("orders"), "no pool for a database named \"orders\""),
            (
                one().commit_timeout(Duration::from_secs(61)),
                "`commit_timeout` is 61s; give at most 60s",
            ),
            (one().lock_timeout(Duration::ZERO), "`lock_timeout` is 0ns"),
            (one().runs(0), "`runs` is 0"),
        ] {
            let error = builder.build().unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        one().timeout(Duration::MAX).build().unwrap();
    }
}
