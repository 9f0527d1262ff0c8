//! Watches the lock waits of the agent's database, on a connection of its own.
//!
//! It only reads and cancels, so unlike a session it may reconnect. An idle agent closes that connection, and is woken by
//! its server's lookout.

use std::sync::Arc;
use std::time::Duration;

use covenant_participant::waits::{BoxFuture, CancelWait, LockWait, LockWaits, Look};
use covenant_postgres::locks;
use tokio::time::Instant;

use crate::agent::context::Context;
use crate::servers::connection::Connection;
use crate::servers::mysql;
use crate::servers::own::Own;
use crate::{Error, Problem};

/// While a right is lacking, the agent connects again after this time. In MySQL and MariaDB, a global right that is granted
/// applies only to new connections.
const RIGHTS_PERIOD: Duration = Duration::from_secs(5);

/// How often an idle agent checks whether a neighbour has found that their login has lost a right.
const IDLE_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct Watcher {
    agent: Arc<Context>,
    own: Own,
    /// Whether the last look was left out, because the agent was idle.
    is_resting: bool,
    /// The connection. A call takes it out, and puts it back only if it is still usable.
    open: Option<Open>,
    /// Whether the lack of the right to cancel has been logged.
    has_warned: bool,
    /// Whether the last attempt to cancel a statement failed. Only then is the lack of that right reported.
    cancel_has_failed: bool,
}

struct Open {
    server: Server,
    since: Instant,
    /// The rights that the login lacks.
    problem: String,
}

enum Server {
    Postgres(covenant_postgres::Connection),
    MySql(mysql::Link, mysql::Waits),
}

impl Watcher {
    pub(crate) fn new(agent: Arc<Context>, own: Own) -> Self {
        Self {
            agent,
            own,
            is_resting: false,
            open: None,
            has_warned: false,
            cancel_has_failed: false,
        }
    }

    async fn connect(&self) -> Result<Connection, Error> {
        let mut connection = self.agent.database.connect().await?;
        let lacking = connection.rights_on_waits().await?;
        self.agent.neighbours.login.note_lacking(&lacking);
        Ok(connection)
    }

    /// Takes the connection out, or opens one. One that lacks a right is replaced after [`RIGHTS_PERIOD`].
    async fn take_open(&mut self) -> Result<Open, Error> {
        let is_current = |open: &Open| open.problem.is_empty() || open.since.elapsed() < RIGHTS_PERIOD;
        if let Some(open) = self.open.take().filter(is_current) {
            return Ok(open);
        }
        let server = match (self.connect().await?, self.agent.database.mysql()) {
            (Connection::Postgres(open), _) => Server::Postgres(open.client),
            (Connection::MySql(mut open), address) => {
                let address = address.expect("the connection was made with that address");
                mysql::rows(&mut open, mysql::Waits::ISOLATION).await?;
                let waits = mysql::Waits::start(&mut open, address).await?;
                Server::MySql(open, waits)
            }
        };
        Ok(Open {
            server,
            since: Instant::now(),
            problem: self.lacking(),
        })
    }

    /// The rights that the login lacked when they were last read.
    fn lacking(&mut self) -> String {
        let login = &self.agent.neighbours.login;
        let lacking = login.lacking.borrow().clone().unwrap_or_default();
        // The right to cancel may never be needed, so its lack is no lasting problem until a cancel has failed.
        let (to_cancel, to_see): (Vec<_>, _) =
            lacking.into_iter().partition(|one| one.code == Problem::CANCEL);
        for problem in to_cancel
            .iter()
            .filter(|_| !std::mem::replace(&mut self.has_warned, true))
        {
            tracing::warn!(code = "LOCK_WAITS_HIDDEN", "{problem}");
        }
        let lacking = to_see
            .iter()
            .chain(to_cancel.iter().filter(|_| self.cancel_has_failed));
        Vec::from_iter(lacking.map(Problem::to_string)).join(". Also, ")
    }

    /// Reads the lock waits. An idle agent reads none, and only says which rights it lacks.
    async fn try_look(&mut self) -> Result<Look, Error> {
        let mut look = Look::default();
        self.is_resting = self.agent.activity.is_idle();
        if self.is_resting {
            self.open = None;
            let login = self.agent.neighbours.login.clone();
            let is_unknown = login.lacking.borrow().is_none();
            let period = if is_unknown {
                RIGHTS_PERIOD
            } else {
                self.agent.database.idle_period
            };
            if (is_unknown || !self.lacking().is_empty()) && login.claim_reading(period) {
                // The session reports a database that refuses its login.
                drop(self.connect().await);
            }
            look.problem = self.lacking();
            return Ok(look);
        }
        let mut open = self.take_open().await?;
        let waits = open.server.waits(&self.own).await;
        look.problem.clone_from(&open.problem);
        if matches!(waits, Ok(_) | Err(Error::Statement(_))) {
            self.open = Some(open);
        }
        look.waits = waits?;
        if !look.waits.is_empty() {
            self.agent.activity.note();
        }
        Ok(look)
    }

    async fn try_cancel(&mut self, wait: &str) -> Result<(), Error> {
        let mut open = self.take_open().await?;
        self.cancel_has_failed = true;
        match &mut open.server {
            Server::Postgres(connection) => drop(locks::cancel(connection, wait).await?),
            Server::MySql(connection, waits) => waits.cancel(connection, wait).await?,
        }
        (self.open, self.cancel_has_failed) = (Some(open), false);
        Ok(())
    }
}

impl Server {
    async fn waits(&mut self, own: &Own) -> Result<Vec<LockWait>, Error> {
        match self {
            Self::Postgres(connection) => Ok(locks::waits(connection, |holder| own.holder(holder)).await?),
            Self::MySql(connection, waits) => waits.look(connection, own).await,
        }
    }
}

impl LockWaits for Watcher {
    fn look(&mut self) -> BoxFuture<'_, Result<Look, String>> {
        Box::pin(async { self.try_look().await.map_err(|error| error.to_string()) })
    }

    fn cancel<'a>(&'a mut self, wait: &'a CancelWait) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { self.try_cancel(&wait.id).await.map_err(|error| error.to_string()) })
    }

    fn idle_pause(&self) -> Option<Duration> {
        let lacking = self.agent.neighbours.login.lacking.borrow();
        let has_rights = lacking.as_deref().is_some_and(Problem::allow_waits);
        let pause = if has_rights && !self.cancel_has_failed {
            IDLE_PAUSE
        } else {
            RIGHTS_PERIOD
        };
        self.is_resting.then_some(pause)
    }

    fn woken(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            match self.is_resting {
                true => self.agent.activity.until_busy().await,
                false => std::future::pending().await,
            }
            self.is_resting = false;
        })
    }

    fn next_look(&self, wanted: Instant) -> Instant {
        match self.open.as_ref().map(|open| &open.server) {
            Some(Server::MySql(_, waits)) => waits.next_look(wanted),
            Some(Server::Postgres(_)) | None => wanted,
        }
    }
}
