//! Tells whether anything is going on in the agent's database, so that an idle agent sends few queries.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The agent is idle after this time without a transaction, a prepared branch or a lock wait.
const IDLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Activity {
    /// The agent is idle from this time on, unless something happens before.
    idle_from: Arc<Mutex<Instant>>,
    /// It changes when an idle agent becomes busy.
    woken: watch::Sender<()>,
}

impl Activity {
    pub(crate) fn idle() -> Self {
        Self {
            idle_from: Arc::new(Mutex::new(Instant::now())),
            woken: watch::Sender::new(()),
        }
    }

    fn idle_from(&self) -> MutexGuard<'_, Instant> {
        self.idle_from.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the agent busy for [`IDLE_AFTER`] from now, and wakes those that wait for that.
    pub(crate) fn note(&self) {
        let (mut idle_from, now) = (self.idle_from(), Instant::now());
        if std::mem::replace(&mut *idle_from, now + IDLE_AFTER) <= now {
            self.woken.send_replace(());
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        *self.idle_from() <= Instant::now()
    }

    pub(crate) async fn until_idle(&self) {
        while !self.is_idle() {
            let at = *self.idle_from();
            sleep_until(at).await;
        }
    }

    pub(crate) async fn until_busy(&self) {
        let mut woken = self.woken.subscribe();
        if self.is_idle() {
            // This value has the sender.
            let _ = woken.changed().await;
        }
    }
}
