//! Rows C1 to C15 of section 3, beyond the single steps that `table.rs` checks.

use super::*;

/// `T1` over `a` and `b`, PREPARING.
pub(super) fn preparing() -> Bench {
    let mut bench = Bench::new("a b");
    bench.execute("T1", "a b");
    bench
}

/// `T1` over `a` and `b`, DECIDING: both voted YES and COMMIT is appended.
pub(super) fn deciding() -> Bench {
    preparing().after("a: YES 1/1; b: YES 1/1")
}

/// `T1` over `a` and `b`, COMMITTING: COMMIT is durable and both owe an ACK.
pub(super) fn committing() -> Bench {
    let mut bench = deciding();
    bench.forces();
    bench
}

/// `T1` over `a` and `b`, ABORTING: `a` voted YES, `b` NO, and ABORT is appended.
pub(super) fn aborting() -> Bench {
    preparing().after("a: YES 1/1; b: NO 1/1 NO_FUNDS")
}

/// `T1` over `a` and `b`, finished and archived as COMMITTED.
pub(super) fn committed() -> Bench {
    committing().after("a: ACK 1/1; b: ACK 1/1; force")
}

scripts! {
    c1_one_that_is_away_gets_prepare_when_it_joins_until_the_deadline: Bench::new("a b"),
        "leave b
         execute T1 a b => a < PREPARE 1/1 T1
         wait 4999
         join b => b2 welcome | b2 < PREPARE 1/1 T1
         leave b2; wait 1
         join b => b3 welcome  # after the deadline nothing is asked any more"

    c2_the_first_counted_vote_stands_and_a_contrary_one_is_an_alarm: preparing(),
        "a: YES 1/1 => nothing
         a: YES 1/1 => nothing  # the same vote again is no news
         a: NO 1/1 LATER => alarm CONTRARY_VOTE a 1/1
         a: READ_ONLY 1/1 => alarm CONTRARY_VOTE a 1/1
         b: YES 1/1 => append! COMMIT 1/1 T1: a b"

    c2_read_only_voters_are_no_part_of_the_decision: preparing(),
        "a: READ_ONLY 1/1 => nothing
         b: YES 1/1 => append! COMMIT 1/1 T1: b
         force => r1 = Committed Committing | b < COMMIT 1/1"

    c3_prepare_again_on_joining_while_no_vote_is_counted: preparing(),
        "join a => a replaced | a2 welcome | a2 < PREPARE 1/1 T1
         a2: YES 1/1
         join a => a2 replaced | a3 welcome  # its vote is counted"

    c4_no_aborts_and_tells_all_but_no_and_read_only_voters: Bench::new("a b c d"),
        "execute T1 a b c d; a: YES 1/1; b: READ_ONLY 1/1
         c: NO 1/1 NO_FUNDS => append! ABORT 1/1 T1 NO_FUNDS | a < ABORT 1/1 | d < ABORT 1/1"

    c4_a_caller_aborts_while_preparing: preparing(),
        "abort T1 => append! ABORT 1/1 T1 ABORTED_BY_CALLER | a < ABORT 1/1 | b < ABORT 1/1
         force => r1 = Aborted Aborted ABORTED_BY_CALLER | r2 = Aborted Aborted ABORTED_BY_CALLER
             | archive 1/1 T1"

    c4_a_heuristic_abort_aborts_behind_its_own_record: preparing(),
        "a: YES 1/1
         a: REPORT 1/1 ABORT => append! HEURISTIC 1/1 a Abort unjudged
             | append! ABORT 1/1 T1 HEURISTIC_ABORT | a < ABORT 1/1 | b < ABORT 1/1"

    c4_another_lineage_aborts_even_after_a_yes: preparing(),
        "a: YES 1/1; leave a
         join a as 99 => append PARTICIPANT a 99 | append! ABORT 1/1 T1 PARTICIPANT_LINEAGE_CHANGED
             | b < ABORT 1/1 | a2 welcome"

    c4_another_lineage_of_a_branch_never_asked_is_asked: Bench::new("a b"),
        "leave a; execute T1 a b
         join a as 99 => append PARTICIPANT a 99 | a2 welcome | a2 < PREPARE 1/1 T1"

    c5_a_heuristic_commit_counts_as_yes_once_it_is_durable: preparing(),
        "b: YES 1/1
         a: REPORT 1/1 COMMIT => append! HEURISTIC 1/1 a Commit unjudged
         force => a < REPORT_RECORDED 1/1 | append! COMMIT 1/1 T1: a b"

    c5_a_counted_vote_stands_over_a_heuristic_commit: preparing(),
        "a: READ_ONLY 1/1; a: REPORT 1/1 COMMIT; force
         b: YES 1/1 => append! COMMIT 1/1 T1: b"

    c6_nothing_leaves_before_commit_is_durable: preparing(),
        "a: YES 1/1
         b: YES 1/1 => append! COMMIT 1/1 T1: a b
         wait 60000 => nothing  # no deadline acts in DECIDING
         join a => a replaced | a2 welcome
         force => r1 = Committed Committing | a2 < COMMIT 1/1 | b < COMMIT 1/1"

    c7_while_deciding_an_abort_attaches_and_reports_wait: deciding(),
        "abort T1 => nothing
         get T1 => r3 = InProgress Deciding
         a: REPORT 1/1 ABORT => nothing  # remembered
         force => r1 = Committed Committing | r2 = Committed Committing | a < COMMIT 1/1 | b < COMMIT 1/1
             | append! HEURISTIC 1/1 a Abort damage"

    c7_a_lineage_that_goes_while_deciding_is_a_hazard_once_decided: deciding(),
        "leave a
         join a as 99 => append PARTICIPANT a 99 | a2 welcome
         force => r1 = Committed Committing | b < COMMIT 1/1 | alarm LINEAGE_CHANGED a 1/1
             | append! HEURISTIC 1/1 a Hazard damage"

    c8_callers_hear_aborted_only_after_abort_is_durable: preparing(),
        "execute T1 a b until completed; b: NO 1/1 NO_FUNDS
         get T1 => r3 = InProgress Aborting
         force => r1 = Aborted Aborted NO_FUNDS | r2 = Aborted Aborted NO_FUNDS | archive 1/1 T1"

    c8_a_duplicate_is_told_as_unknown: preparing(),
        "b: NO 1/1 DUPLICATE_TRANSACTION
         force => r1 = Unknown Aborted DUPLICATE_TRANSACTION | archive 1/1 T1
         get T1 => r2 = Unknown Aborted DUPLICATE_TRANSACTION
         execute T1 a b => r3 = Unknown Aborted DUPLICATE_TRANSACTION"

    c9_without_yes_voters_commit_ends_at_once: preparing(),
        "a: READ_ONLY 1/1
         b: READ_ONLY 1/1 => append! COMMIT 1/1 T1:
         force => r1 = Committed Committing | append END 1/1
         force => archive 1/1 T1"

    c10_all_acks_end_it_and_answer_wait_completed: committing(),
        "execute T1 a b until completed => nothing  # attached until END
         a: ACK 1/1 => nothing
         a: ACK 1/1 => nothing  # an ACK again resolves nobody else
         b: ACK 1/1 => append END 1/1 | r2 = Committed Committed
         force => archive 1/1 T1"

    c10_an_ack_of_another_lineage_resolves_nothing: committing(),
        "b: ACK 1/1; leave a; join a as 99; a2: ACK 1/1 => alarm FITS_NO_ROW a 1/1"

    c11_commit_at_once_when_the_participant_joins: committing(),
        "leave a; join a => a2 welcome | a2 < COMMIT 1/1"

    c12_lost_state_is_a_hazard_that_a_later_ack_clears: committing(),
        "b: ACK 1/1
         a: LOST_STATE 1/1 => alarm LOST_STATE a 1/1 | append! HEURISTIC 1/1 a Hazard damage
         a: LOST_STATE 1/1 => nothing  # once
         force => alarm HEURISTIC_DAMAGE a 1/1
         get T1 => r2 = Committed Committing heuristic Hazard
         a: ACK 1/1 => append FORGET_DONE 1/1 a | append END 1/1
         force => archive 1/1 T1  # no heuristic is left of it"

    c12_a_report_on_its_way_is_not_replaced_by_a_hazard: committing(),
        "a: REPORT 1/1 ABORT; leave a
         join a as 99 => append PARTICIPANT a 99 | a2 welcome
         force
         get T1 => r2 = Committed Committing heuristic Abort"

    c12_commit_still_goes_to_a_hazard_when_its_lineage_joins: committing(),
        "leave a; join a as 99; force
         join a => a3 welcome | a3 < COMMIT 1/1
         a3: ACK 1/1 => append FORGET_DONE 1/1 a"
}

