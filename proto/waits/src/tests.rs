//! Tests each rule on a small graph. tests/simulations/deadlocks compares the graph with the true waits of a simulated world.

use covenant_proto::v1::{LockOwner, LockWait, ReportWaitsRequest};

use crate::{Graph, Standing, Step};

/// `T1` is a transaction, `D1` a decided one, `O1` another coordinator's, and `s1` another program's session. A higher digit
/// is younger. A `*` marks a prepared branch, and a `!` a wait that cannot be cancelled.
fn owner(name: &str) -> LockOwner {
    let (bare, is_session) = (name.trim_end_matches(['*', '!']), name.starts_with('s'));
    LockOwner {
        transaction_id: if is_session { "" } else { bare }.into(),
        session: bare.into(),
        prepared: name.ends_with('*'),
        foreign: is_session || name.starts_with('O'),
        in_doubt: false,
    }
}

/// `waits` is like "T1>T2,T3 T4>T1". Each round takes 100 ms.
fn report(graph: &mut Graph, participant: &str, round: u64, waits: &str) -> Step {
    let wait = |text: &str| {
        let (waiter, blockers) = text.split_once('>').unwrap();
        LockWait {
            id: owner(waiter).session,
            waiter: Some(owner(waiter)),
            blockers: blockers.split(',').map(owner).collect(),
            table: format!("{participant}_rows"),
            cancellable: !waiter.ends_with('!'),
            ..LockWait::default()
        }
    };
    let report = ReportWaitsRequest {
        participant: participant.into(),
        round,
        waits: waits.split_whitespace().map(wait).collect(),
        problem: String::new(),
    };
    graph.report(100 * round, report, |id| Standing {
        is_decided: id.starts_with('D'),
        began: id[1..].parse().unwrap(),
        code: "DEADLOCK",
    })
}

/// Lets each database report its waits, and again for every round. Returns the cancelled waits as `DATABASE:WAITER`.
fn cancelled(graph: &mut Graph, databases: &[&str]) -> String {
    let (mut rounds, mut all) = (vec![0; databases.len()], Vec::new());
    for at in (0..databases.len()).cycle().take(9 * databases.len()) {
        for (name, frame) in report(graph, &at.to_string(), rounds[at], databases[at]).frames {
            if let Ok(asked) = name.parse::<usize>() {
                rounds[asked] = frame.round.max(rounds[asked]);
            }
            all.extend(frame.cancel.iter().map(|one| format!("{name}:{}", one.id)));
        }
    }
    all.join(" ")
}

#[test]
fn w3_the_youngest_that_may_be_cancelled_is_the_only_victim() {
    for (databases, expected) in [
        (&["T1>T2", "T2>T3"][..], ""),
        (&["T1>T2", "T2>T1"], "1:T2"),
        (&["T3>T1 T2>T4", "T1>T5 T4>T3", "T5>T2"], "2:T5"),
        // Only the second blocker is on the cycle, and T9 merely waits behind it.
        (&["T1>T8,T2 T9>T1", "T2>T1"], "1:T2"),
        // T3 is queued between T1 and the holder, and its end would not help.
        (&["T1>T3,T2 T3>T2", "T2>T1"], "1:T2"),
        (&["T1>T2 T3>T4", "T2>T1 T4>T3"], "1:T2 1:T4"),
        (&["T1>T2", "T2>T1", "T2>T7"], "1:T2 2:T2"),
        (&["T1>T1*"], "0:T1"),
        (&["T1>s9 s9>T2", "T2>T1"], "1:T2"),
        // Equal names of sessions in two databases are two sessions.
        (&["T1>s9", "s9>T1"], ""),
        (&["T3>O2", "O2>T3"], "0:T3"),
        (&["T1>T2", "T2!>T1"], "0:T1"),
        (&["T1!>T2", "T2!>T1"], ""),
        (&["T1>D2", "D2>T1"], "0:T1"),
        (&["T1>D2*", "D2>T1"], ""),
    ] {
        assert_eq!(
            cancelled(&mut Graph::default(), databases),
            expected,
            "{databases:?}"
        );
    }
}

#[test]
fn w2_a_cycle_counts_only_when_each_edge_is_seen_again_in_a_later_round() {
    let mut graph = Graph::default();
    assert!(report(&mut graph, "a", 0, "T1>T2").frames.is_empty());
    let asked = report(&mut graph, "b", 0, "T2>T1").frames;
    assert_eq!(Vec::from_iter(asked.values().map(|one| one.round)), [1, 1]);
    for (name, round, waits) in [("b", 1, "T2>T1"), ("b", 1, "T2>T1"), ("a", 0, "T1>T2")] {
        assert!(report(&mut graph, name, round, waits).frames.is_empty());
    }
    let step = report(&mut graph, "a", 1, "T1>T2");
    let expected = "transaction T2 was chosen to break a cycle of 2 waits: it waits in b (table b_rows) for transaction \
                    T1, which waits in a (table a_rows) for transaction T2";
    assert_eq!(step.deadlocks[0].description, expected);
    assert_eq!(step.frames["b"].cancel[0].description, expected);
}

#[test]
fn w2_a_report_cannot_answer_a_round_that_has_not_begun() {
    let mut graph = Graph::default();
    assert!(report(&mut graph, "a", 9, "T1>T1*").deadlocks.is_empty());
    assert_eq!(report(&mut graph, "a", 9, "T1>T1*").deadlocks[0].length, 1);
}

#[test]
fn w1_a_reporter_that_is_silent_or_gone_holds_up_no_other_cycle() {
    let mut graph = Graph::default();
    report(&mut graph, "silent", 0, "T7>T8");
    report(&mut graph, "gone", 0, "T1>T5");
    graph.withdraw("gone");
    assert_eq!(cancelled(&mut graph, &["T8>T7 T5>T1 T2>T3", "T3>T2"]), "1:T3");
}

#[test]
fn w4_another_coordinator_has_half_a_second_to_cancel_its_own_youngest() {
    let mut graph = Graph::default();
    for round in 0..5 {
        let step = report(&mut graph, "a", round, "T1>O2 O2>T1");
        assert_eq!((step.deadlocks.len(), step.frames["a"].round), (0, round + 1));
    }
    assert_eq!(
        report(&mut graph, "a", 5, "T1>O2 O2>T1").deadlocks[0].victim,
        "T1"
    );
}

#[test]
fn w5_if_a_victim_cannot_be_cancelled_the_next_youngest_is() {
    let mut graph = Graph::default();
    assert_eq!(cancelled(&mut graph, &["T1>T2", "T2>T1"]), "1:T2");
    assert_eq!(report(&mut graph, "1", 1, "T2!>T1").spared, ["T2"]);
    assert_eq!(report(&mut graph, "1", 2, "T2!>T1").spared, [""; 0]);
    assert_eq!(report(&mut graph, "0", 2, "T1>T2").deadlocks[0].victim, "T1");
}

#[test]
fn a_long_cycle_is_found_and_its_description_is_bounded() {
    let waits = Vec::from_iter((0..500).map(|at| format!("T{at}>T{}", (at + 1) % 500))).join(" ");
    let mut graph = Graph::default();
    report(&mut graph, "a", 0, &waits);
    let [deadlock] = &report(&mut graph, "a", 1, &waits).deadlocks[..] else {
        panic!("there is not exactly one victim");
    };
    assert_eq!((&*deadlock.victim, deadlock.length), ("T499", 500));
    assert!(deadlock.cycle.len() == 32 && deadlock.description.len() <= 2_048);
}
