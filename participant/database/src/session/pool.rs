//! Lends the connections of a session. It begins with one, opens more while requests wait, and closes them again.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use crate::Error;
use crate::connection::Connection;

/// The most connections of a session. Commits on several of them share fsyncs.
pub(super) const MAX_CONNECTIONS: usize = 10;

/// After this time without a waiting request, one connection is closed.
const SPARE_TIME: Duration = Duration::from_secs(5);

/// How long no connection is added after the server has refused one.
const FULL_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct Pool {
    state: Mutex<State>,
    /// One permit for each idle connection.
    turns: Semaphore,
    wanted: Notify,
}

struct State {
    /// The one that was used last is at the back.
    idle: VecDeque<Connection>,
    size: usize,
    waiting: usize,
    grows_from: Instant,
}

impl Pool {
    pub(super) fn new(first: Connection) -> Self {
        let state = State {
            idle: [first].into(),
            size: 1,
            waiting: 0,
            grows_from: Instant::now(),
        };
        Self {
            state: Mutex::new(state),
            turns: Semaphore::new(1),
            wanted: Notify::new(),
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

    /// A future that is dropped loses its connection. That happens only when the session ends.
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
        let mut connection = pick(&mut self.state().idle).expect("each turn has a connection");
        let result = work(&mut connection).await;
        self.state().idle.push_back(connection);
        result
    }

    /// Adapts the size to the load, until `open` finds that the session must end.
    pub(super) async fn adapt<F>(&self, open: impl Fn() -> F) -> Error
    where
        F: Future<Output = Result<Connection, Error>>,
    {
        loop {
            if timeout(SPARE_TIME, self.wanted.notified()).await.is_err() {
                self.close_one();
            }
            while self.is_short() {
                match open().await {
                    Ok(connection) => self.add(connection),
                    Err(error @ (Error::Moved | Error::Replaced | Error::Stored(_))) => return error,
                    Err(error) => {
                        tracing::debug!("the agent goes on without a further connection: {error}");
                        self.make_room();
                    }
                }
            }
        }
    }

    /// Gives a connection back to a server that may have no free one, and takes no other for a while.
    pub(super) fn make_room(&self) {
        self.state().grows_from = Instant::now() + FULL_PAUSE;
        self.close_one();
    }

    fn is_short(&self) -> bool {
        let state = self.state();
        state.waiting > 0 && state.size < MAX_CONNECTIONS && state.grows_from <= Instant::now()
    }

    fn add(&self, connection: Connection) {
        let mut state = self.state();
        state.size += 1;
        state.idle.push_back(connection);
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
