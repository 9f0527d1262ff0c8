//! Commits a transaction, and decides what the coordinator's answer means.

use std::sync::Arc;
use std::time::Duration;

use covenant_client::{Branch, Outcome, View, Wait};
use covenant_proto::v1::{BranchState, Heuristic};
use covenant_rules::Lineage;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::ending::Ending;
use super::state::Shared;
use crate::Error;
use crate::error::{DEADLOCK, OTHER_LOG};
use crate::protocol::directory::{BRIEF_WAIT, join};
use crate::protocol::work::{attach_attestations, attach_early, attach_key, attach_tree};
use crate::session::Session;
use crate::testing::TestMode;

/// The coordinator's default time for votes.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a database is asked about a commit that it has not answered.
const INQUIRY_WAIT: Duration = Duration::from_secs(5);

/// This run is rolled back, but an earlier one with its key is half done.
const KEY_LOST: &str = "KEY_LOST";

/// A transaction that has committed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Committed<T = ()> {
    /// What the block of `run` returned.
    pub value: T,
    /// The transaction's id.
    pub transaction_id: String,
    /// The databases and other participants that have not confirmed the commit yet; usually none. They will commit, but a
    /// read there may not see the effects yet.
    pub not_visible: Vec<String>,
}

impl Committed {
    fn new(transaction_id: &str, not_visible: Vec<String>) -> Self {
        Self {
            value: (),
            transaction_id: transaction_id.to_owned(),
            not_visible,
        }
    }

    pub(crate) fn with<T>(self, value: T) -> Committed<T> {
        Committed {
            value,
            transaction_id: self.transaction_id,
            not_visible: self.not_visible,
        }
    }
}

type Reply = oneshot::Sender<Result<Committed, Error>>;

/// Commits in a task of its own, so that a caller who drops this future cannot stop it half way.
pub(super) async fn commit(shared: &Arc<Shared>) -> Result<Committed, Error> {
    let ending = Ending::take(shared).await?;
    let (reply, replied) = oneshot::channel();
    tokio::spawn(async move {
        let result = finish(ending, &reply).await;
        let _ = reply.send(result);
    });
    let stopped = |_| Err(unknown(shared.id.as_str(), "the runtime stopped the commit"));
    replied.await.unwrap_or_else(stopped)
}

/// Commits by the cheapest way that is atomic. It sends no Execute if `reply` is closed by then.
async fn finish(mut ending: Ending, reply: &Reply) -> Result<Committed, Error> {
    let shared = ending.shared.clone();
    let (id, settings) = (shared.id.as_str(), &shared.settings);
    if let Some(test_mode) = &settings.test_mode {
        return commit_in_turn(ending, test_mode).await;
    }
    if !ending.has_called && !ending.work.has_participants() && ending.work.events.is_empty() {
        ending.sessions.retain(|session| session.is_used());
        let alone = match ending.sessions.len() {
            0 => return Ok(Committed::new(id, Vec::new())),
            1 => Ok(ending.sessions.pop()),
            _ => ending.take_only_writer().await,
        };
        if let Some(alone) = alone.transpose() {
            let result = match alone {
                Ok(session) => {
                    let database = session.plan().database.clone();
                    let result = commit_alone(&shared, session).await;
                    result.inspect_err(|error| settings.note(&database, error))
                }
                Err(error) => Err(shared.explain(error).await),
            };
            ending.end_open(result.is_ok()).await;
            return result.map(|()| Committed::new(id, Vec::new()));
        }
    }
    let error = match request(&mut ending).await {
        Ok(None) => {
            ending.end_open(true).await;
            shared.abandon().await;
            return Ok(Committed::new(id, Vec::new()));
        }
        Ok(Some(_)) if reply.is_closed() => Error::aborted("ROLLED_BACK", "its commit was dropped"),
        Ok(Some(request)) => match execute(&mut ending, &request).await {
            Err(error @ Error::Aborted { .. }) => error,
            other => {
                ending.end_open(other.is_ok()).await;
                return other;
            }
        },
        Err(error) => error,
    };
    let is_executed = ending.is_executed;
    Box::pin(ending.roll_back()).await;
    if !is_executed {
        shared.abandon().await;
    }
    Err(match error {
        // Somebody else has finished a branch, and may have committed it.
        Error::Aborted { code, message } if code == "BRANCH_NOT_PREPARED" => {
            heuristic(id, &format!("it is ABORTED with {code}: {message}"))
        }
        Error::Aborted { code, message } if code == KEY_LOST => Error::Heuristic {
            transaction_id: id.to_owned(),
            message: format!("{KEY_LOST}: {message}"),
            reason: KEY_LOST,
        },
        Error::Aborted { code, message } if code == "KEY_UNCONFIRMED" => Error::Unknown {
            transaction_id: None,
            message: format!("{code}: {message}"),
            reason: "KEY_IN_USE",
        },
        Error::Aborted { code, message } if code == DEADLOCK => {
            settings.directory.deadlock(id).await.unwrap_or(Error::Deadlock {
                description: message,
                length: None,
            })
        }
        error => shared.explain(error).await,
    })
}

