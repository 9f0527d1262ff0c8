//! Builds the views of transactions that callers and operators see.

use alloc::vec::Vec;

use super::attempt::{Branch, Transaction};
use super::{Coordinator, State, differs};
use crate::{
    AbortReason, BranchRecord, BranchState, Decision, Heuristic, Lineage, Name, NoReason, Noted, Outcome,
    OutcomeKind, TransactionId, UnixMillis, UnknownCause, Vote, Xid,
};

/// One branch of a [`View`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BranchView {
    /// Whose branch.
    pub participant: Name,
    /// Its state as the coordinator knows it.
    pub state: BranchState,
    /// Why it voted NO.
    pub reason: Option<NoReason>,
    /// How often COMMIT was sent to it in this incarnation.
    pub deliveries: u32,
    /// The lineage that was asked.
    pub lineage: Option<Lineage>,
    /// The branch's heuristic, forgotten or not; never `Mixed`.
    pub heuristic: Option<Heuristic>,
    /// Whether the heuristic differs from the decision; `None` without a heuristic, or while that is not known.
    pub damage: Option<bool>,
    /// Its operation, if that is short and still kept.
    pub operation: Noted<Option<alloc::sync::Arc<[u8]>>>,
}

impl BranchView {
    /// Whether it voted YES and, as seen from here, waits for the decision or has not acknowledged it (section 1).
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        matches!(self.state, BranchState::Prepared | BranchState::Committing)
    }

    /// Whether it was decided by hand, or lost, and that is not forgotten.
    #[must_use]
    pub fn is_by_hand(&self) -> bool {
        self.heuristic.is_some() && self.state != BranchState::Forgotten
    }
}

/// The current state of a transaction, as calls return it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct View {
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// The attempt, if one is known.
    pub xid: Option<Xid>,
    /// What callers are told.
    pub outcome: OutcomeKind,
    /// Why the outcome is UNKNOWN; `None` with every other outcome.
    pub unknown: Option<UnknownCause>,
    /// The transaction's state; `None` if nothing is known of it.
    pub state: Option<State>,
    /// Why it was aborted.
    pub aborted: Option<AbortReason>,
    /// The participants that had not voted at the deadline, sorted. Empty unless the deadline aborted it.
    pub missing_votes: Vec<Name>,
    /// The heuristics of all branches, merged.
    pub heuristic: Option<Heuristic>,
    /// Its branches, sorted by participant.
    pub branches: Vec<BranchView>,
    /// When the caller first used the id.
    pub created: Option<UnixMillis>,
    /// When the coordinator decided.
    pub decided: Option<UnixMillis>,
    /// Outcomes older than this time have expired.
    pub retained_since: UnixMillis,
}

impl View {
    /// The answer about an id of which nothing is retained.
    pub(super) fn closed(id: TransactionId, outcome: OutcomeKind, retained_since: UnixMillis) -> Self {
        Self {
            transaction_id: id,
            xid: None,
            outcome,
            unknown: None,
            state: None,
            aborted: None,
            missing_votes: Vec::new(),
            heuristic: None,
            branches: Vec::new(),
            created: None,
            decided: None,
            retained_since,
        }
    }

    /// The answer UNKNOWN for an id, with its cause.
    #[must_use]
    pub fn unknown(id: TransactionId, cause: UnknownCause, retained_since: UnixMillis) -> Self {
        Self {
            unknown: Some(cause),
            ..Self::closed(id, OutcomeKind::Unknown, retained_since)
        }
    }

    /// How many branches are in doubt as seen from here (section 1): YES voters in PREPARING or DECIDING, or not
    /// resolved in COMMITTING.
    #[must_use]
    pub fn in_doubt(&self) -> usize {
        self.branches.iter().filter(|branch| branch.is_in_doubt()).count()
    }
}

/// Counts of the running transactions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Overview {
    /// Transactions in each state that has any, sorted by state.
    pub states: Vec<(State, usize)>,
    /// Branches in doubt, as seen from here.
    pub in_doubt: usize,
    /// The oldest decision time among the branches in doubt; `created` stands in where there is no decision.
    pub oldest_in_doubt: Option<UnixMillis>,
}

