//! Holds the address of a database and the settings of its agent, and opens its connections.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use covenant_agent::attestation::{Judge, MAX_AGE_MS};
use covenant_rules::Lineage;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::servers::connection::{Connection, in_time};
use crate::servers::{mysql, postgres};
use crate::{Checked, Error};

/// The pause between two tests of a server, and of each login.
pub(crate) const TEST_PERIOD: Duration = Duration::from_secs(5);

/// `reconcile` takes an agent for dead whose report is twice as old.
const MAX_IDLE_PERIOD: Duration = Duration::from_secs(60);

/// The address of a database.
pub struct Database {
    kind: Kind,
    pub(crate) reports_waits: bool,
    /// The logs of other coordinators that use this database.
    pub(crate) shared_logs: Vec<Lineage>,
    max_attestation_age: Duration,
    /// How often the database is tested while nobody uses it.
    pub(crate) idle_period: Duration,
    /// A hash of the user, the server and the parameters. It is the same for two URLs that differ only in their
    /// database.
    pub(crate) login: u64,
}

enum Kind {
    Postgres(Box<postgres::Server>),
    MySql(Arc<mysql::Address>),
}

impl Database {
    /// Reads a `postgres://`, `postgresql://`, `mysql://` or `mariadb://` URL, without connecting.
    ///
    /// # Errors
    /// [`Error::Address`] says what is wrong with it.
    pub fn new(url: &str) -> Result<Self, Error> {
        let kind = match url.split_once("://") {
            Some(("postgres" | "postgresql", _)) => Kind::Postgres(postgres::Server::new(url)?.into()),
            Some(("mysql" | "mariadb", _)) => Kind::MySql(mysql::Address::parse(url)?.into()),
            _ => {
                let why = "the URL must begin with postgres://, postgresql://, mysql:// or mariadb://, as in \
                           postgres://USER@HOST:PORT/DATABASE";
                return Err(Error::Address(why.into()));
            }
        };
        let (place, parameters) = url.split_once('?').unwrap_or((url, ""));
        let mut login = DefaultHasher::new();
        (place.split('/').nth(2), parameters).hash(&mut login);
        Ok(Self {
            kind,
            idle_period: TEST_PERIOD,
            login: login.finish(),
            reports_waits: true,
            shared_logs: Vec::new(),
            max_attestation_age: Duration::ZERO,
        })
    }

    /// As [`Database::new`], with the password in the first line of a file, which is read again for each connection.
    ///
    /// # Errors
    /// [`Error::Address`], also if the file cannot be read.
    pub fn with_password_file(url: &str, path: &str) -> Result<Self, Error> {
        let name = if url.starts_with("postgres") {
            "password_file"
        } else {
            "password-file"
        };
        let url = url.trim_end_matches(['?', '&']);
        let path = utf8_percent_encode(path, NON_ALPHANUMERIC);
        let separator = if url.contains('?') { '&' } else { '?' };
        Self::new(&format!("{url}{separator}{name}={path}"))
    }

    /// Names the logs of other coordinators that use this database, so that they are not taken for lost ones.
    #[must_use]
    pub fn shared_with(self, shared_logs: Vec<Lineage>) -> Self {
        Self { shared_logs, ..self }
    }

    /// Sets whether its agent reports lock waits, as it does by default. If not, only lock timeouts end the deadlocks that
    /// pass through this database.
    #[must_use]
    pub fn detecting_deadlocks(self, reports_waits: bool) -> Self {
        Self {
            reports_waits,
            ..self
        }
    }

    /// Lets the agent of a PostgreSQL database vote without a query, if a library's word that the branch is prepared is
    /// at most so old (A26). With zero, which is the default, it always queries. Anything above a second counts as a
    /// second.
    #[must_use]
    pub fn accepting_attestations(self, max_age: Duration) -> Self {
        Self {
            max_attestation_age: max_age.min(Duration::from_millis(MAX_AGE_MS)),
            ..self
        }
    }

    /// Sets how often the database is tested while nobody uses it (A27). Its server is tested every 5 s anyway, which is
    /// also the default and the least. Anything above a minute counts as a minute.
    #[must_use]
    pub fn checked_while_idle(self, period: Duration) -> Self {
        Self {
            idle_period: period.clamp(TEST_PERIOD, MAX_IDLE_PERIOD),
            ..self
        }
    }

