//! Commits one UPDATE in each of two databases, in the three ways that are compared.

use covenant_client::Client;
use covenant_kit::exit::Failure;
use covenant_sql::{Covenant, Transaction};
use deadpool_postgres::{Hook, HookError, Manager, Object};
use futures_util::future::{try_join, try_join_all};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder, PoolConstraints, PoolOpts};
use tokio::try_join;
use tokio_postgres::NoTls;

use super::stores::mariadb_failed;
use crate::postgres::{Caller, DATABASES, failed};

pub(super) const UPDATE: &str = "UPDATE accounts SET balance = balance + $2 WHERE id = $1";
const MARIADB_UPDATE: &str = "UPDATE accounts SET balance = balance + ? WHERE id = ?";

/// What each database's account gets.
const AMOUNTS: [i64; 2] = [-1, 1];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// Through `covenant-sql`, a coordinator and its agents.
    Covenant,
    /// An ordinary application without a coordinator. It reads the result of its UPDATE before it prepares.
    Bare,
    /// The best case for the database: the begin, the UPDATE and the prepare are one message.
    OneMessage,
}

impl Side {
    pub(super) const ALL: [Self; 3] = [Self::Covenant, Self::Bare, Self::OneMessage];

    pub(super) fn name(self) -> &'static str {
        ["covenant", "bare", "one-message"][self as usize]
    }
}

#[derive(Clone)]
enum Pool {
    Postgres(deadpool_postgres::Pool),
    MySql(mysql_async::Pool),
}

/// The pools, which all sides share, and the side that uses them now.
#[derive(Clone)]
pub(super) struct Application {
    side: Side,
    pools: [Pool; 2],
    covenant: Covenant,
}

impl Application {
    /// Opens one connection to each database for each caller.
    pub(super) async fn connect(urls: [String; 2], endpoint: &str, callers: u32) -> Result<Self, Failure> {
        let (mut covenant, mut pools) = (Covenant::builder(Client::new(endpoint)?), Vec::new());
        for (name, url) in DATABASES.into_iter().zip(urls) {
            if url.starts_with("mysql:") {
                let pool = mariadb_pool(&url, callers as usize).await;
                let pool = pool.map_err(mariadb_failed)?;
                covenant = covenant.mysql(name, pool.clone());
                pools.push(Pool::MySql(pool));
            } else {
                let pool = pool(url, callers as usize).await?;
                covenant = covenant.postgres(name, pool.clone());
                pools.push(Pool::Postgres(pool));
            }
        }
        Ok(Self {
            side: Side::Covenant,
            covenant: covenant.build().map_err(not_committed)?,
            pools: [0, 1].map(|at| pools[at].clone()),
        })
    }

    pub(super) fn caller(&self, side: Side) -> Self {
        Self { side, ..self.clone() }
    }

    async fn update(&self, tx: &Transaction, at: usize, account: i64) -> Result<u64, covenant_sql::Error> {
        let (name, amount) = (DATABASES[at], AMOUNTS[at]);
        if let Pool::MySql(_) = self.pools[at] {
            let mysql = tx.mysql(name).await?;
            return mysql.exec_drop(MARIADB_UPDATE, (amount, account)).await;
        }
        let connection = tx.postgres(name).await?;
        let statement = connection.prepare_cached(UPDATE).await?;
        connection.execute(&statement, &[&account, &amount]).await
    }

    async fn through_covenant(&self, account: i64) -> Result<(), Failure> {
        let tx = self.covenant.begin();
        let rows = try_join(self.update(&tx, 0, account), self.update(&tx, 1, account)).await;
        one_row_each(rows.map_err(not_committed)?)?;
        let committed = tx.commit().await.map_err(not_committed)?;
        match committed.not_visible.first() {
            Some(name) => Err(not_committed(format!(
                "{name} did not confirm its commit in time"
            ))),
            None => Ok(()),
        }
    }

    /// Takes each step in both databases at once.
    async fn without_coordinator(&self, account: i64) -> Result<(), Failure> {
        let [from, to] = [0, 1].map(|at| Branch::new(&self.pools[at], account, AMOUNTS[at]));
        let (mut from, mut to) = try_join!(from, to)?;
        if self.side == Side::Bare {
            one_row_each(try_join!(from.begin_and_update(), to.begin_and_update())?)?;
        }
        let is_all = self.side == Side::OneMessage;
        try_join!(from.prepare(is_all), to.prepare(is_all))?;
        try_join!(from.commit(), to.commit()).map(drop)
    }
}

impl Caller for Application {
    async fn transfer(&self, _: u64, account: u64) -> Result<(), Failure> {
        match self.side {
            Side::Covenant => self.through_covenant(account as i64).await,
            Side::Bare | Side::OneMessage => self.without_coordinator(account as i64).await,
        }
    }
}

/// One database's part of a transaction without a coordinator.
struct Branch {
    connection: Connection,
    account: i64,
    amount: i64,
    id: String,
}

enum Connection {
    Postgres(Box<Object>),
    MySql(Conn),
}

