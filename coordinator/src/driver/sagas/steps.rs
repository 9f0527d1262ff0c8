//! Runs the step of a saga as a transaction or an action, and brings its answer back.
//!
//! A step's transaction is admitted as a caller's would be. A stop, a drain or a full disk costs the step no attempt.

use covenant_codec::{fingerprint, fingerprint_with_events, trace};
use covenant_rules::coordinator::{Execute, Refusal, Reply};
use covenant_rules::{OutcomeKind, TransactionId, is_list};
use covenant_saga::{Answer, Call, Event, Key, Work};
use prost::Message;
use tonic::Status;

use crate::driver::{Driver, ExecuteCall};
use crate::refusal;
use crate::sagas::actions::Asker;
use crate::transactions::callers::Caller;

impl Driver {
    pub(in crate::driver) fn call_step(&mut self, call: Call) {
        // N2: a backup's databases must not have the effect of an action that its log does not know.
        if matches!(call.work, Work::Action(..)) && self.machine.hold().is_some() {
            return self.databases.holds.actions.push(call);
        }
        let Call {
            key,
            timeout_ms,
            trace,
            work,
        } = call;
        match work {
            // Not sent during a stop. The next start resumes the step.
            Work::Action(..) if self.lifecycle.stop_at.is_some() => {}
            // The next start would not know that it was not sent. The stop costs the step no attempt.
            Work::Http(_) if self.lifecycle.stop_at.is_some() => {
                let answer = Answer::Deferred("the coordinator was stopping".into());
                self.sagas.events.push_back(Event::Answer(key, answer));
            }
            Work::Http(call) => self.services.request(key, *call, timeout_ms, trace),
            Work::Action(service, mut action) => {
                action.trace = trace;
                self.services
                    .deliver(&service, *action, timeout_ms, Asker::Saga(key));
            }
            Work::Transaction {
                branches,
                events,
                created,
                wait,
                only_ask,
            } => {
                let events: Vec<_> = events.iter().map(|event| event.encode_to_vec().into()).collect();
                let content = fingerprint(branches.iter().map(|(name, operation)| (name, &**operation)));
                let (default_ms, max_ms) = self.transactions.deadline_ms;
                let execute = Execute {
                    transaction_id: TransactionId::new(&key.to_string())
                        .expect("a saga's id leaves room for its steps"),
                    created,
                    fingerprint: fingerprint_with_events(content, &events),
                    branches,
                    timeout_ms: if timeout_ms == 0 {
                        default_ms
                    } else {
                        timeout_ms.min(max_ms)
                    },
                    wait,
                    presumption: covenant_rules::Presumption::Abort,
                    trace: trace::from_context(trace.as_ref()),
                };
                // An error means that the loop is ending.
                if let Ok(Some(answer)) = self.run_step(&key, (execute, events), only_ask) {
                    self.sagas.events.push_back(Event::Answer(key, answer));
                }
            }
        }
    }

    /// Returns the answer, or `None` if the transaction machine will give it later.
    fn run_step(&mut self, key: &Key, call: ExecuteCall, only_ask: bool) -> Result<Option<Answer>, Status> {
        let id = &call.0.transaction_id;
        let known = if only_ask {
            let known = self.check_lookup(self.transactions.archive.by_id(id))?;
            let view = self.get(id.clone(), Some(call.0.created))?.view;
            match (view.outcome, &known) {
                (OutcomeKind::NotFound, _) => return Ok(Some(Answer::Interrupted)),
                // The transaction stayed unfinished beyond the retention, and ended just before the crash (G4).
                (OutcomeKind::Expired, Some(outcome)) => {
                    return Ok(Some((&self.machine.view_of_outcome(outcome)).into()));
                }
                _ if view.xid.is_none() => return Ok(Some((&*view).into())),
                _ => known,
            }
        } else if call.0.branches.iter().any(|(_, operation)| is_list(operation)) {
            // The definition has no list, but an appended result can make one.
            let why = "an operation begins like a list of branches, which only Execute takes".to_owned();
            return Ok(Some(Answer::Impossible(why)));
        } else {
            // A stop or a full disk is not the step's failure, and costs it no attempt.
            match self.admit(&call) {
                Ok(known) => known,
                Err(_) if self.lifecycle.stop_at.is_some() => return Ok(Some(Answer::Interrupted)),
                Err(why) => return Ok(Some(Answer::Deferred(why.message().to_owned()))),
            }
        };
        self.begin(call, known, Caller::Step(key.clone()));
        Ok(None)
    }

    pub(in crate::driver) fn step_answered(&mut self, key: Key, reply: Reply) {
        let text = |why: &Refusal| refusal::by_machine(why.clone()).message().to_owned();
        let answer = match &reply {
            // R3 or R4 applied, so this try ran nothing, and the saga has the answers to all earlier tries.
            Reply::Transaction(view) if view.xid.is_none() => Answer::NotDone(
                "the coordinator does not run new transactions at the moment; see `covenant status`".into(),
                None,
            ),
            Reply::Transaction(view) => (&**view).into(),
            Reply::Refused(Refusal::OtherContent) => {
                Answer::Impossible(format!("another caller has used the id {key}"))
            }
            Reply::Refused(
                why @ Refusal::Exhausted {
                    bound: "max_attached_callers",
                    ..
                },
            ) => Answer::Unknown(text(why)),
            // An operator's drain costs the step no attempt.
            Reply::Refused(Refusal::Drained(whom)) => {
                let whom = whom.as_ref().map_or("the coordinator", |name| name.as_str());
                Answer::Deferred(format!(
                    "an operator is draining {whom}; the step waits until the drain ends"
                ))
            }
            Reply::Refused(why @ Refusal::ParticipantUnknown(name)) => {
                Answer::NotDone(text(why), Some(name.clone()))
            }
            Reply::Refused(why) => Answer::NotDone(text(why), None),
            Reply::Forgotten | Reply::Done => return,
        };
        self.sagas.events.push_back(Event::Answer(key, answer));
    }
}
