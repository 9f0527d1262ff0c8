//! Tests recovery from the log, and that a checkpoint is the sum of durable records.

use super::*;

#[test]
fn a_new_log_begins_with_its_lineage_and_start_forced_before_it_serves() {
    let mut bench = Bench::recovering(Vec::new(), Archive::default(), Limits::DEFAULT, START);
    assert_eq!(bench.shown(), ["append! LINEAGE", "append! INCARNATION 1"]);
    assert!(!bench.machine.is_serving());
    assert_eq!(
        bench.step(Event::Durable(1)),
        NOTHING,
        "LINEAGE alone is not enough"
    );
    bench.play("force => serving");
    assert_eq!(bench.machine.durable_state().birth, START - 5_000);
    assert_eq!(bench.machine.lineage(), LOG);
}

#[test]
fn s12_incarnations_only_rise_and_attempts_are_never_minted_again() {
    let mut bench = preparing();
    for counter in 2..5 {
        bench.crashes();
        assert_eq!(bench.shown(), [format!("append! INCARNATION {counter}")]);
        bench.play("force; join a; join b");
        assert_eq!(
            bench.execute(&format!("T{counter}"), "a"),
            [format!("a < PREPARE {counter}/1 T{counter}")]
        );
    }
}

#[test]
fn while_recovering_nothing_happens() {
    let mut bench = committing();
    bench.crashes();
    assert_eq!(bench.shown(), ["append! INCARNATION 2"]);
    bench.play("wait 600000 => nothing");
    assert_eq!(bench.machine.next_deadline(), None);
    bench.play("join a => a refused Recovering");
    bench.play("a: ACK 1/1 => nothing");
}

#[test]
fn a_commit_in_the_log_goes_on_and_asks_for_every_ack_again() {
    committing().play(
        "a: ACK 1/1; crash
         force => serving
         join a => a welcome | a < COMMIT 1/1  # acknowledgements are volatile
         get T1 => r2 = Committed Committing
         a: ACK 1/1; join b
         b: ACK 1/1 => append END 1/1",
    );
}

#[test]
fn a_commit_that_reached_the_disk_unnoticed_is_found_and_one_that_did_not_is_not() {
    let mut found = deciding();
    found.crashes_keeping(found.log.len() as u64);
    found.forces();
    assert_eq!(found.gets("T1"), ["r2 = Committed Committing"]);
    let mut lost = deciding();
    lost.crashes();
    lost.forces();
    assert_eq!(lost.gets("T1"), ["r2 = NotFound"]);
}

#[test]
fn a_commit_without_yes_voters_whose_end_was_lost_ends_at_once() {
    preparing().play(
        "a: READ_ONLY 1/1; b: READ_ONLY 1/1; force; crash
         force => serving | append END 1/1
         force => archive 1/1 T1",
    );
}

#[test]
fn a_lineage_that_took_the_name_before_the_crash_makes_a_hazard_after_it() {
    let mut bench = committing().after("leave a; join a as 99");
    // PARTICIPANT is kept, HEURISTIC is lost.
    bench.crashes_keeping(bench.log.len() as u64 - 1);
    bench.play("force => serving | alarm LINEAGE_CHANGED a 1/1 | append! HEURISTIC 1/1 a Hazard damage");
}

#[test]
fn replay_hands_finished_outcomes_to_the_archive() {
    let mut bench = committed();
    bench.crashes();
    assert_eq!(bench.shown(), ["archive 1/1 T1", "append! INCARNATION 2"]);
    let mut bench = aborting();
    bench.play("force; crash");
    assert_eq!(bench.shown(), ["archive 1/1 T1", "append! INCARNATION 2"]);
}

#[test]
fn a_checkpoint_holds_the_durable_records_not_the_live_machine() {
    let mut bench = committing();
    let durable = bench.machine.durable_state().clone();
    bench.play("a: ACK 1/1; b: ACK 1/1; execute T2 a b; a: NO 1/2 X");
    assert!(*bench.machine.durable_state() == durable);
    bench.forces();
    assert!(*bench.machine.durable_state() != durable);
}

#[test]
fn a_checkpoint_keeps_that_the_tail_was_lost() {
    let known = Archive {
        tail_lost: Some(99),
        ..Archive::default()
    };
    let mut bench = Bench::recovering(Bench::new("a").log, known, Limits::DEFAULT, START);
    bench.forces();
    let durable = bench.machine.durable_state();
    assert_eq!(durable.suspect, Some((None, 99)));
}

