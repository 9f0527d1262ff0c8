//! Lists what can happen next, and plays the network, participants, services, callers and operators.

use covenant_proto::log::v1::SagaStart;
use covenant_proto::v1::{ActionAnswer, ActionOutcome, SagaOrder, SagaProblem, StepState};
use covenant_saga::{Answer, Ask, Event, Key, Order, SagaId, SagaState};

use crate::books::{Checked, progress};
use crate::plans;
use crate::world::{CANCEL, Completion, Entry, Flight, ORDER, Plant, START, World, key};

const DONE: Answer = Answer::Done(Vec::new());
const REFUSED: Answer = Answer::Refused(String::new());
const NOT_DONE: Answer = Answer::NotDone(String::new(), None);

/// All of the world's nondeterminism. Numbers are places in the lists of its state, or counts of log entries.
#[derive(Clone, Debug)]
pub(crate) enum Move {
    Start(SagaId),
    Flush(usize),
    Tick,
    /// A call arrives. If its id is new, this comes of it.
    Serve(usize, Answer),
    Return(usize),
    /// With whether a copy stays in the network.
    Stray(usize, Answer, bool),
    /// A service ends what it had accepted, as done or not.
    Finish(Key, bool),
    Complete(usize),
    /// With whether the delivery may still arrive.
    TimeOut(usize, bool),
    Outage(Key),
    /// So many entries survive, and the coordinator is away for so long.
    Crash(usize, u64),
    /// The owner is paused, and a standby takes over.
    Pause,
    Checkpoint,
    /// The log is declared suspect, although it lacks nothing.
    Suspect,
    Backup,
    /// The log is lost, and replaced by the last backup or an empty one.
    Restore,
    Cancel(SagaId),
    /// About a stuck run, or the whole saga.
    Order(SagaId, Option<Key>, SagaOrder),
}

