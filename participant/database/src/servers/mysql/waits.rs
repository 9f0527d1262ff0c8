//! Reads who waits for whom in MySQL or MariaDB, and cancels one waiting statement.
//!
//! These servers make that hard in three ways:
//!
//! * `innodb_trx` is a cache that is filled anew only if nobody has read it for 100 ms. Two agents that read it in turns would
//!   see the same old rows for ever. So all agents look at the same moments of the server's clock. Each labels its query with
//!   the number of that *slot*, and believes the cache only if it shows such a query.
//! * They do not say which transaction a connection works for. So an open branch has a row in `covenant_session`.
//! * A prepared branch has no connection. So a *probe* waits for the lock on its proof, and the next look shows who blocks it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use covenant_agent::xa::XaId;
use covenant_participant::waits::{LockOwner, LockWait};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use tokio::time::Instant;

use super::probes::Probes;
use super::{Address, code, rows};
use crate::Error;
use crate::servers::own::Own;

/// The time between two slots. A look must end within 50 ms, or the next slot is lost.
const SLOT_MS: u64 = 150;

/// The cache is refreshed only after this time without a reader.
const CACHE_IDLE: Duration = Duration::from_millis(101);

/// The login lacks PROCESS, or SELECT on the performance schema.
const DENIED: [u16; 2] = [1227, 1142];

/// The statement or its connection has ended.
const GONE: [u16; 2] = [1957, 1094];

/// One row for each waiting lock and blocker: the key that finds the waiter in `innodb_trx`, the lock, the blocker and the
/// table. In MariaDB, all transactions that have only read have the id 0, so the key is the lock.
const MARIADB_EDGES: &str = "SELECT DISTINCT w.requested_lock_id, w.requested_lock_id, w.blocking_trx_id, l.lock_table \
    FROM information_schema.innodb_lock_waits w JOIN information_schema.innodb_locks l ON l.lock_id = w.requested_lock_id";
const MYSQL_EDGES: &str = "SELECT DISTINCT w.requesting_engine_transaction_id, w.requesting_engine_lock_id, \
    w.blocking_engine_transaction_id, CONCAT('`', l.object_schema, '`.`', l.object_name, '`') \
    FROM performance_schema.data_lock_waits w JOIN performance_schema.data_locks l \
    ON l.engine_lock_id = w.requesting_engine_lock_id AND l.engine = w.engine";

/// What the agent remembers between two looks at one server.
pub(crate) struct Waits {
    is_mariadb: bool,
    /// What the names of this schema's tables begin with in the servers' lists.
    prefix: String,
    /// The server's clock in milliseconds, and when that was read.
    clock: (u64, Instant),
    /// When the last look ended.
    looked: Option<Instant>,
    probes: Probes,
}

/// One waiting lock.
struct Waiting {
    /// What finds its waiter in `innodb_trx`: the lock's id in MariaDB, and the transaction's in MySQL.
    key: String,
    lock: String,
    table: String,
    /// InnoDB's ids of the blocking transactions.
    blockers: Vec<String>,
}

impl Waits {
    /// [`Waits::look`] needs this on its connection, to read the rows of open branches.
    pub(crate) const ISOLATION: &str = "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED";

    pub(crate) async fn start(connection: &mut Conn, address: Arc<Address>) -> Result<Self, Error> {
        let about = "SELECT VERSION() LIKE '%MariaDB%', DATABASE(), FLOOR(UNIX_TIMESTAMP(NOW(3)) * 1000)";
        let about: Option<(bool, String, u64)> = connection.query_first(about).await?;
        let (is_mariadb, schema, now) = about.unwrap_or_default();
        Ok(Self {
            is_mariadb,
            prefix: format!("{}.", unquoted(&schema)),
            clock: (now, Instant::now()),
            looked: None,
            probes: Probes::new(address),
        })
    }

