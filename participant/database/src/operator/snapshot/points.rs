//! Records a point to which a database can be recovered with its own tools, and finds whether it was (N10, N11).
//!
//! The point lasts while the coordinator pauses commits. It begins with the agent's *stamp*, a random number, and its
//! end erases that.

use std::time::Duration;

use covenant_agent::xa::Tag;
use covenant_rules::UnixMillis;
use serde::{Deserialize, Serialize};

use super::reader::has_stamp;
use super::{Error, Reader};
use crate::operator::position::{self, Position};
use crate::servers::connection::Connection;
use crate::servers::mysql;
use crate::stored::chain;
use crate::stored::tables::{last_stored, latest_time, stamp_tag};
use crate::{Database, Problem};

const MAY_NAME: &str =
    "SELECT has_function_privilege('pg_create_restore_point(text)', 'EXECUTE'), quote_ident(current_user)";

/// Where a recovery of one database must stop. Each of the targets leads to the same global transactions.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Point {
    /// The name of PostgreSQL's restore point, if the login may create one.
    pub restore_point: Option<String>,
    /// The place in the server's log.
    #[serde(flatten)]
    pub position: Position,
    /// The beginning of a whole second of the server's clock that lies within the point.
    pub time_ms: UnixMillis,
    /// When an agent last stored its marks there, by the coordinator's clock.
    pub stored_ms: UnixMillis,
    /// How many steps the agent's chain had. A recovery that has skipped a part of the binary log has fewer.
    #[serde(default)]
    pub chain: u64,
}

/// Where a database is, compared with a [`Point`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Recovered {
    /// It lacks the point's beginning, or is another database.
    Early,
    /// It has the point's beginning, and lacks something before it.
    Gap,
    /// It is at the point.
    There,
    /// It is at the point, and an earlier restore has given it a new identity.
    Adopted,
    /// It has the point's end.
    Late,
    /// It was at the point, and an agent has worked with it since.
    Used,
}

/// The connection that records a point in one database.
pub struct Marker {
    name: String,
    connection: Connection,
    /// Whether the login may create a restore point in PostgreSQL.
    may_name: bool,
    /// What keeps it from recording one of the targets.
    pub warning: Option<Problem>,
}

impl Marker {
    /// Connects to the database whose agent has this name.
    ///
    /// # Errors
    /// If the server cannot be reached, or keeps no log from which it could be recovered.
    pub async fn connect(name: &str, database: &Database) -> Result<Self, Error> {
        let connect = async {
            let mut connection = database.connect().await?;
            let (mut may_name, mut warning) = (false, None);
            let lacks = |what: &str, fix: &str| {
                let why = "the point can then be reached only by its other targets";
                Some(Problem::error("privilege", what.into(), why, fix).warning())
            };
            let (ask, wrong, fix) = match connection {
                Connection::Postgres(_) => ("SHOW wal_level", "minimal", "set wal_level = replica"),
                Connection::MySql(_) => (
                    "SELECT @@log_bin",
                    "0",
                    "turn the binary log on, add durable-storage=true to the URL if its storage can do that by itself",
                ),
            };
            let has_log = connection.rows(ask).await?.concat() != [wrong];
            if !has_log && !database.mysql().is_some_and(|address| address.is_durable) {
                let why = format!("the server cannot be recovered to a point; {fix}, or back up with dumps");
                return Err(crate::Error::Statement(why));
            }
            let has_position = position::read(&mut connection).await?.file.is_some();
            match &mut connection {
                Connection::Postgres(_) if has_position => {
                    let row = connection.rows(MAY_NAME).await?.concat();
                    may_name = row[0] == "t";
                    let grant = format!("GRANT EXECUTE ON FUNCTION pg_create_restore_point TO {}", row[1]);
                    warning = lacks("the role may not create a restore point", &grant).filter(|_| !may_name);
                }
                Connection::MySql(link) if has_log && !has_position => {
                    let grant = format!(
                        "GRANT REPLICATION CLIENT ON *.* TO {}",
                        mysql::names(link).await?.1
                    );
                    warning = lacks("the user may not see the binary log's position", &grant);
                }
                _ => {}
            }
            Ok(Self {
                name: name.to_owned(),
                connection,
                may_name,
                warning,
            })
        };
        connect
            .await
            .map_err(|error| Error::Database(name.to_owned(), error))
    }

