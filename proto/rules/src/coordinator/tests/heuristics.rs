//! Tests C13 and FORGET: a heuristic is kept apart from the outcome until it is forgotten.

use super::*;

/// `T1` COMMITTING, `b` resolved, and `a` committed or aborted by hand: the report is durable.
fn reported(what: &str) -> Bench {
    let mut bench = committing();
    bench.says("b", "ACK 1/1");
    bench.says("a", &format!("REPORT 1/1 {what}"));
    bench.forces();
    bench
}

scripts! {
    c13_a_report_is_forced_once_and_acknowledged_after_it: committing(),
        "a: REPORT 1/1 COMMIT => append! HEURISTIC 1/1 a Commit agrees
         a: REPORT 1/1 COMMIT => nothing  # on its way
         force => a < REPORT_RECORDED 1/1 | append! FORGET 1/1 a
         a: REPORT 1/1 COMMIT => a < REPORT_RECORDED 1/1  # once per content"

    c13_without_damage_forget_goes_by_itself_and_only_its_ack_resolves: reported("COMMIT"),
        "a: ACK 1/1 => nothing  # an ACK of COMMIT does not
         a: FORGET_ACK 1/1 => nothing  # nor the ACK of a FORGET that was not sent
         force => a < FORGET 1/1
         a: FORGET_ACK 1/1 => append FORGET_DONE 1/1 a | append END 1/1
         a: FORGET_ACK 1/1 => nothing
         force => archive 1/1 T1 heuristic Commit
         get T1 => r2 = Committed Committed heuristic Commit"

    c13_forget_that_is_acknowledged_is_not_sent_again_while_forget_done_is_not_durable: reported("COMMIT"),
        "force; a: FORGET_ACK 1/1
         wait 30000 => nothing  # not by its timer
         join a => a replaced | a2 welcome  # not on joining
         force => archive 1/1 T1 heuristic Commit
         join a => a2 replaced | a3 welcome"

    c13_forget_goes_again_after_a_crash_that_took_forget_done: reported("COMMIT"),
        "force; a: FORGET_ACK 1/1; crash; force; join a => a welcome | a < FORGET 1/1"

    c13_a_report_about_a_finished_transaction_holds_it_open_again: committed(),
        "a: REPORT 1/1 ABORT => append! HEURISTIC 1/1 a Abort damage with outcome
         force
         get T1 => r2 = Committed Committed heuristic Abort
         crash; force; join a
         get T1 => r3 = Committed Committed heuristic Abort
         forget 1/1 a; force; a: FORGET_ACK 1/1
         force => archive 1/1 T1 heuristic Abort"

    c13_a_heuristic_outlives_a_crash_before_the_decision: preparing(),
        "a: REPORT 1/1 COMMIT; force; crash
         force => serving | append! HEURISTIC 1/1 a Commit damage
         force => alarm HEURISTIC_DAMAGE a 1/1"

    a_forced_forget_resolves_a_heuristic_whose_lineage_is_gone: reported("ABORT"),
        "leave a; join a as 99; forget 1/1 a
         force => r2 = Forgotten | append FORGET_DONE 1/1 a | append END 1/1"

    a_lineage_that_goes_with_forget_on_its_way_is_resolved_by_the_forced_forget: reported("ABORT"),
        "forget 1/1 a; force; leave a
         join a as 99 => append PARTICIPANT a 99 | append FORGET_DONE 1/1 a | append END 1/1 | a2 welcome"

    an_old_lineage_that_is_back_still_hears_forget: reported("ABORT"),
        "leave a; join a as 99
         join a => a3 welcome  # for its heuristic
         forget 1/1 a
         force => r2 = Forgotten | a3 < FORGET 1/1 | append FORGET_DONE 1/1 a | append END 1/1"

    an_operator_forgets_a_hazard_and_that_resolves_the_branch: committing(),
        "b: ACK 1/1; a: LOST_STATE 1/1; force; forget 1/1 a
         force => r2 = Forgotten | append FORGET_DONE 1/1 a | append END 1/1
         force => archive 1/1 T1 heuristic Hazard
         forget 1/1 a => r3 ! Denied(NO_HEURISTIC)"

    s8_forget_never_goes_to_the_branch_of_a_hazard: committing(),
        "b: ACK 1/1; leave a; join a as 99; force; forget 1/1 a; force; leave a2
         # FORGET_DONE is not durable yet; the branch is prepared and asks.
         join a => a3 welcome
         a3: INQUIRE 1/1 => a3 < COMMIT 1/1"

    two_branches_by_hand_both_ways_are_mixed: committing(),
        "a: REPORT 1/1 COMMIT; b: REPORT 1/1 ABORT; force
         get T1 => r2 = Committed Committing heuristic Mixed
         force; a: FORGET_ACK 1/1; force
         get T1 => r3 = Committed Committing heuristic Mixed  # the forgotten one counts"
}

