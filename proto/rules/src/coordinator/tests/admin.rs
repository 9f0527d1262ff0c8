//! Tests that admin commands are recorded before they take effect, and survive a crash.

use super::*;

fn control(what: Control) -> Order {
    Order::Control(what)
}

fn any(lines: &[String], part: &str) -> bool {
    lines.iter().any(|line| line.contains(part))
}

#[test]
fn abort_is_recorded_before_anybody_hears_of_it() {
    preparing().play(
        "order abort 1/1 => append! CONTROL abort 1/1
         force ~> append! ABORT 1/1 T1 ABORTED_BY_OPERATOR | a < ABORT 1/1
         force ~> r2 = Aborted  # and both callers are told
         order abort 1/1 => r3 ! Denied(NOT_RUNNING)",
    );
}

#[test]
fn abort_that_votes_overtook_is_refused_and_changes_nothing() {
    let mut bench = preparing().after("a: YES 1/1; order abort 1/1; b: YES 1/1");
    bench.play("force ~> r2 ! Denied(DECIDED_COMMIT) | r1 = Committed");
    assert_eq!(
        deciding().orders(control(Control::Abort(xid(1, 1)))),
        ["r2 ! Denied(DECIDED_COMMIT)"]
    );
}

#[test]
fn retry_sends_commit_at_once() {
    let mut bench = committing();
    bench.play(
        "a: ACK 1/1
         order retry 1/1 => append! CONTROL retry 1/1
         force => b < COMMIT 1/1 | r2 = Done",
    );
    assert_eq!(
        preparing().orders(control(Control::Retry(xid(1, 1)))),
        ["r2 ! Denied(NOT_DECIDED)"]
    );
}

#[test]
fn a_pause_holds_back_what_is_repeated_and_not_what_is_asked_also_after_a_crash() {
    let mut bench = committing();
    bench.play("order pause 1/1; force => r2 = Done");
    assert_eq!(bench.passes(60_000), Vec::<String>::new());
    bench.play(
        "crash; force
         join a => a welcome
         a: INQUIRE 1/1 => a < COMMIT 1/1  # Q1
         order retry 1/1 => r3 ! Denied(PAUSED)
         order resume 1/1
         force => a < COMMIT 1/1 | r4 = Done
         order pause 1/1; a: ACK 1/1; join b; b: ACK 1/1; force",
    );
    assert!(
        bench.machine.durable_state().paused.is_empty(),
        "it went with its transaction"
    );
}

#[test]
fn a_drain_keeps_new_work_out_and_lets_the_old_end_also_after_a_crash() {
    for (whom, refused) in [(None, "Drained(None)"), (Some(name("b")), "Drained(Some(")] {
        let mut bench = preparing();
        bench.orders(control(Control::Drain(whom.clone())));
        bench.forces();
        assert!(any(&bench.execute("T2", "a b"), refused));
        bench.play(
            "a: YES 1/1; b: YES 1/1
             force ~> r1 = Committed
             crash; force",
        );
        assert!(any(&bench.execute("T2", "a b"), refused));
        if whom.is_some() {
            assert!(!any(&bench.execute("T3", "a"), "Drained"), "others work on");
        }
        bench.orders(control(Control::Undrain(whom.clone())));
        bench.forces();
        assert!(!any(&bench.execute("T4", "a b"), "Drained"));
        assert!(any(
            &bench.orders(control(Control::Undrain(whom))),
            "Denied(NOT_DRAINED)"
        ));
    }
}

#[test]
fn a_participant_that_is_gone_for_good_leaves_hazards_and_then_its_name() {
    let mut bench = committing();
    bench.play(
        "a: ACK 1/1
         order retire b ~> Denied(PARTICIPANT_JOINED)
         leave b; order retire b
         order drain b ~> Denied(PARTICIPANT_UNKNOWN)
         force ~> alarm LINEAGE_CHANGED b 1/1 | append! HEURISTIC 1/1 b Hazard
         # A crash between the two records: the start finds the hazard again.
         crash
         force ~> append! HEURISTIC 1/1 b Hazard
         force
         execute T2 b ~> ParticipantUnknown
         join a; a: ACK 1/1; forget 1/1 b
         force ~> append END 1/1
         force",
    );
    assert!(bench.machine.participant(&name("b")).is_none());
    bench.play("order retire b ~> Denied(PARTICIPANT_UNKNOWN)");
    bench.play("join b ~> append PARTICIPANT b  # the name is free");
}

#[test]
fn a_retired_participant_that_comes_back_ends_its_branches_and_clears_their_hazard() {
    let mut bench = committing();
    bench.play(
        "a: ACK 1/1; leave b; order retire b; force; force
         join b ~> b2 < COMMIT 1/1
         b2: ACK 1/1 ~> append END 1/1
         force",
    );
    assert!(bench.machine.durable_state().heuristics.is_empty());
}

#[test]
fn one_who_joins_while_his_name_is_being_retired_has_it() {
    Bench::new("a b").play(
        "leave b
         order retire b => append! CONTROL retire b
         join b
         force ~> append PARTICIPANT b
         execute T1 b ~> b2 < PREPARE",
    );
}

#[test]
fn a_retired_name_is_free_once_the_last_who_was_here_for_decisions_has_left() {
    let mut bench = committing();
    bench.play("a: ACK 1/1; leave b; join b as 99; leave b2; join b; order retire b; force");
    bench.play("b3: ACK 1/1; force; force; leave b3");
    assert!(bench.machine.participant(&name("b")).is_none());
}