    fn either(&self, mariadb: &'static str, mysql: &'static str) -> &'static str {
        if self.is_mariadb { mariadb } else { mysql }
    }

    fn server_time(&self, at: Instant) -> u64 {
        let (then, read) = self.clock;
        then + at.saturating_duration_since(read).as_millis() as u64
    }

    /// The beginning of the first slot that is not before `wanted`, and in which the cache can be filled anew.
    pub(crate) fn next_look(&self, wanted: Instant) -> Instant {
        let idle = self.looked.map_or(wanted, |looked| looked + CACHE_IDLE);
        let wanted = wanted.max(idle).max(Instant::now());
        let time = self.server_time(wanted);
        wanted + Duration::from_millis(time.next_multiple_of(SLOT_MS) - time)
    }

    /// The schemas of the whole server in which a table is waited for, or whose connection waits.
    pub(crate) async fn schemas(&mut self, connection: &mut Conn) -> Result<Vec<String>, Error> {
        if self.are_none(connection).await? {
            return Ok(Vec::new());
        }
        let found = self.read(connection).await;
        self.looked = Some(Instant::now());
        let (mut schemas, waiters) = match found {
            Ok((waiting, _)) if waiting.is_empty() => return Ok(Vec::new()),
            Ok((waiting, _)) => {
                // A name may have dots of its own.
                let tables = waiting.values().map(|one| &one.table);
                let schemas =
                    tables.flat_map(|name| name.match_indices('.').map(|(at, _)| name[..at].to_owned()));
                let ids = Vec::from_iter(waiting.keys().map(u64::to_string)).join(", ");
                (schemas.collect(), format!("id IN ({ids})"))
            }
            // The cache is stale, so any statement may be waiting.
            Err(Error::Statement(_)) => (
                Vec::new(),
                "info IS NOT NULL AND id <> CONNECTION_ID()".to_owned(),
            ),
            Err(error) => return Err(error),
        };
        let own = format!("SELECT DISTINCT db FROM information_schema.processlist WHERE {waiters}");
        schemas.extend(rows(connection, &own).await?.concat());
        Ok(schemas)
    }

    /// Whether one query shows that nothing waits. A whole look takes several.
    ///
    /// It fails if the login has lost its right on either table, so that another one looks for the idle databases.
    async fn are_none(&self, connection: &mut Conn) -> Result<bool, Error> {
        let any = if self.is_mariadb {
            "SELECT 1 FROM information_schema.processlist WHERE info IS NOT NULL AND id <> CONNECTION_ID() LIMIT 1"
        } else {
            "SELECT 1 FROM performance_schema.data_lock_waits \
             UNION ALL SELECT 1 FROM performance_schema.data_locks WHERE FALSE LIMIT 1"
        };
        Ok(connection.query_first::<u8, _>(any).await?.is_none())
    }

    /// The lock waits in this schema, and those of its branches in any other.
    pub(crate) async fn look(&mut self, connection: &mut Conn, own: &Own) -> Result<Vec<LockWait>, Error> {
        let found = self.read(connection).await;
        self.looked = Some(Instant::now());
        let (mut waiting, connections) = found?;
        waiting.retain(|waiter, one| !self.probes.learn(*waiter, &one.blockers));
        let is_detached = |id: &&String| connections.get(*id) == Some(&0);
        let detached = waiting.values().flat_map(|one| &one.blockers).filter(is_detached);
        self.probes
            .advance(connection, own.tag, detached.collect())
            .await?;
        if waiting.is_empty() {
            return Ok(Vec::new());
        }
        let branches = rows(connection, "SELECT connection_id, xa_id FROM covenant_session").await?;
        let branches = branches
            .iter()
            .filter_map(|row| Some((row[0].parse().ok()?, XaId::parse(&row[1])?)));
        let branches: HashMap<u64, XaId> = branches.collect();
        let queries = self.query_ids(connection).await?;
        let session = |id: u64| {
            let transaction = branches.get(&id).map(|branch| own.transaction(branch));
            owner(transaction, format!("connection {id}"), false)
        };
        let blocker = |id: &String| match connections.get(id) {
            Some(&connection) if connection != 0 => session(connection),
            found => match self.probes.branch(id).and_then(|branch| own.prepared(branch)) {
                None => owner(None, format!("InnoDB transaction {id}"), found.is_some()),
                transaction => owner(transaction, String::new(), true),
            },
        };
        let wait = |(waiter, one): (&u64, &Waiting)| {
            // The server lists the waits of all its schemas, and other agents report theirs.
            let table = one
                .table
                .strip_prefix(&self.prefix)
                .filter(|name| *name != "covenant_proof");
            let table = table.or(branches.get(waiter).map(|_| &*one.table))?;
            // MySQL has no number for a statement, and reuses the id of a lock in the connection's next transaction.
            let query = if self.is_mariadb {
                *queries.get(waiter)?
            } else {
                one.key.parse().ok()?
            };
            Some(LockWait {
                id: format!("{waiter} {query} {}", one.lock),
                waiter: Some(session(*waiter)),
                blockers: one.blockers.iter().map(blocker).collect(),
                table: table.to_owned(),
                cancellable: true,
                ..LockWait::default()
            })
        };
        Ok(waiting.iter().filter_map(wait).collect())
    }

    /// The waiting locks by connection, and the connection of each InnoDB transaction.
    async fn read(
        &mut self,
        connection: &mut Conn,
    ) -> Result<(BTreeMap<u64, Waiting>, HashMap<String, u64>), Error> {
        let (mut waiting, mut connections) = (BTreeMap::new(), HashMap::new());
        let waiters = self.waiters(connection).await?;
        if waiters.is_empty() {
            return Ok((waiting, connections));
        }
        let edges = connection.query(self.either(MARIADB_EDGES, MYSQL_EDGES));
        let edges: Vec<(String, String, String, String)> = unless_denied(edges.await)?.unwrap_or_default();
        for (key, lock, blocker, table) in edges {
            for waiter in waiters.get(&key).into_iter().flatten() {
                let new = || Waiting {
                    key: key.clone(),
                    lock: lock.clone(),
                    table: unquoted(&table),
                    blockers: Vec::new(),
                };
                let one = waiting.entry(*waiter).or_insert_with(new);
                one.blockers.push(blocker.clone());
            }
        }
        // A holder matters more than those that queue for the same lock, and only the first blockers are reported.
        let holders = "SELECT trx_id, MIN(trx_mysql_thread_id), MAX(trx_state = 'LOCK WAIT') FROM information_schema.innodb_trx \
                       WHERE trx_lock_structs > 0 GROUP BY trx_id HAVING COUNT(*) = 1";
        let holders: Vec<(String, u64, bool)> = connection.query(holders).await?;
        let ranks: HashMap<_, _> = holders.iter().map(|(id, _, waits)| (id, *waits)).collect();
        for one in waiting.values_mut() {
            one.blockers
                .sort_by_cached_key(|id| (ranks.get(id).copied(), id.clone()));
        }
        connections.extend(
            holders
                .iter()
                .map(|(id, connection, _)| (id.clone(), *connection)),
        );
        Ok((waiting, connections))
    }

    /// Refreshes the cache, and returns the waiting connections by their key in the edges.
    async fn waiters(&mut self, connection: &mut Conn) -> Result<HashMap<String, Vec<u64>>, Error> {
        let slot = (self.server_time(Instant::now()) + 1) / SLOT_MS;
        let label = format!("SELECT /* covenant slot {slot} */");
        let key = self.either("trx_requested_lock_id", "trx_id");
        // Only a started transaction is listed, together with its query.
        let start = "START TRANSACTION WITH CONSISTENT SNAPSHOT; SELECT FLOOR(UNIX_TIMESTAMP(NOW(3)) * 1000)";
        let mut started = connection.query_iter(start).await?;
        let mut now = Vec::new();
        while !started.is_empty() {
            now.extend(started.collect::<u64>().await?);
        }
        self.clock = now.first().map_or(self.clock, |now| (*now, Instant::now()));
        let list = format!(
            "{label} IF(trx_state = 'LOCK WAIT', CAST({key} AS CHAR), NULL), trx_mysql_thread_id FROM information_schema.innodb_trx \
             WHERE trx_state = 'LOCK WAIT' OR trx_query LIKE '{label}%'"
        );
        let listed = connection.query::<(Option<String>, u64), _>(list).await;
        connection.query_drop("COMMIT").await?;
        let (mut waiters, mut is_fresh) = (HashMap::<_, Vec<_>>::new(), false);
        let Some(listed) = unless_denied(listed)? else {
            return Ok(waiters);
        };
        for (key, connection) in listed {
            match key {
                Some(key) => waiters.entry(key).or_default().push(connection),
                None => is_fresh = true,
            }
        }
        let stale = "the server does not refresh information_schema.innodb_trx, because another program reads it more often \
                     than every 100 ms; let that program read it less often";
        is_fresh
            .then_some(waiters)
            .ok_or_else(|| Error::Statement(stale.into()))
    }

    /// MariaDB numbers its statements, and can cancel exactly one of them.
    async fn query_ids(&self, connection: &mut Conn) -> Result<HashMap<u64, u64>, Error> {
        if !self.is_mariadb {
            return Ok(HashMap::new());
        }
        let list = "SELECT id, query_id FROM information_schema.processlist WHERE command <> 'Sleep'";
        Ok(connection.query(list).await?.into_iter().collect())
    }

    /// Cancels the statement of this wait, if it is still running. It then fails with error 1317.
    pub(crate) async fn cancel(&self, connection: &mut Conn, wait: &str) -> Result<(), Error> {
        let mut words = wait.splitn(3, ' ');
        let mut number = || words.next()?.parse::<u64>().ok();
        let (Some(waiter), Some(query), Some(lock)) = (number(), number(), words.next()) else {
            return Ok(());
        };
        let kill = if self.is_mariadb {
            format!("KILL QUERY ID {query}")
        } else {
            // MySQL can only cancel whatever a connection is running. Unlike `innodb_trx`, this table is no cache.
            let waits = "SELECT 1 FROM performance_schema.data_lock_waits WHERE requesting_engine_lock_id = ? \
                         AND requesting_engine_transaction_id = ? LIMIT 1";
            let found = connection.exec_first::<u8, _, _>(waits, (lock, query)).await?;
            if found.is_none() {
                return Ok(());
            }
            format!("KILL QUERY {waiter}")
        };
        match connection.query_drop(kill).await {
            Err(error) if code(&error).is_some_and(|code| GONE.contains(&code)) => Ok(()),
            killed => Ok(killed?),
        }
    }
}

/// MariaDB quotes a table's name by the `sql_mode` of the waiting session.
fn unquoted(name: &str) -> String {
    name.replace(['`', '"'], "")
}

/// A missing right is no failure of a look. It is reported with the statement that grants it.
fn unless_denied<T>(result: mysql_async::Result<T>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if code(&error).is_some_and(|code| DENIED.contains(&code)) => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Describes the holder or the waiter of a lock. `transaction` is its id, and whether it is another coordinator's.
fn owner(transaction: Option<(String, bool)>, session: String, prepared: bool) -> LockOwner {
    let (transaction_id, foreign) = transaction.unwrap_or((String::new(), true));
    LockOwner {
        transaction_id,
        session,
        prepared,
        foreign,
        in_doubt: false,
    }
}