/// Commits the only branch that has written, in one phase. If the answer is lost, it asks the database what happened.
async fn commit_alone(shared: &Shared, session: Box<dyn Session>) -> Result<(), Error> {
    let (database, ticket) = (session.plan().database.clone(), session.ticket());
    let error = match timeout(shared.settings.commit_timeout, session.commit()).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => shared.explain(error.at_commit()).await,
        Err(late) => Error::unanswered_commit(&database, shared.id.as_str(), late),
    };
    let (Error::Unknown { .. }, Some(ticket), Ok((_, pool))) =
        (&error, ticket, shared.settings.local(&database))
    else {
        return Err(error);
    };
    match timeout(INQUIRY_WAIT, pool.has_committed(&ticket)).await {
        Ok(Some(true)) => Ok(()),
        Ok(Some(false)) => Err(Error::unreachable(
            &database,
            "it broke during the commit, which was rolled back",
        )),
        Ok(None) | Err(_) => Err(error),
    }
}

/// Commits one database after the other, as only test mode may.
async fn commit_in_turn(mut ending: Ending, test_mode: &TestMode) -> Result<Committed, Error> {
    let (shared, mut committed) = (ending.shared.clone(), None::<String>);
    ending.sessions.retain(|session| session.is_used());
    while let Some(session) = ending.sessions.pop() {
        let database = session.plan().database.to_string();
        if let Err(error) = commit_alone(&shared, session).await {
            ending.end_open(false).await;
            return Err(committed.map_or(error.clone(), |database| Error::NotAtomic {
                database,
                message: format!("test mode commits one database after the other, and then {error}"),
                reason: "DATABASE_ERROR",
            }));
        }
        committed = Some(database);
    }
    test_mode.record(ending.work.participants()?, ending.work.events);
    if let Some(mut key) = ending.test_key {
        *key = Some(shared.id.as_str().to_owned());
    }
    Ok(Committed::new(shared.id.as_str(), Vec::new()))
}

/// Prepares the branches. Returns the request for Execute, unless there is nothing to commit.
async fn request(ending: &mut Ending) -> Result<Option<covenant_client::Transaction>, Error> {
    ending.prepare().await?;
    let mut parts = ending.work.participants()?;
    if parts.is_empty() {
        let message = "the transaction has events and nothing else; use a database or add an operation in it";
        let is_empty = ending.work.events.is_empty();
        return is_empty
            .then_some(None)
            .ok_or_else(|| Error::Misuse(message.to_owned()));
    }
    let tree = ending.node.has_children().then(|| ending.node.fitted()).flatten();
    let shared = &ending.shared;
    match (shared.state().key.take(), &tree) {
        (Some((database, key)), tree) => attach_key(&mut parts, &database, &key, tree.as_ref()),
        (None, Some(tree)) => attach_tree(&mut parts, tree),
        (None, None) => {}
    }
    attach_early(&mut parts);
    attach_attestations(&mut parts, &ending.attestations);
    // The votes end before the wait does, so that a missing agent gives an abort and not an unknown outcome.
    let votes = (shared.settings.commit_timeout / 2).max(Duration::from_millis(1));
    let branches = parts
        .into_iter()
        .map(|part| Branch::new(part.participant, part.operation));
    let branches = branches.collect();
    Ok(Some(covenant_client::Transaction {
        id: shared.id.as_str().to_owned(),
        created: shared.stamped().await?.created,
        branches,
        timeout: (votes < VOTE_TIMEOUT).then_some(votes),
        wait: Wait::Completed,
        trace: ending.trace.take(),
    }))
}

