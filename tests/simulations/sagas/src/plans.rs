//! Makes the definitions that are run. The sagas of a world have the ids "0", "1" and so on.

use covenant_proto::v1::{SagaDefinition, SagaStep, StepAction, StepBranch, StepKind, StepWork};
use covenant_saga::Key;
use fastrand::Rng;

/// One word per step: its kind (Undoable, No undo, Pivot, Must succeed), then for each direction `a` or `b` for an action, `t` for a
/// transaction, `h` for an HTTP request, or a letter for another of the services in [`crate::http`], then `+` if
/// it runs together with the step before it.
pub(crate) fn parse(shape: &str) -> SagaDefinition {
    let step = |(number, word): (u32, &str)| SagaStep {
        name: number.to_string(),
        kind: match &word[..1] {
            "U" => StepKind::Undoable,
            "N" => StepKind::NoUndo,
            "P" => StepKind::Pivot,
            _ => StepKind::MustSucceed,
        } as i32,
        forward: word.chars().nth(1).and_then(work),
        undo: word.chars().nth(2).and_then(work),
        together: word.ends_with('+'),
        attempts: 2,
        ..SagaStep::default()
    };
    let steps = (1..).zip(shape.split_whitespace()).map(step).collect();
    SagaDefinition {
        name: String::new(),
        steps,
    }
}

fn work(letter: char) -> Option<StepWork> {
    let mut work = StepWork::default();
    match letter {
        'a' | 'b' => work.action.insert(StepAction::default()).service = letter.into(),
        'h' | 'o' | 'g' | 'r' | 'l' | 'p' => {
            let action = work.action.insert(StepAction::default());
            (action.service, action.operation) = (letter.into(), crate::http::operation(letter).into());
        }
        't' => work.branches.push(StepBranch {
            participant: letter.into(),
            ..StepBranch::default()
        }),
        _ => return None,
    }
    Some(work)
}

pub(crate) fn random(rng: &mut Rng, has_http: bool) -> SagaDefinition {
    let mut shape = String::new();
    let words = match has_http {
        false => ["Uaa Ubb Uab Uat Uta Utt Na Nt", "Pa Pt", "Ma Mt"],
        true => [
            "Uhh Uhh Uoo Uho Uoh Uht Uth Uha Uaa Utt Nh No Ng Urr Ull Upp",
            "Ph Po Pa Pt Pg Pr Pl Pp",
            "Mh Mo Ma Mt",
        ],
    };
    for (words, most) in words.into_iter().zip([4, 1, 2]) {
        let words = Vec::from_iter(words.split(' '));
        for at in 0..rng.usize(..=most) {
            shape += words[rng.usize(..words.len())];
            shape += if at > 0 && rng.u8(..3) == 0 { "+ " } else { " " };
        }
    }
    let mut plan = parse(if shape.is_empty() { "Pa" } else { &shape });
    for step in &mut plan.steps {
        step.attempts = rng.u32(..4);
        step.backoff_ms = [0, 1, 5_000][rng.usize(..3)];
        step.deadline_ms = [0, 1, 2_000, 60_000][rng.usize(..4)];
    }
    covenant_saga::check(&plan).expect("the generator keeps to G2");
    plan
}

pub(crate) fn of<'a>(plans: &'a [SagaDefinition], id: &str) -> &'a SagaDefinition {
    &plans[id.parse::<usize>().expect("ids are numbers")]
}

/// The service that a key goes to, or "t" for the participant of transactions.
pub(crate) fn place<'a>(plans: &'a [SagaDefinition], key: &Key) -> &'a str {
    let step = &of(plans, &key.saga).steps[key.step as usize - 1];
    let work = if key.undo { &step.undo } else { &step.forward };
    let action = work.as_ref().and_then(|work| work.action.as_ref());
    action.map_or("t", |action| &action.service)
}
