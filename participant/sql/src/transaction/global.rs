//! Turns a single-database transaction into a global one, and plans the branches of both.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use covenant_agent::xa::{ROOT_BITS, XaId};
use covenant_rules::Lineage;
use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::state::{Branch, Deadlines, Shared, State};
use crate::error::OTHER_LOG;
use crate::protocol::directory::{Answer, millis};
use crate::protocol::wire::{Stamp, random, wall_clock};
use crate::session::Plan;
use crate::{DEFAULT_TIMEOUT, Error, MAX_TIMEOUT};

impl Shared {
    /// Starts the time until the deadline, unless it runs already.
    pub(super) fn start(&self, now: Instant) -> &Deadlines {
        self.deadlines.get_or_init(|| {
            let timeout = self.settings.timeout;
            Deadlines {
                single: timeout.and_then(|timeout| now.checked_add(timeout)),
                global: now + timeout.unwrap_or(DEFAULT_TIMEOUT).min(MAX_TIMEOUT),
            }
        })
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let deadlines = self.deadlines.get()?;
        self.is_global().then_some(deadlines.global).or(deadlines.single)
    }

    pub(super) fn is_global(&self) -> bool {
        self.is_global.load(SeqCst)
    }

    pub(super) fn has_coordinator(&self) -> bool {
        self.is_global() && self.settings.test_mode.is_none()
    }

    /// The rules of a global transaction apply from now on. The databases learn of it by `announce`, or at the commit.
    pub(super) fn become_global(&self) -> Result<(), Error> {
        self.is_global.store(true, SeqCst);
        if self.is_late() {
            return Err(Error::deadline());
        }
        Ok(())
    }

    /// Starts to tell the agents about the branches that were opened before the transaction became global. It does so
    /// once.
    ///
    /// That waits for any running statement, which could otherwise be part of a deadlock without its agent knowing
    /// whose it is. Statements in another database wait until the announcements are sent, but not for their answers.
    pub(super) fn announce(self: &Arc<Self>, state: &mut State) {
        if !self.has_coordinator()
            || std::mem::replace(&mut state.is_announced, true)
            || state.branches.is_empty()
        {
            return;
        }
        let (shared, branches) = (self.clone(), state.branches.clone());
        let (unsent, sent) = oneshot::channel();
        state.then(async move {
            let unsent = std::iter::repeat_n(Arc::new(unsent), branches.len());
            let each = branches.iter().zip(unsent);
            join_all(each.map(|(branch, unsent)| shared.announce_one(branch, unsent))).await;
        });
        state.cleared = Some(sent.map(drop).boxed().shared());
    }

    /// Each step's error fails the transaction. `unsent` is dropped when the announcement leaves.
    async fn announce_one(&self, branch: &Branch, unsent: Arc<oneshot::Sender<()>>) -> Result<(), Error> {
        let plan = self.step(self.plan(&branch.database.name)).await?;
        let mut slot = self.step(branch.session.lock().map(Ok)).await?;
        let Some(session) = slot.as_mut().filter(|session| !session.plan().is_global) else {
            return Ok(());
        };
        session.replan(plan);
        // After a failed statement, the rollback to a savepoint announces it.
        if branch.failures().blocking.is_some() {
            return Ok(());
        }
        let sending = join(self.step(session.announce(false)), async { drop(unsent) });
        let (announced, ()) = sending.await;
        announced.inspect_err(|_| *slot = None)
    }

    /// The plan for a new branch in this database. Only a global transaction fails without the coordinator.
    pub(super) async fn plan(&self, name: &str) -> Result<Plan, Error> {
        let (settings, is_global) = (&self.settings, self.has_coordinator());
        let (database, pool) = settings.local(name)?;
        let unnamed = || self.new_stamp(Stamp::NO_LOG, wall_clock());
        let mut asker = None;
        let (stamp, identity) = if is_global {
            let log = self.stamp.get().map(|stamp| stamp.log);
            let answer = settings.directory.get(name, log, settings.commit_timeout).await?;
            asker = settings.directory.asker(name, answer).filter(|_| self.is_root);
            (self.stamp_with(&answer)?.clone(), Some(answer.identity))
        } else if pool.needs_id_first() && settings.test_mode.is_none() {
            let answer = settings.clock_if_near(name).await;
            let new = || answer.map_or_else(unnamed, |answer| self.new_stamp(answer.log, answer.now()));
            (
                self.stamp.get_or_init(new).clone(),
                settings.directory.identity(name),
            )
        } else {
            (unnamed(), settings.directory.identity(name))
        };
        Ok(Plan {
            database: database.name.clone(),
            id: XaId {
                branch: stamp.branch(u64::from_ne_bytes(random()) | if self.is_root { ROOT_BITS } else { 0 }),
                tag: database.tag,
            },
            identity,
            asker,
            deadline: self.deadline(),
            lock_timeout: self
                .is_global()
                .then(|| settings.lock_wait())
                .or(settings.lock_timeout),
            is_global,
            is_root: self.is_root,
        })
    }

    /// The transaction's [`Stamp`]. If it has none yet, the coordinator's log and clock are taken from any database's
    /// answer.
    pub(super) async fn stamped(&self) -> Result<&Stamp, Error> {
        if !self.has_coordinator() {
            return Ok(self
                .stamp
                .get_or_init(|| self.new_stamp(Stamp::NO_LOG, wall_clock())));
        }
        match self.stamp.get().filter(|stamp| stamp.log != Stamp::NO_LOG) {
            Some(stamp) => Ok(stamp),
            None => self.stamp_with(&self.settings.clock(None).await?),
        }
    }

    /// The transaction's [`Stamp`], which is made from this answer if there is none. It fails if the two name different
    /// logs.
    pub(super) fn stamp_with(&self, answer: &Answer) -> Result<&Stamp, Error> {
        let stamp = self
            .stamp
            .get_or_init(|| self.new_stamp(answer.log, answer.now()));
        if stamp.log == Stamp::NO_LOG && self.is_root {
            return Err(Error::begun_without_log());
        }
        if stamp.log != answer.log {
            let message = format!(
                "it names the log {}, but this service's coordinator has the log {}; run it again if the coordinator was restored, and give all services the same coordinator",
                stamp.log, answer.log
            );
            return Err(Error::aborted(OTHER_LOG, message));
        }
        Ok(stamp)
    }

    /// `created` is the time now, and not that of the begin. A log refuses an id that is older than itself (R4).
    fn new_stamp(&self, log: Lineage, created: u64) -> Stamp {
        let now = Instant::now();
        let left = self.start(now).global.saturating_duration_since(now);
        Stamp {
            id: self.id.clone(),
            created,
            deadline: created + millis(left).max(1),
            log,
        }
    }
}
