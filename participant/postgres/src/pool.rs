//! Pools the connections of a participant, and keeps a second process out of its database.
//!
//! Every session holds one advisory lock in shared mode; a start takes it exclusively. So a start waits for the last
//! session of the previous process, which may still be preparing a branch. Every new session then checks that its process
//! is still the newest start.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_postgres_login::configure;
use covenant_rules::Incarnation;
use deadpool_postgres::{PoolError, TimeoutType};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::connect::{Hosts, RETRY_PAUSE, bounded, check_writable, value};
use crate::schema::COVENANT;
use crate::sql::{batch, signed, within};
use crate::{CONNECT_TIMEOUT_MS, Check, Connection, Error, SILENCE_MS};

/// How long a start waits for the previous process's sessions, in milliseconds. Those of a lost host time out sooner.
pub(crate) const START_LOCK_MS: u64 = SILENCE_MS + 5_000;

/// The pause between two attempts to take the lock.
pub(crate) const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// One in this many connections is reserved for calls other than prepare, so that commits and aborts find one.
const ENDING_PART: usize = 4;

/// The minimum pool size: one connection to prepare, one to commit or abort.
pub(crate) const FEWEST: usize = 2;

/// The key of the advisory lock: "covn" as an integer, and 1.
const LOCK: &str = "1668249198, 1";

/// Makes this connection the only session of the participant.
pub(crate) async fn lock_exclusively(connection: &Connection) -> Result<(), Error> {
    // Poll, because waiting in the lock's queue would block new sessions of a process that is still running.
    let until = Instant::now() + Duration::from_millis(START_LOCK_MS);
    let take = format!("SELECT pg_try_advisory_lock({LOCK})");
    while within(SILENCE_MS, value(connection, &take)).await? != "t" {
        if Instant::now() >= until {
            let schema = COVENANT.name;
            return Err(Error::InUse { schema });
        }
        sleep(LOCK_PAUSE).await;
    }
    Ok(())
}

/// Turns the exclusive lock into a shared one, which lets the other sessions of this process in.
pub(crate) async fn share_lock(connection: &Connection) -> Result<(), Error> {
    let share = format!("SELECT pg_advisory_lock_shared({LOCK}); SELECT pg_advisory_unlock({LOCK})");
    batch(connection, &share).await
}

/// A connection, and the process id of its session.
type Session = (Connection, i32);

#[derive(Clone, Default)]
struct Idle(Arc<Mutex<Vec<Session>>>);

impl Idle {
    fn lock(&self) -> MutexGuard<'_, Vec<Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct Pool {
    hosts: Hosts,
    check: Check,
    start: Incarnation,
    idle: Idle,
    /// A permit for each connection.
    all: Arc<Semaphore>,
    /// A permit for each connection that may prepare.
    pub(crate) preparing: Semaphore,
    /// Never lent, so that the lock is held even while the pool is empty.
    keeper: tokio::sync::Mutex<Connection>,
}

impl Pool {
    pub(crate) fn new(
        hosts: Hosts,
        check: Check,
        size: usize,
        start: Incarnation,
        keeper: Connection,
    ) -> Self {
        Self {
            hosts,
            check,
            start,
            idle: Idle::default(),
            all: Arc::new(Semaphore::new(size)),
            preparing: Semaphore::new(size - size.div_ceil(ENDING_PART)),
            keeper: keeper.into(),
        }
    }

    /// Keeps the lock across server restarts and failovers. Completes when the database no longer belongs to this
    /// process.
    pub(crate) async fn keep_lock(&self) -> Error {
        let mut keeper = self.keeper.lock().await;
        let mut logged = String::new();
        loop {
            sleep(RETRY_PAUSE).await;
            if bounded(check_writable(&keeper)).await.is_ok() {
                continue;
            }
            self.idle.lock().clear();
            match self.open().await {
                Ok((next, _)) => {
                    tracing::info!("connected to PostgreSQL again");
                    (*keeper, logged) = (next, String::new());
                }
                Err(error @ (Error::Superseded { .. } | Error::OtherCopy { .. })) => return error,
                Err(error) if error.to_string() == logged => {}
                Err(error) => {
                    logged = error.to_string();
                    tracing::warn!("{logged}; trying again until it works");
                }
            }
        }
    }

    /// A connection for one call. There is none while the check refuses the database.
    pub(crate) async fn lend(&self) -> Result<Lent, Error> {
        let free = Arc::clone(&self.all).acquire_owned();
        let Ok(Ok(_permit)) = timeout(Duration::from_millis(CONNECT_TIMEOUT_MS), free).await else {
            return Err(PoolError::Timeout(TimeoutType::Wait).into());
        };
        let reused = std::iter::from_fn(|| self.idle.lock().pop()).find(|(one, _)| !one.is_closed());
        let (connection, pid) = match reused {
            Some(session) => session,
            // Boxed, or every call's future would be as large as a login's.
            None => Box::pin(self.open()).await?,
        };
        let lent = Lent {
            connection,
            pid,
            idle: self.idle.clone(),
            _permit,
        };
        match self.check.repeat(&lent).await {
            Ok(()) => Ok(lent),
            Err(error) if error.is_away() => Err(error),
            Err(error) => {
                lent.give_back();
                Err(error)
            }
        }
    }

    /// A new connection, which does not count against the size of the pool.
    pub(crate) async fn open(&self) -> Result<Session, Error> {
        let connection = self.hosts.connect().await?;
        let row = bounded(async {
            configure(&connection, self.check.purpose.keeps_isolation()).await?;
            value(&connection, &format!("SELECT pg_advisory_lock_shared({LOCK})")).await?;
            let newest = "SELECT counter, bits, pg_backend_pid() FROM covenant.incarnation ORDER BY counter DESC LIMIT 1";
            Ok::<_, Error>(connection.query_opt(newest, &[]).await?)
        });
        let (own, bits) = (signed(self.start.counter), self.start.bits.cast_signed());
        match row.await?.map(|row| ((row.get(0), row.get(1)), row.get(2))) {
            Some((newest, pid)) if newest == (own, bits) => Ok((connection, pid)),
            Some(((newest, _), _)) if newest > own => Err(Error::Superseded { newest, own }),
            _ => Err(Error::OtherCopy { own }),
        }
    }
}

/// A borrowed connection. It is closed on drop unless it is given back, because after an error or a cancelled call a
/// transaction may still be open on it.
pub struct Lent {
    connection: Connection,
    pub(crate) pid: i32,
    idle: Idle,
    _permit: OwnedSemaphorePermit,
}

impl Lent {
    /// Returns it to the pool. No transaction may be open on it.
    pub fn give_back(self) {
        self.idle.lock().push((self.connection, self.pid));
    }
}

impl Deref for Lent {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}