#[test]
fn c1_prepare_carries_the_operation_of_its_branch() {
    let mut bench = Bench::new("a b");
    bench.execute("T1", "a b");
    let operation = |effect: &Effect| {
        if let Effect::Send {
            message: ToParticipant::Prepare { operation, .. },
            ..
        } = effect
        {
            return Some(operation.to_vec());
        }
        None
    };
    let operations: Vec<_> = bench.effects.iter().filter_map(operation).collect();
    assert_eq!(operations, [b"a".to_vec(), b"b".to_vec()]);
}

#[test]
fn c4_the_deadline_aborts() {
    let mut bench = preparing();
    bench.play("a: YES 1/1; wait 4999 => nothing");
    assert_eq!(bench.machine.next_deadline(), Some(5_000));
    bench.play("wait 1 => append! ABORT 1/1 T1 DEADLINE_EXCEEDED | a < ABORT 1/1 | b < ABORT 1/1");
}

#[test]
fn c6_a_durable_record_before_it_frees_nothing() {
    let mut bench = deciding();
    let before = bench.log.len() as u64 - 1;
    assert_eq!(bench.step(Event::Durable(before)), NOTHING);
}

#[test]
fn c9_commit_goes_to_the_lineage_that_voted_only() {
    let mut bench = deciding().after("leave a; join a as 99; force");
    assert!(!bench.shown().iter().any(|line| line.starts_with("a2 < COMMIT")));
    bench.play(
        "# The voting lineage may always join for its unresolved branches, for decisions only.
         leave a2
         join a => a3 welcome | a3 < COMMIT 1/1",
    );
}