/// Asks the coordinator to commit. It returns [`Error::Aborted`] only if no commit can name the branches any more.
async fn execute(ending: &mut Ending, request: &covenant_client::Transaction) -> Result<Committed, Error> {
    let (shared, settings) = (&ending.shared, &ending.shared.settings);
    let client = &settings.directory.client;
    let outcome = client.execute_with_events(request, &ending.work.events, settings.commit_timeout);
    let result = match outcome.await {
        Ok(outcome) => {
            ending.is_executed = true;
            let log = shared.stamp.get().filter(|_| ending.work.has_branches());
            judge(&request.id, log.map(|stamp| stamp.log), &outcome)
        }
        Err(covenant_client::Error::Refused(refusal)) => {
            if [OTHER_LOG, "NOT_RUN"].contains(&refusal.reason.as_str()) {
                settings.directory.forget();
            }
            Err(Error::aborted(&refusal.reason, refusal.message))
        }
        Err(never_sent) => Err(Error::aborted("COORDINATOR_UNREACHABLE", never_sent.to_string())),
    };
    if matches!(result, Err(Error::Unknown { .. })) {
        let participants = request.branches.iter().map(|part| part.participant.clone());
        shared.state().sent = participants.collect();
    }
    result
}

/// The result of a commit whose answer was lost, once a later run has found its key used: it has committed. The
/// coordinator is asked only where it is not visible yet, and whether a branch was decided manually.
pub(super) async fn confirm(shared: &Shared) -> Result<Committed, Error> {
    let (id, mut sent) = (shared.id.as_str(), shared.state().sent.clone());
    if !sent.is_empty()
        && let Ok(outcome) = shared.settings.directory.client.get(id, None, BRIEF_WAIT).await
    {
        match judge(id, shared.stamp.get().map(|stamp| stamp.log), &outcome) {
            Err(Error::Unknown { .. }) => {}
            Err(Error::Aborted { .. }) => {
                return Err(heuristic(
                    id,
                    "it is ABORTED, but the branch with its key has committed",
                ));
            }
            known => sent = known?.not_visible,
        }
    }
    // The key has been read there, although the agent may not have read the proof yet.
    sent.retain(|name| Some(name) != shared.settings.keys_in.as_ref());
    Ok(Committed::new(id, sent))
}

/// For a commit whose answer was lost, once a later run has found its key free. That usually means that it aborted, but
/// the database may also have lost it. So this gives UNKNOWN, unless nothing was sent or the coordinator says ABORTED.
pub(super) async fn remaining_doubt(shared: &Shared) -> Option<Error> {
    let (id, client) = (shared.id.as_str(), &shared.settings.directory.client);
    let stamp = shared.stamp.get().filter(|_| !shared.state().sent.is_empty())?;
    let is_aborted = |outcome| matches!(judge(id, Some(stamp.log), &outcome), Err(Error::Aborted { .. }));
    let why = "a later run found the key free and failed, but the key's database may have lost this commit";
    (!client.get(id, None, BRIEF_WAIT).await.is_ok_and(is_aborted)).then(|| unknown(id, why))
}

