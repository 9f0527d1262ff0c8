//! Runs the servers of the two databases, and checks their sums.

use covenant_kit::exit::{Exit, Failure};
use covenant_kit::temp_dir;
use covenant_monitor::ProcessFigures;
use covenant_servers::mysql;
use covenant_servers::postgres::{Installed, Server};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use tempfile::TempDir;
use tokio_postgres::Client;

use super::room;
use super::tap::{Protocol, Tap};
use crate::postgres::{self, DATABASES, failed};

/// The first database is in PostgreSQL. The second is in the same server, or in MariaDB.
pub(super) struct Stores {
    /// The versions of PostgreSQL and of MariaDB.
    pub(super) versions: (String, Option<String>),
    /// How many transactions have committed, including those of the warm-up.
    pub(super) committed: u64,
    clients: Vec<Client>,
    mariadb: Option<(Conn, mysql::Server)>,
    postgres: Server,
    _directory: TempDir,
}

pub(super) fn mariadb_failed(error: impl std::fmt::Display) -> Failure {
    Failure::internal("CHILD", format!("MariaDB or MySQL: {error}"))
}

impl Stores {
    pub(super) async fn start(has_mariadb: bool, callers: u32, accounts: u32) -> Result<Self, Failure> {
        let installed = Installed::find()?;
        let other = has_mariadb.then(mysql::Installed::find).transpose();
        let other = other.map_err(|error| Failure::new(Exit::WrongState, "START", error.to_string()))?;
        let (directory, room) = (temp_dir::make_shared("covenant-bench-")?, room(callers));
        let postgres = postgres::start(&installed, directory.path(), &[&room[0], &room[1]])?;
        let mut mariadb = None;
        if let Some(other) = &other {
            let server = mysql::Server::make(other, &directory.path().join("mariadb"), &[&room[0]]);
            let server = server.map_err(mariadb_failed)?;
            let created = create(&server, DATABASES[1], accounts).await;
            mariadb = Some((created.map_err(mariadb_failed)?, server));
        }
        Ok(Self {
            versions: (installed.version, other.map(|other| other.version)),
            committed: 0,
            clients: postgres::create(&postgres, accounts).await.map_err(failed)?,
            mariadb,
            postgres,
            _directory: directory,
        })
    }

    pub(super) fn urls(&self) -> [String; 2] {
        let [first, second] = DATABASES.map(|name| self.postgres.url(name));
        let other = self.mariadb.as_ref().map(|(_, server)| server.url(DATABASES[1]));
        [first, other.unwrap_or(second)]
    }

    pub(super) fn kinds(&self) -> [&'static str; 2] {
        match &self.mariadb {
            None => ["first in PostgreSQL", "second in PostgreSQL"],
            Some((_, server)) if server.installed().is_mariadb() => {
                ["first in PostgreSQL", "second in MariaDB"]
            }
            Some(_) => ["first in PostgreSQL", "second in MySQL"],
        }
    }

    /// A new tap before each database.
    pub(super) fn taps(&self) -> Result<[Tap; 2], Failure> {
        let ([first, second], socket) = (self.urls(), self.postgres.host().join(".s.PGSQL.5432"));
        let second = match &self.mariadb {
            Some((_, server)) => Tap::start(Protocol::MySql, &second, server.socket()),
            None => Tap::start(Protocol::Postgres, &second, socket.clone()),
        };
        let both = second.and_then(|second| Ok([Tap::start(Protocol::Postgres, &first, socket)?, second]));
        both.map_err(|error| {
            Failure::internal("START", format!("no socket for counting round trips: {error}"))
        })
    }

    /// The CPU time so far of PostgreSQL and of MariaDB.
    pub(super) fn cpu_us(&self) -> Result<[u64; 2], Failure> {
        let of = |(_, server): &(_, mysql::Server)| {
            let figures = server.id().and_then(ProcessFigures::of);
            figures.ok_or_else(|| mariadb_failed(format!("it has ended\n{}", server.log())))
        };
        let mariadb = self.mariadb.as_ref().map(of).transpose()?;
        let postgres = self.postgres.cpu_time()?.as_micros() as u64;
        Ok([postgres, mariadb.map_or(0, |figures| figures.cpu_us)])
    }

    /// Every transaction moves 1 from the first database to the second, and is answered when both have committed.
    pub(super) async fn check(&mut self, side: &str, committed: u64) -> Result<(), Failure> {
        self.committed += committed;
        for (at, sign) in [-1, 1].into_iter().enumerate() {
            let ((sum, prepared), expected) = (self.books(at).await?, sign * self.committed as i64);
            if (sum, prepared) != (expected, 0) {
                let why = format!(
                    "after a turn of {side}, the accounts of {} add up to {sum} and {prepared} transactions are \
                     prepared; expected {expected} and 0",
                    DATABASES[at]
                );
                return Err(Failure::new(Exit::Negative, "MONEY", why));
            }
        }
        Ok(())
    }

    /// A database's sum, and the number of prepared transactions in its server.
    async fn books(&mut self, at: usize) -> Result<(i64, i64), Failure> {
        if let (1, Some((conn, _))) = (at, &mut self.mariadb) {
            let sum = conn.query_first("SELECT SUM(balance) FROM accounts").await;
            let sum = sum.map_err(mariadb_failed)?.unwrap_or_default();
            let prepared: Vec<Row> = conn.query("XA RECOVER").await.map_err(mariadb_failed)?;
            return Ok((sum, prepared.len() as i64));
        }
        let books = "SELECT sum(balance)::bigint, (SELECT count(*) FROM pg_prepared_xacts) FROM accounts";
        let row = self.clients[at].query_one(books, &[]).await.map_err(failed)?;
        Ok((row.get(0), row.get(1)))
    }
}

pub(super) async fn create(server: &mysql::Server, name: &str, accounts: u32) -> mysql_async::Result<Conn> {
    let rows = Vec::from_iter((0..accounts).map(|id| format!("({id}, 0)")));
    let mut conn = Conn::from_url(server.url("mysql")).await?;
    let create = format!(
        "CREATE DATABASE {name}; USE {name}; CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL); \
         INSERT INTO accounts VALUES {}",
        rows.join(", ")
    );
    conn.query_drop(create).await.map(|()| conn)
}