    /// A text that is the same for all URLs with the same hosts and ports.
    pub(crate) fn address(&self) -> String {
        match &self.kind {
            Kind::Postgres(server) => {
                let first = server.connector.config();
                format!(
                    "{:?}",
                    (first.get_hosts(), first.get_hostaddrs(), first.get_ports())
                )
            }
            Kind::MySql(address) => address.host(),
        }
    }

    /// What judges attestations in a session on this connection. `None` if the agent checks every branch itself.
    pub(crate) async fn judge(&self, connection: &mut Connection) -> Result<Option<Judge>, Error> {
        let max_age = self.max_attestation_age.as_millis() as u64;
        if max_age == 0 || self.mysql().is_some() {
            return Ok(None);
        }
        Ok(match &connection.rows(postgres::ATTESTED).await?.concat()[..] {
            [role, server] => (role.parse().ok()).map(|role| Judge::new(max_age, role, server.clone())),
            _ => None,
        })
    }

    /// Connects, and lists what an agent would refuse or warn about. It changes nothing in the database.
    ///
    /// # Errors
    /// If the server cannot be reached or refuses the login.
    pub async fn check(&self) -> Result<Checked, Error> {
        match &self.kind {
            Kind::Postgres(server) => in_time(server.check()).await,
            Kind::MySql(address) => in_time(mysql::check(address)).await,
        }
    }

    /// Whether the address is that of a pooler for PostgreSQL which shares sessions between its clients.
    ///
    /// # Errors
    /// If the server cannot be reached or refuses the login.
    pub async fn shares_sessions(&self) -> Result<bool, Error> {
        match &self.kind {
            Kind::Postgres(server) => Ok(Box::pin(server.connector.shares_sessions()).await?),
            Kind::MySql(_) => Ok(false),
        }
    }

    /// Makes a client program of the server, such as `pg_dump`, connect as the last connection did, and adds its options.
    /// The password goes into its environment. `is_mariadb` tells MariaDB's programs from MySQL's.
    pub fn address_program(&self, command: &mut std::process::Command, is_mariadb: bool, options: &[&str]) {
        match &self.kind {
            Kind::Postgres(server) => {
                // Without --dbname, pg_restore would print a script.
                command.args(["--no-password", "--dbname=application_name=covenant"]);
                command.args(options).envs(server.connector.libpq_variables());
            }
            Kind::MySql(address) => address.address_program(command, is_mariadb, options),
        }
    }

    /// Opens the first connection of a session, and checks the database. If the agent's tables are missing, it returns
    /// `None`, or creates them if `create` is given. That is the longest silence that the server is to allow meanwhile.
    ///
    /// They may be created only if no database holds the name. Otherwise this one may be about to be restored, and must
    /// not get another identity.
    pub(crate) async fn open(&self, create: Option<Duration>) -> Result<Option<Connection>, Error> {
        Ok(match &self.kind {
            Kind::Postgres(server) => in_time(server.open(create)).await?.map(Connection::postgres),
            Kind::MySql(address) => in_time(mysql::open(address, create.is_some()))
                .await?
                .map(Connection::MySql),
        })
    }

    pub(crate) fn mysql(&self) -> Option<Arc<mysql::Address>> {
        match &self.kind {
            Kind::Postgres(_) => None,
            Kind::MySql(address) => Some(address.clone()),
        }
    }

    /// Opens a connection for a login that may be unable to write.
    pub(crate) async fn connect_to_read(&self) -> Result<Connection, Error> {
        match &self.kind {
            Kind::Postgres(server) => in_time(server.connect_to_read()).await.map(Connection::postgres),
            Kind::MySql(_) => self.connect().await,
        }
    }

    /// Opens a further connection.
    pub(crate) async fn connect(&self) -> Result<Connection, Error> {
        match &self.kind {
            Kind::Postgres(server) => in_time(server.connect()).await.map(Connection::postgres),
            Kind::MySql(address) => in_time(address.connect()).await.map(Connection::MySql),
        }
    }
}
