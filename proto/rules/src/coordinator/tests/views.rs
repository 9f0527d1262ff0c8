//! Tests the details in views: missing votes, the cause of UNKNOWN, and heuristics.

use super::*;

/// The transaction as it stands, running, open or archived.
fn view(bench: &Bench) -> View {
    let archived = bench.archive.by_id(&tid("T1"));
    let archived = || archived.map(|outcome| bench.machine.view_of_outcome(&outcome));
    bench.machine.find_view(&tid("T1")).or_else(archived).unwrap()
}

/// State, heuristic and damage of each branch.
fn branches(bench: &Bench) -> Vec<(BranchState, Option<Heuristic>, Option<bool>)> {
    let branches = view(bench).branches.into_iter();
    branches
        .map(|branch| (branch.state, branch.heuristic, branch.damage))
        .collect()
}

const COMMITTED: (BranchState, Option<Heuristic>, Option<bool>) = (BranchState::Committed, None, None);

#[test]
fn a_deadline_names_who_had_not_voted_also_after_a_restart() {
    let mut bench = preparing().after("b: YES 1/1; wait 5000");
    assert_eq!(view(&bench).missing_votes, [], "ABORT is not durable");
    bench.forces();
    assert_eq!(view(&bench).missing_votes, [name("a")]);
    bench.crashes();
    let replayed = bench.effects.iter().find_map(|effect| {
        if let Effect::Archive(outcome) = effect {
            Some(bench.machine.view_of_outcome(outcome))
        } else {
            None
        }
    });
    assert_eq!(replayed.unwrap().missing_votes, [name("a")]);
    let mut bench = aborting();
    bench.forces();
    assert_eq!(view(&bench).missing_votes, [], "it was a NO");
}

#[test]
fn a_branch_decided_by_hand_never_passes_for_an_ordinary_one() {
    for (report, what, damage) in [
        ("COMMIT", Heuristic::Commit, false),
        ("ABORT", Heuristic::Abort, true),
    ] {
        let mut bench = committing();
        bench.says("a", &format!("REPORT 1/1 {report}"));
        bench.forces();
        let by_hand = if damage {
            BranchState::HeuristicAbort
        } else {
            BranchState::HeuristicCommit
        };
        assert_eq!(branches(&bench)[0], (by_hand, Some(what), Some(damage)));
        if damage {
            bench.forgets("1/1", "a");
        }
        bench.play("force; a: FORGET_ACK 1/1; force");
        let forgotten = (BranchState::Forgotten, Some(what), Some(damage));
        let still_committing = (BranchState::Committing, None, None);
        assert_eq!(branches(&bench), [forgotten, still_committing]);
        // It survives a checkpoint and a restart.
        let mut bench = Bench::recovering(
            bench.machine.durable_state().records(),
            Archive::default(),
            Limits::DEFAULT,
            bench.wall(),
        );
        bench.forces();
        assert_eq!(branches(&bench)[0], forgotten);
        bench.play("join b; b: ACK 1/1");
        assert_eq!(branches(&bench), [forgotten, COMMITTED], "END is not durable");
        bench.forces();
        assert_eq!(bench.machine.durable_state().open.len(), 0);
        assert_eq!(branches(&bench), [forgotten, COMMITTED], "archived");
    }
}

#[test]
fn an_aborted_branch_that_was_committed_by_hand_shows_it_after_it_is_forgotten() {
    let mut bench = aborting();
    bench.play("a: REPORT 1/1 COMMIT; force; force; forget 1/1 a; force; a: FORGET_ACK 1/1; force");
    let aborted = (BranchState::Aborted, None, None);
    let forgotten = (BranchState::Forgotten, Some(Heuristic::Commit), Some(true));
    assert_eq!(branches(&bench), [forgotten, aborted]);
}

#[test]
fn a_hazard_that_a_late_ack_cleared_leaves_an_ordinary_branch() {
    let mut bench = committing();
    bench.play("b: ACK 1/1; leave a; join a as 99; force; join a; a3: ACK 1/1; force");
    assert_eq!(branches(&bench), [COMMITTED, COMMITTED]);
}

#[test]
fn every_unknown_says_why() {
    let suspect = Record::Suspect {
        participant: Some(name("a")),
        position: 99,
    };
    let record = damaged(Some(xid(1, 1)), Some("T1"));
    for (records, created, cause) in [
        (vec![], START, None),
        (vec![], START - 9_000, Some(UnknownCause::BeforeBirth)),
        (vec![suspect], START, Some(UnknownCause::Suspect)),
        (vec![record], START, Some(UnknownCause::Quarantined)),
    ] {
        let mut bench = second_start(records);
        bench.gets_of("T1", Some(created));
        assert!(
            matches!(&bench.effects[..], [Effect::Reply { reply: Reply::Transaction(view), .. }] if view.unknown == cause)
        );
    }
    let bench = preparing().after("a: NO 1/1 DUPLICATE_TRANSACTION; force");
    assert_eq!(view(&bench).unknown, Some(UnknownCause::OtherAttempt));
}