#[test]
fn c13_with_damage_an_alarm_until_an_operators_forget_and_no_commit_any_more() {
    let mut bench = reported("ABORT");
    assert_eq!(
        bench.shown(),
        ["a < REPORT_RECORDED 1/1", "alarm HEURISTIC_DAMAGE a 1/1"]
    );
    bench.play(
        "wait 30000 => nothing  # COMMIT is not sent to it
         join a => a replaced | a2 welcome
         forget 1/1 a => append! FORGET 1/1 a by operator
         force => r2 = Forgotten | a2 < FORGET 1/1
         a2: FORGET_ACK 1/1 => append FORGET_DONE 1/1 a | append END 1/1
         force => archive 1/1 T1 heuristic Abort",
    );
}

#[test]
fn a_branch_decided_by_hand_holds_back_no_floor_also_after_a_restart() {
    let mut bench = reported("ABORT");
    let floor = |bench: &Bench, of: &str| {
        let floor = bench.machine.floor(&name(of));
        (floor.counter, floor.seq)
    };
    assert_eq!(floor(&bench, "a"), (1, 2), "no COMMIT of 1/1 goes to it any more");
    bench.play("crash; force");
    assert_eq!(bench.machine.in_progress(), 1, "nobody let it be forgotten");
    assert_eq!(floor(&bench, "a"), (2, 1));
    assert_eq!(floor(&bench, "b"), (1, 1), "its ACK went with the crash");
}

#[test]
fn c13_forget_again_until_it_is_acknowledged() {
    let mut bench = reported("COMMIT");
    bench.forces();
    let mut sent = 0;
    while sent < 8 {
        let pause = bench.machine.next_deadline().unwrap() - bench.now;
        assert!(pause <= Limits::DEFAULT.retry_cap_ms, "capped");
        sent += usize::from(bench.passes(pause) == ["a < FORGET 1/1"]);
    }
    bench.play(
        "join a => a replaced | a2 welcome | a2 < FORGET 1/1
         a2: FORGET_ACK 1/1; force
         wait 30000 => nothing",
    );
}

#[test]
fn c13_a_report_behind_an_end_that_is_not_durable_is_not_lost() {
    let mut bench = committing();
    bench.play(
        "a: ACK 1/1; b: ACK 1/1
         a: REPORT 1/1 ABORT => append! HEURISTIC 1/1 a Abort damage with outcome
         force
         get T1 => r2 = Committed Committed heuristic Abort",
    );
    assert_eq!(bench.machine.durable_state().open.len(), 1, "not finished");
}

#[test]
fn c13_a_report_while_aborting_is_judged_once_abort_is_durable() {
    let mut bench = aborting();
    bench.play("a: REPORT 1/1 COMMIT => append! HEURISTIC 1/1 a Commit unjudged with outcome");
    bench.play("forget 1/1 a => r2 ! Denied(NO_HEURISTIC)");
    let told = bench.forces();
    let judged = "append! HEURISTIC 1/1 a Commit damage with outcome";
    assert_eq!(told[2..], ["a < REPORT_RECORDED 1/1", judged]);
    bench.play("force => a < REPORT_RECORDED 1/1 | alarm HEURISTIC_DAMAGE a 1/1");
}

#[test]
fn c13_a_report_about_an_unknown_attempt_is_judged_by_presumption() {
    let mut bench = preparing();
    bench.play(
        "crash; force; join a
         a: REPORT 1/1 ABORT => append! HEURISTIC 1/1 a Abort agrees
         force => a < REPORT_RECORDED 1/1 | append! FORGET 1/1 a
         force => a < FORGET 1/1
         a: FORGET_ACK 1/1 => append FORGET_DONE 1/1 a
         force",
    );
    assert!(bench.machine.durable_state().heuristics.is_empty());
}

#[test]
fn c13_damage_is_not_judged_while_section_5_says_unknown() {
    let mut bench = Bench::new("a b");
    bench.play("join b knowing 1000; force; a: REPORT 1/1 ABORT; force");
    assert_eq!(bench.shown(), ["a < REPORT_RECORDED 1/1"]);
    let mut records = bench.log.clone();
    records.push(cleared(START, 2));
    bench.restarts_on(records);
    bench.play("force => serving  # its COMMIT may have been lost");
    let mut records = bench.log.clone();
    records.push(resolved(Decision::Abort, ""));
    bench.restarts_on(records);
    bench.play("force => serving | append! HEURISTIC 1/1 a Abort agrees  # at start");
}

