//! Plays HTTP services, which have no barrier, and the operator who looks at them (G16 to G19).
//!
//! They do the least that docs/guides/http-steps.md asks for. The service `h` stores the key of a request that had an
//! effect or was accepted, and forgets the key after a day or when the step is undone. It keeps a refusal only until its
//! completion is acknowledged. The service `o` stores nothing. The service `g` only reads, so its answer may change.
//!
//! The services `r`, `l` and `p` are like `h`, but may refuse a repeat before they look at its key. `l` has a lookup, and `p`
//! is polled after it has accepted a request.

use covenant_proto::v1::{SagaDefinition, SagaOrder, StepWork};
use covenant_saga::http::{DEFAULT_TIMEOUT_MS, Purpose, Request};
use covenant_saga::{Answer, Key, SagaId, request};

use crate::books::{Checked, progress, require};
use crate::plans;
use crate::world::{Flight, Plant, World};

/// How long a request may take effect after the coordinator stopped waiting for it.
pub(crate) const GRACE_MS: u64 = 7_000;
/// The same from the moment of its call.
pub(crate) const LIFETIME_MS: u64 = 2 * DEFAULT_TIMEOUT_MS + GRACE_MS;

const KEY_LIFETIME_MS: u64 = 86_400_000;

pub(crate) fn operation(service: char) -> Vec<u8> {
    let mut request = Request::default();
    (request.method, request.path) = ("POST".into(), "/".into());
    (request.repeatable, request.grace_ms) = (Some(service != 'o'), Some(GRACE_MS));
    let mut question = Box::<Request>::default();
    (question.method, question.path, question.done) = ("GET".into(), "/".into(), Some(vec![200]));
    match service {
        'l' => request.lookup = Some(question),
        'p' => request.poll = Some(question),
        'r' => {}
        _ => request.refusal_is_stored = Some(true),
    }
    request.to_operation()
}

/// Whether a try asks the service for the outcome.
#[derive(Clone, Copy, PartialEq, Hash)]
pub(crate) enum Asks {
    Never,
    AfterRefusal,
    Only,
}

impl Asks {
    pub(crate) fn of(request: &Request) -> Self {
        match (request.purpose, &request.lookup) {
            (Purpose::Work, None) => Self::Never,
            (Purpose::Work, Some(_)) => Self::AfterRefusal,
            _ => Self::Only,
        }
    }
}