    /// Records a point, and waits until its second has passed. Call it and [`Marker::end`] in
    /// [`Holder::during_hold`](super::Holder::during_hold). `label` names the restore point.
    ///
    /// # Errors
    /// If the database lacks the stamp, or a statement fails.
    pub async fn mark(&mut self, stamp: i64, label: u64) -> Result<Point, Error> {
        match self.record(stamp, label).await {
            Ok(point) => point.ok_or_else(|| Error::NoStamp(self.name.clone())),
            Err(error) => Err(Error::Database(self.name.clone(), error)),
        }
    }

    async fn record(&mut self, stamp: i64, label: u64) -> Result<Option<Point>, crate::Error> {
        let connection = &mut self.connection;
        if !has_stamp(connection, stamp).await? {
            return Ok(None);
        }
        let restore_point = self.may_name.then(|| format!("covenant-{label}"));
        if let Some(name) = &restore_point {
            (connection.execute(&format!("SELECT pg_create_restore_point('{name}')"))).await?;
        }
        let chain = chain::length(connection, Tag::of(&self.name)).await?;
        let position = position::read(connection).await?;
        let mut now = position::now(connection).await?;
        let time_ms = (now / 1_000 + 1) * 1_000;
        // Some tools stop before the second that they are given, and some after it.
        while now < time_ms + 1_000 {
            tokio::time::sleep(Duration::from_millis(time_ms + 1_000 - now)).await;
            now = position::now(connection).await?;
        }
        Ok(Some(Point {
            restore_point,
            position,
            time_ms,
            stored_ms: 0,
            chain,
        }))
    }

    /// Records the point's end. Call it when all databases have their points, because several may share a server.
    ///
    /// # Errors
    /// If a statement fails.
    pub async fn end(&mut self, stamp: i64, point: Point) -> Result<Point, Error> {
        let (prefix, time) = (self.connection.prefix(), point.time_ms);
        let end = async {
            let replace = format!(
                "UPDATE {prefix}mark SET bits = 0, log_position = {time} WHERE bits = {stamp} AND tag LIKE 's%'"
            );
            self.connection.execute(&replace).await?;
            let stored_ms = last_stored(&mut self.connection).await?;
            Ok(Point { stored_ms, ..point })
        };
        end.await
            .map_err(|error| Error::Database(self.name.clone(), error))
    }

    /// Logs out, which a program that is about to exit should wait for.
    pub async fn close(self) {
        // PostgreSQL has no transaction to end, and would log a warning.
        if let Connection::MySql(_) = self.connection {
            self.connection.close().await;
        }
    }
}

impl Reader {
    /// Compares the database with the point that has this stamp.
    ///
    /// # Errors
    /// If a statement fails, as in a database without the agent's tables.
    pub async fn compare_with(&mut self, stamp: i64, point: &Point) -> Result<Recovered, Error> {
        let (agent, connection) = (Tag::of(self.name()), &mut self.connection);
        let compare = async {
            let has_end = latest_time(connection, &stamp_tag(agent)).await? >= point.time_ms;
            let is_used = last_stored(connection).await? > point.stored_ms;
            let joined = format!(
                "SELECT 1 FROM {}mark WHERE incarnation > 0 LIMIT 1",
                connection.prefix()
            );
            let is_adopted = connection.rows(&joined).await?.is_empty();
            let has_gap = chain::length(connection, agent).await? < point.chain;
            Ok(match has_stamp(connection, stamp).await? {
                true if is_used => Recovered::Used,
                true if is_adopted => Recovered::Adopted,
                true if has_gap => Recovered::Gap,
                true => Recovered::There,
                false if has_end => Recovered::Late,
                false => Recovered::Early,
            })
        };
        compare.await.map_err(|error| self.failed(error))
    }
}
