//! Plays stories with HTTP steps that take too many faults for a brief run to meet them.

use covenant_proto::v1::SagaOrder;
use covenant_saga::{Answer, Key, TEMPLATE_PREFIX};

use crate::books::Checked;
use crate::moves::Move;
use crate::plans;
use crate::world::{Plant, World};

/// The backup shows the HTTP step as under way, but the former coordinator had gone on to the action behind it.
#[test]
fn g19_an_action_behind_an_http_step_is_fenced_after_a_restore() {
    use Move::{Backup, Order, Restore, Return, Serve, Start, Stray, TimeOut};
    let (plans, done) = ([plans::parse("Uhh Uaa")], || Answer::Done(Vec::new()));
    let mut world = World::new(&plans, None);
    let lost = [
        Start("0".into()),
        Backup,
        Serve(0, done()),
        Return(0),
        TimeOut(0, true),
        Restore,
    ];
    let turn_back = Order("0".into(), None, SagaOrder::TurnBack);
    for next in lost.into_iter().chain([turn_back, Stray(0, done(), false)]) {
        world.play(next).unwrap();
        world.flush(world.state.tail.len()).unwrap();
    }
    while let Some(next) = world.ordinary_moves().into_iter().next() {
        world.play(next).unwrap();
    }
    assert_eq!(world.check_at_rest(), Ok(()));
    assert!(world.seen.contains("COMPENSATED"));
}

const DONE: Answer = Answer::Done(Vec::new());
const REFUSED: Answer = Answer::Refused(String::new());

/// Plays these moves, each with a flush. Before a move that needs a call, time passes until there is one.
fn play(world: &mut World, moves: impl IntoIterator<Item = Move>) -> Checked {
    for next in moves {
        while matches!(next, Move::Serve(..)) && world.state.calls.is_empty() {
            world.machine.next_deadline().ok_or("no call comes")?;
            world.play(Move::Tick)?;
            world.flush(world.state.tail.len())?;
        }
        world.play(next)?;
        world.flush(world.state.tail.len())?;
    }
    Ok(())
}

fn come_to_rest(world: &mut World) -> Checked {
    while let Some(next) = world.ordinary_moves().into_iter().next() {
        world.play(next)?;
    }
    world.check_at_rest()
}

#[test]
fn g19_a_first_step_whose_answer_changes_does_not_leave_a_charge_behind() {
    use Move::{Order, Restore, Return, Serve, Start};
    let (plans, key) = ([plans::parse("Ng Uhh")], Key::parse("0/1/do").unwrap());
    let order = |key, what| Order("0".into(), key, what);
    for (was_charged, last, end) in [
        (true, order(None, SagaOrder::TurnBack), "STUCK"),
        (true, order(Some(key), SagaOrder::Done), "COMPLETED"),
        (false, order(None, SagaOrder::TurnBack), "COMPENSATED"),
    ] {
        let mut world = World::new(&plans, None);
        play(&mut world, [Start("0".into()), Serve(0, DONE)]).unwrap();
        if was_charged {
            play(&mut world, [Return(0), Serve(0, DONE)]).unwrap();
        }
        play(&mut world, [Restore, order(None, SagaOrder::Retry)]).unwrap();
        // The first refusal comes within the grace period.
        for _ in 0..2 {
            play(&mut world, [Serve(0, REFUSED), Return(0)]).unwrap();
        }
        assert_eq!(world.check_at_rest(), Ok(()));
        assert!(world.seen.remove("STUCK"));
        play(&mut world, [last]).unwrap();
        assert_eq!(come_to_rest(&mut world), Ok(()));
        assert!(world.seen.contains(end), "{end}");
    }
}