#[test]
fn clearing_suspect_takes_work_again_and_the_same_loss_makes_it_suspect_no_more() {
    let mut bench = Bench::new("a b");
    bench.play(
        "order clear ~> Denied(NOT_SUSPECT)
         join b knowing 1000; force
         join a knowing 2000 ~> append! SUSPECT a 2000  # more was lost
         force
         order clear => append! SUSPECT_CLEARED",
    );
    assert!(bench.machine.is_suspect(), "not before it is durable");
    assert!(any(&bench.forces(), "= Done") && !bench.machine.is_suspect());
    for _ in 0..2 {
        assert!(!bench.clone().after("join a knowing 2000").machine.is_suspect());
        bench.play("crash; force");
    }
    bench.play("join a knowing 2001 ~> append! SUSPECT a 2001");
}

#[test]
fn clearing_suspect_does_not_clear_a_second_loss_that_is_being_forced() {
    let mut bench = Bench::new("a b");
    bench.play(
        "join b knowing 1000; force
         join a knowing 2000 ~> append! SUSPECT a 2000
         order clear ~> Denied(NEW_LOSS)
         force
         order clear => append! SUSPECT_CLEARED
         order clear ~> Denied(NOT_SUSPECT)
         join b knowing 3000 ~> append! SUSPECT b 3000  # it follows the order in the log, so it stays
         order clear ~> Denied(NEW_LOSS)
         force",
    );
    assert!(bench.machine.is_suspect());
}

#[test]
fn an_attempt_behind_a_quarantined_record_is_decided_once() {
    let mut bench = second_start(vec![damaged(Some(xid(1, 1)), None)]);
    bench.play("a: INQUIRE 1/1 => a < UNKNOWN 1/1");
    let decide = |seq| Order::Decide {
        xid: xid(1, seq),
        decision: Decision::Commit,
        participants: vec![name("a")],
        known: None,
    };
    assert!(any(&bench.orders(decide(2)), "Denied(NOT_QUARANTINED)"));
    assert_eq!(bench.orders(decide(1)), ["append! RESOLVED 1/1 Commit"]);
    let opposite = Order::Decide {
        xid: xid(1, 1),
        decision: Decision::Abort,
        participants: Vec::new(),
        known: None,
    };
    assert!(any(&bench.orders(opposite), "Denied(ALREADY_RESOLVED)"));
    bench.play(
        "a: INQUIRE 1/1 => a < UNKNOWN 1/1  # not before it is durable
         force; crash; force; join a; join b
         a: INQUIRE 1/1 => a < COMMIT 1/1
         b: INQUIRE 1/1 => b < ABORT 1/1",
    );
    assert!(any(&bench.orders(decide(1)), "Denied(ALREADY_RESOLVED)"));
}

#[test]
fn callers_hear_what_an_operator_decided_for_a_quarantined_record_with_its_mark() {
    for (decision, outcome) in [
        (Decision::Commit, OutcomeKind::Committed),
        (Decision::Abort, OutcomeKind::Aborted),
    ] {
        let mut bench = second_start(vec![damaged(Some(xid(1, 1)), Some("T1")), damaged(None, None)]);
        let id = TransactionId::new("T1").unwrap();
        assert_eq!(bench.machine.resolved_view(&id), None);
        let participants = if decision == Decision::Commit {
            vec![name("a")]
        } else {
            Vec::new()
        };
        bench.orders(Order::Decide {
            xid: xid(1, 1),
            decision,
            participants,
            known: None,
        });
        bench.play("force; crash; force");
        let view = bench.machine.resolved_view(&id).unwrap();
        assert_eq!((view.outcome, view.xid), (outcome, Some(xid(1, 1))));
        assert!(view.heuristic.is_some(), "somebody decided it by hand");
    }
}

#[test]
fn a_record_that_shows_no_attempt_is_dismissed_once_and_hides_what_it_hid() {
    let mut bench = second_start(vec![damaged(Some(xid(1, 1)), Some("T1")), damaged(None, None)]);
    bench.joins("a");
    assert_eq!(bench.machine.durable_state().waiting_quarantined().count(), 2);
    bench.play(
        "order dismiss => append! CONTROL dismiss
         force
         order dismiss ~> Denied(NOTHING_TO_DISMISS)
         crash; force",
    );
    let waiting: Vec<_> = bench
        .machine
        .durable_state()
        .waiting_quarantined()
        .map(|one| one.xid)
        .collect();
    assert_eq!(
        waiting,
        [Some(xid(1, 1))],
        "what shows an attempt is decided by itself"
    );
    bench.play("join a; a: INQUIRE 1/7 => a < UNKNOWN 1/7");
}

#[test]
fn another_retention_holds_once_it_is_durable_and_until_the_next_start() {
    let mut bench = Bench::new("a b");
    let before = bench.machine.retention();
    let asked = RetentionLimits {
        max_outcomes: 7,
        ..before
    };
    assert_eq!(
        bench.orders(control(Control::Retain(asked))),
        ["append! CONTROL retain 7"]
    );
    assert_eq!(bench.machine.retention(), before);
    bench.forces();
    assert_eq!(bench.machine.retention(), asked);
    assert!(any(
        &bench.orders(control(Control::Retain(asked))),
        "Denied(SAME_RETENTION)"
    ));
    bench.crashes();
    assert_eq!(bench.machine.retention(), before, "the configuration says it");
}
