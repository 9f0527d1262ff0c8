//! Finds out whether a transaction would commit now, by a small write on a new connection (A20).
//!
//! A new connection meets what an application's would: another server at the address, a changed default, or no free slot.
//! A login costs far more than the write. So many idle databases with one login leave that to one of them, and write on the
//! connection that they have (A27).

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::work::Work;
use crate::Error;
use crate::servers::connection::Connection;
use crate::servers::database::TEST_PERIOD;

/// How often an idle database logs in although others test its login. A proxy may route each database differently.
const OWN_LOGIN_PERIOD: Duration = Duration::from_secs(600);

/// The pause after a write that failed. Only a second failure in a row is reported.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A write that takes longer is reported. It is not given up, because its session would stay on the server.
const SLOW: Duration = Duration::from_secs(5);

/// What the session's tests have found so far.
struct Tests {
    /// Whether the last test failed or was slow.
    has_failed: bool,
    /// When an idle database must write, and when it must log in, although its neighbours' tests have passed.
    write_due: Instant,
    login_due: Instant,
    /// The server's settings and rights that a login depends on, as read before the last login that passed. A change
    /// makes the agent log in again.
    conditions: Option<String>,
}

impl Work<'_> {
    /// Writes again and again, until the session must end.
    pub(super) async fn test_health(&self) -> Error {
        let (now, neighbours) = (Instant::now(), self.neighbours);
        let mut tests = Tests {
            has_failed: false,
            write_due: now + neighbours.spread(self.database.idle_period),
            login_due: now + neighbours.spread(OWN_LOGIN_PERIOD),
            conditions: None,
        };
        // The join has just logged in.
        if self.activity.is_idle() {
            neighbours.note_tested(&self.instance);
            match self.write_in_place(&mut tests).await {
                Ok(conditions) => tests.conditions = conditions,
                Err(error) => return error,
            }
            sleep(neighbours.spread(TEST_PERIOD)).await;
        }
        loop {
            match self.test(&mut tests).await {
                Ok(pause) => sleep(pause).await,
                Err(error) => return error,
            }
        }
    }

    fn test_name(&self) -> String {
        format!("test {} {:032x}", self.tables.tag, self.tables.log.0)
    }

    /// Tests the database, unless an idle agent can rely on a neighbour's test. Returns the pause until the next one,
    /// and fails only if the session must end.
    async fn test(&self, tests: &mut Tests) -> Result<Duration, Error> {
        let (neighbours, mut conditions, mut turn) = (self.neighbours, None, None);
        let is_resting = self.activity.is_idle() && !tests.has_failed;
        if is_resting && Instant::now() < tests.write_due && neighbours.is_server_tested(&self.instance) {
            return Ok(TEST_PERIOD);
        }
        if is_resting && neighbours.are_many() {
            conditions = self.write_in_place(tests).await?;
            let is_same = conditions.is_some() && conditions == tests.conditions;
            let is_covered =
                || is_same && neighbours.is_login_tested(&self.instance) && Instant::now() < tests.login_due;
            if !is_covered() {
                turn = Some(neighbours.turn(None).await);
            }
            if is_covered() {
                return Ok(self.conclude(tests, Ok(())));
            }
        }
        let is_repeat = tests.has_failed;
        let write = async {
            // The pool itself may have taken the last free connection.
            let mut connection = self.connect().await.inspect_err(|_| self.pool.make_room())?;
            if is_repeat {
                connection.check_no_write_waits().await?;
            }
            connection
                .test_write(&self.test_name(), self.progress.max_silence)
                .await
        };
        let result = self.watch(tests, write).await;
        drop(turn);
        match &result {
            Err(Error::Moved) => return Err(Error::Moved),
            Err(_) => {}
            Ok(()) => {
                neighbours.note_tested(&self.instance);
                tests.login_due = Instant::now() + OWN_LOGIN_PERIOD;
                tests.conditions = conditions.or(tests.conditions.take());
            }
        }
        Ok(self.conclude(tests, result))
    }

    /// Writes on a connection that the agent has, and returns [`Tests::conditions`]. `None` if the write fails, and the
    /// test on a new connection then says why.
    async fn write_in_place(&self, tests: &mut Tests) -> Result<Option<String>, Error> {
        let (key, name) = (self.tables.row_key(), self.test_name());
        let write = async |open: &mut Connection| {
            (open.write_in_place(&key, &self.place, &name, self.progress.max_silence)).await
        };
        match self.watch(tests, self.pool.with(write)).await {
            Err(Error::Statement(_)) => Ok(None),
            written => written.map(Some),
        }
    }

    /// Reports a step that is slow, and goes on waiting for it.
    async fn watch<T>(&self, tests: &mut Tests, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        if let Ok(done) = timeout(SLOW, &mut step).await {
            return done;
        }
        self.show(Some(format!(
            "a small write has not committed within {SLOW:?}; the server is frozen or overloaded, its disk is full, or it \
             waits for a synchronous standby"
        )));
        tests.has_failed = true;
        step.await
    }

    /// Reports a test's result if that is due, and returns the pause until the next.
    fn conclude(&self, tests: &mut Tests, result: Result<(), Error>) -> Duration {
        let had_failed = std::mem::replace(&mut tests.has_failed, result.is_err());
        match result {
            Ok(()) => {
                tests.write_due = Instant::now() + self.database.idle_period;
                self.show(None);
            }
            Err(error) if had_failed => {
                self.show(Some(format!("a small write on a new connection fails: {error}")))
            }
            Err(_) => return RETRY_PAUSE,
        }
        TEST_PERIOD
    }

    /// Sets or clears the problem that operators see, and has a change reported soon.
    fn show(&self, problem: Option<String>) {
        if std::mem::replace(&mut *self.problem(), problem.clone()) != problem {
            self.stirred.notify_one();
        }
    }
}