/// What an outcome means. If the transaction has branches, only the `log` that they name can decide it.
fn judge(id: &str, log: Option<Lineage>, outcome: &Outcome) -> Result<Committed, Error> {
    let is_manual = |heuristic| ![Heuristic::None as i32, Heuristic::Unspecified as i32].contains(&heuristic);
    if let Some(view) = outcome.view().filter(|view| is_manual(view.heuristic)) {
        let manual = view.branches.iter().filter(|branch| is_manual(branch.heuristic));
        let manual =
            manual.map(|branch| format!("{} has {}", branch.participant, branch.heuristic().as_str_name()));
        let manual = Vec::from_iter(manual).join(", ");
        let what = format!("it is {}, and {manual}", outcome.word());
        return Err(heuristic(id, &what));
    }
    let is_ours = |view: &View| {
        let decider = view
            .xid
            .map(|xid| Lineage(join(xid.lineage_high, xid.lineage_low)));
        log.is_none() || decider == log
    };
    match outcome {
        Outcome::Committed(view) if is_ours(view) => {
            let is_done = |state| matches!(state, BranchState::Committed | BranchState::ReadOnly);
            let waiting = view.branches.iter().filter(|branch| !is_done(branch.state()));
            Ok(Committed::new(
                id,
                waiting.map(|branch| branch.participant.clone()).collect(),
            ))
        }
        Outcome::Aborted(view) if is_ours(view) => {
            let reason = view.reason.clone().unwrap_or_default();
            let said = [reason.participant, reason.detail]
                .into_iter()
                .filter(|text| !text.is_empty());
            let said = Vec::from_iter(said.chain([format!("see `covenant tx show {id}`")]));
            Err(Error::aborted(&reason.code, said.join(": ")))
        }
        Outcome::Committed(_) | Outcome::Aborted(_) => Err(unknown(
            id,
            "the answer is from another log than the one that its branches name",
        )),
        Outcome::Unknown(why) => Err(unknown(id, &why.to_string())),
        Outcome::InProgress(_) | Outcome::NotFound(_) | Outcome::Expired(_) => {
            Err(unknown(id, &format!("the coordinator says {}", outcome.word())))
        }
    }
}

fn heuristic(id: &str, what: &str) -> Error {
    Error::Heuristic {
        transaction_id: id.to_owned(),
        message: format!("a branch was decided manually or lost ({what}), as `covenant tx show {id}` shows"),
        reason: "HEURISTIC",
    }
}

fn unknown(id: &str, why: &str) -> Error {
    Error::Unknown {
        transaction_id: Some(id.to_owned()),
        message: format!("{why}. `covenant tx get {id}` tells the outcome, once it is decided"),
        reason: "UNKNOWN",
    }
}

#[cfg(test)]
mod tests {
    use covenant_proto::v1::{BranchStatus, Xid};

    use super::*;

    const LOG: Option<Lineage> = Some(Lineage(7));

    fn view(log: u64, stock: BranchState, heuristic: Heuristic) -> Box<View> {
        let branch = |participant: &str, state: BranchState, heuristic: Heuristic| BranchStatus {
            participant: participant.into(),
            state: state.into(),
            heuristic: heuristic.into(),
            ..BranchStatus::default()
        };
        Box::new(View {
            xid: Some(Xid {
                lineage_low: log,
                ..Xid::default()
            }),
            heuristic: heuristic.into(),
            branches: vec![
                branch("orders", BranchState::Committed, Heuristic::None),
                branch("stock", stock, heuristic),
            ],
            ..View::default()
        })
    }

    #[test]
    fn a_commit_names_the_databases_that_have_not_acknowledged() {
        for (state, expected) in [
            (BranchState::Committed, vec![]),
            (BranchState::Committing, vec!["stock"]),
        ] {
            let outcome = Outcome::Committed(view(7, state, Heuristic::None));
            assert_eq!(judge("T", LOG, &outcome).unwrap().not_visible, expected);
        }
    }

    #[test]
    fn a_heuristic_is_neither_success_nor_abort() {
        for outcome in [Outcome::Committed, Outcome::Aborted] {
            let outcome = outcome(view(7, BranchState::Unknown, Heuristic::Hazard));
            let error = judge("T", LOG, &outcome).unwrap_err();
            assert!(matches!(error, Error::Heuristic { .. }) && !error.had_no_effect());
            assert!(
                error.to_string().contains("stock has HEURISTIC_HAZARD"),
                "{error}"
            );
        }
    }

    #[test]
    fn only_an_abort_by_the_named_log_allows_a_rollback() {
        let of = |log| view(log, BranchState::Aborted, Heuristic::None);
        assert!(matches!(
            judge("T", LOG, &Outcome::Aborted(of(7))),
            Err(Error::Aborted { .. })
        ));
        for outcome in [
            Outcome::Aborted(of(8)),
            Outcome::Committed(of(8)),
            Outcome::InProgress(of(7)),
            Outcome::NotFound(of(7)),
            Outcome::Expired(of(7)),
        ] {
            let error = judge("T", LOG, &outcome).unwrap_err();
            assert!(matches!(error, Error::Unknown { .. }) && !error.had_no_effect());
        }
    }
}