impl World<'_> {
    /// The calls, but for those whose COMMIT waits for the disk.
    fn free_calls(&self) -> impl Iterator<Item = (usize, &Flight)> {
        self.state.calls.iter().enumerate().filter(|(_, call)| {
            let commits =
                |entry: &Entry| matches!(entry, Entry::Decision(key, Answer::Done(_)) if *key == call.key);
            !self.state.tail.iter().any(commits)
        })
    }

    /// What happens sooner or later. Without any such move the world is at rest.
    pub(crate) fn ordinary_moves(&self) -> Vec<Move> {
        let state = &self.state;
        let next = |(at, call): (usize, &Flight)| match call.answer {
            Some(_) => Move::Return(at),
            None => Move::Serve(at, DONE),
        };
        let mut moves: Vec<_> = self.free_calls().map(next).collect();
        moves.extend((!state.tail.is_empty()).then_some(Move::Flush(state.tail.len())));
        if moves.is_empty() && self.machine.next_deadline().is_some() {
            moves.push(Move::Tick);
        }
        let is_new = |id: &&SagaId| !state.shown.contains_key(*id) && self.machine.latest(id).is_none();
        moves.extend(state.books.keys().filter(is_new).cloned().map(Move::Start));
        moves.extend((0..state.strays.len()).map(|at| Move::Stray(at, DONE, false)));
        for (key, _) in state.outcomes.iter().filter(|row| *row.1 == Answer::Accepted) {
            moves.extend([true, false].map(|is_done| Move::Finish(key.clone(), is_done)));
        }
        let unsent = (0..state.completions.len()).filter(|at| !state.completions[*at].is_sent);
        moves.extend(unsent.map(Move::Complete));
        moves.extend(state.books.keys().filter_map(|id| self.resumption(id)));
        moves
    }

    /// What may happen, a bounded number of times.
    pub(crate) fn faults(&self) -> Vec<Move> {
        let state = &self.state;
        let mut moves = vec![
            Move::Tick,
            Move::Checkpoint,
            Move::Suspect,
            Move::Backup,
            Move::Crash(0, 100_000_000),
        ];
        moves.extend((0..=state.tail.len()).map(|kept| Move::Crash(kept, 0)));
        moves.extend((1..state.tail.len()).map(Move::Flush));
        moves.extend(
            state
                .calls
                .iter()
                .any(|call| call.until.is_some())
                .then_some(Move::Pause),
        );
        // No participant remembers work that was done by hand, so the log must not lose it.
        moves.extend(
            state
                .books
                .values()
                .all(|books| !books.by_hand && !books.has_new_http_key)
                .then_some(Move::Restore),
        );
        // An HTTP service that has forgotten a refusal cannot report it again.
        let is_kept = |one: &Completion| one.is_done || !one.is_acknowledged || !self.is_http(&one.key);
        let kept = (0..state.completions.len()).filter(|at| is_kept(&state.completions[*at]));
        moves.extend(kept.map(Move::Complete));
        for (at, stray) in state.strays.iter().enumerate() {
            // The network does not copy an HTTP request.
            let stays = stray.until.is_none();
            moves.extend([DONE, REFUSED, Answer::Accepted].map(|wish| Move::Stray(at, wish, stays)));
        }
        for (at, call) in self.free_calls() {
            moves.push(Move::TimeOut(at, false));
            if call.answer.is_none() {
                let aborted = Answer::Aborted(String::new(), None);
                let own = if call.is_action { Answer::Accepted } else { aborted };
                let wishes = [own, REFUSED, NOT_DONE, Answer::Impossible(String::new())];
                moves.extend(wishes.map(|wish| Move::Serve(at, wish)));
                let later = Answer::RetryAfter(3_000, NOT_DONE.into());
                moves.extend(call.until.map(|_| Move::Serve(at, later)));
                moves.push(Move::Outage(call.key.clone()));
                moves.extend(call.is_action.then_some(Move::TimeOut(at, true)));
            }
        }
        for id in state.books.keys() {
            moves.extend([Move::Start(id.clone()), Move::Cancel(id.clone())]);
            moves.extend(self.orders(id));
        }
        moves
    }

    /// The orders of an operator who has the latest etag and has looked at the books.
    fn orders(&self, id: &SagaId) -> Vec<Move> {
        use SagaOrder::{Done, Retry, Skip, TurnBack};
        let latest = self.machine.latest(id).filter(|_| self.state.tail.is_empty());
        let Some(shown) = latest.filter(|one| one.state() == SagaState::Stuck).map(progress) else {
            return Vec::new();
        };
        let whole = |what| Move::Order(id.clone(), None, what);
        if shown.halted() == SagaProblem::HistoryLost {
            // Done would claim work by hand that this operator has not done.
            return [Retry, TurnBack].map(whole).into();
        }
        if shown.halted() != SagaProblem::Unspecified {
            return [Retry, Done, TurnBack].map(whole).into();
        }
        let mut moves = vec![whole(TurnBack)];
        for run in shown.runs.iter().filter(|run| run.state() == StepState::Stuck) {
            let (key, has_effect) = (key(id, run), self.state.books[id].has(run.step, run.undo));
            // Nobody does a step by hand that is only being cancelled because a lost history may have sent it.
            let is_fenced = shown.http_unrecorded && run.cancelling && !run.undo && !has_effect;
            let is_accepted = self.state.outcomes.get(&key) == Some(&Answer::Accepted);
            for (what, is_truthful) in [
                (Retry, !has_effect || plans::place(self.plans, &key) != "t"),
                (Done, !is_accepted && !is_fenced),
                (Skip, !has_effect),
            ] {
                let is_truthful = is_truthful && (!self.is_http(&key) || self.may_order_http(&key, what));
                moves.extend(is_truthful.then(|| Move::Order(id.clone(), Some(key.clone()), what)));
            }
        }
        moves
    }

    pub(crate) fn play(&mut self, next: Move) -> Checked {
        match next {
            Move::Start(id) => {
                let mut start = Box::<SagaStart>::default();
                start.definition = Some(self.definition(&id));
                self.ask(START, id, Ask::Start(start))?;
            }
            Move::Flush(count) => self.flush(count)?,
            Move::Tick => self.tick()?,
            Move::Serve(at, wish) => {
                self.state.calls[at].answer = Some(self.serve(self.state.calls[at].clone(), wish)?);
            }
            Move::Return(at) => {
                let call = self.state.calls.remove(at);
                self.answer(call.key, call.answer.expect("it was served"))?;
            }
            Move::Stray(at, wish, stays) => {
                let call = self.state.strays.remove(at);
                self.state.strays.extend(stays.then(|| call.clone()));
                let answer = self.serve(call, wish)?;
                self.sometimes(answer == Answer::Cancelled, "late delivery barred");
            }
            Move::Finish(key, is_done) => {
                self.settle(&key, if is_done { DONE } else { REFUSED })?;
                self.state.completions.push(Completion {
                    key,
                    is_done,
                    is_sent: false,
                    is_acknowledged: false,
                });
            }
            Move::Complete(at) => self.complete(at)?,
            Move::TimeOut(at, arrives) => {
                let call = self.state.calls.remove(at);
                if arrives {
                    self.abandon(call.clone());
                }
                self.answer(call.key, Answer::Unknown("no answer".into()))?;
            }
            Move::Outage(key) => {
                self.state
                    .outages
                    .insert(plans::place(self.plans, &key).into(), 5);
            }
            Move::Crash(kept, away_ms) => {
                self.sometimes(kept > 0 && kept < self.state.tail.len(), "log cut");
                self.store(kept)?;
                self.state.now += away_ms;
                self.restart()?;
            }
            Move::Pause => self.pause()?,
            Move::Checkpoint => self.checkpoint(),
            Move::Suspect => self.step(Event::HistoryLost)?,
            Move::Backup => self.back_up(),
            Move::Restore => self.restore()?,
            Move::Cancel(id) => self.ask(CANCEL, id, Ask::Cancel(String::new()))?,
            Move::Order(id, key, what) => self.order(id, key, what)?,
        }
        Ok(())
    }

    fn serve(&mut self, call: Flight, mut wish: Answer) -> Checked<Answer> {
        if let Some(left @ 1..) = self.state.outages.get_mut(plans::place(self.plans, &call.key)) {
            *left -= 1;
            wish = NOT_DONE;
        }
        let fails = matches!(
            wish,
            Answer::NotDone(..) | Answer::Impossible(_) | Answer::RetryAfter(..)
        );
        let known = self.state.outcomes.get(&call.key).cloned();
        if call.is_action {
            return if fails {
                Ok(wish)
            } else if call.until.is_some() {
                self.serve_http(&call, wish)
            } else {
                self.act(&call, known, wish)
            };
        }
        if self.state.losses.decisions.contains(&call.key) && (known == Some(DONE) || call.must_not_run) {
            // The coordinator has no record: a participant refuses the repeat of a commit, and a question gets UNKNOWN.
            return Ok(Answer::Unknown("the log does not show it".into()));
        }
        self.sometimes(call.must_not_run && known == Some(DONE), "commit recovered");
        let known = known.or(call.must_not_run.then_some(Answer::Interrupted));
        if known.is_none() && !fails {
            self.state.tail.push_back(Entry::Decision(call.key, wish.clone()));
        }
        Ok(known.unwrap_or(wish))
    }

    /// A service with the barrier of action.proto.
    fn act(&mut self, call: &Flight, known: Option<Answer>, wish: Answer) -> Checked<Answer> {
        let never_ran = |key: &Key| self.state.outcomes.get(key) != Some(&DONE);
        let answer = match known {
            Some(Answer::Done(_)) if self.plant == Some(Plant::NoBarrier) && !call.must_not_run => DONE,
            Some(Answer::Accepted) if call.must_not_run && wish == REFUSED => Answer::Cancelled,
            Some(Answer::Accepted) if call.must_not_run => {
                self.books(&call.key.saga).late.insert(call.key.step);
                Answer::Accepted
            }
            Some(known) => return Ok(known),
            None if call.must_not_run || call.undoes.as_ref().is_some_and(never_ran) => Answer::Cancelled,
            None => wish,
        };
        if let (Some(undone), Answer::Done(_) | Answer::Cancelled) = (&call.undoes, &answer) {
            self.settle(undone, Answer::Cancelled)?;
        }
        self.settle(&call.key, answer.clone())?;
        Ok(answer)
    }

    pub(crate) fn settle(&mut self, key: &Key, answer: Answer) -> Checked {
        if answer == DONE {
            self.take_effect(key)?;
        }
        self.state.outcomes.insert(key.clone(), answer);
        Ok(())
    }

    fn complete(&mut self, at: usize) -> Checked {
        self.state.completions[at].is_sent = true;
        let Completion { key, is_done, .. } = self.state.completions[at].clone();
        let overtakes = self.state.calls.iter().any(|call| call.key == key);
        self.sometimes(overtakes, "completion before answer");
        let is_late = !key.undo && self.books(&key.saga).late.contains(&key.step);
        let mut answer = ActionAnswer::default();
        answer.set_outcome(ActionOutcome::Refused);
        if is_done && !(is_late && self.plant == Some(Plant::LateSuccessIgnored)) {
            answer.set_outcome(ActionOutcome::Done);
        }
        self.ask(at as u64, key.saga.clone(), Ask::Complete(key, answer))
    }

    fn order(&mut self, id: SagaId, key: Option<Key>, what: SagaOrder) -> Checked {
        let halted = self.machine.latest(&id).map(|one| progress(one).halted());
        if what == SagaOrder::Done && halted == Some(SagaProblem::LatePivot) {
            self.books(&id).pivot_repaired = true;
            self.seen.insert("late pivot");
        }
        if let (Some(key), SagaOrder::Done | SagaOrder::Skip) = (&key, what) {
            // The operator first makes sure that no stray delivery runs it.
            self.state
                .outcomes
                .entry(key.clone())
                .or_insert(Answer::Cancelled);
            if what == SagaOrder::Done {
                self.state
                    .strays
                    .retain(|call| call.key != *key || call.until.is_none());
            }
            self.seen.insert("by hand");
            let books = self.books(&id);
            books.by_hand = true;
            if what == SagaOrder::Skip {
                books.skipped.insert((key.step, key.undo));
                books.late.insert(key.step);
            } else if !books.has(key.step, key.undo) {
                self.take_effect(key)?;
            }
        }
        let was_refused = |key: &Key| matches!(self.state.outcomes.get(key), Some(Answer::Refused(_)));
        if what == SagaOrder::Retry
            && key
                .as_ref()
                .is_some_and(|key| self.is_http(key) && was_refused(key))
        {
            self.books(&id).has_new_http_key = true;
        }
        let memory = self.memory(&id, what);
        let has_http = self
            .machine
            .latest(&id)
            .is_some_and(|one| progress(one).http_unrecorded);
        let has_evidence = has_http && memory.as_ref().is_some_and(|one| one.is_vouched_for);
        self.sometimes(
            has_evidence && self.state.losses.happened,
            "resumed with evidence",
        );
        let is_undoing = memory
            .iter()
            .flat_map(|one| &one.records)
            .any(|one| one.id.contains("undo"));
        let is_forward = self
            .machine
            .latest(&id)
            .is_some_and(|one| progress(one).turned_back.is_empty());
        self.sometimes(
            what == SagaOrder::Retry && is_undoing && is_forward,
            "retry refused",
        );
        let is_vouched_for = halted != Some(SagaProblem::HistoryLost) && self.can_vouch(&id, what, true);
        let step = key.map(|key| key.step.to_string()).unwrap_or_default();
        self.ask(
            ORDER,
            id,
            Ask::Order(Order {
                what,
                step,
                memory,
                has_evidence: is_vouched_for,
                ..Order::default()
            }),
        )?;
        // Work by hand and its order are one move: after a crash between them the operator would order again.
        self.flush(self.state.tail.len())
    }
}
