//! Keeps the questions about history that wait for a participant's answer (history.proto).
//!
//! Their number is bounded, and nothing is stored.

use std::collections::BTreeMap;

use covenant_proto::v1::{AnswerHistoryRequest, HistoryQuestion};
use tokio::sync::oneshot;
use tonic::Status;

use crate::refusal;

/// The most questions that wait for an answer, and the most that are queued for one session.
const MAX_QUESTIONS: usize = 256;

/// The questions that wait for an answer, each with the name of whoever was asked.
#[derive(Default)]
pub(crate) struct Questions(BTreeMap<u64, (String, oneshot::Sender<AnswerHistoryRequest>)>);

impl Questions {
    /// Notes a question to this participant or service, and returns its number and where its answer will arrive.
    pub(crate) fn add(
        &mut self,
        name: &str,
    ) -> Result<(u64, oneshot::Receiver<AnswerHistoryRequest>), Status> {
        self.0.retain(|_, (_, asker)| !asker.is_closed());
        if self.0.len() >= MAX_QUESTIONS {
            let why = "too many history queries are waiting for participants";
            return Err(refusal::exhausted("MAX_QUESTIONS", MAX_QUESTIONS, why));
        }
        // A random number keeps an answer to an earlier coordinator process from being taken for this one's.
        let (number, (asker, answer)) = (covenant_trace::new_span_id(), oneshot::channel());
        self.0.insert(number, (name.into(), asker));
        Ok((number, answer))
    }

    /// Passes an answer on. It is ignored if it is late, repeated, or from somebody who was not asked.
    pub(crate) fn answered(&mut self, answer: AnswerHistoryRequest) {
        let asked = self.0.get(&answer.number);
        if asked.is_some_and(|(name, _)| *name == answer.participant)
            && let Some((_, asker)) = self.0.remove(&answer.number)
        {
            let _ = asker.send(answer);
        }
    }
}

/// Queues a question for a session. The oldest one gives way, because nobody waits for it any more.
pub(crate) fn queue_question(queue: &mut Vec<HistoryQuestion>, question: HistoryQuestion) {
    if queue.len() == MAX_QUESTIONS {
        queue.remove(0);
    }
    queue.push(question);
}
