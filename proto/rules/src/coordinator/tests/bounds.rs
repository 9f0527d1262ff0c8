//! Tests the bounds on work in progress: a refusal names its bound and runs nothing, and finished work frees room.

use super::*;

#[test]
fn bounds_are_refused_by_name_and_run_nothing() {
    let limits = Limits {
        max_in_progress: 2,
        max_in_progress_per_participant: 1,
        ..Limits::DEFAULT
    };
    let mut bench = Bench::with_limits("a b c", limits);
    bench.play(
        "execute T1 a
         execute T2 a b => r2 ! max_in_progress_per_participant is 1
         execute T3 b
         execute T4 c => r4 ! max_in_progress is 2
         get T4 => r5 = NotFound
         a: NO 1/1 X; force
         execute T5 a => a < PREPARE 1/3 T5  # and runs again below the bound",
    );
}

#[test]
fn one_participant_that_does_not_answer_leaves_room_for_the_operations_of_others() {
    let mut bench = Bench::with_limits("a b c", limits(|limits| limits.max_in_progress_bytes = 4));
    bench.play(
        "execute T1 a; execute T2 a
         execute T3 a b => r3 ! max_in_progress_bytes of one participant is 2
         execute T4 b c => b < PREPARE 1/3 T4 | c < PREPARE 1/3 T4
         # A vote gives its share back, and so does the end of a transaction that it never answered.
         a: YES 1/1
         execute T5 a => a < PREPARE 1/4 T5
         b: NO 1/3 X; c: NO 1/3 X",
    );
    bench.passes(Limits::DEFAULT.max_deadline_ms);
    bench.forces();
    assert_eq!(bench.machine.in_progress_bytes(), 0);
    bench.play("execute T6 a; execute T7 a => a < PREPARE 1/6 T7");
}

#[test]
fn the_bytes_of_operations_are_bounded_until_no_prepare_can_be_sent_any_more() {
    // On the bench a participant's operation is its name, so each has one byte.
    let mut bench = Bench::with_limits("a b c", limits(|limits| limits.max_in_progress_bytes = 3));
    bench.play(
        "execute T1 a b
         execute T2 a b => r2 ! max_in_progress_bytes is 3
         get T2 => r3 = NotFound
         # A counted vote frees its operation, and C3 sends the other's again.
         a: YES 1/1",
    );
    assert_eq!(bench.machine.in_progress_bytes(), 1);
    bench.play("join b => b replaced | b2 welcome | b2 < PREPARE 1/1 T1");
    bench.play("execute T2 a b");
    assert_eq!(bench.machine.in_progress_bytes(), 3);
    bench.play(
        "# So do a decision, either way, and a heuristic that counts as a vote (C5).
         b2: YES 1/1",
    );
    assert_eq!(bench.machine.in_progress_bytes(), 2, "T1 is DECIDING");
    bench.play("a: REPORT 1/2 COMMIT; force");
    assert_eq!(bench.machine.in_progress_bytes(), 1);
    bench.says("b2", "NO 1/2 X");
    assert_eq!(bench.machine.in_progress_bytes(), 0, "T2 is ABORTING");
}

#[test]
fn a_caller_that_left_frees_its_place_and_changes_nothing_else() {
    let mut bench = Bench::with_limits("a b", limits(|limits| limits.max_attached_callers = 2));
    bench.play("execute T1 a b; execute T1 a b");
    bench.play("execute T1 a b => r3 ! max_attached_callers is 2");
    let attached = |bench: &Bench| bench.machine.attached_callers(&tid("T1")).collect::<Vec<_>>();
    assert_eq!(attached(&bench), [1, 2]);
    bench.play("r1 leaves T1 => nothing");
    bench.play("execute T1 a b => nothing  # attached");
    assert_eq!(attached(&bench), [2, 4]);
    bench.play("a: YES 1/1; b: YES 1/1");
    let told = bench.forces();
    assert_eq!(
        told[..2],
        ["r2 = Committed Committing", "r4 = Committed Committing"],
        "the transaction goes on, and who stayed hears of it"
    );
}
