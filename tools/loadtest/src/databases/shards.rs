//! Runs one server with many databases, of which two have accounts.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use covenant_kit::exit::{Exit, Failure};
use covenant_kit::output::say;
use covenant_monitor::ProcessFigures;
use covenant_servers::mysql;
use covenant_servers::postgres::{Installed, Server};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use tokio_postgres::Client;

use super::room;
use super::stores::{create, mariadb_failed};
use crate::postgres::{self, DATABASES, failed};

/// The options of the benchmark of many databases.
pub struct Many<'a> {
    /// How many databases there are.
    pub count: u32,
    /// Whether they are in MariaDB or MySQL.
    pub is_mariadb: bool,
    /// The etcd of an owner and a standby. Without it, one coordinator has its log on disk.
    pub etcd: Option<&'a str>,
    /// The coordinators' `agents.idle_check_period_ms`.
    pub idle_check_period: Duration,
}

enum Engine {
    /// It has a connection to each database with accounts.
    Postgres(Vec<Client>, Server),
    MySql(Conn, mysql::Server),
}

pub(super) struct Shards {
    pub(super) version: String,
    /// The two with accounts come first here, and last in the alphabet, in which the agents start.
    pub(super) names: Vec<String>,
    engine: Engine,
}

impl Shards {
    pub(super) async fn start(
        place: &Path,
        many: &Many<'_>,
        callers: u32,
        accounts: u32,
    ) -> Result<Self, Failure> {
        let idle = Vec::from_iter((2..many.count).map(|at| format!("idle_{at:04}")));
        let room = room(callers + many.count);
        let (version, mut engine) = if many.is_mariadb {
            let installed = mysql::Installed::find();
            let installed =
                installed.map_err(|error| Failure::new(Exit::WrongState, "START", error.to_string()))?;
            let tables =
                ["open", "definition"].map(|kind| format!("table_{kind}_cache={}", 2_000 + 8 * many.count));
            let server = mysql::Server::make(
                &installed,
                &place.join("mariadb"),
                &[&room[0], &tables[0], &tables[1]],
            );
            let server = server.map_err(mariadb_failed)?;
            let first = create(&server, DATABASES[0], accounts)
                .await
                .map_err(mariadb_failed)?;
            first.disconnect().await.map_err(mariadb_failed)?;
            let second = create(&server, DATABASES[1], accounts)
                .await
                .map_err(mariadb_failed)?;
            (installed.version, Engine::MySql(second, server))
        } else {
            let installed = Installed::find()?;
            let server = postgres::start(&installed, place, &[&room[0], &room[1]])?;
            let clients = postgres::create(&server, accounts).await.map_err(failed)?;
            (
                format!("PostgreSQL {}", installed.version),
                Engine::Postgres(clients, server),
            )
        };
        for (name, done) in idle.iter().zip(2..) {
            if done % 100 == 2 {
                say(&format!("{done} of {} databases are created", many.count));
            }
            let create = format!("CREATE DATABASE {name}");
            match &mut engine {
                Engine::Postgres(clients, _) => clients[0].batch_execute(&create).await.map_err(failed)?,
                Engine::MySql(conn, _) => conn.query_drop(create).await.map_err(mariadb_failed)?,
            }
        }
        // Otherwise the server would write the new databases to disk during the measurement.
        if let Engine::Postgres(clients, _) = &engine {
            clients[0].batch_execute("CHECKPOINT").await.map_err(failed)?;
        }
        Ok(Self {
            version,
            names: DATABASES.map(str::to_owned).into_iter().chain(idle).collect(),
            engine,
        })
    }

    pub(super) fn url(&self, name: &str) -> String {
        match &self.engine {
            Engine::Postgres(_, server) => server.url(name),
            Engine::MySql(_, server) => server.url(name),
        }
    }

    pub(super) fn cpu_us(&self) -> Result<u64, Failure> {
        match &self.engine {
            Engine::Postgres(_, server) => Ok(server.cpu_time()?.as_micros() as u64),
            Engine::MySql(_, server) => {
                let figures = server.id().and_then(ProcessFigures::of);
                let ended = || mariadb_failed(format!("it has ended\n{}", server.log()));
                figures.map(|figures| figures.cpu_us).ok_or_else(ended)
            }
        }
    }

    /// Removes the dead rows of earlier turns, so that the turns do not get slower. InnoDB does that by itself.
    pub(super) async fn tidy(&self) -> Result<(), Failure> {
        if let Engine::Postgres(clients, _) = &self.engine {
            // Vacuuming the shared catalogs too would make every session of the server plan its statements again.
            let vacuum = "VACUUM accounts, covenant_agent.proof, covenant_agent.mark";
            for (client, sql) in clients
                .iter()
                .flat_map(|one| [(one, vacuum), (one, "CHECKPOINT")])
            {
                client.batch_execute(sql).await.map_err(failed)?;
            }
        }
        Ok(())
    }

    /// How many connections there are besides its own.
    pub(super) async fn connections(&mut self) -> Result<u64, Failure> {
        match &mut self.engine {
            Engine::Postgres(clients, _) => {
                let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'covenant'";
                let row = clients[0].query_one(count, &[]).await.map_err(failed)?;
                Ok(row.get::<_, i64>(0).cast_unsigned())
            }
            Engine::MySql(conn, _) => {
                let count = "SELECT count(*) - 1 FROM information_schema.processlist WHERE db IS NOT NULL";
                Ok(conn
                    .query_first(count)
                    .await
                    .map_err(mariadb_failed)?
                    .unwrap_or_default())
            }
        }
    }

    /// Every order moves 1 from the first database to the second. `orders` says how many may have committed.
    pub(super) async fn check(&mut self, orders: RangeInclusive<u64>) -> Result<(), Failure> {
        let (mut sums, mut prepared) = ([0_i64; 2], 0);
        for (at, name) in DATABASES.into_iter().enumerate() {
            (sums[at], prepared) = match &mut self.engine {
                Engine::Postgres(clients, _) => {
                    let books =
                        "SELECT sum(balance)::bigint, (SELECT count(*) FROM pg_prepared_xacts) FROM accounts";
                    let row = clients[at].query_one(books, &[]).await.map_err(failed)?;
                    (row.get(0), row.get(1))
                }
                Engine::MySql(conn, _) => {
                    let sum = conn
                        .query_first(format!("SELECT SUM(balance) FROM {name}.accounts"))
                        .await;
                    let listed: Vec<Row> = conn.query("XA RECOVER").await.map_err(mariadb_failed)?;
                    (
                        sum.map_err(mariadb_failed)?.unwrap_or_default(),
                        listed.len() as i64,
                    )
                }
            };
        }
        if sums[0] == -sums[1] && orders.contains(&sums[1].cast_unsigned()) && prepared == 0 {
            return Ok(());
        }
        let why = format!(
            "after {orders:?} orders, the accounts add up to {sums:?}, and {prepared} transactions are prepared"
        );
        Err(Failure::new(Exit::Negative, "MONEY", why))
    }
}
