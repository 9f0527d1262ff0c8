//! Takes an advisory lock that keeps a second process out for as long as a session lasts.
//!
//! A session that this process gave up may live on at the server, with the lock. It must not be taken for another
//! process, so each holder also takes a second lock whose random key only this process knows.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::connect::{bounded, value};
use crate::pool::LOCK_PAUSE;
use crate::{Connection, Error, LOCK_TIMEOUT_MS};

/// The first key of the second lock: "covn" as an integer, plus 1.
const SECOND_LOCK: u32 = 1_668_249_199;

/// One process's claim to an advisory lock, across its connections.
pub struct SessionLock {
    token: u32,
    /// Whether an earlier session of this process may have the lock.
    may_hold: AtomicBool,
}

impl Default for SessionLock {
    fn default() -> Self {
        Self {
            token: (uuid::Uuid::new_v4().as_u128() as u32) >> 1,
            may_hold: AtomicBool::new(false),
        }
    }
}

impl SessionLock {
    /// Returns false if another process still has the lock after `wait`. `keys` is SQL for two integers.
    ///
    /// # Errors
    /// [`Error::Abandoned`] if an earlier session of this process has the lock and does not end; a database error.
    pub async fn take(&self, connection: &Connection, keys: &str, wait: Duration) -> Result<bool, Error> {
        let (token, began) = (self.token, Instant::now());
        let take = format!(
            "SELECT CASE WHEN pg_try_advisory_lock({keys}) THEN pg_try_advisory_lock_shared({SECOND_LOCK}, {token}) END"
        );
        let own = format!(
            "FROM pg_locks WHERE locktype = 'advisory' AND (classid, objid, objsubid) = ({SECOND_LOCK}, {token}, 2) \
             AND pid <> pg_backend_pid()"
        );
        loop {
            let may_hold = self.may_hold.swap(true, Ordering::Relaxed);
            let mut pid = String::new();
            // Before the attempt, so that a session that ends in between is not taken for another process.
            if may_hold {
                pid = bounded(value(connection, &format!("SELECT pid {own}"))).await?;
            }
            if bounded(value(connection, &take)).await? == "t" {
                return Ok(true);
            }
            if pid.is_empty() {
                self.may_hold.store(false, Ordering::Relaxed);
                if began.elapsed() >= wait {
                    return Ok(false);
                }
            } else {
                // The role may lack the right to do this. The error below then names the process.
                let end = format!("SELECT pg_terminate_backend(pid) {own}");
                let _ = bounded(value(connection, &end)).await;
                if began.elapsed() >= Duration::from_millis(LOCK_TIMEOUT_MS) {
                    return Err(Error::Abandoned { pid });
                }
            }
            sleep(LOCK_PAUSE).await;
        }
    }
}
