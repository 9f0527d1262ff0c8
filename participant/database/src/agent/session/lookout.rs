//! Wakes an idle agent when its server shows a prepared transaction or a lock wait in its database (A27).
//!
//! One of the idle agents of a server, the *lookout*, asks for all of them on its own connection. It holds a lock
//! meanwhile, the *post*, for which the others wait. Each of its queries is a *glance*.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::{sleep_until, timeout};

use super::work::Work;
use crate::agent::glance::{Glance, Glances};
use crate::agent::neighbours::{Lookout, View};
use crate::servers::connection::Connection;
use crate::{Error, Problem};

/// When a glance has taken this long, the next agent takes the post, because only this connection may be broken.
const PATIENCE: Duration = Duration::from_millis(500);

/// The same for the beginning, which may include a login.
const FIRST_PATIENCE: Duration = Duration::from_secs(3);

impl Work<'_> {
    /// Runs until the session must end.
    pub(super) async fn look_out(&self) -> Error {
        loop {
            let (lookout, with_waits) = self.lookout().await;
            let ended = tokio::select! {
                ended = self.take_turns(&lookout, with_waits) => ended,
                never = self.listen(&lookout) => match never {},
            };
            match ended {
                Ok(()) => {}
                // It then watches its own database, and reports what it cannot see there.
                Err(Error::Statement(_)) => self.activity.note(),
                Err(error) => return error,
            }
            // A busy agent does not hear the lookout, so its own sweeps must not rest.
            self.stirred.notify_one();
        }
    }

    /// Waits until the agent is idle. Returns its lookout, and whether that one asks for lock waits too.
    async fn lookout(&self) -> (Arc<Lookout>, bool) {
        self.activity.until_idle().await;
        let with_waits = self.asks_for_waits(self.neighbours.login.lacking.borrow().as_deref());
        let instance = self.instance.clone();
        (self.neighbours.lookout(View { instance, with_waits }), with_waits)
    }

    /// PostgreSQL shows every login where somebody waits. The others show that only with a right.
    fn asks_for_waits(&self, lacking: Option<&[Problem]>) -> bool {
        let sees = lacking.is_some_and(Problem::allow_waits);
        self.database.reports_waits && (sees || self.database.mysql().is_none())
    }

    /// Waits until the agent is busy, or needs another lookout.
    async fn until_left(&self, with_waits: bool) {
        let mut lacking = self.neighbours.login.lacking.subscribe();
        tokio::select! {
            () = self.activity.until_busy() => {}
            _ = lacking.wait_for(|now| self.asks_for_waits(now.as_deref()) != with_waits) => {}
        }
    }

    /// Wakes this agent whenever a glance shows something in its database.
    async fn listen(&self, lookout: &Lookout) -> Infallible {
        let mut found = lookout.found.subscribe();
        loop {
            found.changed().await.expect("the lookout has the sender");
            let glance = found.borrow_and_update();
            if glance.waiting.contains(&self.place) {
                self.activity.note();
            }
            if glance.has_prepared(self.tables.tag, &self.place) {
                self.stirred.notify_one();
            }
        }
    }

    /// Waits for the post and holds it, again and again, until the agent is busy. It ends only between two statements,
    /// because a future that is dropped loses its connection.
    async fn take_turns(&self, lookout: &Lookout, with_waits: bool) -> Result<(), Error> {
        let (mut left, mut begun) = (pin!(self.until_left(with_waits)), None);
        loop {
            let mut post = tokio::select! {
                biased;
                () = &mut left => return Ok(()),
                post = lookout.post.lock() => Some(post),
            };
            let glances = match &mut begun {
                Some(glances) => glances,
                None => begun.insert(patiently(&mut post, FIRST_PATIENCE, self.begin(with_waits)).await?),
            };
            glances.take_post();
            loop {
                tokio::select! {
                    biased;
                    () = &mut left => return Ok(()),
                    () = sleep_until(glances.next()) => {}
                }
                let take = self.pool.with(async |connection| glances.take(connection).await);
                let (glance, refusal) = patiently(&mut post, PATIENCE, take).await?;
                if glance != Glance::default() {
                    self.neighbours.hurry(&glance.tags);
                    lookout.found.send_replace(glance);
                }
                match refusal {
                    Some(error) if !self.neighbours.are_many() => return Err(error),
                    // Another login may be allowed to see the waits.
                    Some(_) => break,
                    None if post.is_none() => break,
                    None => {}
                }
            }
        }
    }

    /// Prepares for this agent's first glance.
    async fn begin(&self, with_waits: bool) -> Result<Glances, Error> {
        let begin = async |connection: &mut Connection| {
            let glances = Glances::start(connection, self.database, self.tables.log, with_waits).await?;
            // In MySQL and MariaDB a connection keeps the global rights that it began with, and the others rely on these.
            if with_waits && self.database.mysql().is_some() {
                match self.further_connection().await {
                    Ok(mut new) => {
                        self.neighbours.login.note_lacking(&new.rights_on_waits().await?);
                        *connection = new;
                    }
                    Err(error) if error.is_another_database() => return Err(error),
                    Err(_) => {}
                }
            }
            Ok(glances)
        };
        self.pool.with(begin).await
    }
}

/// Leaves the post if the work is slow.
async fn patiently<T>(
    post: &mut Option<MutexGuard<'_, ()>>,
    limit: Duration,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    if let Ok(done) = timeout(limit, &mut work).await {
        return done;
    }
    *post = None;
    work.await
}
