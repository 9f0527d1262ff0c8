//! Runs a real PostgreSQL server for tests, with its data under the target directory.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use anyhow::{Context, Result};
use covenant_servers::postgres::{Installed, Server};
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

use crate::binary::{copy_template, scratch};

/// The non-default settings. They allow prepared transactions, detect deadlocks before a lock wait times out, keep
/// unforced commits from being flushed by chance, and make crash recovery sync the file system instead of each file.
pub const SETTINGS: &[&str] = &[
    "max_prepared_transactions=200",
    "max_connections=200",
    "deadlock_timeout=100ms",
    "wal_writer_delay=10s",
    "recovery_init_sync_method=syncfs",
    "shared_buffers=32MB",
];

/// Finds the installed PostgreSQL programs.
pub fn installed() -> Result<Installed> {
    Installed::find().context("run tests/install-packages")
}

/// A server with the directory of its data.
pub struct Postgres {
    /// The server.
    pub server: Server,
    _directory: TempDir,
}

impl Postgres {
    /// Starts a new server with these settings.
    ///
    /// # Errors
    /// As [`installed`], or if the server does not start.
    pub fn new(settings: &[&str]) -> Result<Self> {
        let installed = installed()?;
        let directory = scratch()?;
        // The `postgres` user must be able to traverse the directory.
        std::fs::set_permissions(
            directory.path(),
            std::os::unix::fs::PermissionsExt::from_mode(0o755),
        )?;
        // PostgreSQL 13 does not have this setting.
        let is_known =
            |one: &&str| !(one.starts_with("recovery_init") && installed.version.contains(") 13."));
        let settings: &Vec<&str> = &settings.iter().copied().filter(is_known).collect();
        let data = directory.path().join("data");
        copy_template(&installed.version, &data, || Ok(installed.initialize(&data)?))?;
        let server = Server::open(&installed, &data, settings)?;
        Ok(Self {
            server,
            _directory: directory,
        })
    }

    /// The server shared by this process's tests. It runs as long as one of them holds it.
    ///
    /// # Errors
    /// As [`Postgres::new`].
    pub fn shared() -> Result<Arc<Self>> {
        static SHARED: Mutex<Weak<Postgres>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = shared.upgrade() {
            return Ok(running);
        }
        let new = Arc::new(Self::new(SETTINGS)?);
        *shared = Arc::downgrade(&new);
        Ok(new)
    }

    /// Creates an empty database and returns its URL.
    ///
    /// # Errors
    /// If a database of that name exists.
    pub async fn database(&self, name: &str) -> Result<String> {
        let server = connect(&self.server.url("postgres")).await?;
        server.batch_execute(&format!("CREATE DATABASE {name}")).await?;
        Ok(self.server.url(name))
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.server.stop_without_checkpoint();
    }
}

/// Opens a plain connection, for a test's own queries.
///
/// # Errors
/// If the connection fails.
pub async fn connect(url: &str) -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.context("connecting")?;
    // The task ends when the client is dropped.
    tokio::spawn(connection);
    Ok(client)
}
