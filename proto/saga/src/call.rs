//! Builds what is sent for a step, with the results of earlier steps.

use bytes::Bytes;
use covenant_proto::v1::{Action, StepAction, StepBranch, StepState, StepWork};
use covenant_rules::{MAX_ID_BYTES, Name, Wait};

use crate::results::{Filled, KEY, fill, has_key_placeholder, has_templates, value, works};
use crate::sent_key::sent_key;
use crate::template::{Fill, Value};
use crate::{Call, Key, KeyLengths, MAX_RESULT_BYTES, MAX_TEXT_BYTES, Saga, Work, http};

/// The way out for a run that lacks a result. A stored result never changes, so a retry would not help.
const WITHOUT_RESULT: &str =
    ". Do its work manually if it is not done, then use `covenant saga resolve done`";

impl Saga {
    fn result(&self, name: &str) -> Option<&[u8]> {
        let mut done = self
            .runs()
            .filter(|at| !self.run(*at).undo && self.run(*at).state() == StepState::Done);
        done.find(|at| self.step(*at).name == name)
            .map(|at| &*self.run(at).result)
    }

    /// Whether the run only asks a barrier to cancel it. That needs the key alone, so results may be missing.
    fn only_cancels(&self, at: usize) -> bool {
        self.run(at).cancelling && !self.is_http(at)
    }

    /// What a run sends with this key, if it has templates. The error says why it cannot be sent.
    fn filled(&self, at: usize, key: &str) -> Option<Result<Filled, String>> {
        let lookup = |name: &str| {
            if name == KEY && has_key_placeholder(self.steps()) {
                return Ok(Some(Value::Text(key.into())));
            }
            let (step, field) = name.split_once('.').unwrap_or((name, ""));
            let result = self.result(step).filter(|result| !result.is_empty());
            let value = result.and_then(|result| match field {
                "" => str::from_utf8(result).ok().map(|text| Value::Text(text.into())),
                _ => value(result, field),
            });
            let missing = || match field {
                "" => format!("it needs ${name}, but {step} has no result that is a text"),
                _ => format!(
                    "it needs ${name}, but the result of {step} has no field `{field}`; it was missing, null, or did \
                     not fit into {MAX_RESULT_BYTES} bytes"
                ),
            };
            value.map(Some).ok_or_else(missing)
        };
        has_templates(self.work(at)).then(|| match fill(self.work(at), Fill::wholly(&lookup)) {
            // A barrier compares the operation of a cancellation with the one that it has seen, unless it is empty.
            Err(_) if self.only_cancels(at) => {
                let mut work = self.work(at).clone();
                work.action.iter_mut().for_each(|action| action.operation.clear());
                Ok(Filled::Other(work))
            }
            Ok(Filled::Http(request)) => {
                let mut request = self.next_request(at, *request, &lookup)?;
                request.key = key.into();
                Ok(Filled::Http(request.into()))
            }
            filled => filled,
        })
    }

    /// Why the run cannot be sent and what to do, if an earlier step did not give the result that it needs.
    pub(crate) fn missing_result(&self, at: usize) -> Option<String> {
        let mut names = self.work(at).branches.iter().map(|branch| &*branch.append_result);
        let lacks = |at: usize| self.run(at).by_hand && !self.run(at).undo && self.run(at).result.is_empty();
        let name = names.find(|name| self.runs().any(|at| lacks(at) && self.step(at).name == *name));
        let why = name.map(|name| format!("it needs the result of {name}, which has none"));
        // No key is longer than this once it is percent-encoded, so the request also fits with the one that is sent.
        let why = why.or_else(|| self.filled(at, &"k".repeat(3 * MAX_ID_BYTES))?.err())?;
        let why = &why[..why.floor_char_boundary(MAX_TEXT_BYTES - WITHOUT_RESULT.len())];
        Some(format!("{why}{WITHOUT_RESULT}"))
    }

    /// The service that this key's action was sent to.
    #[must_use]
    pub fn service(&self, key: &Key) -> Option<&str> {
        Some(&self.action(self.find(key.step, key.undo)?)?.service)
    }

    /// The participant or service whose retry budget the run uses.
    pub(crate) fn blamed(&self, at: usize) -> &str {
        match self.action(at) {
            Some(action) => &action.service,
            None => &self.work(at).branches[self.run(at).blamed as usize].participant,
        }
    }

    pub(crate) fn call(&self, at: usize, only_ask: bool, lengths: &KeyLengths) -> Call {
        let key = self.key(at);
        let sent = sent_key(self.steps(), self.work(at), &key, lengths).unwrap_or_default();
        Call {
            key,
            timeout_ms: self.step(at).timeout_ms,
            trace: self.start.trace.clone(),
            work: match self
                .filled(at, &sent)
                .map(|one| one.expect("a run whose results are missing is not sent"))
            {
                Some(Filled::Http(request)) => Work::Http(Box::new(http::Call {
                    service: self.blamed(at).to_owned(),
                    request: *request,
                })),
                Some(Filled::Other(work)) => self.call_work(at, &work, only_ask),
                None => self.call_work(at, self.work(at), only_ask),
            },
        }
    }

    fn call_work(&self, at: usize, work: &StepWork, only_ask: bool) -> Work {
        match &work.action {
            Some(action) => Work::Action(action.service.clone(), Box::new(self.delivery(at, action))),
            None => self.transaction(at, work, only_ask),
        }
    }

    fn transaction(&self, at: usize, work: &StepWork, only_ask: bool) -> Work {
        let branch = |branch: &StepBranch| {
            let name = Name::new(&branch.participant).expect("the definition is checked");
            match self.result(&branch.append_result) {
                Some(result) => (name, [&branch.operation, result].concat().into()),
                None => (name, (*branch.operation).into()),
            }
        };
        let mut branches: Vec<_> = work.branches.iter().map(branch).collect();
        branches.sort();
        // With actions, wait for the acknowledgements: a service could otherwise read before COMMIT has arrived. A
        // later transaction cannot, because it follows COMMIT on the participant's session.
        let has_actions = works(self.steps()).any(|work| work.action.is_some());
        Work::Transaction {
            branches,
            events: work.events.clone(),
            created: self.run(at).at_unix_ms,
            wait: if has_actions {
                Wait::Completed
            } else {
                Wait::Decided
            },
            only_ask,
        }
    }

    fn delivery(&self, at: usize, action: &StepAction) -> Action {
        let (run, step) = (self.run(at), self.step(at));
        let done = self
            .find(run.step, false)
            .filter(|done| run.undo && self.action(*done).is_some());
        let input = |name: &String| Some((name.clone(), Bytes::copy_from_slice(self.result(name)?)));
        // A step that was done by hand has no row in the service's barrier.
        // Cancelling an undo must not mark its step as undone.
        let in_barrier = |done: &usize| {
            let is_same = self.blamed(*done) == action.service && !self.is_http(*done);
            !self.run(*done).by_hand && is_same && !run.cancelling
        };
        Action {
            key: self.key(at).to_string(),
            operation: action.operation.clone(),
            inputs: action
                .uses
                .iter()
                .chain(done.map(|_| &step.name))
                .filter_map(input)
                .collect(),
            undoes: done
                .filter(in_barrier)
                .map(|done| self.key(done).to_string())
                .unwrap_or_default(),
            cancel: run.cancelling,
            saga_id: self.id.to_string(),
            step: step.name.clone(),
            ..Action::default()
        }
    }
}
