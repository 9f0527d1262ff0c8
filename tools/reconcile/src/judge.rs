//! Judges one effect, branch or hold by the coordinator's answer.
//!
//! The comparisons are valid under load, because each reads in a safe order. COMMIT is durable before any branch has
//! its effect, so the effect is read first, and then the decision. An effect is durable before it is acknowledged, so
//! the acknowledgement is read first, and then the effect.

use std::collections::BTreeMap;

use covenant_client::v1::{BranchState, BranchStatus, Heuristic, Lineage, Outcome};
use covenant_client::{UnixMillis, View, from_timestamp};
use covenant_proto::ledger::v1::{Effect, Movement};

/// The maximum clock skew between ledgers and coordinator, in milliseconds; the same as for callers.
pub(crate) const CLOCKS_MS: u64 = 60_000;

/// How an effect at a ledger compares with the coordinator's record of its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The coordinator committed it.
    Decided,
    /// No commit covers it: somebody committed manually, or the coordinator lost its record.
    NotDecided,
    /// The transaction is not decided yet.
    DecisionUnknown,
    /// The coordinator reports its record as lost, or another log decided it.
    Lost,
    /// Another coordinator's log decided it, and this one aborted the same transaction.
    Contradicted,
    /// Older than what the coordinator retains.
    Expired,
}

/// Judges an effect at this ledger. `known` must be read after the effect; `home` is the coordinator's lineage.
pub(crate) fn effect(effect: &Effect, ledger: &str, home: Option<Lineage>, known: &View) -> Verdict {
    let (outcome, is_same) = (known.outcome(), known.xid.is_some() && known.xid == effect.xid);
    let is_named = known.branches.iter().any(|branch| branch.participant == ledger);
    match outcome {
        // A ledger applies a transaction once (P2), so the effect is the decided one, whichever attempt made it.
        Outcome::Committed if is_named => return Verdict::Decided,
        // An operator committed it over a quarantined record. Its branches are not listed, so only the ledgers can be compared.
        Outcome::Committed if known.branches.is_empty() && known.heuristic() == Heuristic::Commit => {
            return Verdict::Lost;
        }
        // Committed manually before the decision, which may agree.
        Outcome::InProgress => return Verdict::DecisionUnknown,
        _ if is_same => return Verdict::NotDecided,
        _ => {}
    }
    let is_foreign = is_foreign(effect.xid, home);
    if is_foreign && outcome == Outcome::Aborted {
        return Verdict::Contradicted;
    }
    let prepared = effect.prepared_at.as_ref().and_then(from_timestamp);
    let prepared = prepared.unwrap_or_default();
    let is_lost = is_foreign || (outcome == Outcome::Unknown && known.xid.is_none());
    // A lost decision within retention can only be checked against the other ledgers.
    if is_lost && prepared + CLOCKS_MS >= retained(known) {
        Verdict::Lost
    } else if prepared < retained(known) + CLOCKS_MS {
        Verdict::Expired
    } else {
        Verdict::NotDecided
    }
}

/// Whether an attempt belongs to another log than this coordinator's.
pub(crate) fn is_foreign(xid: Option<covenant_client::v1::Xid>, home: Option<Lineage>) -> bool {
    xid.zip(home)
        .is_some_and(|(xid, home)| (xid.lineage_high, xid.lineage_low) != (home.high, home.low))
}

/// Whether the outcome of a transaction that ran after `since` may have expired.
pub(crate) fn may_have_expired(since: UnixMillis, known: &View) -> bool {
    since < retained(known)
}

/// The time since which the coordinator retains all outcomes.
fn retained(known: &View) -> UnixMillis {
    let since = known.retained_since.as_ref();
    since.and_then(from_timestamp).unwrap_or_default()
}

/// What a participant must have of a committed transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Owed {
    /// Its effect.
    Effect,
    /// Nothing: the branch was read-only.
    Nothing,
    /// It is not acknowledged yet.
    NotYet,
}

pub(crate) fn owed(branch: &BranchStatus) -> Owed {
    match branch.state() {
        BranchState::Committed
        | BranchState::HeuristicCommit
        | BranchState::HeuristicAbort
        | BranchState::Forgotten => Owed::Effect,
        BranchState::Unknown if branch.heuristic() == Heuristic::Hazard => Owed::Effect,
        BranchState::ReadOnly => Owed::Nothing,
        _ => Owed::NotYet,
    }
}

/// Whether a hold belongs to a running or committed attempt. `known` must be read after the hold.
pub(crate) fn is_held_for_a_reason(xid: Option<covenant_client::v1::Xid>, known: &View) -> bool {
    // The scan of transactions checks that a committed branch has its effect.
    known.xid == xid && matches!(known.outcome(), Outcome::InProgress | Outcome::Committed)
}

