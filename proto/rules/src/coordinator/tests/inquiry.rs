//! Tests the answers to inquiries: rows Q1 to Q7 of section 5.

use super::*;

scripts! {
    q1_commit_survives_a_restart_and_names_lineages_not_names: committing(),
        "crash; force; join a as 99
         a: INQUIRE 1/1 => a < ABORT 1/1  # Q7: the COMMIT does not name it
         join b
         b: INQUIRE 1/1 => b < COMMIT 1/1"

    q2_a_foreign_lineage_is_never_answered_abort: Bench::new("a"),
        "a: INQUIRE f0:1/1 => alarm FOREIGN_LINEAGE a f0:1/1 | a < UNKNOWN f0:1/1"

    q4_suspect_still_answers_commit: committing(),
        "join b knowing 1000; a: INQUIRE 1/1 => a < COMMIT 1/1"

    q5_a_quarantined_record_of_this_attempt_is_unknown: second_start(vec![damaged(Some(xid(1, 1)), Some("T1"))]),
        "a: INQUIRE 1/1 => a < UNKNOWN 1/1
         a: INQUIRE 1/2 => a < ABORT 1/2  # the others are served"

    q7_otherwise_abort_by_presumption: Bench::new("a b c"),
        "execute T1 a b; a: YES 1/1; b: READ_ONLY 1/1; force
         c: INQUIRE 1/1 => c < ABORT 1/1  # a COMMIT does not name it
         b: INQUIRE 1/1 => b < ABORT 1/1  # a READ_ONLY voter neither"
}

#[test]
fn q1_commit_of_a_former_lineage() {
    let old = committing();
    let mut records = old.log;
    let former = vec![LOG];
    records.push(Record::Lineage {
        lineage: Lineage(0xbeef),
        birth: START,
        former,
    });
    let mut bench = Bench::recovering(records, Archive::default(), Limits::DEFAULT, START + 60_000);
    bench.play(
        "force; join a
         a: INQUIRE 1/1 => a < COMMIT 1/1
         # A former lineage's silence presumes nothing:
         a: INQUIRE 1/2 => alarm FOREIGN_LINEAGE a 1/2 | a < UNKNOWN 1/2",
    );
}

#[test]
fn q1_commit_by_an_operators_decision() {
    let resolved = resolved(Decision::Commit, "a");
    let mut bench = second_start(vec![damaged(Some(xid(1, 1)), Some("T1")), resolved]);
    bench.play(
        "a: INQUIRE 1/1 => a < COMMIT 1/1
         # It names `a` alone: `b` may have been counted as READ_ONLY and prepared since (C3):
         b: INQUIRE 1/1 => b < ABORT 1/1
         join b knowing 1000
         b2: INQUIRE 1/1 => b2 < ABORT 1/1  # an operator's decision is no presumption",
    );
}

#[test]
fn q3_abort_by_an_operators_decision_even_under_suspect() {
    let resolved = resolved(Decision::Abort, "");
    let mut bench = second_start(vec![damaged(Some(xid(1, 1)), Some("T1")), resolved]);
    bench.play("join b knowing 1000; a: INQUIRE 1/1 => a < ABORT 1/1");
}

#[test]
fn q4_suspect_presumes_nothing_from_the_moment_it_is_found() {
    let mut bench = second_start(vec![]);
    bench.play("a: INQUIRE 1/7 => a < ABORT 1/7");
    bench.play("join b knowing 1000 => alarm SUSPECT b | append! SUSPECT b 1000 | b replaced | b2 welcome");
    let unknown = ["alarm SUSPECT a 1/7", "a < UNKNOWN 1/7"];
    assert_eq!(bench.says("a", "INQUIRE 1/7"), unknown, "before it is durable");
    bench.forces();
    assert_eq!(bench.says("a", "INQUIRE 1/7"), unknown);
    bench.play("crash; force; join a");
    assert_eq!(
        bench.says("a", "INQUIRE 1/7"),
        unknown,
        "until an operator clears it"
    );
}