impl Coordinator {
    /// The operation of a branch that voted or was aborted, while its transaction runs. `None` for one of more than 512
    /// bytes, and after a restart unless its COMMIT has it.
    #[must_use]
    pub fn operation(&self, xid: Xid, participant: &Name) -> Option<alloc::sync::Arc<[u8]>> {
        let mut branches = self.transactions.get(&xid)?.branches.iter();
        branches
            .find(|one| one.participant == *participant)?
            .shown
            .0
            .clone()
    }

    /// Counts the running transactions, in one pass.
    #[must_use]
    pub fn overview(&self) -> Overview {
        let mut states = alloc::collections::BTreeMap::new();
        let mut overview = Overview::default();
        for (xid, transaction) in self.transactions.iter() {
            *states.entry(transaction.state).or_default() += 1;
            let in_doubt = |branch: &&Branch| self.is_in_doubt(xid, branch, transaction.state);
            let in_doubt = transaction.branches.iter().filter(in_doubt).count();
            if in_doubt > 0 {
                let since = transaction.since();
                overview.in_doubt += in_doubt;
                overview.oldest_in_doubt =
                    Some(overview.oldest_in_doubt.map_or(since, |oldest| oldest.min(since)));
            }
        }
        overview.states = states.into_iter().collect();
        overview
    }

    /// Whether a view shows this branch as in doubt ([`BranchView::is_in_doubt`]).
    pub(super) fn is_in_doubt(&self, xid: Xid, branch: &Branch, state: State) -> bool {
        matches!(
            ordinary(branch, state),
            BranchState::Prepared | BranchState::Committing
        ) && self.durable.heuristic_entry(xid, &branch.participant).is_none()
    }

    /// The view of what is known under this id, if it is running or decided and not archived.
    #[must_use]
    pub fn find_view(&self, id: &TransactionId) -> Option<View> {
        self.attempt_of(id).map(|xid| self.view(xid))
    }

