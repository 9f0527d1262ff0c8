//! Rows R1 to R7 of section 7, for all three calls, with the fingerprint.

use super::*;

#[test]
fn before_serving_every_call_is_refused() {
    let mut bench = Bench::recovering(Vec::new(), Archive::default(), Limits::DEFAULT, START);
    bench.play(
        "execute T1 a b => r1 ! Recovering
         get T1 => r2 ! Recovering
         abort T1 => r3 ! Recovering
         forget 1/1 a => r4 ! Recovering
         join a => a refused Recovering
         force => serving",
    );
}

#[test]
fn r1_running_get_says_in_progress_and_execute_attaches() {
    let mut bench = preparing();
    bench.play(
        "get T1 => r2 = InProgress Preparing
         execute T1 a b => nothing
         a: YES 1/1; b: YES 1/1
         get T1 => r4 = InProgress Deciding
         execute T1 a b => nothing",
    );
    let told = bench.forces();
    let told: Vec<_> = told.iter().filter(|line| line.starts_with('r')).collect();
    assert_eq!(
        told,
        [
            "r1 = Committed Committing",
            "r3 = Committed Committing",
            "r5 = Committed Committing"
        ]
    );
}

#[test]
fn r1_abort_not_durable_is_in_progress() {
    let mut bench = aborting();
    bench.play(
        "get T1 => r2 = InProgress Aborting
         execute T1 a b => nothing
         abort T1 => nothing",
    );
    let told = bench.forces();
    assert_eq!(
        told.iter()
            .filter(|line| line.ends_with("= Aborted Aborted NO_FUNDS"))
            .count(),
        3
    );
}

#[test]
fn r1_an_abort_that_is_refused_aborts_nothing() {
    let mut bench = Bench::with_limits("a b", limits(|limits| limits.max_attached_callers = 1));
    bench.play(
        "execute T1 a b
         abort T1 => r2 ! max_attached_callers is 1
         get T1 => r3 = InProgress Preparing",
    );
}

scripts! {
    c10_who_waits_for_completed_from_the_start_hears_nothing_at_the_decision: Bench::new("a b"),
        "execute T1 a b until completed; a: YES 1/1; b: YES 1/1
         force => a < COMMIT 1/1 | b < COMMIT 1/1
         a: ACK 1/1
         b: ACK 1/1 => append END 1/1 | r1 = Committed Committed"

    r2_while_committing_decided_is_answered_and_completed_attaches: committing(),
        "execute T1 a b => r2 = Committed Committing
         abort T1 => r3 = Committed Committing
         execute T1 a b until completed => nothing
         a: ACK 1/1
         b: ACK 1/1 => append END 1/1 | r4 = Committed Committed
         get T1 => r5 = Committed Committed  # END is not durable yet"

    r2_outcomes_survive_a_restart: committed(),
        "crash; force; get T1 => r2 = Committed Committed"

    r3_a_quarantined_record_that_shows_the_id_is_unknown: second_start(vec![damaged(None, Some("T1"))]),
        "get T1 => r1 = Unknown
         execute T1 a b => r2 = Unknown  # nothing is run
         abort T1 => r3 = Unknown
         get T2 => r4 = NotFound"

    r6_a_participant_that_never_joined_is_refused: Bench::new("a"),
        "execute T1 a b => r1 ! ParticipantUnknown(b)
         get T1 => r2 = NotFound
         leave a
         execute T1 a => nothing  # one that is away has joined once"

    r7_an_id_that_never_ran_is_not_found: Bench::new("a b"),
        "get T1 => r1 = NotFound
         get T1 undated => r2 = NotFound
         abort T1 undated => r3 = NotFound
         execute T1 a b => a < PREPARE 1/1 T1 | b < PREPARE 1/1 T1"

    r7_a_fence_keeps_out_an_execute_still_under_way: Bench::new("a b"),
        "abort T1 => append! ABORT 1/1 T1 FENCED_BEFORE_EXECUTE
         execute T1 a b => nothing  # attached: a fence matches everything
         force => r1 = Aborted Aborted FENCED_BEFORE_EXECUTE | r2 = Aborted Aborted FENCED_BEFORE_EXECUTE
             | archive 1/1 T1
         execute T1 b => r3 = Aborted Aborted FENCED_BEFORE_EXECUTE
         crash; force
         execute T1 a => r4 = Aborted Aborted FENCED_BEFORE_EXECUTE"

    r7_a_crash_before_the_decision_leaves_no_record_and_a_new_attempt_runs: preparing(),
        "a: YES 1/1; crash; force; join a; join b
         get T1 => r2 = NotFound
         execute T1 a b => a < PREPARE 2/1 T1 | b < PREPARE 2/1 T1"
}

