//! Runs a database on a server of its own, with an ordinary login that owns it.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};

use covenant_agent::xa::XaId;
use covenant_servers::mysql::Installed;
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::task::spawn_blocking;

use super::session::{Session, mysql_options};
use crate::binary::copy_template;
use crate::postgres::{self, Postgres};
use crate::prelude::*;
use crate::server::free_port;

/// The login of applications and agents. It is no superuser.
pub const USER: &str = "app";

/// Its password in MySQL and MariaDB. PostgreSQL asks for none.
pub const PASSWORD: &str = "open-sesame";

/// The most connections of a pool from [`Database::postgres_pool`].
const POOL_SIZE: usize = 32;

/// Which server a database is on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// PostgreSQL.
    Postgres,
    /// MariaDB.
    Mariadb,
    /// MySQL.
    Mysql,
}

enum Engine {
    Postgres(Postgres),
    Mysql {
        server: covenant_servers::mysql::Server,
        _directory: TempDir,
    },
}

/// Calls a method that both kinds of server have, on a thread that may block.
macro_rules! on_server {
    ($database:expr, $server:ident => $call:expr) => {{
        let engine = Arc::clone(&$database.engine);
        spawn_blocking(move || -> Result<_> {
            match &mut *engine.lock().unwrap_or_else(PoisonError::into_inner) {
                Engine::Postgres(Postgres { server: $server, .. }) => Ok($call),
                Engine::Mysql { server: $server, .. } => Ok($call),
            }
        })
        .await?
    }};
}

/// A database. Its server runs until the last clone is dropped, and keeps its loopback port across restarts.
#[derive(Clone)]
pub struct Database {
    /// Its name on the server, and the name of its agent.
    pub name: String,
    /// Which server it is on.
    pub kind: Kind,
    /// The server and its version, such as "MariaDB 10.11.19".
    pub version: String,
    /// Where the server listens.
    pub address: SocketAddr,
    engine: Arc<Mutex<Engine>>,
    /// The superuser's URL, with `{}` for the database.
    admin_url: String,
    _port: Arc<TcpSocket>,
}

impl Database {
    /// Starts PostgreSQL with [`postgres::SETTINGS`] and these `NAME=VALUE` settings, and creates the database.
    pub async fn postgres(name: &str, settings: &[&str]) -> Result<Self> {
        // A deadlock inside one database is then found by PostgreSQL, before its agent reports the waits.
        let settings = [postgres::SETTINGS, &["deadlock_timeout=2ms"], settings].concat();
        Self::plain_postgres(name, &settings).await
    }

    /// Like [`Database::postgres`], with PostgreSQL's defaults for everything but these settings.
    pub async fn plain_postgres(name: &str, settings: &[&str]) -> Result<Self> {
        let (address, port) = free_port()?;
        let settings = with_port(address, &[&["listen_addresses=127.0.0.1"], settings].concat());
        let started = spawn_blocking(move || Postgres::new(&borrowed(&settings))).await??;
        let admin_url = started.server.url("{}");
        let mut admin = Session::open(&started.server.url("postgres")).await?;
        admin
            .run(&format!("CREATE ROLE {USER} LOGIN IN ROLE pg_read_all_stats"))
            .await?;
        let version: String = admin.value("SELECT split_part(version(), ' ', 2)").await?;
        let server = Self {
            name: "postgres".to_owned(),
            kind: Kind::Postgres,
            version: format!("PostgreSQL {version}"),
            address,
            engine: Arc::new(Mutex::new(Engine::Postgres(started))),
            admin_url,
            _port: port,
        };
        server.another(name).await
    }

    /// Starts MariaDB, or the server in `MYSQL_BINDIR`, with these `NAME=VALUE` settings, and creates the database.
    pub async fn mysql(name: &str, settings: &[&str]) -> Result<Self> {
        let installed = Installed::find().context("run tests/install-packages")?;
        Self::mysql_from(installed, name, settings).await
    }