    /// The running transactions after this attempt, or all of them, in xid order.
    pub fn running_after(&self, after: Option<Xid>) -> impl Iterator<Item = View> + '_ {
        use core::ops::Bound;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.transactions.range(from);
        range.map(|(xid, transaction)| self.view_of(xid, transaction))
    }

    /// The caller's id of an attempt that is running or not archived.
    #[must_use]
    pub fn transaction_id(&self, xid: Xid) -> Option<&TransactionId> {
        let running = self
            .transactions
            .get(&xid)
            .map(|transaction| &transaction.transaction_id);
        running.or_else(|| {
            self.durable
                .open
                .get(&xid)
                .map(|open| &open.outcome.transaction_id)
        })
    }

    /// Whether an attempt is PREPARING to COMMITTING.
    #[must_use]
    pub fn is_running(&self, xid: Xid) -> bool {
        self.transactions.contains_key(&xid)
    }

    pub(super) fn view(&self, xid: Xid) -> View {
        let view = self.view_of_attempt(xid);
        view.unwrap_or_else(|| panic!("no view of {xid}: it is neither running nor open"))
    }

    /// The view of an attempt that is running, or decided and not archived.
    #[must_use]
    pub fn view_of_attempt(&self, xid: Xid) -> Option<View> {
        if let Some(transaction) = self.transactions.get(&xid) {
            return Some(self.view_of(xid, transaction));
        }
        let open = self.durable.open.get(&xid)?;
        Some(self.view_of_outcome(&open.outcome))
    }

    pub(super) fn view_of(&self, xid: Xid, transaction: &Transaction) -> View {
        let decided = match transaction.state {
            State::Committing | State::Committed | State::Aborted => Some(transaction.decided),
            State::Preparing | State::Deciding | State::Aborting => None,
        };
        let open = self.durable.open.get(&xid).map(|open| &open.outcome);
        let branch = |branch: &Branch| {
            let forgotten = open.and_then(|outcome| forgotten(outcome, &branch.participant));
            self.branch_view(xid, branch, transaction.state, forgotten)
        };
        let outcome = outcome_kind(transaction.state, transaction.aborted.as_ref());
        let votes = transaction.branches.iter();
        let votes = votes.map(|branch| (&branch.participant, branch.vote.as_ref()));
        let aborted = decided.and(transaction.aborted.clone());
        View {
            transaction_id: transaction.transaction_id.clone(),
            xid: Some(xid),
            outcome,
            unknown: unknown_cause(outcome),
            state: Some(transaction.state),
            missing_votes: missing_votes(aborted.as_ref(), votes),
            aborted,
            heuristic: self
                .durable
                .heuristic(xid, open.and_then(|outcome| outcome.heuristic)),
            branches: transaction.branches.iter().map(branch).collect(),
            created: Some(transaction.created),
            decided,
            retained_since: self.durable.retained_since,
        }
    }

    /// The view of a decided transaction that is no longer running.
    #[must_use]
    pub fn view_of_outcome(&self, outcome: &Outcome) -> View {
        let state = if outcome.aborted.is_some() {
            State::Aborted
        } else {
            State::Committed
        };
        let branch = |record: &BranchRecord| {
            let branch = Branch {
                participant: record.participant.clone(),
                operation: None,
                shown: record.operation.clone(),
                lineage: record.lineage,
                vote: record.vote.clone(),
                resolved: true,
                deliveries: 0,
                prepares: 0,
                times: Noted::default(),
            };
            self.branch_view(outcome.xid, &branch, state, record.forgotten)
        };
        let told = outcome_kind(state, outcome.aborted.as_ref());
        let votes = outcome.branches.iter();
        let votes = votes.map(|branch| (&branch.participant, branch.vote.as_ref()));
        View {
            transaction_id: outcome.transaction_id.clone(),
            xid: Some(outcome.xid),
            outcome: told,
            unknown: unknown_cause(told),
            state: Some(state),
            missing_votes: missing_votes(outcome.aborted.as_ref(), votes),
            aborted: outcome.aborted.clone(),
            heuristic: self.durable.heuristic(outcome.xid, outcome.heuristic),
            branches: outcome.branches.iter().map(branch).collect(),
            created: Some(outcome.created),
            decided: Some(outcome.decided),
            retained_since: self.durable.retained_since,
        }
    }

    /// The view of an id with quarantined records, once an operator has decided every attempt that they show (R3).
    #[must_use]
    pub fn resolved_view(&self, id: &TransactionId) -> Option<View> {
        let mut found = None;
        for xid in self.quarantine.attempts_of(id) {
            let decision = self.durable.resolved.get(&xid?)?.decision;
            // An id commits at most once, whatever became of its other attempts.
            if found.is_none() || decision == Decision::Commit {
                found = Some((xid, decision));
            }
        }
        let (xid, decision) = found?;
        let (outcome, state, aborted, heuristic) = match decision {
            Decision::Commit => (OutcomeKind::Committed, State::Committed, None, Heuristic::Commit),
            Decision::Abort => {
                let reason = Some(AbortReason::Operator);
                (OutcomeKind::Aborted, State::Aborted, reason, Heuristic::Abort)
            }
        };
        Some(View {
            xid,
            state: Some(state),
            aborted,
            heuristic: Some(heuristic),
            ..View::closed(id.clone(), outcome, self.durable.retained_since)
        })
    }

    /// `forgotten` is the branch's forgotten heuristic, if any.
    fn branch_view(
        &self,
        xid: Xid,
        branch: &Branch,
        state: State,
        forgotten: Option<Heuristic>,
    ) -> BranchView {
        let entry = self.durable.heuristic_entry(xid, &branch.participant);
        let (branch_state, heuristic, damage) = match (entry, forgotten) {
            (Some(entry), _) => (heuristic_branch_state(entry.what), Some(entry.what), entry.damage),
            // A branch that ended by hand must not look as if the decision ended it.
            (None, Some(what)) => {
                let damage = decision(state).map(|decision| differs(what, decision));
                (BranchState::Forgotten, Some(what), damage)
            }
            (None, None) => (ordinary(branch, state), None, None),
        };
        BranchView {
            operation: branch.shown.clone(),
            participant: branch.participant.clone(),
            state: branch_state,
            reason: no_reason(branch.vote.as_ref()),
            deliveries: branch.deliveries,
            lineage: branch.lineage,
            heuristic,
            damage,
        }
    }
}