#[test]
fn r3_what_an_operator_resolved_is_told_and_no_second_attempt_is_run() {
    let resolved = resolved(Decision::Commit, "");
    let mut bench = second_start(vec![damaged(Some(xid(1, 1)), Some("T1")), resolved]);
    bench.play(
        "# A second attempt could commit beside it:
         execute T1 a b => r1 = Committed Committed heuristic Commit",
    );
}

#[test]
fn r3_a_quarantined_record_without_an_id_hides_all_that_may_be_older_than_this_start() {
    let mut bench = second_start(vec![damaged(None, None)]);
    let ahead = Limits::DEFAULT.max_created_ahead_ms;
    // An earlier start may have run this id, for a caller whose clock is as far ahead as R5 allows.
    let before = START + 60_000 + ahead;
    assert_eq!(bench.gets_of("T1", Some(before)), ["r1 = Unknown"]);
    bench.play("get T1 undated => r2 = Unknown");
    let old = execute("T1", "a b", before, Wait::Decided);
    assert_eq!(bench.runs(old), ["r3 = Unknown"]);
    bench.passes(1);
    let new = execute("T2", "a b", before + 1, Wait::Decided);
    let runs = bench.runs(new);
    assert!(runs.len() == 2 && runs[0].starts_with("a < PREPARE"), "{runs:?}");
}

#[test]
fn r3_a_clock_that_was_set_back_uncovers_no_id_of_an_earlier_start() {
    let mut records = committed().log;
    records.push(damaged(None, None));
    let set_back = START - 3_600_000;
    let mut bench = Bench::recovering(records, Archive::default(), Limits::DEFAULT, set_back);
    bench.forces();
    assert_eq!(bench.gets_of("T9", Some(START)), ["r1 = Unknown"]);
}

#[test]
fn r3_suspect_runs_nothing_but_knows_what_it_knows() {
    let mut records = committed().log;
    records.push(Record::Suspect {
        participant: Some(name("a")),
        position: 99,
    });
    let mut bench = Bench::recovering(records, Archive::default(), Limits::DEFAULT, START + 60_000);
    bench.forces();
    assert_eq!(bench.gets_of("T1", Some(START)), ["r1 = Committed Committed"]);
    bench.play("execute T2 a b => r2 = Unknown");
    bench.play("abort T2 => r3 = Unknown");
}

/// Its caller may have been told COMMITTED or ABORTED, and the record was lost with the tail.
#[test]
fn r3_a_cleared_suspect_runs_no_id_that_may_be_from_before() {
    let mut records = committed().log;
    records.push(cleared(START + 5_000, 2));
    let mut bench = Bench::recovering(records, Archive::default(), Limits::DEFAULT, START + 10_000);
    bench.play("force; join a");
    assert_eq!(bench.gets_of("T1", Some(START)), ["r1 = Committed Committed"]);
    let last = START + 5_000 + Limits::DEFAULT.max_created_ahead_ms;
    let before = execute("T2", "a", last, Wait::Decided);
    assert_eq!(
        bench.runs(before),
        ["r2 = Unknown"],
        "R5 let it be that far ahead"
    );
    bench.play("get T2 undated => r3 = Unknown");
    let after = execute("T3", "a", last + 1, Wait::Decided);
    assert_eq!(bench.runs(after), ["a < PREPARE 2/1 T3"]);

    let mut records = bench.log.clone();
    records.push(Record::Retained(last + 1));
    bench.restarts_on(records);
    bench.forces();
    assert_eq!(bench.gets_of("T2", Some(last)), ["r5 = Expired"]);
    bench.play("get T2 undated => r6 = NotFound  # no record since then");
}

