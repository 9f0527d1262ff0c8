//! Explains every state in one sentence, for `covenant explain` and the web page.

use covenant_kit::table::{Column, column};

/// Each line is a [`State`].
const STATES: &str = "\
coordinator | SERVING | good | It accepts new transactions.
coordinator | SUSPECT | bad | The end of its log was lost, so it runs no new transactions and does not presume that unknown ones aborted.
coordinator | DRAINED | warn | An operator drained it, or its data directory is gone: running transactions finish, and new ones are refused.
coordinator | DISK_FULL | bad | Its disk is full, so it refuses new transactions until there is free space.
transaction | IN_PROGRESS | busy | It is not decided yet.
transaction | PREPARING | busy | It waits for votes, at most until its deadline.
transaction | DECIDING | busy | All participants voted yes, and the decision is being written to disk.
transaction | COMMITTING | busy | It is committed, and waits for a participant to acknowledge that.
transaction | COMMITTED | good | It is committed, and that is final.
transaction | ABORTING | busy | The decision to abort is being written to disk.
transaction | ABORTED | plain | It is aborted, and that is final. To try again, use a new id.
transaction | abort decided, not confirmed | warn | It will never commit, but a participant may still hold what it reserved.
transaction | UNKNOWN | warn | It may or may not have committed. Ask again, and never repeat it under another id. If it wrote to only one database, only that database can tell.
transaction | NOT_FOUND | plain | The coordinator has no record of this id. The transaction never arrived, is still on its way, or is older than the retention period. One with its own SQL arrives only at its commit.
transaction | EXPIRED | warn | It is older than the retention period, so its outcome is no longer kept. Look for its id in the ledgers' entries.
branch | UNKNOWN | warn | Nothing is known of this branch, or its state was lost.
branch | PREPARING | busy | The participant has not voted yet.
branch | PREPARED | warn | The participant voted yes, and holds what it reserved until it hears the decision.
branch | UNDECIDABLE | bad | The participant voted yes and holds what it reserved, but this coordinator's log does not have the decision. An operator must decide it.
branch | COMMITTING | busy | The decision is commit, and the participant has not acknowledged it.
branch | COMMITTED | good | The participant committed it.
branch | ABORTED | plain | It has no effect at this participant.
branch | abort decided, not confirmed | warn | It will never commit, but the participant has not confirmed that it released its holds.
branch | READ_ONLY | plain | The participant changed nothing and needs no decision.
branch | RESOLVING | hand | A manual decision is being written to disk.
branch | HEURISTIC_COMMIT | hand | An operator committed it manually, without waiting for the coordinator's decision.
branch | HEURISTIC_ABORT | hand | An operator aborted it manually, without waiting for the coordinator's decision.
branch | FORGOTTEN | hand | It was decided manually, and an operator has since closed that heuristic.
loss | LOST | bad | It committed, and a database lacks its part.
loss | UNKNOWN | warn | Commits may be missing, and the log cannot say which. Check your own tables.
loss | HALF_DONE | bad | Its decision is lost. It committed in one database, and is still prepared in another.
loss | UNDECIDED | bad | Its decision is lost, and no database shows that it committed.
database branch | PREPARED | warn | It holds its locks until the application commits, or until the agent sweeps it after its deadline. It needs no operator.
database branch | UNDECIDED | bad | It is prepared, and the coordinator cannot say what was decided. It holds its locks until an operator decides it.
database branch | UNEXPLAINED | bad | It is committed, but the coordinator has no decision for it: the decision was lost, or an operator committed it.
database branch | STUCK | bad | The agent, or for an XA resource the application, cannot ask about it or cannot finish it, and keeps trying.
database branch | MISMATCH | bad | Somebody committed it manually, although it had to be rolled back. Its changes are in the database.
database branch | LOST | bad | Its transaction committed, but the branch is gone without a proof, so its changes are probably not in the database.
database branch | FOREIGN | plain | It belongs to another coordinator or another program, and Covenant never touches it.
heuristic | COMMIT | hand | A branch was committed manually.
heuristic | ABORT | hand | A branch was aborted manually.
heuristic | MIXED | bad | After a manual decision, some branches are committed and some aborted.
heuristic | HAZARD | bad | A branch's state was lost, and nobody knows whether it committed or aborted.
saga | RUNNING | busy | It is running its steps, and can still be compensated.
saga | FORWARD_ONLY | busy | It is past its pivot step, so it can no longer be compensated and must run to its end.
saga | COMPENSATING | busy | It is compensating the steps that were done.
saga | COMPLETED | good | It ran to its end.
saga | COMPENSATED | plain | It did not complete, and its compensation has finished.
saga | STUCK | bad | It can neither continue nor compensate until an operator acts.
step | RUNNING | busy | An attempt is in progress.
step | WAITING | busy | It waits for its next attempt.
step | ACCEPTED | busy | The service will complete it later.
step | DONE | good | It took effect.
step | FAILED | plain | It definitely had no effect, and is not tried again.
step | STUCK | bad | An operator must act.
step | SKIPPED | hand | An operator skipped it, so it counts as not done.
letter | DEAD | bad | The receiver refused it permanently, and it waits for an operator.
letter | WAITING | warn | It waits behind an earlier dead letter with the same subject.
letter | RETRY | busy | An operator asked for another attempt.
notification | PENDING | busy | It waits for its next attempt.
notification | SENDING | busy | An attempt is in progress, or was in progress when the service stopped.
notification | SENT | good | The server accepted it.
notification | HELD | warn | It may or may not have arrived, and it waits for an operator.
notification | FAILED | bad | The server refused it, and it waits for an operator.
notification | NO_RECIPIENT | plain | The account has no address for this channel.
notification | OFF | plain | The channel was not configured when the event arrived.
notification | SENT_BY_HAND | hand | The server accepted it after an operator asked for another attempt.
notification | SETTLED_BY_HAND | hand | An operator closed it without another attempt.";

/// The columns of [`State`].
pub const COLUMNS: &[Column] = &[
    column("OF", "of"),
    column("STATE", "state"),
    column("MEANING", "meaning"),
];

/// A state and its meaning.
#[derive(Clone, Copy, serde::Serialize)]
pub struct State {
    /// The kind of thing that has this state, such as `branch`.
    pub of: &'static str,
    /// The word that lists show.
    pub state: &'static str,
    /// How to colour it: good, plain, busy, warn, bad, or hand for an operator's decision.
    #[serde(skip)]
    pub tone: &'static str,
    /// The explanation.
    pub meaning: &'static str,
}

/// Every state.
pub fn all() -> &'static [State] {
    static ALL: std::sync::OnceLock<Vec<State>> = std::sync::OnceLock::new();
    let read = |line: &'static str| {
        let [of, state, tone, meaning] = Vec::from_iter(line.split(" | ")).try_into().expect("four fields");
        State {
            of,
            state,
            tone,
            meaning,
        }
    };
    ALL.get_or_init(|| STATES.lines().map(read).collect())
}

/// The tone and the meaning of a state.
pub fn explain(of: &str, state: &str) -> (&'static str, &'static str) {
    let found = all().iter().find(|one| one.of == of && one.state == state);
    found.map_or(("warn", "This version does not know that state."), |one| {
        (one.tone, one.meaning)
    })
}
