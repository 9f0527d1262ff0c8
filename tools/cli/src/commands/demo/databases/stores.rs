//! Runs the servers of the two databases, and reads what they hold.

use std::fmt;
use std::path::Path;

use covenant_servers::mysql;
use covenant_servers::postgres;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Opts};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::Result;
use crate::commands::demo::cluster::Left;
use crate::exit::Failure;

pub(super) const ORDERS: &str = "orders";
pub(super) const STOCK: &str = "stock";

/// The item that is in stock, and how many there are at the start.
pub(super) const ITEM: &str = "pen";
pub(super) const OPENING: i64 = 100;

/// The item that is sold out.
pub(super) const SOLD_OUT: &str = "ink";

/// The tables of examples/python/order.sql.
const ORDERS_TABLE: &str =
    "CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text NOT NULL)";
const STOCK_TABLE: &str = "CREATE TABLE stock (item varchar(64) PRIMARY KEY, n int NOT NULL CHECK (n >= 0))";

pub(super) const COUNT_ORDERS: &str = "SELECT count(*) FROM orders";
pub(super) const SUM_STOCK: &str = "SELECT sum(n) FROM stock";

/// The stock is in MariaDB or MySQL, or else in a second database of PostgreSQL.
pub(in crate::commands::demo) struct Stores {
    postgres: postgres::Server,
    mysql: Option<mysql::Server>,
    /// The product and version that holds the orders, and the one that holds the stock.
    pub(super) versions: [String; 2],
    /// Why the stock is not in MariaDB or MySQL.
    pub(super) missing: Option<String>,
}

/// What the databases hold.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Books {
    pub(super) orders: i64,
    /// The sum over all items.
    pub(super) stock: i64,
    /// The prepared branches in the database of the orders, and in that of the stock.
    pub(super) prepared: [usize; 2],
}

impl fmt::Display for Books {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { orders, stock, .. }, [first, second]) = (self, self.prepared);
        write!(
            f,
            "{ORDERS}: {orders} placed, {first} prepared; {STOCK}: {stock} left, {second} prepared"
        )
    }
}

impl Stores {
    /// Starts the servers under `directory`, and creates the databases and their tables.
    pub(in crate::commands::demo) async fn start(directory: &Path) -> Result<Self> {
        let installed = postgres::Installed::find()?;
        let other = mysql::Installed::find();
        let (postgres, mysql) = std::thread::scope(|scope| {
            let make = |other| mysql::Server::make(other, &directory.join("mysql"), &[]);
            let mysql = (other.as_ref().ok()).map(|other| scope.spawn(move || make(other)));
            let settings = ["max_prepared_transactions=64"];
            let postgres = postgres::Server::make(&installed, &directory.join("postgres"), &settings);
            let joined = mysql.map(|thread| thread.join().expect("starting a server does not panic"));
            (postgres, joined.transpose())
        });
        let version = installed.version.replace("postgres (PostgreSQL)", "PostgreSQL");
        let version = version.split(" (").next().unwrap_or_default().to_owned();
        let stores = Self {
            postgres: postgres?,
            mysql: mysql.map_err(failed)?,
            versions: [
                version.clone(),
                other.as_ref().map_or(version, |other| other.version.clone()),
            ],
            missing: other.err().map(|error| match error {
                mysql::Error::NotInstalled(why) => why,
                other => other.to_string(),
            }),
        };
        let first = stores.postgres.url("postgres");
        let second = (stores.mysql.as_ref()).map_or(first.clone(), |server| server.url("mysql"));
        let [orders, stock] = stores.urls();
        let fill = format!("INSERT INTO stock VALUES ('{ITEM}', {OPENING}), ('{SOLD_OUT}', 0)");
        query(&first, &format!("CREATE DATABASE {ORDERS}")).await?;
        query(&second, &format!("CREATE DATABASE {STOCK}")).await?;
        query(&orders, ORDERS_TABLE).await?;
        query(&stock, STOCK_TABLE).await?;
        query(&stock, &fill).await?;
        Ok(stores)
    }

    /// The URLs of the orders and of the stock.
    pub(super) fn urls(&self) -> [String; 2] {
        let stock = self.mysql.as_ref().map(|server| server.url(STOCK));
        [
            self.postgres.url(ORDERS),
            stock.unwrap_or_else(|| self.postgres.url(STOCK)),
        ]
    }

    /// Asks the databases themselves, on new connections.
    pub(super) async fn books(&self) -> Result<Books> {
        let in_postgres = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
        let in_stock = self.mysql.as_ref().map_or(in_postgres, |_| "XA RECOVER");
        let [orders, stock] = self.urls();
        // Read first, so that the rows include every branch that is no longer prepared.
        let prepared = [
            query(&orders, in_postgres).await?.len(),
            query(&stock, in_stock).await?.len(),
        ];
        Ok(Books {
            orders: number(&orders, COUNT_ORDERS).await?,
            stock: number(&stock, SUM_STOCK).await?,
            prepared,
        })
    }

    /// Whether an order has this id.
    pub(super) async fn has_order(&self, id: i64) -> Result<bool> {
        let select = format!("SELECT id FROM orders WHERE id = {id}");
        Ok(query(&self.postgres.url(ORDERS), &select).await?.len() == 1)
    }

    /// Sends SIGKILL to the server of the stock.
    pub(super) fn kill_stock(&mut self) -> Result {
        match &mut self.mysql {
            Some(server) => server.kill().map_err(failed),
            None => Ok(self.postgres.kill()?),
        }
    }

    pub(super) fn restart_stock(&mut self) -> Result {
        match &mut self.mysql {
            Some(server) => server.start().map_err(failed),
            None => Ok(self.postgres.start()?),
        }
    }

    /// Leaves the servers running.
    pub(super) fn leave(self) -> Vec<Left> {
        let [orders, stock] = self.urls();
        let left = self.postgres.leave().ok();
        let postgres = left.map(|left| Left::database("postgres", orders, left));
        let mysql = self.mysql.and_then(|server| server.leave().ok());
        let mysql = mysql.map(|left| Left::database("mysql", stock, left));
        postgres.into_iter().chain(mysql).collect()
    }
}

fn failed(error: mysql::Error) -> Failure {
    Failure::internal("START", error.to_string())
}

async fn number(url: &str, sql: &str) -> Result<i64> {
    let rows = query(url, sql).await?;
    let number = rows.first().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Failure::internal("CHILD", format!("{sql} returned {rows:?}")))
}

/// Runs one statement, and returns the first value of each row as text.
async fn query(url: &str, sql: &str) -> Result<Vec<String>> {
    let in_mysql = async || -> mysql_async::Result<_> {
        let mut connection = Conn::new(Opts::from_url(url)?).await?;
        let first = |row: mysql_async::Row| row.get_opt(0).and_then(|value| value.ok()).unwrap_or_default();
        let rows = connection.query_map(sql, first).await?;
        connection.disconnect().await.map(|()| rows)
    };
    let in_postgres = async || -> std::result::Result<_, tokio_postgres::Error> {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
        tokio::spawn(connection);
        let first = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
            _ => None,
        };
        Ok(Vec::from_iter(
            client.simple_query(sql).await?.into_iter().filter_map(first),
        ))
    };
    let rows = if url.starts_with("mysql:") {
        in_mysql().await.map_err(|error| error.to_string())
    } else {
        in_postgres().await.map_err(|error| format!("{error:?}"))
    };
    rows.map_err(|why| Failure::internal("CHILD", format!("a database of the demo failed at {sql}: {why}")))
}