#[test]
fn g17_a_refused_completion_is_not_final_while_an_earlier_request_may_arrive() {
    use Move::{Complete, Finish, Return, Serve, Start, Stray, TimeOut};
    let (plans, key) = ([plans::parse("Uhh")], Key::parse("0/1/do").unwrap());
    for (plant, end) in [
        (None, Ok(())),
        (Some(Plant::NoGrace), Err("the saga differs from the books")),
    ] {
        let mut world = World::new(&plans, plant);
        let accepted = [
            Start("0".into()),
            TimeOut(0, true),
            Serve(0, Answer::Accepted),
            Return(0),
        ];
        play(&mut world, accepted).unwrap();
        play(
            &mut world,
            [Finish(key.clone(), false), Complete(0), Stray(0, DONE, false)],
        )
        .unwrap();
        assert_eq!(come_to_rest(&mut world), end);
        assert_eq!(world.seen.contains("COMPLETED"), plant.is_none());
    }
}

#[test]
fn g6_a_request_that_a_stop_holds_back_costs_no_attempt_and_leaves_no_doubt() {
    let mut plans = [plans::parse("Po")];
    plans[0].steps[0].attempts = 1;
    let mut world = World::new(&plans, None);
    play(&mut world, [Move::Start("0".into())]).unwrap();
    world.state.calls[0].answer = Some(Answer::Deferred("the coordinator was stopping".into()));
    play(&mut world, [Move::Return(0), Move::Crash(0, 0)]).unwrap();
    assert_eq!(come_to_rest(&mut world), Ok(()));
    assert!(world.seen.contains("COMPLETED"));
}

#[test]
fn g19_a_request_is_not_repeated_after_an_undo_that_a_participant_remembers() {
    use Move::{Backup, Order, Restore, Return, Serve, Start};
    let plans = [plans::parse("Uht Uaa")];
    let mut world = World::new(&plans, None);
    play(&mut world, [Start("0".into()), Backup]).unwrap();
    for answer in [DONE, REFUSED, DONE] {
        play(&mut world, [Serve(0, answer), Return(0)]).unwrap();
    }
    let turn_back = Order("0".into(), None, SagaOrder::TurnBack);
    play(&mut world, [Restore, turn_back]).unwrap();
    assert_eq!(come_to_rest(&mut world), Ok(()));
    assert!(world.seen.contains("COMPENSATED"));
}

/// The second step was refused and the first one undone. The service keeps no refusal, so a repeat could succeed.
#[test]
fn g19_a_request_is_not_repeated_after_the_undo_of_an_earlier_step() {
    use Move::{Backup, Order, Restore, Return, Serve, Start, Tick};
    for shape in ["Utt Ph", "Utt Nh", "Utt Uhh"] {
        let plans = [plans::parse(shape)];
        let mut world = World::new(&plans, None);
        play(&mut world, [Start("0".into()), Serve(0, DONE), Return(0), Backup]).unwrap();
        for answer in [REFUSED, DONE] {
            play(&mut world, [Serve(0, answer), Return(0)]).unwrap();
        }
        world.seen.clear();
        let turn_back = Order("0".into(), None, SagaOrder::TurnBack);
        play(&mut world, [Restore, turn_back, Tick]).unwrap();
        assert_eq!(come_to_rest(&mut world), Ok(()), "{shape}");
        play(
            &mut world,
            [Order("0".into(), Key::parse("0/2/do"), SagaOrder::Retry)],
        )
        .unwrap();
        assert_eq!(come_to_rest(&mut world), Ok(()), "{shape}");
        assert!(world.seen.contains("STUCK"), "{shape}");
        play(
            &mut world,
            [Order("0".into(), Key::parse("0/2/do"), SagaOrder::Skip)],
        )
        .unwrap();
        assert_eq!(come_to_rest(&mut world), Ok(()), "{shape}");
        assert!(world.seen.contains("COMPENSATED"), "{shape}");
    }
}

/// Loses the log while the third step is on its way, and resumes. The second step only reads, and is now refused.
fn refuse_after_a_loss(world: &mut World) {
    use Move::{Order, Restore, Return, Serve, Start, TimeOut};
    play(world, [Start("0".into())]).unwrap();
    for _ in 0..2 {
        play(world, [Serve(0, DONE), Return(0)]).unwrap();
    }
    let retry = Order("0".into(), None, SagaOrder::Retry);
    play(world, [TimeOut(0, true), Restore, retry]).unwrap();
    // The first refusal comes within the grace period.
    for answer in [DONE, REFUSED, REFUSED] {
        play(world, [Serve(0, answer), Return(0)]).unwrap();
    }
}