    /// Like [`Database::mysql`], with these programs.
    pub async fn mysql_from(installed: Installed, name: &str, settings: &[&str]) -> Result<Self> {
        let (address, port) = free_port()?;
        let (directory, settings) = (scratch()?, with_port(address, settings));
        // The server's user must be able to traverse the directory.
        std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755))?;
        let data = directory.path().join("data");
        let server = spawn_blocking(move || -> Result<_> {
            copy_template(&installed.version, &data, || Ok(installed.initialize(&data)?))?;
            Ok(covenant_servers::mysql::Server::open(
                &installed,
                &data,
                &borrowed(&settings),
            )?)
        });
        let server = server.await??;
        let is_mariadb = server.installed().is_mariadb();
        let server = Self {
            name: "mysql".to_owned(),
            kind: if is_mariadb { Kind::Mariadb } else { Kind::Mysql },
            version: server.installed().version.clone(),
            address,
            admin_url: server.url("{}"),
            engine: Arc::new(Mutex::new(Engine::Mysql {
                server,
                _directory: directory,
            })),
            _port: port,
        };
        (server.admin(&format!("CREATE USER {USER} IDENTIFIED BY '{PASSWORD}'"))).await?;
        let grants = match is_mariadb {
            true => format!("GRANT PROCESS, CONNECTION ADMIN ON *.* TO {USER}"),
            false => format!(
                "GRANT XA_RECOVER_ADMIN, PROCESS, CONNECTION_ADMIN ON *.* TO {USER}; GRANT SELECT ON performance_schema.* TO {USER}"
            ),
        };
        server.admin(&grants).await?;
        server.another(name).await
    }

    /// Creates another empty database on the same server, for the same login.
    pub async fn another(&self, name: &str) -> Result<Self> {
        let sql = match self.kind {
            Kind::Postgres => format!("CREATE DATABASE {name} OWNER {USER}"),
            _ => format!("CREATE DATABASE {name}; GRANT ALL ON {name}.* TO {USER}"),
        };
        self.admin(&sql).await?;
        let name = name.to_owned();
        Ok(Self { name, ..self.clone() })
    }

    /// The URL for [`USER`].
    pub fn url(&self) -> String {
        self.url_at(self.address)
    }

    /// The URL for [`USER`] through a proxy at this address.
    pub fn url_at(&self, address: SocketAddr) -> String {
        match self.kind {
            Kind::Postgres => format!("postgres://{USER}@{address}/{}", self.name),
            _ => format!("mysql://{USER}:{PASSWORD}@{address}/{}", self.name),
        }
    }

    /// The URL for the superuser, through the server's socket.
    pub fn admin_url(&self) -> String {
        self.admin_url.replace("{}", &self.name)
    }

    /// `NAME=URL`, as `serve --database` and `database run` take it.
    pub fn named_url(&self) -> String {
        format!("{}={}", self.name, self.url())
    }

    /// A new pool for [`USER`], if this is PostgreSQL.
    pub fn postgres_pool(&self) -> Result<deadpool_postgres::Pool> {
        postgres_pool(&self.url())
    }

    /// A new pool for [`USER`], if this is MySQL or MariaDB.
    pub fn mysql_pool(&self) -> Result<mysql_async::Pool> {
        Ok(mysql_async::Pool::new(mysql_options(&self.url())?))
    }

    /// A new connection as [`USER`].
    pub async fn session(&self) -> Result<Session> {
        Session::open(&self.url()).await
    }

    /// A new connection as the superuser.
    pub async fn admin_session(&self) -> Result<Session> {
        Session::open(&self.admin_url()).await
    }

    /// Runs statements as [`USER`], for example to create the application's tables.
    pub async fn run(&self, sql: &str) -> Result<()> {
        self.session().await?.run(sql).await
    }

    /// Runs statements as the superuser.
    pub async fn admin(&self, sql: &str) -> Result<()> {
        self.admin_session().await?.run(sql).await
    }

    /// The rows of a query by the superuser, as text.
    pub async fn rows(&self, sql: &str) -> Result<Vec<Vec<String>>> {
        self.admin_session().await?.rows(sql).await
    }

    /// The first value of a query by the superuser.
    pub async fn value<T: FromStr>(&self, sql: &str) -> Result<T> {
        self.admin_session().await?.value(sql).await
    }

    /// [`Database::value`] as an integer.
    pub async fn number(&self, sql: &str) -> Result<i64> {
        self.value(sql).await
    }

    /// The prepared transactions, sorted: Covenant's as `GTRID.BQUAL`, and others as the server lists them. MySQL and
    /// MariaDB list those of all their databases.
    pub async fn prepared(&self) -> Result<Vec<String>> {
        let mut ids = Vec::new();
        if self.kind == Kind::Postgres {
            let sql = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
            for gid in self.rows(sql).await?.concat() {
                ids.push(XaId::from_postgres(&gid).map_or(gid, |id| id.to_string()));
            }
        } else {
            for row in self.rows("XA RECOVER").await? {
                let (format_id, parts) = (
                    row[0].parse()?,
                    row[3].as_bytes().split_at_checked(row[1].parse()?),
                );
                let id = parts.and_then(|(gtrid, bqual)| XaId::from_parts(format_id, gtrid, bqual));
                ids.push(id.map_or_else(|| row[3].clone(), |id| id.to_string()));
            }
        }
        ids.sort();
        Ok(ids)
    }

    /// Waits until nothing is prepared.
    pub async fn nothing_prepared(&self) -> Result<()> {
        wait_until("the end of every prepared transaction", WAIT_LIMIT, async || {
            let prepared = self.prepared().await?;
            ensure!(prepared.is_empty(), "{} has {prepared:?}", self.name);
            Ok(())
        })
        .await
    }

    /// Commits a prepared branch as an administrator would.
    pub async fn commit_manually(&self, id: &XaId) -> Result<()> {
        self.finish("COMMIT", id).await
    }

    /// Rolls a prepared branch back as an administrator would.
    pub async fn roll_back_manually(&self, id: &XaId) -> Result<()> {
        self.finish("ROLLBACK", id).await
    }

    async fn finish(&self, verb: &str, id: &XaId) -> Result<()> {
        let sql = match self.kind {
            Kind::Postgres => format!("{verb} PREPARED '{}'", id.for_postgres()),
            _ => format!("XA {verb} {}", id.for_mysql()),
        };
        self.admin(&sql).await
    }

    /// The server's data directory, for example to copy it while the server is stopped.
    pub async fn data(&self) -> Result<PathBuf> {
        on_server!(self, server => server.data().to_owned())
    }

    /// Sends SIGKILL to the server, and waits until it is gone.
    pub async fn kill(&self) -> Result<()> {
        on_server!(self, server => server.kill()?)
    }

    /// Shuts the server down.
    pub async fn stop(&self) -> Result<()> {
        on_server!(self, server => server.stop())
    }

    /// Starts the server again, and waits until it takes connections.
    pub async fn start(&self) -> Result<()> {
        on_server!(self, server => server.start()?)
    }

    /// Sends SIGSTOP to the server.
    pub async fn pause(&self) -> Result<()> {
        on_server!(self, server => server.pause()?)
    }

    /// Sends SIGCONT to the server.
    pub async fn go_on(&self) -> Result<()> {
        on_server!(self, server => server.go_on()?)
    }
}

/// A new pool for a PostgreSQL URL.
pub fn postgres_pool(url: &str) -> Result<deadpool_postgres::Pool> {
    let manager = deadpool_postgres::Manager::new(url.parse()?, tokio_postgres::NoTls);
    Ok(deadpool_postgres::Pool::builder(manager)
        .max_size(POOL_SIZE)
        .build()?)
}

fn with_port(address: SocketAddr, settings: &[&str]) -> Vec<String> {
    let settings = settings.iter().map(ToString::to_string);
    settings.chain([format!("port={}", address.port())]).collect()
}

fn borrowed(settings: &[String]) -> Vec<&str> {
    settings.iter().map(String::as_str).collect()
}