#[test]
fn a_checkpoint_keeps_a_branch_whose_heuristic_came_back_after_its_forget() {
    let mut bench = committing();
    bench.play("a: REPORT 1/1 COMMIT; force; force; a: FORGET_ACK 1/1; force; a: REPORT 1/1 COMMIT");
    bench.play("force");
    let durable = bench.machine.durable_state();
    assert_eq!(durable.heuristics.len(), 1);
}

#[test]
fn a_start_needs_no_time_but_what_it_is_given() {
    let bench = committing();
    let twin = || {
        Bench::recovering(
            bench.log.clone(),
            Archive::default(),
            Limits::DEFAULT,
            START + 9_000,
        )
    };
    assert!(
        twin().machine == twin().machine,
        "the same records make the same machine"
    );
    let appended = |bench: &Bench| {
        bench
            .effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Append { .. }))
            .count()
    };
    assert_eq!(appended(&twin()), 1);
    assert!(matches!(twin().log.last(), Some(Record::Incarnation(_))));
}

#[test]
fn s12_a_start_whose_incarnation_does_not_decode_keeps_its_counter() {
    let mut used = BTreeSet::from([1]);
    let mut bench = Bench::new("a");
    // Restart repeatedly, with some INCARNATION records after the first one damaged.
    for hidden in [vec![], vec![0], vec![], vec![0, 1], vec![]] {
        let mut log = bench.log.clone();
        let starts: Vec<usize> = (2..log.len())
            .filter(|at| matches!(log[*at], Record::Incarnation(_)))
            .collect();
        for back in hidden {
            log[starts[starts.len() - 1 - back]] = damaged(None, None);
        }
        bench.restarts_on(log);
        bench.forces();
        let counter = bench.machine.incarnation().counter;
        assert!(
            used.iter().all(|earlier| *earlier < counter),
            "{counter} after {used:?}"
        );
        used.insert(counter);
    }
    assert_eq!(used.len(), 6);
}

#[test]
fn section_5_a_log_that_lost_its_tail_is_suspect_at_once_and_before_its_start_is_noted() {
    let mut bench = preparing();
    bench.crashes();
    let known = Archive {
        tail_lost: Some(99),
        ..Archive::default()
    };
    let mut bench = Bench::recovering(bench.log.clone(), known, Limits::DEFAULT, bench.wall());
    assert!(bench.machine.is_suspect());
    let start = |bench: &Bench| format!("append! INCARNATION {}", bench.machine.incarnation().counter);
    let begun = ["alarm SUSPECT", "append! SUSPECT - 99", &start(&bench)];
    assert_eq!(bench.shown(), begun);
    assert!(bench.machine.incarnation().counter > 99, "S12");
    // The force reached SUSPECT and the process died: the next start is told nothing of the tail.
    let suspect = bench.log.len() as u64 - 1;
    bench.crashes_keeping(suspect);
    assert!(bench.machine.is_suspect());
    assert_eq!(bench.shown(), [start(&bench)]);
    assert!(bench.machine.incarnation().counter > 99, "S12");
    bench.play(
        "force => serving
         join a
         a: INQUIRE 1/1 => alarm SUSPECT a 1/1 | a < UNKNOWN 1/1  # no presumption (Q4)
         execute T9 a => r1 = Unknown  # nothing is run (R3)",
    );
}

#[test]
fn s12_starts_that_went_with_a_second_lost_tail_keep_their_counters() {
    let known = |forced| Archive {
        tail_lost: Some(forced),
        ..Archive::default()
    };
    let first = Bench::new("a").log;
    let mut bench = Bench::recovering(first.clone(), known(99), Limits::DEFAULT, START);
    bench.forces();
    let kept = bench.log.clone();
    for _ in 0..3 {
        bench.restarts_on(bench.log.clone());
        bench.forces();
    }
    let lost_at = bench.log.len() as u64;
    let used = bench.machine.incarnation().counter;
    // Lose the tail again: after the first loss, or at the same place, together with the records about that loss.
    for left in [kept, first] {
        let next = Bench::recovering(left, known(lost_at), Limits::DEFAULT, bench.wall() + 1);
        let counter = next.machine.incarnation().counter;
        assert!(counter > used, "{counter} after {used}");
    }
}