/// The state of a branch that was decided by hand, or whose state was lost.
fn heuristic_branch_state(what: Heuristic) -> BranchState {
    match what {
        Heuristic::Commit => BranchState::HeuristicCommit,
        Heuristic::Abort => BranchState::HeuristicAbort,
        Heuristic::Hazard | Heuristic::Mixed => BranchState::Unknown,
    }
}

/// The state of a branch without a heuristic.
fn ordinary(branch: &Branch, state: State) -> BranchState {
    match (&branch.vote, state) {
        // Nobody tells the coordinator how a resource's branch has ended, so it shows the decision (X2).
        (_, State::Preparing | State::Deciding) if branch.is_of_resource() => BranchState::Prepared,
        (_, State::Committing | State::Committed) if branch.is_of_resource() => BranchState::Committed,
        (_, State::Aborting | State::Aborted) if branch.is_of_resource() => BranchState::Aborted,
        (Some(Vote::ReadOnly), _) => BranchState::ReadOnly,
        (Some(Vote::No(_)), _) | (_, State::Aborting | State::Aborted) => BranchState::Aborted,
        (None, State::Preparing | State::Deciding | State::Committing | State::Committed) => {
            BranchState::Preparing
        }
        (Some(Vote::Yes), State::Committed) => BranchState::Committed,
        (Some(Vote::Yes), State::Preparing | State::Deciding) => BranchState::Prepared,
        (Some(Vote::Yes), State::Committing) if branch.resolved => BranchState::Committed,
        (Some(Vote::Yes), State::Committing) => BranchState::Committing,
    }
}

/// The durable decision of a transaction in this state.
fn decision(state: State) -> Option<Decision> {
    match state {
        State::Committing | State::Committed => Some(Decision::Commit),
        State::Aborted => Some(Decision::Abort),
        State::Preparing | State::Deciding | State::Aborting => None,
    }
}

/// The forgotten heuristic of this participant's branch.
fn forgotten(outcome: &Outcome, participant: &Name) -> Option<Heuristic> {
    let at = outcome
        .branches
        .binary_search_by(|branch| branch.participant.cmp(participant))
        .ok()?;
    outcome.branches.get(at)?.forgotten
}

/// The participants that did not vote, if the deadline aborted the transaction.
fn missing_votes<'a>(
    aborted: Option<&AbortReason>,
    votes: impl Iterator<Item = (&'a Name, Option<&'a Vote>)>,
) -> Vec<Name> {
    if aborted != Some(&AbortReason::Deadline) {
        return Vec::new();
    }
    let missing = votes.filter(|(_, vote)| vote.is_none());
    missing.map(|(name, _)| name.clone()).collect()
}

/// A known attempt is UNKNOWN only if another attempt took effect (C8).
fn unknown_cause(outcome: OutcomeKind) -> Option<UnknownCause> {
    (outcome == OutcomeKind::Unknown).then_some(UnknownCause::OtherAttempt)
}

fn no_reason(vote: Option<&Vote>) -> Option<NoReason> {
    match vote {
        Some(Vote::No(reason)) => Some(reason.clone()),
        Some(Vote::Yes | Vote::ReadOnly) | None => None,
    }
}

fn outcome_kind(state: State, aborted: Option<&AbortReason>) -> OutcomeKind {
    match state {
        State::Preparing | State::Deciding | State::Aborting => OutcomeKind::InProgress,
        State::Committing | State::Committed => OutcomeKind::Committed,
        State::Aborted if aborted.is_some_and(AbortReason::is_duplicate) => OutcomeKind::Unknown, // C8
        State::Aborted => OutcomeKind::Aborted,
    }
}
