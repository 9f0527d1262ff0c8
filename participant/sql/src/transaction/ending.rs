//! Takes the branches out of a transaction, and prepares them or rolls them back.
//!
//! This runs in tasks of its own, so that a caller who drops a future cannot stop it half way.

use std::mem::take;
use std::sync::Arc;

use covenant_agent::attestation::Attestation;
use covenant_agent::xa::XaId;
use covenant_client::TraceContext;
use futures_util::future::{join, join_all, join3};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::state::{Branch, Phase, Shared, State, still_open, weightiest};
use crate::Error;
use crate::protocol::tree::Node;
use crate::protocol::work::Work;
use crate::session::{ROLLBACK_WAIT, Session, Vote};
use crate::testing::HeldKey;

/// The parts of a transaction that has ended for the application.
pub(super) struct Ending {
    pub(super) shared: Arc<Shared>,
    /// The branches that are still open, and have not been asked to prepare.
    pub(super) sessions: Vec<Box<dyn Session>>,
    /// The branches that only read. They end after the decision.
    readers: Vec<Box<dyn Session>>,
    /// This service's own branches that are prepared, or may be. They are in `work` too.
    prepared: Vec<(Arc<str>, XaId)>,
    pub(super) attestations: Vec<(Arc<str>, Attestation)>,
    pub(super) work: Work,
    pub(super) node: Node,
    pub(super) trace: Option<TraceContext>,
    pub(super) has_called: bool,
    /// Whether the coordinator has answered Execute with an outcome. If not, an abort must tell it that none will come.
    pub(super) is_executed: bool,
    pub(super) test_key: Option<HeldKey>,
}

/// Starts the rollback of an open transaction. Without a runtime, its connections are closed instead.
pub(super) fn abort(shared: &Arc<Shared>) -> Option<JoinHandle<()>> {
    let mut state = shared.state();
    if state.phase != Phase::Open {
        return None;
    }
    (state.phase, state.test_key) = (Phase::RolledBack, None);
    let branches = take(&mut state.branches);
    let lists = Work::lists_of(&state.levels.take_work());
    drop(state);
    let shared = shared.clone();
    let roll_back = async move {
        let own = join_all(branches.iter().map(|branch| roll_back_open(&shared, branch)));
        let called = shared.settings.directory.release(shared.id.as_str(), lists);
        join3(own, called, shared.abandon()).await;
    };
    Some(Handle::try_current().ok()?.spawn(roll_back))
}

pub(super) async fn abort_and_wait(shared: &Arc<Shared>) {
    if let Some(task) = abort(shared) {
        let _ = timeout(ROLLBACK_WAIT, task).await;
    }
}

async fn roll_back_open(shared: &Shared, branch: &Branch) {
    // A statement in another task holds the session until it ends, or until the deadline.
    let session = branch.session.lock().await.take();
    if let Some(session) = session
        && let Ok(Some(lasting)) = timeout(ROLLBACK_WAIT, session.roll_back()).await
    {
        shared.fail(lasting);
    }
}

impl Ending {
    /// Ends an open transaction for the application. One that cannot commit is rolled back.
    pub(super) async fn take(shared: &Arc<Shared>) -> Result<Self, Error> {
        shared.settle().await;
        let taken = Self::try_take(shared, &mut shared.state());
        let Err(error) = taken else { return taken };
        abort_and_wait(shared).await;
        Err(shared.partial_effect().unwrap_or(error))
    }

    /// Takes the sessions and the work, unless the transaction has failed or something of it is still running.
    fn try_take(shared: &Arc<Shared>, state: &mut State) -> Result<Self, Error> {
        match state.phase {
            Phase::Open => {}
            Phase::RolledBack => {
                return Err(Error::aborted(
                    "ROLLED_BACK",
                    "it was rolled back before its commit",
                ));
            }
            Phase::Taken => return Err(shared.ended()),
        }
        // The locks come first, so that no statement can fail after the check below.
        let branches = state.branches.clone();
        let slots: Result<Vec<_>, _> = branches.iter().map(|branch| branch.session.try_lock()).collect();
        let late = shared.is_late().then(Error::deadline);
        let root = state.levels.root().scope.clone();
        let opening = slots.is_err().then(|| still_open("a statement"));
        if let Some(error) = shared
            .failure(state)
            .or(late)
            .or(state.unfinished(&root))
            .or(opening)
        {
            // No other handle may commit between this and the rollback.
            state.doom = Some(error.clone());
            return Err(error);
        }
        state.phase = Phase::Taken;
        state.branches.clear();
        Ok(Self {
            shared: shared.clone(),
            sessions: slots
                .into_iter()
                .flatten()
                .filter_map(|mut slot| slot.take())
                .collect(),
            readers: Vec::new(),
            prepared: Vec::new(),
            attestations: Vec::new(),
            work: take(&mut state.levels.root().work),
            node: take(&mut state.levels.root().node),
            trace: state.trace.take(),
            has_called: state.has_called,
            is_executed: false,
            test_key: state.test_key.take(),
        })
    }

