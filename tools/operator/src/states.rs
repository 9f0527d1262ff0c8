//! Explains every state in one sentence, for `covenant explain` and the web page.

use covenant_kit::table::{Column, column};

/// Each line is a [`State`].
const STATES: &str = "\
coordinator | SERVING | good | It takes new work.
coordinator | SUSPECT | bad | The end of its log was lost, so it runs nothing new and presumes nothing.
coordinator | DRAINED | warn | An operator drained it: running work ends, and nothing new is run.
coordinator | DISK_FULL | bad | Its disk is full, so it runs nothing new until there is room.
transaction | IN_PROGRESS | busy | It is not decided yet.
transaction | PREPARING | busy | It waits for votes, at most until its deadline.
transaction | DECIDING | busy | All voted yes, and the decision is being written.
transaction | COMMITTING | busy | It is committed, and waits for a participant to acknowledge that.
transaction | COMMITTED | good | It is committed, and that is final.
transaction | ABORTING | busy | The decision to abort is being written.
transaction | ABORTED | plain | It is aborted, and that is final. A new try needs a new id.
transaction | abort decided, not confirmed | warn | It will never commit, but a participant may still hold what it reserved.
transaction | UNKNOWN | warn | It may have been committed or not. Ask again, and never repeat it under another id.
transaction | NOT_FOUND | plain | The coordinator has no record of this id. It never arrived, is still on its way, or is past retention.
transaction | EXPIRED | warn | It is past retention, and may have been committed or not. The ledgers' entries tell.
branch | UNKNOWN | warn | Nothing is known of this branch, or its state was lost.
branch | PREPARING | busy | The participant has not voted yet.
branch | PREPARED | warn | The participant voted yes, and holds what it reserved until it hears the decision.
branch | UNDECIDABLE | bad | The participant voted yes and holds what it reserved, but this coordinator's log does not have the decision. A person must decide it.
branch | COMMITTING | busy | The decision is commit, and the participant has not acknowledged it.
branch | COMMITTED | good | The participant committed it.
branch | ABORTED | plain | It has no effect at this participant.
branch | abort decided, not confirmed | warn | It will never commit, but the participant has not said that it released it.
branch | READ_ONLY | plain | The participant changed nothing and needs no decision.
branch | RESOLVING | hand | A decision by hand is being written.
branch | HEURISTIC_COMMIT | hand | A person committed it by hand, whatever the coordinator decided.
branch | HEURISTIC_ABORT | hand | A person aborted it by hand, whatever the coordinator decided.
branch | FORGOTTEN | hand | It was decided by hand, and an operator has closed the case.
heuristic | COMMIT | hand | A branch was committed by hand.
heuristic | ABORT | hand | A branch was aborted by hand.
heuristic | MIXED | bad | After a decision by hand, some branches are committed and some aborted.
heuristic | HAZARD | bad | A branch's state was lost, and nobody knows which way it went.
saga | RUNNING | busy | It goes forward, and can still turn back.
saga | FORWARD_ONLY | busy | It is past its pivot, and can only go forward.
saga | COMPENSATING | busy | It has turned back, and undoes what was done.
saga | COMPLETED | good | It went forward to its end.
saga | COMPENSATED | plain | It turned back, and has ended.
saga | STUCK | bad | It can go neither forward nor back until a person acts.
step | RUNNING | busy | A try is under way.
step | WAITING | busy | It waits for its next try.
step | ACCEPTED | busy | The service will complete it later.
step | DONE | good | It took effect.
step | FAILED | plain | It surely had no effect, and is not tried again.
step | STUCK | bad | A person must act.
step | SKIPPED | hand | An operator ordered that it counts as not done.
letter | DEAD | bad | The receiver refused it for good, and it waits for an operator.
letter | WAITING | warn | It waits behind an earlier letter with the same subject.
letter | RETRY | busy | An operator ordered another try.
notification | PENDING | busy | It waits for its next attempt.
notification | SENDING | busy | An attempt is under way, or was when the service ended.
notification | SENT | good | The server took it.
notification | HELD | warn | It may have arrived or not, and waits for a person.
notification | FAILED | bad | The server refused it, and it waits for a person.
notification | NO_RECIPIENT | plain | The account has no address for this channel.
notification | OFF | plain | The channel was not configured when the event came.
notification | SENT_BY_HAND | hand | The server took it after a person ordered another attempt.
notification | SETTLED_BY_HAND | hand | A person closed it without another attempt.";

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