#[test]
fn c13_a_heuristic_of_the_time_before_the_decision_is_judged_by_it() {
    let mut bench = preparing();
    bench.play(
        "a: REPORT 1/1 COMMIT; force
         forget 1/1 a => r2 ! Denied(NOT_DECIDED)  # nobody can know the damage yet
         b: NO 1/1 X",
    );
    let judged = "append! HEURISTIC 1/1 a Commit damage with outcome";
    assert_eq!(
        bench.forces(),
        [judged, "r1 = Aborted Aborted X heuristic Commit"]
    );
    bench.play("force => a < REPORT_RECORDED 1/1 | alarm HEURISTIC_DAMAGE a 1/1");
}

#[test]
fn at_start_forgets_go_on_and_damage_alarms_again() {
    reported("ABORT").play(
        "crash
         force => serving | alarm HEURISTIC_DAMAGE a 1/1
         forget 1/1 a; force; crash
         force => serving
         join b => b welcome | b < COMMIT 1/1
         join a => a welcome | a < FORGET 1/1",
    );
    let mut bench = reported("COMMIT");
    bench.play("crash; force => serving | append! FORGET 1/1 a  # no damage and no FORGET yet");
}

#[test]
fn a_report_takes_the_place_of_a_hazard_and_must_be_forgotten_itself() {
    let mut bench = committing();
    bench.play(
        "b: ACK 1/1; a: LOST_STATE 1/1; force; forget 1/1 a
         a: REPORT 1/1 ABORT => append! HEURISTIC 1/1 a Abort damage
         force => r2 = Forgotten | a < REPORT_RECORDED 1/1 | alarm HEURISTIC_DAMAGE a 1/1",
    );
    assert!(bench.machine.is_running(parse_xid("1/1")), "not resolved");
}

#[test]
fn a_heuristic_of_a_lineage_that_was_not_asked_leaves_the_branch_alone() {
    let mut bench = committing();
    bench.play(
        "b: ACK 1/1; leave a; join a as 99; force; join a
         # What it reports was never its own; by section 5 it is told ABORT.
         a2: REPORT 1/1 ABORT; force; force; a2: FORGET_ACK 1/1; force",
    );
    assert!(bench.machine.is_running(parse_xid("1/1")));
    bench.play("a3: ACK 1/1 => append END 1/1");
}

#[test]
fn a_forget_ack_of_another_lineage_is_nothing() {
    let mut bench = reported("ABORT");
    bench.play("forget 1/1 a; force; b: FORGET_ACK 1/1 => nothing");
    assert!(bench.machine.is_running(parse_xid("1/1")));
}

#[test]
fn a_report_of_a_participant_without_a_branch_fits_no_row_and_leaves_the_outcome_alone() {
    let ending = || committing().after("a: ACK 1/1; b: ACK 1/1");
    for (state, bench) in [
        ("PREPARING", preparing as fn() -> Bench),
        ("COMMITTING", committing),
        ("END not durable", ending),
        ("archived", committed),
        ("ABORTING", aborting),
    ] {
        let mut bench = bench().after("join c; force");
        let before = bench.gets("T1");
        for what in ["ABORT", "COMMIT"] {
            assert_eq!(
                bench.says("c", &format!("REPORT 1/1 {what}")),
                ["alarm FITS_NO_ROW c 1/1"],
                "{state}"
            );
        }
        bench.forces();
        assert!(bench.machine.durable_state().heuristics.is_empty(), "{state}");
        assert_eq!(bench.gets("T1")[0][2..], before[0][2..], "{state}");
    }
}

#[test]
fn heuristics_not_forgotten_are_bounded() {
    let limits = limits(|limits| limits.max_heuristics = 1);
    let mut bench = Bench::recovering(Bench::new("a b").log, Archive::default(), limits, START + 1_000);
    bench.play("force; join a; a: REPORT 1/1 COMMIT; force");
    bench.play("a: REPORT 1/2 COMMIT => alarm TOO_MANY_HEURISTICS a 1/2");
    assert!(bench.machine.find_view(&tid("T1")).is_none());
}

#[test]
fn reports_about_unknown_attempts_leave_room_for_those_about_known_ones() {
    let limits = limits(|limits| limits.max_heuristics = 2);
    let mut bench = Bench::recovering(Bench::new("a b").log, Archive::default(), limits, START + 1_000);
    bench.play("force; join a; join b; execute T9 a b; b: REPORT 1/1 COMMIT; force");
    bench.play("b: REPORT 1/2 COMMIT => alarm TOO_MANY_HEURISTICS b 1/2");
    let reported = bench.says("a", "REPORT 2/1 ABORT");
    assert!(
        reported.iter().any(|effect| effect.contains("HEURISTIC")),
        "{reported:?}"
    );
    assert!(!reported.iter().any(|effect| effect.contains("TOO_MANY")));
}
