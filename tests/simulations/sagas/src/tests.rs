//! Runs the simulation and the model briefly, finds the planted bugs, and bounds the size of a record.

mod http;

use clap::Parser;
use covenant_proto::log::v1::{SagaRun, SagaStart};
use covenant_proto::v1::{SagaOrder, SagaProblem, TraceContext};
use covenant_saga::{
    Answer, Ask, Effect, Event, MAX_RESULT_BYTES, MAX_SAGA_ID_BYTES, MAX_STEPS, Machine, SagaState, check,
};
use prost::Message;

use crate::books::progress;
use crate::moves::Move;
use crate::world::World;
use crate::{Args, plans};

fn run(flags: &str) -> Result<usize, String> {
    let counts = Args::parse_from(["sim"].into_iter().chain(flags.split(' '))).run()?;
    println!("{counts:?}");
    Ok(counts.values().sum())
}

#[test]
fn seeds_keep_every_promise_and_meet_every_situation() {
    assert!(run("--seeds 1000").unwrap() > 1_000);
}

#[test]
fn the_model_keeps_every_promise() {
    assert!(run("--model --faults 1").unwrap() > 1_000);
}

#[test]
fn g14_a_saga_that_goes_on_without_asking_its_participants_breaks_a_promise() {
    let report = run("--plant no-recall").unwrap_err();
    assert!(report.contains("Restore, "), "{report}");
}

#[test]
fn planted_bugs_are_found_and_the_printed_command_repeats_them() {
    for (flags, finding) in [
        ("no-barrier", "an effect happened twice"),
        ("wrong-order", "undos ran in the wrong order"),
        ("late-success-ignored", "the saga differs from the books"),
        ("no-retry-budget", "the retry budget was exceeded"),
        ("wrong-order --model --faults 1", "undos ran in the wrong order"),
    ] {
        let report = run(&format!("--plant {flags}")).unwrap_err();
        assert!(report.starts_with(finding), "{flags}: {report}");
        assert_eq!(run(report.rsplit_once(" -- ").unwrap().1).unwrap_err(), report);
    }
}

#[test]
fn g17_to_g19_each_rule_of_http_steps_is_needed() {
    for (flags, finding) in [
        ("no-grace", "a request arrived after its undo"),
        (
            "always-repeated",
            "a request that is not repeatable arrived twice",
        ),
        (
            "keys-never-expire",
            "a request arrived after its key was forgotten",
        ),
        ("silence-trusted", "Restore, "),
        ("paused-owner-sends", "Pause, "),
    ] {
        // The run ends at its first finding. Few seeds meet the rarest of these.
        let report = run(&format!("--plant {flags} --seeds 20000")).unwrap_err();
        assert!(report.contains(finding), "{flags}: {report}");
    }
}

/// How a saga ends whose second step is refused, and whose undo of the first step gets these answers.
fn after_undo(attempts: u32, answers: &[Answer]) -> (SagaState, SagaProblem) {
    let mut plan = plans::parse("Utt Utt");
    plan.steps[0].attempts = attempts;
    let start = SagaStart {
        definition: Some(plan),
        ..SagaStart::default()
    };
    let mut events = vec![Event::Request {
        request: 0,
        id: "s".into(),
        ended: None,
        ask: Ask::Start(start.into()),
    }];
    let forward = [Answer::Done(Vec::new()), Answer::Refused(String::new())];
    let mut answers = forward.iter().chain(answers).cloned();
    let (mut machine, mut now, mut state) = (Machine::default(), 0, Default::default());
    while let Some(event) = events
        .pop()
        .or_else(|| machine.next_deadline().map(|_| Event::Tick))
    {
        now += 1_000;
        for effect in machine.step(now, event) {
            match effect {
                Effect::Append { .. } => events.push(Event::Durable(u64::MAX)),
                Effect::Changed(record) => {
                    let problem = progress(&record)
                        .runs
                        .iter()
                        .find(|run| run.undo)
                        .map(SagaRun::problem);
                    state = (record.state(), problem.unwrap_or_default());
                }
                Effect::Call(call) => events.push(Event::Answer(call.key, answers.next().unwrap())),
                Effect::Reply(..) => {}
            }
        }
    }
    assert!(answers.next().is_none());
    state
}

#[test]
fn g5_an_undo_that_is_refused_directly_after_an_abort_is_tried_once_more() {
    let aborted = || Answer::Aborted("no vote".into(), None);
    let refused = || Answer::Refused("no funds".into());
    let done = Answer::Done(Vec::new());
    assert_eq!(
        after_undo(5, &[aborted(), refused(), done]).0,
        SagaState::Compensated
    );
    let stuck = (SagaState::Stuck, SagaProblem::Refused);
    assert_eq!(after_undo(5, &[aborted(), refused(), refused()]), stuck);
    assert_eq!(after_undo(2, &[aborted(), refused()]), stuck);
    assert_eq!(after_undo(5, &[refused()]), stuck);
}