#[test]
fn g19_an_action_that_must_succeed_is_cancelled_before_a_refund() {
    use Move::{Order, Return, Serve, Stray};
    let plans = [plans::parse("Uhh Pg Ma")];
    for (key, what) in [
        (None, SagaOrder::TurnBack),
        (Key::parse("0/2/do"), SagaOrder::Skip),
    ] {
        for (arrives_first, end) in [(false, "COMPENSATED"), (true, "STUCK")] {
            let mut world = World::new(&plans, None);
            refuse_after_a_loss(&mut world);
            play(&mut world, [Order("0".into(), key.clone(), what)]).unwrap();
            let mut moves = vec![Serve(0, DONE), Return(0)];
            moves.insert(if arrives_first { 0 } else { 2 }, Stray(0, DONE, false));
            play(&mut world, moves).unwrap();
            assert_eq!(come_to_rest(&mut world), Ok(()), "{what:?} {end}");
            assert!(world.seen.contains(end), "{what:?} {end}");
            assert_eq!(world.state.books["0"].has(1, true), !arrives_first);
        }
    }
}

#[test]
fn g19_a_refused_pivot_is_not_skipped_while_a_later_request_may_have_run() {
    let plans = [plans::parse("Uhh Pg Mh")];
    let mut world = World::new(&plans, None);
    refuse_after_a_loss(&mut world);
    let skip = Move::Order("0".into(), Key::parse("0/2/do"), SagaOrder::Skip);
    play(&mut world, [skip]).unwrap();
    let latest = world.machine.latest("0").unwrap();
    assert_eq!(crate::books::progress(latest).turned_back, "");
}

#[test]
fn g20_an_action_is_cancelled_although_a_result_that_it_needs_is_missing() {
    let mut plans = [plans::parse("Uhh Ng Uaa")];
    plans[0].steps[1].name = "quote".into();
    let action = plans[0].steps[2]
        .forward
        .as_mut()
        .unwrap()
        .action
        .as_mut()
        .unwrap();
    action.operation = format!(r#"{TEMPLATE_PREFIX}{{"id":"$quote.id"}}"#).into();
    let mut world = World::new(&plans, None);
    play(&mut world, [Move::Start("0".into()), Move::Restore]).unwrap();
    play(&mut world, [Move::Order("0".into(), None, SagaOrder::Retry)]).unwrap();
    for answer in [DONE, REFUSED, REFUSED] {
        play(&mut world, [Move::Serve(0, answer), Move::Return(0)]).unwrap();
    }
    play(&mut world, [Move::Order("0".into(), None, SagaOrder::TurnBack)]).unwrap();
    assert_eq!(come_to_rest(&mut world), Ok(()));
    assert!(world.seen.contains("COMPENSATED"));
}

#[test]
fn g17_a_refused_repeat_is_not_taken_for_the_first_requests_outcome() {
    use Move::{Return, Serve, Start, TimeOut};
    for (shape, plant, end) in [
        ("Urr", None, Ok("STUCK")),
        ("Ull", None, Ok("COMPLETED")),
        (
            "Urr",
            Some(Plant::RefusalTrusted),
            Err("the saga differs from the books"),
        ),
    ] {
        let plans = [plans::parse(shape)];
        let mut world = World::new(&plans, plant);
        play(&mut world, [Start("0".into()), Serve(0, DONE), TimeOut(0, false)]).unwrap();
        // Without a lookup it is asked again after the grace period.
        for _ in 0..if shape == "Ull" { 1 } else { 2 } {
            play(&mut world, [Serve(0, REFUSED), Return(0)]).unwrap();
        }
        assert_eq!(come_to_rest(&mut world), end.map(drop), "{shape}");
        assert!(end.iter().all(|state| world.seen.contains(state)), "{shape}");
    }
}
