//! A PostgreSQL server for tests, real and on the disk of the target directory.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use anyhow::{Context, Result};
use covenant_postgres_server::{Installed, Server};
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

use crate::binary::scratch;

/// What is not PostgreSQL's default: branches are prepared, deadlocks are found before a lock is waited for too long, what is
/// committed without a force is not forced by chance, and a start after a crash syncs the file system and not each file.
pub const SETTINGS: &[&str] = &[
    "max_prepared_transactions=200",
    "max_connections=200",
    "deadlock_timeout=100ms",
    "wal_writer_delay=10s",
    "recovery_init_sync_method=syncfs",
    "shared_buffers=32MB",
];

/// PostgreSQL's programs.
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
    /// A new one with these settings.
    ///
    /// # Errors
    /// As [`installed`]; what the server says.
    pub fn new(settings: &[&str]) -> Result<Self> {
        let installed = installed()?;
        let directory = scratch()?;
        // The user postgres must get through it.
        std::fs::set_permissions(
            directory.path(),
            std::os::unix::fs::PermissionsExt::from_mode(0o755),
        )?;
        // PostgreSQL 13 does not have this setting.
        let is_known =
            |one: &&str| !(one.starts_with("recovery_init") && installed.version.contains(") 13."));
        let settings: &Vec<&str> = &settings.iter().copied().filter(is_known).collect();
        let server = Server::make(&installed, &directory.path().join("data"), settings)?;
        Ok(Self {
            server,
            _directory: directory,
        })
    }

    /// The one that the tests of this process share, for as long as one of them has it.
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

    /// Makes an empty database, and says its address.
    ///
    /// # Errors
    /// If there is one of that name.
    pub async fn database(&self, name: &str) -> Result<String> {
        let server = connect(&self.server.url("postgres")).await?;
        server.batch_execute(&format!("CREATE DATABASE {name}")).await?;
        Ok(self.server.url(name))
    }
}

/// A plain connection, for what a test does beside a participant.
///
/// # Errors
/// If the database takes none.
pub async fn connect(url: &str) -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.context("connecting")?;
    // It ends with the client.
    tokio::spawn(connection);
    Ok(client)
}
