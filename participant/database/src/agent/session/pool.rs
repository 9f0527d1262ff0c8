//! Lends the connections of a session. It begins with one, opens more while they are needed, and closes them again.
//!
//! Unless the agent is idle, it keeps one more than are needed. Otherwise a vote would wait for the sweep of each second,
//! which has its connection for many round trips, or for a new connection.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, MissedTickBehavior};

use crate::Error;
use crate::agent::activity::Activity;
use crate::servers::connection::Connection;

/// The most connections of a session. Commits on several of them share fsyncs.
pub(super) const MAX_CONNECTIONS: usize = 10;

/// A connection that was not needed for so long is closed, but only one at a time.
const SPARE_TIME: Duration = Duration::from_secs(5);

/// How long no connection is added after the server has refused one.
const FULL_PAUSE: Duration = Duration::from_secs(30);

/// How long the periodic work of an idle agent waits for its only connection, before it gets a second one.
const IDLE_PATIENCE: Duration = Duration::from_millis(250);

pub(super) struct Pool {
    state: Mutex<State>,
    /// One permit for each idle connection.
    turns: Semaphore,
    /// Wakes [`Pool::adapt`] when the last idle connection is taken.
    wanted: Notify,
    activity: Activity,
}

struct State {
    /// The one that was used last is at the back.
    idle: VecDeque<Connection>,
    /// The connections that are open, idle or not. It is never 0.
    size: usize,
    /// The requests that wait for a connection.
    waiting: usize,
    /// The fewest that were idle since the pool last considered closing one.
    fewest_idle: usize,
    /// No connection is added before this time.
    grows_from: Instant,
}

impl Pool {
    pub(super) fn new(first: Connection, activity: Activity) -> Self {
        let state = State {
            idle: [first].into(),
            size: 1,
            waiting: 0,
            fewest_idle: 0,
            grows_from: Instant::now(),
        };
        Self {
            state: Mutex::new(state),
            turns: Semaphore::new(1),
            wanted: Notify::new(),
            activity,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lends the connection that was used last, because its server's process is still in the CPU's caches.
    pub(super) async fn with<T>(&self, work: impl AsyncFnOnce(&mut Connection) -> T) -> T {
        self.lend(VecDeque::pop_back, work).await
    }

    /// Lends the one that has been idle longest, so that a broken connection is noticed.
    pub(super) async fn with_oldest<T>(&self, work: impl AsyncFnOnce(&mut Connection) -> T) -> T {
        self.lend(VecDeque::pop_front, work).await
    }

    /// Waits for an idle connection, and runs `work` on it. A future that is dropped loses its connection, which
    /// happens only when the session ends.
    async fn lend<T>(
        &self,
        pick: fn(&mut VecDeque<Connection>) -> Option<Connection>,
        work: impl AsyncFnOnce(&mut Connection) -> T,
    ) -> T {
        let _turn = match self.turns.try_acquire() {
            Ok(turn) => Some(turn),
            Err(_) => {
                self.state().waiting += 1;
                self.wanted.notify_one();
                let turn = self.turns.acquire().await;
                self.state().waiting -= 1;
                turn.ok()
            }
        };
        let mut connection = {
            let mut state = self.state();
            let picked = pick(&mut state.idle).expect("each turn has a connection");
            state.fewest_idle = state.fewest_idle.min(state.idle.len());
            if state.idle.is_empty() && state.size < MAX_CONNECTIONS {
                self.wanted.notify_one();
            }
            picked
        };
        let result = work(&mut connection).await;
        self.state().idle.push_back(connection);
        result
    }

    /// Adapts the size to the load, until `open` finds that the session must end.
    pub(super) async fn adapt<F>(&self, open: impl Fn() -> F) -> Error
    where
        F: Future<Output = Result<Connection, Error>>,
    {
        let mut reviews = tokio::time::interval(SPARE_TIME);
        reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.wanted.notified() => {}
                _ = reviews.tick(), if self.state().size > 1 || !self.activity.is_idle() => self.review(),
            }
            if self.is_short() {
                let _ = tokio::time::timeout(IDLE_PATIENCE, self.activity.until_busy()).await;
            }
            while self.is_short() {
                let is_spare = self.state().waiting == 0;
                match open().await {
                    Ok(connection) => self.add(connection),
                    Err(error) if error.is_another_database() => return error,
                    Err(error) => {
                        tracing::debug!("the agent goes on without a further connection: {error}");
                        match is_spare {
                            true => self.pause_growth(),
                            false => self.make_room(),
                        }
                    }
                }
            }
        }
    }

    /// Gives a connection back to a server that may have no free one, and takes no other for a while.
    pub(super) fn make_room(&self) {
        self.pause_growth();
        self.close_one();
    }

    fn pause_growth(&self) {
        self.state().grows_from = Instant::now() + FULL_PAUSE;
    }

    /// Whether a request would get a connection at once.
    pub(super) fn has_idle(&self) -> bool {
        self.turns.available_permits() > 0
    }

    fn spare(&self) -> usize {
        usize::from(!self.activity.is_idle())
    }

    /// Closes one connection if more than the spare one were idle all the time since the last review.
    fn review(&self) {
        if self.state().fewest_idle > self.spare() {
            self.close_one();
        }
        let mut state = self.state();
        state.fewest_idle = state.idle.len();
    }

    /// Whether another connection is needed and allowed.
    fn is_short(&self) -> bool {
        let state = self.state();
        state.idle.len() < state.waiting + self.spare()
            && state.size < MAX_CONNECTIONS
            && state.grows_from <= Instant::now()
    }

    fn add(&self, connection: Connection) {
        let mut state = self.state();
        state.size += 1;
        // It comes last in turn, because it has yet to prepare its statements.
        state.idle.push_front(connection);
        self.turns.add_permits(1);
    }

    fn close_one(&self) {
        let mut state = self.state();
        if state.size > 1 && self.turns.forget_permits(1) == 1 {
            state.size -= 1;
            state.idle.pop_front();
        }
    }
}
