//! Makes a quiet point: a short time in which some databases have no prepared branch (protocol.md, section 19).
//!
//! It runs in the operator's process, and needs neither the coordinator nor an agent. It only delays branches, so no
//! outcome depends on it.

mod gate;

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::Database;
pub use crate::operator::position::Position;
use gate::Gate;

/// How long the first try may keep branches waiting. Later ones take longer, for databases that commit slowly.
const FIRST_TRY: Duration = Duration::from_millis(80);
const LONGEST_TRY: Duration = Duration::from_millis(500);

/// The longest pause between two tries, in microseconds. A branch that was waiting needs a moment to pass.
const PASSING_US: u64 = 8_000;

/// The pause between two looks at the branches that have outlasted a try.
const LOOK_PERIOD: Duration = Duration::from_millis(10);

/// The pause between two signs of life. Without them, the servers end the quiet point.
const WATCH_PERIOD: Duration = Duration::from_millis(200);

/// Why there is no quiet point.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// This database could not be reached, or refused a statement.
    #[error("{0}: {1}")]
    Database(String, crate::Error),
    /// It never began. These databases were in the way, each with the transactions that are known to be the cause.
    #[error("the databases did not get quiet")]
    Busy(Vec<(String, Vec<String>)>),
    /// It began, and did not last.
    #[error("the quiet point ended too early: {0}")]
    Broken(String),
}

/// The connections of a quiet point, each with a *gate*: a lock that keeps branches from preparing. Dropping it lets
/// the applications go on.
pub struct Quiet(Vec<Gate>);

impl Quiet {
    /// Connects to these databases, each with its name, and returns when all are quiet.
    ///
    /// # Errors
    /// If they do not get quiet within `patience`, or one fails.
    pub async fn begin<'a>(
        databases: impl IntoIterator<Item = (&'a str, &'a Database)>,
        patience: Duration,
    ) -> Result<Self, Error> {
        let gates = databases
            .into_iter()
            .map(|(name, one)| Gate::connect(name, one, patience));
        let mut quiet = Self(crate::try_visit(gates).await?);
        match quiet.try_until(Instant::now() + patience).await {
            Ok(()) => Ok(quiet),
            Err(error) => {
                quiet.end(false).await;
                Err(error)
            }
        }
    }

    async fn try_until(&mut self, until: Instant) -> Result<(), Error> {
        let mut limit = FIRST_TRY;
        loop {
            // U2: a branch that is stuck costs the applications nothing while all gates are open.
            all(self.0.iter_mut().map(|gate| gate.outwait(until))).await?;
            if self.0.iter().any(|gate| !gate.blockers.is_empty()) {
                return Err(self.busy());
            }
            // U3: a transaction may be prepared in one database, and wait at the gate of another. The second try finds the
            // callers that prepare everywhere at once in step. The third suits those that prepare in turn.
            let began = Instant::now();
            for is_in_turn in [false, false, true] {
                if self.close(limit, is_in_turn).await? {
                    return Ok(());
                }
                all(self.0.iter_mut().map(Gate::open)).await?;
                sleep(Duration::from_micros(getrandom::u64().unwrap_or(0) % PASSING_US)).await;
            }
            if Instant::now() + began.elapsed() >= until {
                return Err(self.busy());
            }
            // Each try has let only one transaction through a busy row, so its queue needs time.
            sleep(began.elapsed()).await;
            limit = LONGEST_TRY.min(limit * 3 / 2);
        }
    }

    /// Closes all gates, and returns whether all databases got quiet. In turn, those begin that have failed most often.
    async fn close(&mut self, limit: Duration, is_in_turn: bool) -> Result<bool, Error> {
        let mut gates = Vec::from_iter(&mut self.0);
        gates.sort_by_key(|gate| Reverse(gate.failures));
        let until = Instant::now() + limit * (1 + u32::from(is_in_turn));
        for group in gates.chunk_by_mut(|one, next| !is_in_turn || one.failures == next.failures) {
            let until = until.min(Instant::now() + limit);
            if (all(group.iter_mut().map(|gate| gate.close(until))).await?).contains(&false) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn busy(&self) -> Error {
        let has_names = self.0.iter().any(|gate| !gate.blockers.is_empty());
        let in_the_way = self.0.iter().filter(|gate| match has_names {
            true => !gate.blockers.is_empty(),
            false => gate.failures > 0,
        });
        Error::Busy(Vec::from_iter(
            in_the_way.map(|gate| (gate.name.clone(), gate.blockers.clone())),
        ))
    }

    /// Reads how far each server has written its write-ahead log or binary log. That counts only if [`Quiet::cover`]
    /// succeeds afterwards.
    ///
    /// # Errors
    /// If a database fails.
    pub async fn positions(&mut self) -> Result<Vec<Position>, Error> {
        try_join_all(self.0.iter_mut().map(Gate::position)).await
    }

    /// Reads each server's clock, for one that is recovered to a time.
    ///
    /// # Errors
    /// If a database fails.
    pub async fn times(&mut self) -> Result<Vec<covenant_rules::UnixMillis>, Error> {
        try_join_all(self.0.iter_mut().map(Gate::time)).await
    }

    /// Keeps the databases quiet while `work` runs, and then lets the applications go on.
    ///
    /// # Errors
    /// As soon as the quiet point is broken, or has lasted for `limit`. It then stops polling `work`.
    pub async fn cover<T>(mut self, limit: Duration, work: impl Future<Output = T>) -> Result<T, Error> {
        let ended = Notify::new();
        let work = async {
            let result = work.await;
            ended.notify_one();
            Ok(result)
        };
        let watch = async {
            loop {
                // U4: the last look begins after the work has ended.
                let is_last = timeout(WATCH_PERIOD, ended.notified()).await.is_ok();
                try_join_all(self.0.iter_mut().map(Gate::check)).await?;
                if is_last {
                    return Ok(());
                }
            }
        };
        let late = |_| Err(Error::Broken(format!("its limit of {limit:?} has passed")));
        let covered = timeout(limit, async { tokio::try_join!(work, watch) }).await;
        self.end(true).await;
        covered.unwrap_or_else(late).map(|(result, ())| result)
    }

    async fn end(self, was_quiet: bool) {
        join_all(self.0.into_iter().map(|gate| gate.disconnect(was_quiet))).await;
    }
}

/// Waits for all, so that no statement is left half done.
async fn all<T>(
    steps: impl Iterator<Item = impl Future<Output = Result<T, Error>>>,
) -> Result<Vec<T>, Error> {
    join_all(steps).await.into_iter().collect()
}