    /// Gives every session the plan of a global transaction. An event or an operation may have made it one after its
    /// last statement.
    async fn replan(&mut self) -> Result<(), Error> {
        for session in self
            .sessions
            .iter_mut()
            .filter(|session| !session.plan().is_global)
        {
            let database = session.plan().database.clone();
            session.replan(self.shared.plan(&database).await?);
        }
        Ok(())
    }

    /// Takes the branch that can commit in one phase, because all others have only read. `None` if two phases are
    /// needed.
    pub(super) async fn take_only_writer(&mut self) -> Result<Option<Box<dyn Session>>, Error> {
        let writers =
            |all: &[Box<dyn Session>]| Vec::from_iter((0..all.len()).filter(|at| all[*at].will_prepare()));
        // Only the coordinator knows whether a database has lost an earlier run with the key.
        if self.shared.state().key.is_some() || writers(&self.sessions).len() > 1 {
            return Ok(None);
        }
        self.replan().await?;
        let settings = &self.shared.settings;
        let checks = self.sessions.iter_mut().map(|session| {
            let (database, check) = (session.plan().database.clone(), session.check_as_unprepared()?);
            Some(async move {
                let late = |late| Err(Error::unreachable(&database, late));
                let checked = timeout(settings.commit_timeout, check).await.unwrap_or_else(late);
                checked.inspect_err(|error| settings.note(&database, error)).err()
            })
        });
        let Some(checks) = checks.collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        match (
            weightiest(join_all(checks).await.into_iter().flatten()),
            &writers(&self.sessions)[..],
        ) {
            (Some(error), _) => Err(error.at_commit()),
            (None, [only]) => Ok(Some(self.sessions.remove(*only))),
            (None, _) => Ok(None),
        }
    }

    /// Prepares all branches at once, and returns their connections to the pools. After an error, call `roll_back`.
    pub(super) async fn prepare(&mut self) -> Result<(), Error> {
        self.replan().await?;
        let preparing = self.sessions.iter().filter(|session| session.will_prepare());
        let listed = preparing.count();
        self.shared.check_width(listed)?;
        // Execute needs a participant, even if there are only events.
        let needs_one = !self.work.events.is_empty() && !self.work.has_participants() && listed == 0;
        let wait = self.shared.settings.commit_timeout;
        let sessions = take(&mut self.sessions).into_iter().enumerate();
        let votes = sessions.map(|(index, session)| {
            let (database, id) = (session.plan().database.clone(), session.plan().id.clone());
            let vote = timeout(wait, session.prepare(needs_one && index == 0));
            async move {
                let late = |_| {
                    Vote::Failed(Error::unreachable(
                        &database,
                        format!("no answer within {wait:?}"),
                    ))
                };
                (vote.await.unwrap_or_else(late), database, id)
            }
        });
        let mut errors = Vec::new();
        for (vote, database, id) in join_all(Vec::from_iter(votes)).await {
            if matches!(vote, Vote::Prepared(_) | Vote::MayNotAttest | Vote::Unanswered(_)) {
                self.work.add_branch(&database, id.branch.clone());
                self.prepared.push((database.clone(), id));
            }
            match vote {
                Vote::Prepared(Some(attestation)) => self.attestations.push((database, attestation)),
                Vote::Prepared(None) | Vote::ReadOnly => {}
                Vote::MayNotAttest => self.shared.settings.directory.note_refused_attestation(&database),
                Vote::Reading(session) => self.readers.push(session),
                Vote::Failed(error) | Vote::Unanswered(error) => {
                    self.shared.settings.note(&database, &error);
                    errors.push(error.at_commit());
                }
            }
        }
        weightiest(errors.into_iter()).map_or(Ok(()), Err)
    }

    /// Ends the branches that are still open, once the outcome is known or cannot be learned. A failure changes nothing.
    pub(super) async fn end_open(&mut self, has_committed: bool) {
        let open = self.readers.drain(..).chain(self.sessions.drain(..));
        let wait = if has_committed {
            self.shared.settings.commit_timeout
        } else {
            ROLLBACK_WAIT
        };
        let ends = open.map(|session| {
            timeout(wait, async move {
                if has_committed {
                    let _ = session.commit().await;
                } else {
                    session.roll_back().await;
                }
            })
        });
        join_all(Vec::from_iter(ends)).await;
    }

    /// Rolls prepared branches back. **Only for branches that no commit can name any more.** The agents are asked for those
    /// of called services, and for those that this service cannot reach.
    pub(super) async fn roll_back(mut self) {
        self.end_open(false).await;
        let (settings, id) = (&self.shared.settings, self.shared.id.as_str());
        for (database, own) in &self.prepared {
            self.work.remove_branch(database, &own.branch);
        }
        let own = self.prepared.iter().map(|(database, own)| async move {
            let Ok((_, pool)) = settings.local(database) else {
                return;
            };
            if timeout(ROLLBACK_WAIT, pool.roll_back_prepared(own)).await != Ok(true) {
                let mut left = Work::default();
                left.add_branch(database, own.branch.clone());
                settings.directory.release(id, left.lists()).await;
            }
        });
        let own = join_all(Vec::from_iter(own));
        join(own, settings.directory.release(id, self.work.lists())).await;
    }
}
