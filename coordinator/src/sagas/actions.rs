//! Delivers actions to the sessions of services, and ensures that each delivery gets exactly one answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use covenant_codec::{MAX_FRAME_BYTES, trace};
use covenant_proto::frames::{FrameQueue, Source, fitting};
use covenant_proto::v1::{
    self, Action, ActionAnswer, ActionOutcome, HistoryQuestion, ServeActionsResponse, ServiceHello,
};
use covenant_rules::{Noted, TraceContext};
use covenant_saga::{Answer, Key, http};
use covenant_trace::{Kind, Span, Spans, new_span_id};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::http_steps::HttpSteps;
use super::questions::queue_question;
use super::service_health::ServiceHealth;
use crate::refusal;

const DEFAULT_TIMEOUT_MS: u64 = 30_000;
const MAX_SERVICE_SESSIONS: usize = 1_024;
/// The limit of unanswered deliveries per session. One that timed out counts too: the service may still work on it.
const MAX_UNANSWERED: usize = 10_000;
const MAX_UNANSWERED_BYTES: usize = 16 << 20;

/// The outgoing queue of a service's session.
#[derive(Default)]
pub(crate) struct Outgoing {
    greets: bool,
    actions: VecDeque<Action>,
    questions: Vec<HistoryQuestion>,
    end: Option<Status>,
}

impl Source for Outgoing {
    type Frame = Result<ServeActionsResponse, Status>;

    fn next_frame(&mut self) -> Poll<Option<Self::Frame>> {
        let sizes = self.actions.iter().map(|action| action.encoded_len() + 4);
        let count = match (&self.end, fitting(sizes, MAX_FRAME_BYTES).0) {
            (Some(end), _) => return Poll::Ready(Some(Err(end.clone()))),
            _ if std::mem::take(&mut self.greets) => 0,
            _ if !self.questions.is_empty() => {
                return Poll::Ready(Some(Ok(ServeActionsResponse {
                    actions: Vec::new(),
                    questions: std::mem::take(&mut self.questions),
                })));
            }
            (_, 0) => return Poll::Pending,
            (_, count) => count,
        };
        Poll::Ready(Some(Ok(ServeActionsResponse {
            actions: self.actions.drain(..count).collect(),
            questions: Vec::new(),
        })))
    }
}

pub(crate) fn end(queue: &FrameQueue<Outgoing>, why: Status) {
    let mut queue = queue.lock();
    queue.actions.clear();
    queue.end.get_or_insert(why);
    queue.wake();
}

/// The recipient of an action's answer.
pub(crate) enum Asker {
    Saga(Key),
    OnePhase(oneshot::Sender<Result<ActionAnswer, Status>>),
}

struct Delivery {
    /// `None` once it has timed out.
    asker: Option<Asker>,
    due: Instant,
    bytes: usize,
    span: Option<EndSpan>,
}

struct Session {
    hello: ServiceHello,
    queue: FrameQueue<Outgoing>,
    unanswered: BTreeMap<u64, Delivery>,
    bytes: usize,
}

/// Ends the span of an action.
type EndSpan = Box<dyn FnOnce() -> Span + Send>;

/// What comes back with the answer to an HTTP request.
pub(crate) type Sent = (Key, Option<EndSpan>);

pub(crate) struct Services {
    pub(crate) http: HttpSteps<Sent>,
    sessions: BTreeMap<u64, Session>,
    /// Deadline, session number and delivery number.
    timeouts: BTreeSet<(Instant, u64, u64)>,
    last_number: u64,
    pub(crate) spans: Option<Spans>,
    pub(crate) health: ServiceHealth,
    /// Answers for sagas, until the loop takes them.
    pub(crate) answers: VecDeque<covenant_saga::Event>,
}

fn said(outcome: ActionOutcome, reason: String) -> ActionAnswer {
    ActionAnswer {
        outcome: outcome.into(),
        reason,
        ..ActionAnswer::default()
    }
}

impl Services {
    pub(crate) fn new(spans: Option<Spans>, http: HttpSteps<Sent>) -> Self {
        Self {
            http,
            sessions: BTreeMap::new(),
            timeouts: BTreeSet::new(),
            last_number: 0,
            spans,
            health: ServiceHealth::default(),
            answers: VecDeque::new(),
        }
    }

