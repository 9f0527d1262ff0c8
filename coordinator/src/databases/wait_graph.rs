//! Keeps the wait-for graph, the streams of its reporters and the recent deadlocks.
//!
//! Nothing here is stored, and no decision about a transaction depends on it.

use std::collections::{BTreeMap, VecDeque};

use covenant_proto::v1::{Deadlock, ReportWaitsResponse};
use covenant_waits::{Graph, Step};
use tokio::sync::mpsc;
use tonic::Status;

use crate::refusal;

/// The most agents and participants that report at a time.
const MAX_REPORTERS: usize = covenant_losses::MAX_DATABASES + 1_024;

/// How many deadlocks are remembered, so that their victims can ask about them.
const MAX_REMEMBERED: usize = 1_024;

pub(crate) type Frames = mpsc::Sender<ReportWaitsResponse>;

#[derive(Default)]
pub(crate) struct Waits {
    pub(crate) graph: Graph,
    /// Each reporter's newest stream, and its number. Dropping the sender ends the stream.
    streams: BTreeMap<String, (u64, Frames)>,
    last_stream: u64,
    /// Newest first, each with whether its victim was spared. A slow cancel may still reach such a victim.
    deadlocks: VecDeque<(Deadlock, bool)>,
    /// How many there have been since the start.
    pub(crate) count: u64,
}

impl Waits {
    /// Makes this the stream of the reporter, ends the older one, and returns the new stream's number.
    pub(crate) fn open(&mut self, name: &str, frames: Frames) -> Result<u64, Status> {
        self.end(name);
        if self.streams.len() >= MAX_REPORTERS {
            let what = "too many agents and participants report their lock waits";
            return Err(refusal::exhausted("MAX_REPORTERS", MAX_REPORTERS, what));
        }
        self.last_stream += 1;
        self.streams.insert(name.to_owned(), (self.last_stream, frames));
        Ok(self.last_stream)
    }

    pub(crate) fn is_open(&self, name: &str, stream: u64) -> bool {
        self.streams
            .get(name)
            .is_some_and(|(newest, _)| *newest == stream)
    }

    pub(crate) fn end(&mut self, name: &str) {
        self.streams.remove(name);
        self.graph.withdraw(name);
    }

    /// The recent deadlocks for operators, newest first.
    pub(crate) fn broken(&self) -> impl Iterator<Item = &Deadlock> {
        self.deadlocks
            .iter()
            .filter_map(|(one, is_spared)| (!is_spared).then_some(one))
    }

    pub(crate) fn of_victim(&self, id: &str) -> Option<&Deadlock> {
        self.deadlocks
            .iter()
            .map(|(one, _)| one)
            .find(|one| one.victim == id)
    }

    pub(crate) fn perform(&mut self, step: Step) {
        for victim in step.spared {
            if let Some((_, is_spared)) = self.deadlocks.iter_mut().find(|(one, _)| one.victim == victim) {
                *is_spared = true;
            }
        }
        for deadlock in step.deadlocks {
            tracing::debug!("a deadlock was found: {}", deadlock.description);
            self.count += 1;
            self.deadlocks.push_front((deadlock, false));
        }
        self.deadlocks.truncate(MAX_REMEMBERED);
        for (name, frame) in step.frames {
            // The graph does not repeat a frame. So a reporter that does not read must begin again.
            if (self.streams.get(&name)).is_some_and(|(_, frames)| frames.try_send(frame).is_err()) {
                self.end(&name);
            }
        }
    }
}
