//! Hand-written scenarios that neither the failure matrix nor the seeds pin down.

use covenant_fault::CrashPoint;
use covenant_rules::coordinator::Reply;
use covenant_rules::{Decision, OutcomeKind, ToCoordinator, ToParticipant, Vote};
use covenant_sim::{Answer, Ask, Death, Does, Fault, Node, Setup, Transaction, World};

fn world() -> World {
    World::new(Setup {
        trace: true,
        ..Setup::default()
    })
}

fn transfer(world: &World) -> Transaction {
    world.transaction("T1", &[(0, Does::Moves(0, -5)), (1, Does::Moves(0, 5))])
}

fn outcome(world: &mut World, transaction: &Transaction) -> OutcomeKind {
    let call = world.ask(transaction.get());
    assert!(
        world.run_until(1_000, |world| world.answer(call).is_some()),
        "no answer"
    );
    match world.answer(call) {
        Some(Answer::Said(Reply::Transaction(view))) => view.outcome,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_transfer_without_faults_commits_in_eight_messages() {
    let mut world = world();
    let transfer = transfer(&world);
    world.ask(Ask::Execute(transfer.execute()));
    assert!(world.settle(), "{:?}", world.violation());
    let sent = world
        .trace()
        .lines()
        .iter()
        .filter(|line| line.contains("-> ") && line.contains("T1#1.1"));
    assert_eq!(sent.count(), 8, "{:#?}", world.trace().lines());
    assert_eq!(outcome(&mut world, &transfer), OutcomeKind::Committed);
}

#[test]
fn a_crash_between_append_and_force_keeps_or_loses_the_decision_as_the_disk_did() {
    for (death, expected) in [
        (Death::Process, OutcomeKind::Committed),
        (Death::Power, OutcomeKind::NotFound),
        (Death::PowerTorn(1), OutcomeKind::Committed),
    ] {
        let mut world = world();
        let transfer = transfer(&world);
        let point = CrashPoint::CCommitAppended;
        world.crash_at(Node::Coordinator, point, death);
        world.ask(Ask::Execute(transfer.execute()));
        assert!(world.run_until_crashed(10_000), "{death:?}");
        assert_eq!(world.crashed_at(), Some((point, Node::Coordinator)));
        world.restart(Node::Coordinator);
        assert!(world.settle(), "{death:?}: {:?}", world.violation());
        assert_eq!(outcome(&mut world, &transfer), expected, "{death:?}");
    }
}

#[test]
fn what_a_process_left_in_the_page_cache_can_be_lost_until_the_next_start_has_forced_it() {
    let mut world = world();
    let transfer = transfer(&world);
    let who = Node::Participant(0);
    world.crash_at(who, CrashPoint::PPreparedAppended, Death::Process);
    world.ask(Ask::Execute(transfer.execute()));
    assert!(world.run_until_crashed(10_000));
    world.lose_power(who, 0);
    world.restart(who);
    assert!(world.settle(), "{:?}", world.violation());
    assert_eq!(
        outcome(&mut world, &transfer),
        OutcomeKind::Committed,
        "PREPARE goes again on joining"
    );
}

#[test]
fn forget_that_is_acknowledged_is_not_sent_again_while_the_disk_is_slow() {
    let mut world = world();
    let transfer = transfer(&world);
    world.ask(Ask::Execute(transfer.execute()));
    assert!(world.run_until(1_000, |world| !world.in_doubt(1).is_empty()));
    world.resolve(1, world.in_doubt(1)[0], Decision::Commit);
    let lines = |world: &World, text: &str| {
        let lines = world.trace().lines().iter();
        lines.filter(|line| line.contains(text)).count()
    };
    assert!(world.run_until(1_000, |world| lines(world, "c   forced FORGET T1") == 1));
    // The force that covers FORGET_DONE takes longer than any pause between two FORGETs.
    world.fault(Fault::SlowForce(Node::Coordinator, 60_000_000));
    assert!(world.run_until(1_000, |world| lines(world, "appends lazily FORGET_DONE") == 1));
    world.cut(1, false, false, false);
    world.run_for(50_000);
    assert!(world.all_joined());
    assert_eq!(lines(&world, "forced FORGET_DONE"), 0, "the disk is slow");
    assert_eq!(
        lines(&world, "c   -> p2  FORGET T1"),
        1,
        "{:#?}",
        world.trace().lines()
    );
    assert!(world.settle(), "{:?}", world.violation());
    assert_eq!(outcome(&mut world, &transfer), OutcomeKind::Committed);
}

#[test]
fn what_a_lost_tail_held_is_presumed_by_nobody_and_stays_unknown_when_that_is_cleared() {
    for noted in [true, false] {
        let mut world = world();
        // So that both participants know a position well beyond what will be left.
        for number in 0..8 {
            let branches = [(0, Does::Moves(0, -1)), (1, Does::Moves(0, 1))];
            let earlier = world.transaction(&format!("E{number}"), &branches);
            world.ask(Ask::Execute(earlier.execute()));
            world.run_for(1_000);
        }
        let transfer = transfer(&world);
        let (away, point) = (Node::Participant(1), CrashPoint::PDecisionReceived);
        world.crash_at(away, point, Death::Process);
        world.ask(Ask::Execute(transfer.execute()));
        assert!(world.run_until_crashed(10_000));
        assert_eq!(outcome(&mut world, &transfer), OutcomeKind::Committed);
        world.lose_coordinators_tail(1, noted);
        world.restart(away);
        world.run_for(5_000);
        assert!(
            world.coordinator().is_some_and(|machine| machine.is_suspect()),
            "{noted}"
        );
        let in_doubt = |world: &World| world.participant(1).map(|machine| machine.in_doubt().count());
        assert_eq!(in_doubt(&world), Some(1), "the other one has committed");
        assert_eq!(outcome(&mut world, &transfer), OutcomeKind::Unknown);
        world.resolve_damage();
        world.run_for(5_000);
        assert!(world.coordinator().is_some_and(|machine| !machine.is_suspect()));
        assert_eq!(in_doubt(&world), Some(0), "{:#?}", world.trace().lines());
        assert_eq!(
            outcome(&mut world, &transfer),
            OutcomeKind::Unknown,
            "not NOT_FOUND"
        );
        assert!(world.settle(), "{:?}", world.violation());
    }
}

/// The short form of `examples/teeth.rs`: a forged message stands in for a fault in the source.
#[test]
fn the_checkers_notice_a_forged_message() {
    for (forged, invariant) in [("COMMIT", "S2"), ("YES", "S2"), ("ABORT", "S11"), ("ACK", "S6")] {
        let mut world = world();
        world.fault(Fault::SlowForce(Node::Participant(1), 1_000_000));
        world.ask(Ask::Execute(transfer(&world).execute()));
        world.run_for(100);
        let xid = world.in_doubt(0)[0];
        match forged {
            "COMMIT" => world.repeat(0, ToParticipant::Commit(xid)),
            "ABORT" => world.repeat(0, ToParticipant::Abort(xid)),
            "YES" => world.say(1, ToCoordinator::Vote(xid, Vote::Yes)),
            _ => {
                world.partition(0, false);
                world.run_for(2_000);
                world.say(0, ToCoordinator::Ack(xid));
            }
        }
        assert!(!world.settle(), "{forged}");
        assert_eq!(world.violation().unwrap().invariant, invariant, "{forged}");
    }
}