/// Sums the movements on customers' accounts by currency, in minor units. The clearing account takes the other side.
pub(crate) fn net_amounts<'a>(movements: impl IntoIterator<Item = &'a Movement>) -> BTreeMap<String, i128> {
    let mut sums = BTreeMap::new();
    for movement in movements {
        if !is_system(movement) {
            *sums.entry(movement.currency.clone()).or_default() += i128::from(movement.amount);
        }
    }
    sums.retain(|_, sum| *sum != 0);
    sums
}

/// Whether the movement is on one of the ledger's own accounts.
pub(crate) fn is_system(movement: &Movement) -> bool {
    movement.account.starts_with('@')
}

#[cfg(test)]
mod tests {
    use covenant_client::to_timestamp;
    use covenant_client::v1::Xid;

    use super::*;

    const NOW: u64 = 1_796_076_000_000;

    fn attempt(seq: u64) -> Option<Xid> {
        Some(Xid {
            seq,
            ..Xid::default()
        })
    }

    fn known(outcome: Outcome, xid: Option<Xid>) -> View {
        View {
            outcome: outcome.into(),
            xid,
            branches: vec![BranchStatus {
                participant: "a".to_owned(),
                ..BranchStatus::default()
            }],
            retained_since: Some(to_timestamp(NOW)),
            ..View::default()
        }
    }

    fn done(seq: u64, prepared: u64) -> Effect {
        Effect {
            xid: attempt(seq),
            prepared_at: Some(to_timestamp(prepared)),
            ..Effect::default()
        }
    }

    #[test]
    fn an_effect_needs_the_commit_of_its_transaction_and_branch() {
        let late = NOW + CLOCKS_MS;
        for (outcome, xid, ledger, prepared, expected) in [
            (Outcome::Committed, attempt(1), "a", 0, Verdict::Decided),
            (Outcome::Committed, attempt(1), "b", 0, Verdict::NotDecided),
            // The second attempt committed, and the ledger has the first attempt's effect.
            (Outcome::Committed, attempt(2), "a", late, Verdict::Decided),
            (Outcome::Committed, attempt(2), "b", late, Verdict::NotDecided),
            (Outcome::Aborted, attempt(1), "a", 0, Verdict::NotDecided),
            (Outcome::Unknown, attempt(1), "a", 0, Verdict::NotDecided),
            (
                Outcome::InProgress,
                attempt(1),
                "a",
                late,
                Verdict::DecisionUnknown,
            ),
            (Outcome::Unknown, None, "a", late, Verdict::Lost),
            (Outcome::Unknown, None, "a", late - 1, Verdict::Lost),
            (Outcome::NotFound, None, "a", late, Verdict::NotDecided),
            (Outcome::NotFound, None, "a", late - 1, Verdict::Expired),
        ] {
            let home = Some(Lineage::default());
            let verdict = effect(&done(1, prepared), ledger, home, &known(outcome, xid));
            assert_eq!(verdict, expected, "{outcome:?} {xid:?} {ledger} {prepared}");
        }
    }

    #[test]
    fn what_another_log_decided_is_not_called_undecided() {
        let late = NOW + CLOCKS_MS;
        let home = Some(Lineage { high: 1, low: 1 });
        for (outcome, xid, expected) in [
            (Outcome::Committed, attempt(2), Verdict::Decided),
            (Outcome::NotFound, None, Verdict::Lost),
            // This coordinator also ran the id, and the ledger answered that it already has the effect.
            (Outcome::Unknown, attempt(2), Verdict::Lost),
            (Outcome::InProgress, attempt(2), Verdict::DecisionUnknown),
            (Outcome::Aborted, attempt(2), Verdict::Contradicted),
        ] {
            let verdict = effect(&done(1, late), "a", home, &known(outcome, xid));
            assert_eq!(verdict, expected, "{outcome:?}");
        }
    }

    #[test]
    fn an_acknowledged_branch_owes_its_effect_and_one_under_way_does_not_yet() {
        for (state, heuristic, expected) in [
            (BranchState::Committed, Heuristic::None, Owed::Effect),
            (BranchState::HeuristicAbort, Heuristic::Abort, Owed::Effect),
            (BranchState::Forgotten, Heuristic::Abort, Owed::Effect),
            (BranchState::Unknown, Heuristic::Hazard, Owed::Effect),
            (BranchState::Committing, Heuristic::None, Owed::NotYet),
            (BranchState::ReadOnly, Heuristic::None, Owed::Nothing),
        ] {
            let branch = BranchStatus {
                state: state.into(),
                heuristic: heuristic.into(),
                ..BranchStatus::default()
            };
            assert_eq!(owed(&branch), expected, "{state:?}");
        }
    }
}