    pub(crate) fn join(&mut self, hello: ServiceHello, queue: FrameQueue<Outgoing>) -> Result<u64, Status> {
        if self.sessions.len() >= MAX_SERVICE_SESSIONS {
            return Err(refusal::exhausted(
                "MAX_SERVICE_SESSIONS",
                MAX_SERVICE_SESSIONS,
                "too many services are connected",
            ));
        }
        let name = &hello.name;
        let mut sessions = self.sessions.values();
        if sessions.any(|one| one.hello.name == *name && one.hello.barrier != hello.barrier) {
            let why = format!(
                "a service {name} with another database is already connected, so a retried action could run \
                 twice; use the same database, or another name"
            );
            return Err(refusal::new(
                Code::FailedPrecondition,
                "OTHER_LINEAGE_JOINED",
                why,
            ));
        }
        queue.lock().greets = true;
        queue.lock().wake();
        self.last_number += 1;
        let session = Session {
            hello,
            queue,
            unanswered: BTreeMap::new(),
            bytes: 0,
        };
        self.sessions.insert(self.last_number, session);
        Ok(self.last_number)
    }

    pub(crate) fn leave(&mut self, id: u64) {
        let Some(session) = self.sessions.remove(&id) else {
            return;
        };
        self.health.left(&session.hello.name);
        for (number, delivery) in session.unanswered {
            self.timeouts.remove(&(delivery.due, id, number));
            let why = format!("{} disconnected before it answered", session.hello.name);
            self.finish(delivery, said(ActionOutcome::Unknown, why));
        }
    }

    /// How many sessions each service has.
    pub(crate) fn replicas(&self) -> BTreeMap<&str, u64> {
        let mut counts = BTreeMap::new();
        for session in self.sessions.values() {
            *counts.entry(&*session.hello.name).or_default() += 1;
        }
        counts
    }

    pub(crate) fn end_all(&self, why: &Status) {
        self.sessions
            .values()
            .for_each(|session| end(&session.queue, why.clone()));
    }

    /// Sends the action to the service's session with the fewest unanswered deliveries.
    pub(crate) fn deliver(&mut self, service: &str, mut action: Action, timeout_ms: u64, asker: Asker) {
        self.last_number += 1;
        action.number = self.last_number;
        let delivery = Delivery {
            asker: Some(asker),
            due: Instant::now()
                + Duration::from_millis(if timeout_ms == 0 {
                    DEFAULT_TIMEOUT_MS
                } else {
                    timeout_ms
                }),
            span: self
                .spans
                .as_ref()
                .and_then(|_| begin_span(service, &action.key, &mut action.trace)),
            bytes: action.encoded_len(),
        };
        let sessions = self
            .sessions
            .iter_mut()
            .filter(|(_, one)| one.hello.name == service);
        let why = match sessions.min_by_key(|(_, one)| one.unanswered.len()) {
            None => format!("no service {service} is connected; start it, or correct the name"),
            Some((_, one)) if one.unanswered.len() >= MAX_UNANSWERED || one.bytes >= MAX_UNANSWERED_BYTES => {
                format!(
                    "{service} cannot keep up: {} actions are unanswered",
                    one.unanswered.len()
                )
            }
            Some((id, session)) => {
                self.timeouts.insert((delivery.due, *id, action.number));
                session.bytes += delivery.bytes;
                session.unanswered.insert(action.number, delivery);
                let mut queue = session.queue.lock();
                queue.actions.push_back(action);
                return queue.wake();
            }
        };
        self.finish(delivery, said(ActionOutcome::NotDone, why));
    }

    /// Sends one try of an HTTP step.
    pub(crate) fn request(
        &mut self,
        key: Key,
        call: http::Call,
        timeout_ms: u64,
        mut trace: Option<v1::TraceContext>,
    ) {
        let service = call.service.clone();
        let span = self
            .spans
            .as_ref()
            .and_then(|_| begin_span(&service, &key.to_string(), &mut trace));
        if let Err((sent, why)) = self.http.send(call, &key, timeout_ms, trace, (key.clone(), span)) {
            self.responded(&service, sent, Answer::NotDone(why, None));
        }
    }

