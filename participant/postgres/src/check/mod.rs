//! Checks that a database can keep Covenant's promises. Ledger, relay, notification service and actions all use it.
//!
//! What a session can set for itself is no finding: `connect.rs` sets it. docs/reference/database-checks.md lists the
//! findings, and docs/internals/servers.md those settings.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_postgres_login::{Connector, Hosts, bounded, configure, shares_sessions};
use futures_util::future::try_join;
use tokio::time::Instant;
use tokio_postgres::types::{ToSql, Type};

use crate::finding::{self, Finding};
use crate::purpose::Purpose;
use crate::sql::within;
use crate::{CONNECTIONS, Connection, Error, SILENCE_MS};

/// How long the result of a check that passed is used, in milliseconds.
pub(crate) const CHECK_EVERY_MS: u64 = 1_000;

/// The check of one database for one purpose.
pub struct Check {
    pub(crate) purpose: Purpose,
    /// The number of prepared transactions that a participant needs.
    prepared: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` before the first check, and after one that failed.
    passed: Option<Instant>,
    /// The warnings of the last check, so that each is logged once.
    warnings: Vec<Finding>,
    pooler: Option<Finding>,
    /// The address declares that the storage keeps commits without the server's fsync.
    is_durable: bool,
}

impl Check {
    /// A check that has not run yet.
    #[must_use]
    pub fn new(purpose: Purpose) -> Self {
        Self::with_pool(purpose, CONNECTIONS)
    }

    pub(crate) fn with_pool(purpose: Purpose, prepared: usize) -> Self {
        Self {
            purpose,
            prepared,
            state: Mutex::default(),
        }
    }

    /// Connects, and lists all problems. It changes nothing in the database.
    ///
    /// # Errors
    /// If the server cannot be reached or refuses the login.
    pub async fn findings(&self, connector: &Connector) -> Result<Vec<Finding>, Error> {
        let connection = match connector.connect_as_is().await.map_err(Error::from) {
            Err(Error::ReadOnly) => return Ok(vec![Finding::read_only()]),
            connected => connected?,
        };
        self.find_pooler(connector.hosts(), &connection).await?;
        self.find(&connection, false).await
    }

    /// Opens a connection with Covenant's session settings, and checks the database on it.
    ///
    /// # Errors
    /// As [`Connector::connect`] and [`Check::repeat`].
    pub async fn connect(&self, connector: &Connector) -> Result<Connection, Error> {
        let connection = connector.hosts().connect().await?;
        Box::pin(self.admit(connector.hosts(), &connection)).await?;
        Ok(connection)
    }

    /// Checks again, unless the last check passed less than `CHECK_EVERY_MS` ago. Call it before each piece of work,
    /// outside a transaction.
    ///
    /// # Errors
    /// [`Error::Setting`], [`Error::NotAllowed`] or [`Error::Unsuitable`] for what is refused, or a database error.
    pub async fn repeat(&self, connection: &Connection) -> Result<(), Error> {
        if let Some(passed) = &mut self.state().passed {
            if passed.elapsed() < Duration::from_millis(CHECK_EVERY_MS) {
                return Ok(());
            }
            // Other callers go on meanwhile, instead of all checking at once.
            *passed = Instant::now();
        }
        // An agent has its session for itself, and planning takes most of the time of a check.
        let cached = self.purpose == Purpose::Agent;
        // Boxed, so that the future of every call stays small.
        Box::pin(self.enforce(connection, cached)).await
    }

    /// Configures a new connection and checks the database.
    pub(crate) async fn admit(&self, hosts: &Hosts, connection: &Connection) -> Result<(), Error> {
        // Settings on a shared session would reach the pooler's other clients.
        if !self.find_pooler(hosts, connection).await? {
            bounded(configure(connection, self.purpose.keeps_isolation())).await?;
        }
        self.enforce(connection, false).await
    }

    async fn enforce(&self, connection: &Connection, cached: bool) -> Result<(), Error> {
        let found = self.find(connection, cached).await;
        let mut state = self.state();
        state.passed = None;
        let found = found?;
        let warnings = Vec::from_iter(found.iter().filter(|one| !one.refused).cloned());
        for new in warnings.iter().filter(|one| !state.warnings.contains(one)) {
            tracing::warn!("PostgreSQL: {new}");
        }
        state.warnings = warnings;
        refusal(found)?;
        state.passed = Some(Instant::now());
        Ok(())
    }

    /// Unless they are `cached`, the statements have types and no names, so they work through any pooler.
    async fn find(&self, connection: &Connection, cached: bool) -> Result<Vec<Finding>, Error> {
        let purpose = self.purpose;
        let (tables, commands): (Vec<_>, Vec<_>) = purpose.tables().into_iter().unzip();
        let (prepares, flushes) = (purpose.prepares(), purpose.flushes());
        let values: [(&(dyn ToSql + Sync), Type); 4] = [
            (&tables, Type::TEXT_ARRAY),
            (&commands, Type::TEXT_ARRAY),
            (&prepares, Type::BOOL),
            (&flushes, Type::BOOL),
        ];
        let catalog = async {
            let sql = include_str!("catalog.sql");
            if !cached {
                return connection.query_typed(sql, &values).await;
            }
            let types = values.each_ref().map(|(_, kind)| kind.clone());
            let statement = connection.prepare_typed_cached(sql, &types).await?;
            connection
                .query(&statement, &values.each_ref().map(|(value, _)| *value))
                .await
        };
        let both = try_join(connection.query_typed_one(finding::SETTINGS, &[]), catalog);
        let (settings, catalog) = within(SILENCE_MS, both).await?;
        let mut found = Vec::from_iter(self.state().pooler.clone());
        found.extend(finding::of_settings(&settings, purpose, self.prepared));
        if self.state().is_durable {
            found.retain(|one| !["fsync", "full_page_writes"].contains(&&*one.code));
        }
        found.extend(catalog.iter().map(Finding::of_catalog));
        Ok(found)
    }

    /// Notes and returns whether a pooler shares sessions between its clients.
    async fn find_pooler(&self, hosts: &Hosts, connection: &Connection) -> Result<bool, Error> {
        let is_shared = shares_sessions(connection, hosts.connect()).await?;
        let mut state = self.state();
        state.pooler = is_shared.then(|| Finding::pooler(self.purpose));
        state.is_durable = hosts.is_durable();
        Ok(is_shared)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error for the findings that are refused, if there are any.
fn refusal(mut findings: Vec<Finding>) -> Result<(), Error> {
    findings.retain(|one| one.refused);
    let Some(first) = findings.first() else {
        return Ok(());
    };
    if let Some(setting) = first.setting.clone() {
        return Err(Error::Setting {
            setting: setting.name,
            found: setting.found,
            why: setting.why,
            needed: format!("{}: {}", setting.needed, first.fix),
        });
    }
    if findings.iter().all(|one| one.code == "privilege") {
        let fixes = Vec::from_iter(findings.iter().map(|one| one.fix.as_str()));
        return Err(Error::NotAllowed {
            said: first.what.clone(),
            way: format!("run as the owner or a superuser: {}", fixes.join("; ")),
        });
    }
    Err(Error::Unsuitable(findings))
}