#[test]
fn c11_commit_again_with_growing_pauses_without_end_until_the_ack() {
    let mut bench = committing();
    bench.says("b", "ACK 1/1");
    let mut pauses = Vec::new();
    for _ in 0..9 {
        let pause = bench.machine.next_deadline().unwrap() - bench.now;
        assert_eq!(bench.passes(pause), ["a < COMMIT 1/1"]);
        pauses.push(pause);
    }
    assert!(pauses[0] <= 200 && pauses[5] > 2_000, "it grows: {pauses:?}");
    assert!(
        pauses.iter().all(|pause| *pause <= 10_000),
        "it is capped: {pauses:?}"
    );
    assert!(pauses[8] >= 7_500, "it stays near its cap: {pauses:?}");
    bench.play("a: ACK 1/1; wait 120000 => nothing");
}

#[test]
fn c11_one_that_joins_again_and_again_does_not_put_off_the_others() {
    let mut bench = committing();
    let due = bench.machine.next_deadline().unwrap();
    while bench.now + 20 < due {
        bench.play("wait 20; join a");
    }
    let sent = bench.passes(due - bench.now);
    assert!(sent.iter().any(|line| line == "b < COMMIT 1/1"), "{sent:?}");
}

#[test]
fn c12_an_ack_clears_a_hazard_that_is_not_durable_yet() {
    let mut bench = committing();
    bench.play("b: ACK 1/1; a: LOST_STATE 1/1; a: ACK 1/1; force");
    assert!(bench.machine.durable_state().heuristics.is_empty());
    assert!(bench.archive.outcomes.contains_key(&parse_xid("1/1")));
}

#[test]
fn c15_what_fits_no_row_is_an_alarm_and_changes_nothing() {
    let mut bench = Bench::new("a b c");
    bench.execute("T1", "a b");
    let before = bench.machine.clone();
    bench.play(
        "c: YES 1/1 => alarm FITS_NO_ROW c 1/1  # no branch there
         a: ACK 1/1 => alarm FITS_NO_ROW a 1/1  # no COMMIT was sent
         a: LOST_STATE 1/1 => alarm FITS_NO_ROW a 1/1
         a: REPORT 1/1 HAZARD => alarm FITS_NO_ROW a 1/1",
    );
    assert!(bench.machine == before);
}

#[test]
fn c15_a_vote_of_a_lineage_that_was_not_asked_is_not_counted() {
    let mut bench = Bench::new("a b").after("leave a; execute T1 a b; b: YES 1/1");
    // Never asked: PREPARE waits for `a`.
    bench.joins_as("c", lineage_of("a"), 1);
    bench.play("c: YES 1/1 => alarm FITS_NO_ROW c 1/1");
    let view = bench.machine.find_view(&tid("T1")).unwrap();
    assert_eq!(view.branches[0].participant, name("a"));
    assert_eq!(view.branches[0].state, BranchState::Preparing);
}
