//! Hand-written scenarios that neither the failure matrix nor the seeds pin down.

use covenant_fault::CrashPoint;
use covenant_rules::coordinator::Reply;
use covenant_rules::{Decision, OutcomeKind, ToCoordinator, ToParticipant, Vote};
use covenant_sim::{Ask, Cluster, Death, Does, Fault, Node, Response, Setup, Transaction};

fn cluster() -> Cluster {
    Cluster::new(Setup {
        trace: true,
        ..Setup::default()
    })
}

fn transfer(cluster: &Cluster) -> Transaction {
    cluster.transaction("T1", &[(0, Does::Moves(0, -5)), (1, Does::Moves(0, 5))])
}

fn outcome(cluster: &mut Cluster, transaction: &Transaction) -> OutcomeKind {
    let call = cluster.ask(transaction.get());
    assert!(
        cluster.run_until(1_000, |cluster| cluster.answer(call).is_some()),
        "no answer"
    );
    match cluster.answer(call) {
        Some(Response::Said(Reply::Transaction(view))) => view.outcome,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_transfer_without_faults_commits_in_eight_messages() {
    let mut cluster = cluster();
    let transfer = transfer(&cluster);
    cluster.ask(Ask::Execute(transfer.execute()));
    assert!(cluster.settle(), "{:?}", cluster.violation());
    let sent = cluster
        .trace()
        .lines()
        .iter()
        .filter(|line| line.contains("-> ") && line.contains("T1#1.1"));
    assert_eq!(sent.count(), 8, "{:#?}", cluster.trace().lines());
    assert_eq!(outcome(&mut cluster, &transfer), OutcomeKind::Committed);
}

#[test]
fn a_crash_between_append_and_force_keeps_or_loses_the_decision_as_the_disk_did() {
    for (death, expected) in [
        (Death::Process, OutcomeKind::Committed),
        (Death::Power, OutcomeKind::NotFound),
        (Death::PowerTorn(1), OutcomeKind::Committed),
    ] {
        let mut cluster = cluster();
        let transfer = transfer(&cluster);
        let point = CrashPoint::CCommitAppended;
        cluster.crash_at(Node::Coordinator, point, death);
        cluster.ask(Ask::Execute(transfer.execute()));
        assert!(cluster.run_until_crashed(10_000), "{death:?}");
        assert_eq!(cluster.crashed_at(), Some((point, Node::Coordinator)));
        cluster.restart(Node::Coordinator);
        assert!(cluster.settle(), "{death:?}: {:?}", cluster.violation());
        assert_eq!(outcome(&mut cluster, &transfer), expected, "{death:?}");
    }
}

#[test]
fn what_a_process_left_in_the_page_cache_can_be_lost_until_the_next_start_has_forced_it() {
    let mut cluster = cluster();
    let transfer = transfer(&cluster);
    let who = Node::Participant(0);
    cluster.crash_at(who, CrashPoint::PPreparedAppended, Death::Process);
    cluster.ask(Ask::Execute(transfer.execute()));
    assert!(cluster.run_until_crashed(10_000));
    cluster.lose_power(who, 0);
    cluster.restart(who);
    assert!(cluster.settle(), "{:?}", cluster.violation());
    assert_eq!(
        outcome(&mut cluster, &transfer),
        OutcomeKind::Committed,
        "PREPARE goes again on joining"
    );
}

#[test]
fn forget_that_is_acknowledged_is_not_sent_again_while_the_disk_is_slow() {
    let mut cluster = cluster();
    let transfer = transfer(&cluster);
    cluster.ask(Ask::Execute(transfer.execute()));
    assert!(cluster.run_until(1_000, |cluster| !cluster.in_doubt(1).is_empty()));
    cluster.resolve(1, cluster.in_doubt(1)[0], Decision::Commit);
    let lines = |cluster: &Cluster, text: &str| {
        let lines = cluster.trace().lines().iter();
        lines.filter(|line| line.contains(text)).count()
    };
    assert!(cluster.run_until(1_000, |cluster| lines(cluster, "c   forced FORGET T1") == 1));
    // The force that covers FORGET_DONE takes longer than any pause between two FORGETs.
    cluster.fault(Fault::SlowForce(Node::Coordinator, 60_000_000));
    assert!(cluster.run_until(1_000, |cluster| lines(cluster, "appends lazily FORGET_DONE") == 1));
    cluster.cut(1, false, false, false);
    cluster.run_for(50_000);
    assert!(cluster.all_joined());
    assert_eq!(lines(&cluster, "forced FORGET_DONE"), 0, "the disk is slow");
    assert_eq!(
        lines(&cluster, "c   -> p2  FORGET T1"),
        1,
        "{:#?}",
        cluster.trace().lines()
    );
    assert!(cluster.settle(), "{:?}", cluster.violation());
    assert_eq!(outcome(&mut cluster, &transfer), OutcomeKind::Committed);
}

#[test]
fn what_a_lost_tail_held_is_presumed_by_nobody_and_stays_unknown_when_that_is_cleared() {
    for noted in [true, false] {
        let mut cluster = cluster();
        // So that both participants know a position well beyond what will be left.
        for number in 0..8 {
            let branches = [(0, Does::Moves(0, -1)), (1, Does::Moves(0, 1))];
            let earlier = cluster.transaction(&format!("E{number}"), &branches);
            cluster.ask(Ask::Execute(earlier.execute()));
            cluster.run_for(1_000);
        }
        let transfer = transfer(&cluster);
        let (away, point) = (Node::Participant(1), CrashPoint::PDecisionReceived);
        cluster.crash_at(away, point, Death::Process);
        cluster.ask(Ask::Execute(transfer.execute()));
        assert!(cluster.run_until_crashed(10_000));
        assert_eq!(outcome(&mut cluster, &transfer), OutcomeKind::Committed);
        cluster.lose_coordinators_tail(1, noted);
        cluster.restart(away);
        cluster.run_for(5_000);
        assert!(
            cluster.coordinator().is_some_and(|machine| machine.is_suspect()),
            "{noted}"
        );
        let in_doubt = |cluster: &Cluster| cluster.participant(1).map(|machine| machine.in_doubt().count());
        assert_eq!(in_doubt(&cluster), Some(1), "the other one has committed");
        assert_eq!(outcome(&mut cluster, &transfer), OutcomeKind::Unknown);
        cluster.resolve_damage();
        cluster.run_for(5_000);
        assert!(cluster.coordinator().is_some_and(|machine| !machine.is_suspect()));
        assert_eq!(in_doubt(&cluster), Some(0), "{:#?}", cluster.trace().lines());
        assert_eq!(
            outcome(&mut cluster, &transfer),
            OutcomeKind::Unknown,
            "not NOT_FOUND"
        );
        assert!(cluster.settle(), "{:?}", cluster.violation());
    }
}

/// The short form of `examples/teeth.rs`: a forged message stands in for a fault in the source.
#[test]
fn the_checkers_notice_a_forged_message() {
    for (forged, invariant) in [("COMMIT", "S2"), ("YES", "S2"), ("ABORT", "S11"), ("ACK", "S6")] {
        let mut cluster = cluster();
        cluster.fault(Fault::SlowForce(Node::Participant(1), 1_000_000));
        cluster.ask(Ask::Execute(transfer(&cluster).execute()));
        cluster.run_for(100);
        let xid = cluster.in_doubt(0)[0];
        match forged {
            "COMMIT" => cluster.repeat(0, ToParticipant::Commit(xid)),
            "ABORT" => cluster.repeat(0, ToParticipant::Abort(xid)),
            "YES" => cluster.say(1, ToCoordinator::Vote(xid, Vote::Yes)),
            _ => {
                cluster.partition(0, false);
                cluster.run_for(2_000);
                cluster.say(0, ToCoordinator::Ack(xid));
            }
        }
        assert!(!cluster.settle(), "{forged}");
        assert_eq!(cluster.violation().unwrap().invariant, invariant, "{forged}");
    }
}
