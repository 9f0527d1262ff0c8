//! Tests a database for a coordinator in a cluster, so that everybody knows before a takeover what that one lacks (H10).

use std::time::Duration;

use covenant_rules::Lineage;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::agent::neighbours::{Neighbours, Purpose, Turn};
use crate::servers::database::TEST_PERIOD;
use crate::servers::reads::Instance;
use crate::stored::tables;
use crate::{Database, Error, State};

/// The pause while a database fails, or has no tables of an agent yet.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Stands for any server. A tester keeps no connection, so its tests count for whichever has the address now.
const ANY: Instance = Instance::new();

impl Database {
    /// Logs in and checks the database as its agent would before a session, and changes nothing. Returns the database's
    /// identity, unless it has no tables of an agent.
    ///
    /// # Errors
    /// Why an agent could not work.
    pub async fn test(&self) -> Result<Option<Lineage>, Error> {
        let Some(mut connection) = self.open(None).await? else {
            return Ok(None);
        };
        connection.check_may_write().await?;
        Ok(Some(tables::describe(&mut connection).await?.1))
    }
}

/// Repeats [`Database::test`], and takes turns with the other databases at the same address.
pub struct Tester {
    database: Database,
    neighbours: Neighbours,
    agent: watch::Receiver<State>,
    /// When the next test is due, if the last one found the database's identity.
    due: Option<Instant>,
    /// A test that must be repeated keeps its turn during the pause, so that many such databases do not flood a server.
    retrying: Option<Turn>,
    /// Whether any test has found the identity. The pause after the first is random, so that many testers drift apart.
    has_passed: bool,
}

impl Tester {
    /// It does not connect yet. `agent` is the state of the database's agent in the same process.
    #[must_use]
    pub fn new(database: Database, agent: watch::Receiver<State>) -> Self {
        Self {
            agent,
            neighbours: Neighbours::of(&database, Purpose::Standby),
            database,
            due: None,
            retrying: None,
            has_passed: false,
        }
    }

    /// Waits until a test is due, and runs it. The first is due at once.
    ///
    /// # Errors
    /// As [`Database::test`].
    pub async fn next(&mut self) -> Result<Option<Lineage>, Error> {
        if let Some(_turn) = self.retrying.take() {
            sleep(RETRY_PAUSE).await;
        }
        // A session tests its database too, and has the same identity until it ends.
        let is_brief = self.due.is_some() && self.neighbours.are_many();
        if is_brief && *self.agent.borrow() == State::Joined && self.agent.has_changed().is_ok_and(|has| !has)
        {
            let _ = self.agent.changed().await;
        }
        // The server is tested in every period, whichever database's turn it is.
        while let Some(due) = self.due {
            sleep(TEST_PERIOD.min(due.saturating_duration_since(Instant::now()))).await;
            self.due = (Instant::now() < due && self.neighbours.is_server_tested(&ANY)).then_some(due);
        }
        let turn = self.neighbours.turn(None).await;
        self.agent.mark_unchanged();
        let result = match is_brief {
            true => self.test_briefly().await,
            false => self.database.test().await,
        };
        if let Ok(Some(_)) = result {
            self.neighbours.note_tested(&ANY);
            let period = self.database.idle_period;
            let is_first = !std::mem::replace(&mut self.has_passed, true);
            let pause = is_first.then(|| self.neighbours.spread(period));
            self.due = Some(Instant::now() + pause.unwrap_or(period));
        } else {
            self.retrying = Some(turn);
        }
        result
    }

    /// Leaves out the checks of the server and its catalogs, which take most of the time and are the same from every host.
    async fn test_briefly(&self) -> Result<Option<Lineage>, Error> {
        let mut connection = self.database.connect().await?;
        let read = async {
            connection.check_may_write().await?;
            tables::describe(&mut connection).await
        };
        match read.await {
            Ok((_, identity)) => Ok(Some(identity)),
            Err(_) => self.database.test().await,
        }
    }
}