impl World<'_> {
    /// The owner is paused with its requests queued, and another takes over. When it wakes up, they must not leave.
    pub(crate) fn pause(&mut self) -> Checked {
        let is_queued = |call: &mut Flight| call.until.is_some() && call.answer.is_none();
        let queued = Vec::from_iter(self.state.calls.extract_if(.., is_queued));
        self.sometimes(!queued.is_empty(), "paused with a request");
        // A request that passed its check just before the pause leaves within the grace period, like one that has left.
        for call in queued {
            match self.plant {
                Some(Plant::PausedOwnerSends) => self.state.strays.push(Flight {
                    until: Some(u64::MAX),
                    ..call
                }),
                _ => self.abandon(call),
            }
        }
        self.store(self.state.tail.len())?;
        self.restart()
    }

    pub(crate) fn is_http(&self, key: &Key) -> bool {
        matches!(plans::place(self.plans, key), "h" | "o" | "g" | "r" | "l" | "p")
    }

    /// The definition as the machine gets it. A planted bug takes one of its rules away.
    pub(crate) fn definition(&self, id: &SagaId) -> SagaDefinition {
        let mut plan = plans::of(self.plans, id).clone();
        let plant = |work: &mut StepWork| {
            let mut request = request(work)?;
            match self.plant? {
                Plant::NoGrace => request.grace_ms = Some(1),
                Plant::RefusalTrusted => request.refusal_is_stored = Some(true),
                Plant::AlwaysRepeated => request.repeatable = Some(true),
                Plant::KeysNeverExpire if request.is_repeatable() => {
                    request.repeat_within_ms = Some(365 * KEY_LIFETIME_MS)
                }
                _ => return None,
            }
            work.action.as_mut()?.operation = request.to_operation().into();
            Some(())
        };
        for step in &mut plan.steps {
            for work in step.forward.iter_mut().chain(&mut step.undo) {
                plant(work);
            }
        }
        plan
    }

    /// Leaves a delivery in the network. An HTTP request stays there for its grace period at most.
    pub(crate) fn abandon(&mut self, mut call: Flight) {
        call.until = call.until.map(|until| until.min(self.state.now + GRACE_MS));
        self.state.strays.push(call);
    }

    pub(crate) fn serve_http(&mut self, call: &Flight, wish: Answer) -> Checked<Answer> {
        let key = &call.key;
        if call.until.is_some_and(|until| until <= self.state.now) {
            return Ok(Answer::Unknown("it was lost".into()));
        }
        let place = plans::place(self.plans, key);
        if place == "g" {
            return Ok(self.read(key, wish));
        }
        let is_checked_first = matches!(place, "r" | "l" | "p") && matches!(wish, Answer::Refused(_));
        let is_taken = matches!(
            self.state.outcomes.get(key),
            Some(Answer::Done(_) | Answer::Accepted)
        );
        let answer = match call.asks {
            Asks::Only => return Ok(self.look(key)),
            _ if is_checked_first && is_taken => wish,
            _ => self.carry_out(key, wish)?,
        };
        Ok(match answer {
            Answer::Refused(_) if call.asks == Asks::AfterRefusal => self.look(key),
            Answer::Accepted if place == "p" => Answer::pending(Vec::new()),
            answer => answer,
        })
    }

    /// Answers a poll or a lookup.
    fn look(&mut self, key: &Key) -> Answer {
        let is_poll = plans::place(self.plans, key) == "p";
        self.seen.insert(if is_poll { "polled" } else { "looked up" });
        match self.state.outcomes.get(key).cloned() {
            Some(Answer::Accepted) if is_poll => Answer::pending(Vec::new()),
            Some(Answer::Accepted) => Answer::Unknown("it is pending".into()),
            Some(done @ Answer::Done(_)) => done,
            _ => {
                self.state
                    .outcomes
                    .insert(key.clone(), Answer::Refused(String::new()));
                Answer::Refused(String::new())
            }
        }
    }

    fn carry_out(&mut self, key: &Key, wish: Answer) -> Checked<Answer> {
        let mut completions = self.state.completions.iter();
        let is_completing = completions.any(|one| one.key == *key && !one.is_acknowledged);
        let known = self.state.outcomes.get(key).cloned();
        let known =
            known.filter(|known| is_completing || matches!(known, Answer::Done(_) | Answer::Accepted));
        let is_undone = !key.undo && self.books(&key.saga).has(key.step, true);
        match known {
            Some(known) if plans::place(self.plans, key) == "o" => {
                require(
                    matches!(known, Answer::Refused(_)),
                    "a request that is not repeatable arrived twice",
                )?;
            }
            Some(_) if is_undone => return Err("a request arrived after its undo"),
            Some(known) => {
                // G19 assumes that the services still have the keys of a lost history.
                let is_kept = self.state.now < self.state.keys_stored[key] + KEY_LIFETIME_MS
                    || self.state.losses.happened;
                require(is_kept, "a request arrived after its key was forgotten")?;
                self.seen.insert("request repeated");
                return Ok(known);
            }
            None => {}
        }
        self.state.keys_stored.insert(key.clone(), self.state.now);
        self.settle(key, wish.clone())?;
        Ok(wish)
    }

    /// The books note that the step has passed once, which lets the steps behind it run.
    fn read(&mut self, key: &Key, wish: Answer) -> Answer {
        if !matches!(wish, Answer::Refused(_)) {
            self.books(&key.saga).effects.insert((key.step, false));
            return Answer::Done(Vec::new());
        }
        self.state.outcomes.insert(key.clone(), wish.clone());
        wish
    }

    /// Whether an operator who has looked at the service could give this command about a stuck HTTP step.
    pub(crate) fn may_order_http(&self, key: &Key, what: SagaOrder) -> bool {
        let step = key.step.to_string();
        let latest = self.machine.latest(&key.saga).map(covenant_saga::Saga::of);
        let mut options = latest.into_iter().flat_map(|saga| saga.view().options);
        let Some(option) = options.find(|one| one.order() == what && one.step == step && one.allowed) else {
            return false;
        };
        let was_taken = self.state.books[&key.saga].has(key.step, key.undo)
            || self.state.outcomes.get(key) == Some(&Answer::Accepted)
            || self.state.completions.iter().any(|one| one.key == *key);
        !(was_taken && option.consequence.contains("first make sure"))
    }

    /// Whether the evidence that G19 asks for is true: the services got no compensation, or for TURN_BACK no request at
    /// all, that the saga does not show. Once the saga has resumed, nobody is asked, so it must cover actions too.
    pub(crate) fn can_vouch(&self, id: &SagaId, what: SagaOrder, has_resumed: bool) -> bool {
        let runs = self.machine.latest(id).map(progress).unwrap_or_default().runs;
        let is_shown = |key: &Key| {
            runs.iter()
                .any(|run| (run.step, run.undo) == (key.step, key.undo))
        };
        // An operator waits out the grace of an HTTP request, but cannot see an action that is on its way.
        let strays = self.state.strays.iter().map(|call| &call.key);
        let strays = strays.filter(|key| self.is_http(key));
        let keys = self.state.outcomes.keys().chain(strays);
        let is_covered = |key| self.is_http(key) || has_resumed;
        let mut counted =
            keys.filter(|key| key.saga == *id && is_covered(key) && (key.undo || what != SagaOrder::Retry));
        self.plant == Some(Plant::SilenceTrusted) || counted.all(is_shown)
    }
}
