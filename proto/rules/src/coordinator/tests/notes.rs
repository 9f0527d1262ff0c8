//! Tests the timelines that operators see and no rule depends on.

use super::*;

fn moments(bench: &Bench, seq: u64) -> Vec<(u64, Moment)> {
    let timeline = bench.machine.timeline(xid(1, seq));
    timeline
        .moments
        .into_iter()
        .map(|(at, what)| (at - START, what))
        .collect()
}

#[test]
fn a_timeline_has_every_step_with_its_time_also_after_the_end() {
    let mut bench = preparing();
    bench.play("wait 10; a: YES 1/1; wait 10; b: YES 1/1; wait 5; force; a: ACK 1/1; wait 500");
    let (a, b) = (name("a"), name("b"));
    let mut expected = Vec::from([
        (0, Moment::Executed),
        (0, Moment::Asked(a.clone())),
        (0, Moment::Asked(b.clone())),
        (10, Moment::Voted(a.clone())),
        (20, Moment::Voted(b.clone())),
        (20, Moment::Decided),
        (25, Moment::Durable),
        (25, Moment::Told(a.clone())),
        (25, Moment::Told(b.clone())),
        (25, Moment::Acknowledged(a)),
        (525, Moment::ToldAgain(b.clone())),
    ]);
    let mut seen = moments(&bench, 1);
    assert!(seen.is_sorted_by_key(|(at, _)| *at), "{seen:?}");
    seen.sort();
    expected.sort();
    assert_eq!(seen, expected);
    assert!(bench.machine.timeline(xid(1, 1)).next.unwrap() > bench.wall());

    bench.says("b", "ACK 1/1");
    let timeline = bench.machine.timeline(xid(1, 1));
    assert_eq!(timeline.moments.last().unwrap().1, Moment::Ended);
    assert!(!timeline.is_partial && timeline.next.is_none());
}

#[test]
fn what_a_start_forgot_is_said() {
    let mut bench = committing().after("crash; force");
    let timeline = bench.machine.timeline(xid(1, 1));
    assert!(timeline.is_partial);
    bench.joins("a");
    let timeline = bench.machine.timeline(xid(1, 1));
    let told: Vec<Moment> = timeline.moments.into_iter().map(|(_, what)| what).collect();
    assert_eq!(told, [Moment::Told(name("a"))]);
    assert!(
        bench.machine.timeline(xid(9, 9)).is_partial,
        "an attempt of which nothing is known"
    );
}

#[test]
fn times_of_finished_transactions_and_of_retries_are_bounded() {
    let mut bench = Bench::with_limits("a", limits(|limits| limits.max_timelines = 2));
    for seq in 1..=3 {
        bench.execute(&format!("T{seq}"), "a");
        bench.says("a", &format!("NO 1/{seq} X"));
        bench.forces();
    }
    assert!(bench.machine.timeline(xid(1, 1)).is_partial);
    assert!(!bench.machine.timeline(xid(1, 2)).is_partial);

    bench.play("execute T4 a; a: YES 1/4; force");
    for _ in 0..2 * MAX_NOTED_RETRIES {
        bench.passes(20_000);
    }
    let again = moments(&bench, 4);
    let again = again
        .iter()
        .filter(|(_, what)| matches!(what, Moment::ToldAgain(_)));
    assert_eq!(again.count(), MAX_NOTED_RETRIES);
}

#[test]
fn machines_that_differ_only_in_their_notes_are_the_same() {
    let mut early = committing();
    let mut late = committing();
    early.says("a", "ACK 1/1");
    early.passes(7);
    late.passes(7);
    late.says("a", "ACK 1/1");
    assert_ne!(moments(&early, 1), moments(&late, 1));
    assert_eq!(early.machine, late.machine);
}

#[test]
fn a_participant_shows_its_oldest_doubt_its_retries_and_its_round_trip() {
    let mut bench = preparing();
    bench.play("wait 8; a: YES 1/1; b: YES 1/1; force; execute T2 a; a: YES 1/2; wait 1000");
    let view = bench.machine.participant(&name("a")).unwrap();
    assert_eq!((view.in_progress, view.in_doubt, view.retries), (2, 2, 1));
    assert_eq!(view.oldest_in_doubt, Some(START + 8));
    assert_eq!(view.round_trip_ms, Some(7), "8 ms, and then one vote at once");
    let overview = bench.machine.overview();
    assert_eq!(
        (overview.in_doubt, overview.oldest_in_doubt),
        (3, Some(START + 8))
    );
    assert_eq!(overview.states.iter().map(|(_, count)| count).sum::<usize>(), 2);
}

#[test]
fn what_was_decided_by_hand_is_not_counted_as_in_doubt() {
    let mut bench = committing();
    bench.play("b: ACK 1/1; a: REPORT 1/1 ABORT; force");
    let branches = bench.machine.find_view(&tid("T1")).unwrap().in_doubt();
    let participant = bench.machine.participant(&name("a")).unwrap();
    let overview = bench.machine.overview();
    assert_eq!((branches, participant.in_doubt, overview.in_doubt), (0, 0, 0));
    assert_eq!(
        (participant.oldest_in_doubt, overview.oldest_in_doubt),
        (None, None)
    );
}

#[test]
fn a_timeline_moves_when_the_clock_is_set_but_not_with_its_noise() {
    let mut bench = preparing();
    for (wall, shown) in [
        (START + 1, 0),
        (START - 1, 0),
        (START + 5_000, 5_000),
        (START + 5_040, 5_000),
    ] {
        bench.step(Event::Clock(wall));
        assert_eq!(moments(&bench, 1)[0], (shown, Moment::Executed));
    }
}