impl Branch {
    async fn new(pool: &Pool, account: i64, amount: i64) -> Result<Self, Failure> {
        Ok(Self {
            connection: match pool {
                Pool::Postgres(pool) => Connection::Postgres(pool.get().await.map_err(unusable)?.into()),
                Pool::MySql(pool) => Connection::MySql(pool.get_conn().await.map_err(mariadb_failed)?),
            },
            account,
            amount,
            id: format!("'{account}/{amount}'"),
        })
    }

    /// PostgreSQL's driver sends both statements before it reads an answer. MariaDB's cannot.
    async fn begin_and_update(&mut self) -> Result<u64, Failure> {
        let (account, amount) = (self.account, self.amount);
        match &mut self.connection {
            Connection::Postgres(client) => {
                let statement = client.prepare_cached(UPDATE).await.map_err(failed)?;
                let update = async { client.execute(&statement, &[&account, &amount]).await };
                // Unlike Tokio's, this join always polls its futures in order.
                let ((), rows) = try_join(client.batch_execute("BEGIN"), update)
                    .await
                    .map_err(failed)?;
                Ok(rows)
            }
            Connection::MySql(conn) => {
                let begun = conn.query_drop(format!("XA START {}", self.id)).await;
                begun.map_err(mariadb_failed)?;
                let updated = conn.exec_drop(MARIADB_UPDATE, (amount, account)).await;
                updated.map(|()| conn.affected_rows()).map_err(mariadb_failed)
            }
        }
    }

    /// With `is_all`, the same message first begins and updates.
    async fn prepare(&mut self, is_all: bool) -> Result<(), Failure> {
        let Self {
            account, amount, id, ..
        } = &*self;
        let sql = match (&self.connection, is_all) {
            (Connection::Postgres(_), false) => format!("PREPARE TRANSACTION {id}"),
            (Connection::Postgres(_), true) => {
                format!("BEGIN; EXECUTE change({account}, {amount}); PREPARE TRANSACTION {id}")
            }
            (Connection::MySql(_), false) => format!("XA END {id}; XA PREPARE {id}"),
            (Connection::MySql(_), true) => format!(
                "XA START {id}; UPDATE accounts SET balance = balance + {amount} WHERE id = {account}; \
                 XA END {id}; XA PREPARE {id}"
            ),
        };
        self.run(sql).await
    }

    async fn commit(&mut self) -> Result<(), Failure> {
        let verb = match self.connection {
            Connection::Postgres(_) => "COMMIT PREPARED",
            Connection::MySql(_) => "XA COMMIT",
        };
        self.run(format!("{verb} {}", self.id)).await
    }

    async fn run(&mut self, sql: String) -> Result<(), Failure> {
        match &mut self.connection {
            Connection::Postgres(client) => client.batch_execute(&sql).await.map_err(failed),
            Connection::MySql(conn) => conn.query_drop(sql).await.map_err(mariadb_failed),
        }
    }
}

/// A full pool whose connections are not reset, so that they keep the prepared UPDATE.
async fn mariadb_pool(url: &str, size: usize) -> mysql_async::Result<mysql_async::Pool> {
    let size_is = PoolConstraints::new(size, size).unwrap_or_default();
    let options = PoolOpts::new()
        .with_constraints(size_is)
        .with_reset_connection(false);
    let pool =
        mysql_async::Pool::new(OptsBuilder::from_opts(mysql_async::Opts::from_url(url)?).pool_opts(options));
    try_join_all((0..size).map(|_| pool.get_conn())).await?;
    Ok(pool)
}

/// A full pool, whose connections have the UPDATE prepared both in SQL and in the driver.
pub(super) async fn pool(url: String, size: usize) -> Result<deadpool_postgres::Pool, Failure> {
    let prepare = Hook::async_fn(|client: &mut deadpool_postgres::ClientWrapper, _| {
        Box::pin(async move {
            let in_sql = format!("PREPARE change AS {UPDATE}");
            client.batch_execute(&in_sql).await.map_err(HookError::Backend)?;
            client.prepare_cached(UPDATE).await.map_err(HookError::Backend)?;
            Ok(())
        })
    });
    let manager = Manager::new(url.parse().map_err(failed)?, NoTls);
    let pool = deadpool_postgres::Pool::builder(manager)
        .max_size(size)
        .post_create(prepare);
    let pool = pool.build().map_err(unusable)?;
    try_join_all((0..size).map(|_| pool.get()))
        .await
        .map_err(unusable)?;
    Ok(pool)
}

fn one_row_each(rows: (u64, u64)) -> Result<(), Failure> {
    let wrong = || {
        Failure::internal(
            "POSTGRES",
            format!("the two UPDATEs changed {rows:?} rows, not one each"),
        )
    };
    (rows == (1, 1)).ok_or_else(wrong)
}

fn unusable(error: impl std::fmt::Debug) -> Failure {
    Failure::internal("POSTGRES", format!("no connection to PostgreSQL: {error:?}"))
}

pub(super) fn not_committed(why: impl std::fmt::Display) -> Failure {
    Failure::internal(
        "CHILD",
        format!("a transaction through Covenant stopped the benchmark: {why}"),
    )
}