#[test]
fn r4_created_before_the_birth_is_unknown_and_nothing_runs() {
    let mut bench = Bench::new("a b");
    let old = execute("T1", "a b", START - 5_001, Wait::Decided);
    assert_eq!(bench.runs(old), ["r1 = Unknown"]);
    assert_eq!(bench.gets_of("T1", Some(START - 5_001)), ["r2 = Unknown"]);
    assert_eq!(bench.aborts_of("T1", Some(START - 5_001)), ["r3 = Unknown"]);
    let lagging = execute("T1", "a b", START - 5_000, Wait::Decided);
    assert_eq!(bench.runs(lagging), ["a < PREPARE 1/1 T1", "b < PREPARE 1/1 T1"]);
}

#[test]
fn r4_created_before_retained_since_is_expired_and_nothing_runs() {
    let mut records = Bench::new("a b").log;
    records.push(Record::Retained(START + 10_000));
    let mut bench = Bench::recovering(records, Archive::default(), Limits::DEFAULT, START + 60_000);
    bench.forces();
    let old = execute("T1", "a b", START + 9_999, Wait::Decided);
    assert_eq!(bench.runs(old), ["r1 = Expired"]);
    assert_eq!(bench.gets_of("T1", Some(START + 9_999)), ["r2 = Expired"]);
    assert_eq!(bench.aborts_of("T1", Some(START + 9_999)), ["r3 = Expired"]);
}

#[test]
fn r5_created_too_far_ahead_is_refused() {
    let mut bench = Bench::new("a b");
    let ahead = START + 60_001;
    let refused = "CreatedAhead { created: 1000060001, now: 1000000000, max_ahead_ms: 60000 }";
    assert_eq!(
        bench.runs(execute("T1", "a b", ahead, Wait::Decided)),
        [format!("r1 ! {refused}")]
    );
    assert_eq!(bench.gets_of("T1", Some(ahead)), [format!("r2 ! {refused}")]);
    assert_eq!(bench.aborts_of("T1", Some(ahead)), [format!("r3 ! {refused}")]);
    bench.step(Event::Clock(START + 1));
    assert_eq!(
        bench.runs(execute("T1", "a b", ahead, Wait::Decided)),
        ["a < PREPARE 1/1 T1", "b < PREPARE 1/1 T1"],
        "by the clock as last told"
    );
}

/// SERVING in its second start with an archive of which these items do not decode.
fn second_start_over(quarantined: Vec<Quarantined>) -> Bench {
    let archive = Archive {
        quarantined,
        ..Archive::default()
    };
    let log = Bench::new("a b").log;
    Bench::recovering(log, archive, Limits::DEFAULT, START + 60_000).after("force; join a")
}

#[test]
fn r3_q5_an_archived_outcome_that_does_not_decode_is_unknown_by_id_and_by_attempt() {
    let shown = unreadable(Some(xid(1, 1)), Some("T1"));
    let mut found_later = second_start_over(Vec::new());
    assert_eq!(found_later.step(Event::Quarantined(shown.clone())), NOTHING);
    for mut bench in [second_start_over(vec![shown]), found_later] {
        bench.play(
            "execute T1 a b => r1 = Unknown  # nothing is run
             abort T1 => r2 = Unknown  # and nothing fenced
             get T2 => r3 = NotFound  # the rest is served
             a: INQUIRE 1/1 => a < UNKNOWN 1/1
             a: INQUIRE 1/2 => a < ABORT 1/2",
        );
    }
}

#[test]
fn r3_q5_an_archived_outcome_that_shows_nothing_may_be_any_of_an_earlier_start() {
    let mut bench = second_start_over(vec![unreadable(None, None)]);
    bench.play("a: INQUIRE 1/2 => a < UNKNOWN 1/2");
    bench.play("get T3 undated => r1 = Unknown");
    let new = START + 60_000 + Limits::DEFAULT.max_created_ahead_ms + 1;
    bench.passes(1);
    assert_eq!(
        bench.gets_of("T4", Some(new)),
        ["r2 = NotFound"],
        "first used in this start"
    );
    assert_eq!(
        bench.machine.durable_state().quarantined,
        [],
        "the archive carries it on, not the log"
    );
}