fn largest_start() -> SagaStart {
    // A result counts against the definition's bound, so not all steps can have one.
    let mut plan = plans::parse(&("Uaa ".repeat(30) + &"Uta ".repeat(MAX_STEPS - 30)));
    let mut pad = |bytes| {
        plan.steps[MAX_STEPS - 1].forward.as_mut().unwrap().branches[0].operation = vec![0; bytes].into();
        check(&plan).is_ok()
    };
    assert!(!pad(2_048) && (0..2_048).rev().any(pad));
    SagaStart {
        definition: Some(plan),
        trace: Some(TraceContext {
            parent: "p".repeat(55),
            state: "s".repeat(512),
        }),
        created_unix_ms: u64::MAX,
        started_unix_ms: 0,
        parent_span: 1,
    }
}

#[test]
fn the_largest_record_fits_into_the_journal() {
    let mut events = vec![Event::Request {
        request: 0,
        id: "i".repeat(MAX_SAGA_ID_BYTES).into(),
        ended: None,
        ask: Ask::Start(largest_start().into()),
    }];
    let (mut machine, mut now, mut records) = (Machine::default(), 1 << 48, Vec::new());
    let mut tried = std::collections::BTreeSet::new();
    while let Some(event) = events
        .pop()
        .or_else(|| machine.next_deadline().map(|_| Event::Tick))
    {
        now += 1_000;
        for effect in machine.step(now, event) {
            match effect {
                Effect::Append { .. } => events.push(Event::Durable(u64::MAX)),
                Effect::Changed(record) => records.push(record),
                Effect::Call(call) => {
                    let fails = tried.insert(call.key.clone()) || call.key.step as usize == MAX_STEPS;
                    let answer = match fails {
                        true => Answer::NotDone("e".repeat(5_000), None),
                        false => Answer::Done(vec![1; MAX_RESULT_BYTES]),
                    };
                    events.push(Event::Answer(call.key, answer));
                }
                Effect::Reply(..) => {}
            }
        }
    }
    assert_eq!(records.last().unwrap().state(), SagaState::Compensated);
    let record = records.iter().max_by_key(|one| one.encoded_len()).unwrap();
    // No run has all its fields at their widest, so what they lack is added, and room for two more longest texts.
    let widest = SagaRun {
        step: 32,
        undo: true,
        state: 7,
        attempt: u32::MAX,
        spent: true,
        tries: u32::MAX,
        since_unix_ms: u64::MAX,
        at_unix_ms: u64::MAX,
        uncertain: true,
        cancelling: true,
        abandoned: true,
        by_hand: true,
        problem: 8,
        result: Vec::new(),
        blamed: u32::MAX,
        // Times have 7 bytes until the year 19,000.
        grace_until_unix_ms: 1 << 48,
        first_sent_unix_ms: 1 << 48,
    };
    let mut padded = progress(record);
    padded.runs.resize(2 * MAX_STEPS, SagaRun::default());
    for run in &mut padded.runs {
        run.merge(&*widest.encode_to_vec()).unwrap();
    }
    let bytes = record.encoded_len() - record.progress.len() + padded.encoded_len() + 600;
    println!("at most {bytes} bytes");
    assert!((44 * 1024..48 * 1024 - 256).contains(&bytes));
}

#[test]
fn g6_a_retry_does_not_wait_for_a_clock_that_was_ahead_and_is_set_back() {
    let (mut machine, now) = (Machine::default(), 1 << 40);
    let start = SagaStart {
        definition: Some(plans::parse("Pa")),
        ..SagaStart::default()
    };
    let mut events = vec![Event::Request {
        request: 0,
        id: "S".into(),
        ended: None,
        ask: Ask::Start(start.into()),
    }];
    let ahead = now + 3_600_000;
    while let Some(event) = events.pop() {
        for effect in machine.step(ahead, event) {
            match effect {
                Effect::Append { .. } => events.push(Event::Durable(u64::MAX)),
                Effect::Call(call) => {
                    events.push(Event::Answer(call.key, Answer::NotDone("away".into(), None)))
                }
                Effect::Changed(_) | Effect::Reply(..) => {}
            }
        }
    }
    assert!(machine.next_deadline().unwrap() > ahead);
    machine.step(now, Event::Tick);
    assert!(machine.next_deadline().unwrap() <= now + 60_000);
}

/// It takes four faults, which is too many for the brief runs above.
#[test]
fn a_suspect_log_does_not_hide_a_late_pivot() {
    use Move::{Complete, Finish, Order, Return, Serve, Start, Suspect, Tick};
    let (plans, key) = ([plans::parse("Pa")], covenant_saga::Key::parse("0/1/do").unwrap());
    let (mut world, id) = (World::new(&plans, None), || key.saga.clone());
    let accept = [Serve(0, Answer::Accepted), Return(0), Tick];
    let skip = Order(id(), Some(key.clone()), SagaOrder::Skip);
    let retry = Order(id(), None, SagaOrder::Retry);
    let late = [skip, Finish(key.clone(), true), Complete(0), Suspect, retry];
    for next in [&[Start(id())][..], &accept, &accept, &late].concat() {
        world.play(next).unwrap();
        world.flush(world.state.tail.len()).unwrap();
    }
    assert_eq!(world.check_at_rest(), Ok(()));
    assert!(world.seen.contains("opened again") && world.seen.contains("STUCK"));
}