/// The lost tail may have held the COMMIT of any attempt without a record. Presumption would abort a branch that was
/// away when the operator checked, although the other branches committed.
#[test]
fn q4_a_cleared_suspect_presumes_nothing_of_earlier_starts() {
    let mut bench = second_start(vec![]);
    bench.play("join b knowing 1000; force; order clear; force");
    for _ in 0..2 {
        bench.play("a: INQUIRE 1/6 => alarm SUSPECT a 1/6 | a < UNKNOWN 1/6");
        bench.play("crash; force; join a");
    }
    // Neither the start that cleared SUSPECT nor a later one has lost records.
    for start in [2, 3] {
        let inquiry = format!("INQUIRE {start}/1");
        assert_eq!(bench.says("a", &inquiry), [format!("a < ABORT {start}/1")]);
    }
}

#[test]
fn q4_an_attempt_never_minted_is_unknown() {
    let mut bench = preparing();
    bench.play(
        "a: INQUIRE 1/2 => alarm NEVER_MINTED a 1/2 | a < UNKNOWN 1/2  # seq at the next
         a: INQUIRE 2/1 => alarm NEVER_MINTED a 2/1 | a < UNKNOWN 2/1  # a start that is not in the log",
    );
    let copied = Xid {
        incarnation: Incarnation { counter: 1, bits: 1 },
        ..xid(1, 1)
    };
    let due = ["alarm NEVER_MINTED a 1/1", "a < UNKNOWN 1/1"];
    assert_eq!(
        bench.tells("a", ToCoordinator::Inquire(copied)),
        due,
        "a start of a copied directory"
    );
}

#[test]
fn what_nobody_here_can_decide_is_counted_until_its_participant_is_done_with_it() {
    let mut bench = Bench::new("a b");
    let count = |bench: &Bench| bench.machine.participant(&name("a")).unwrap().undecidable;
    for foreign in ["INQUIRE 5/1", "INQUIRE 5/2", "INQUIRE 5/2"] {
        bench.says("a", foreign);
    }
    assert_eq!(count(&bench), 2);
    bench.says("a", "REPORT 5/1 ABORT");
    assert_eq!(count(&bench), 1, "that is a heuristic now");
    bench.play("leave a; wait 3600000");
    assert_eq!(count(&bench), 1, "who is away holds it still");
    bench.joins("a");
    assert_eq!(count(&bench), 0, "it asks again on joining");
    bench.says("a2", "INQUIRE 5/2");
    bench.passes(2 * Limits::DEFAULT.retry_cap_ms + 1);
    assert_eq!(count(&bench), 0, "it would have asked again");
    bench.leaves("a2");
    assert_eq!(count(&bench), 0, "what it was done with does not come back");
    bench.joins("a");
    let ask_of = |bench: &mut Bench, attempts: core::ops::Range<u64>| {
        for seq in attempts {
            bench.tells("a3", ToCoordinator::Inquire(xid(5, seq)));
        }
    };
    ask_of(&mut bench, 0..200);
    assert_eq!(count(&bench), 200, "every one is counted");
    bench.passes(2 * Limits::DEFAULT.retry_cap_ms + 1);
    ask_of(&mut bench, 100..200);
    assert_eq!(count(&bench), 100, "settled ones are not counted");
}

#[test]
fn q4_a_start_that_was_lost_is_unknown() {
    let mut bench = Bench::new("a b");
    bench.crashes_keeping(1);
    bench.forces();
    assert_eq!(bench.log.len(), 2, "LINEAGE was kept, and this start");
    bench.play("join a; a: INQUIRE 5/1 => alarm NEVER_MINTED a 5/1 | a < UNKNOWN 5/1");
}

#[test]
fn q5_a_record_without_an_attempt_hides_all_unknown_ones_of_earlier_starts() {
    let commit = committing().log.last().cloned().unwrap();
    let mut bench = second_start(vec![commit, damaged(None, None)]);
    bench.play("a: INQUIRE 1/2 => a < UNKNOWN 1/2");
    bench.play("a: INQUIRE 1/1 => a < COMMIT 1/1  # known otherwise");
    // Wait, so that no earlier start can have run the new id (R3).
    bench.passes(Limits::DEFAULT.max_created_ahead_ms + 1);
    bench.execute("T9", "a b");
    let this = format!("{}/1", bench.machine.incarnation().counter);
    bench.says("b", &format!("NO {this} X"));
    bench.forces();
    assert_eq!(
        bench.says("a", &format!("INQUIRE {this}")),
        [format!("a < ABORT {this}")]
    );
}