    /// Takes the answer to a try of an HTTP step.
    pub(crate) fn responded(&mut self, service: &str, (key, span): Sent, answer: Answer) {
        let plain = match &answer {
            Answer::RetryAfter(_, answer) => answer,
            answer => answer,
        };
        let seen = match plain {
            Answer::Done(_) => said(ActionOutcome::Done, String::new()),
            Answer::Accepted => said(ActionOutcome::Accepted, String::new()),
            Answer::Refused(_) => said(ActionOutcome::Refused, String::new()),
            Answer::Impossible(_) => said(ActionOutcome::Impossible, String::new()),
            Answer::NotDone(why, _) => said(ActionOutcome::NotDone, why.clone()),
            Answer::Unknown(why) => said(ActionOutcome::Unknown, why.clone()),
            _ => said(ActionOutcome::Unknown, String::new()),
        };
        self.health.answered(service, &seen);
        self.end_span(span, &seen);
        self.answers.push_back(covenant_saga::Event::Answer(key, answer));
    }

    /// Sends a question to the service's least busy session. Returns false if it has none.
    pub(crate) fn ask(&self, service: &str, question: HistoryQuestion) -> bool {
        let sessions = self.sessions.values().filter(|one| one.hello.name == service);
        let Some(session) = sessions.min_by_key(|one| one.unanswered.len()) else {
            return false;
        };
        let mut queue = session.queue.lock();
        queue_question(&mut queue.questions, question);
        queue.wake();
        true
    }

    /// Takes a service's answer. It is ignored if it is late, repeated, or for an action that is not sent yet.
    pub(crate) fn answered(&mut self, id: u64, number: u64, answer: ActionAnswer) {
        if let Some(session) = self.sessions.get_mut(&id)
            && session
                .queue
                .lock()
                .actions
                .front()
                .is_none_or(|unsent| number < unsent.number)
            && let Some(delivery) = session.unanswered.remove(&number)
        {
            session.bytes -= delivery.bytes;
            self.health.answered(&session.hello.name, &answer);
            self.timeouts.remove(&(delivery.due, id, number));
            self.finish(delivery, answer);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.timeouts.first().map(|(due, ..)| *due)
    }

    pub(crate) fn time_out(&mut self) {
        while self.next_timeout().is_some_and(|due| due <= Instant::now())
            && let Some((_, id, number)) = self.timeouts.pop_first()
            && let Some(session) = self.sessions.get_mut(&id)
            && let Some(kept) = session.unanswered.get_mut(&number)
        {
            let late = Delivery {
                asker: kept.asker.take(),
                span: kept.span.take(),
                ..*kept
            };
            let why = format!("{} did not answer in time", session.hello.name);
            self.health.failed(&session.hello.name, &why);
            self.finish(late, said(ActionOutcome::Unknown, why));
        }
    }

    fn end_span(&self, span: Option<EndSpan>, answer: &ActionAnswer) {
        if let (Some(spans), Some(span)) = (&self.spans, span) {
            let outcome = answer
                .outcome()
                .as_str_name()
                .trim_start_matches("ACTION_OUTCOME_");
            spans.add(span().with("covenant.outcome", outcome));
        }
    }

    fn finish(&mut self, delivery: Delivery, answer: ActionAnswer) {
        self.end_span(delivery.span, &answer);
        match delivery.asker {
            Some(Asker::Saga(key)) => self
                .answers
                .push_back(covenant_saga::Event::Answer(key, answer.into())),
            Some(Asker::OnePhase(caller)) => drop(caller.send(Ok(answer))),
            None => {}
        }
    }
}

/// Starts a span for the action, and returns the function that ends it.
fn begin_span(service: &str, key: &str, context: &mut Option<v1::TraceContext>) -> Option<EndSpan> {
    let under = trace::from_context(context.as_ref())
        .0
        .filter(|under| under.sampled)?;
    let (span_id, start) = (new_span_id(), SystemTime::now());
    *context = trace::context(&Noted(Some(
        TraceContext {
            span_id,
            ..(*under).clone()
        }
        .into(),
    )));
    let (service, key) = (service.to_owned(), key.to_owned());
    Some(Box::new(move || {
        let span = Span::new(&under, Kind::Internal, "action", start).with_id(&under, span_id);
        span.with("covenant.participant", service)
            .with("covenant.key", key)
    }))
}
