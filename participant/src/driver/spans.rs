//! Records the resource's calls and inquiries as spans of the caller's trace.
//!
//! Each resource call gets a span, and so does the time spent inquiring about a branch. Work after a restart stays in
//! the same trace if the resource stored the trace context.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use covenant_rules::participant::{Effect, Event};
use covenant_rules::{Decision, Participant, ToCoordinator, TraceContext, Vote, Xid};
use covenant_trace::{Figures, Kind, Span, Spans};

/// A span that has started but not ended.
struct Begun {
    context: Arc<TraceContext>,
    name: &'static str,
    transaction_id: String,
    start: SystemTime,
}

pub(crate) struct Traced {
    spans: Spans,
    /// Calls of the resource; at most one for each branch.
    calls: HashMap<Xid, Begun>,
    /// Running inquiries, with the number of times each was sent.
    inquiries: HashMap<Xid, (Begun, i64)>,
}

impl Traced {
    pub(crate) fn new(spans: Spans) -> Self {
        Self {
            spans,
            calls: HashMap::new(),
            inquiries: HashMap::new(),
        }
    }

    pub(crate) fn figures(&self) -> Figures {
        self.spans.figures()
    }

    /// Ends the span of the call that this event completes.
    pub(crate) fn event(&mut self, event: &Event) {
        let (xid, vote, by_hand) = match event {
            Event::Prepared(xid, vote) => (xid, Some(vote), None),
            Event::EndedByHand(xid, what) => (xid, None, Some(what)),
            Event::Committed(xid) | Event::Aborted(xid) | Event::Resolved(xid) => (xid, None, None),
            _ => return,
        };
        let Some(begun) = self.calls.remove(xid) else {
            return;
        };
        let span = begun.span(*xid);
        let mut span = match vote {
            None => span,
            Some(Vote::Yes) => span.with("covenant.vote", "YES"),
            Some(Vote::ReadOnly) => span.with("covenant.vote", "READ_ONLY"),
            Some(Vote::No(reason)) => span
                .with("covenant.vote", "NO")
                .with("covenant.reason", reason.code.to_string()),
        };
        if let Some(what) = by_hand {
            span = span.failed(match what {
                Decision::Commit => "the branch had been committed manually",
                Decision::Abort => "the branch had been aborted manually",
            });
        }
        self.spans.add(span);
    }

    /// Starts a span for a resource call or an inquiry. A call ends the span of the branch's inquiry.
    pub(crate) fn effect(&mut self, effect: &Effect, machine: &Participant) {
        let (xid, name) = match effect {
            Effect::Prepare(branch) => (branch.xid, "prepare"),
            Effect::Commit(xid) => (*xid, "commit"),
            Effect::Abort(xid) => (*xid, "abort"),
            Effect::Resolve { xid, .. } => (*xid, "decide by hand"),
            Effect::Send(ToCoordinator::Inquire(xid)) => return self.inquired(*xid, machine),
            _ => return,
        };
        if let Some((begun, times)) = self.inquiries.remove(&xid) {
            self.spans.add(begun.span(xid).with("covenant.inquiries", times));
        }
        if let Some(begun) = begin(xid, name, machine) {
            self.calls.insert(xid, begun);
        }
    }

    fn inquired(&mut self, xid: Xid, machine: &Participant) {
        if let Some((_, times)) = self.inquiries.get_mut(&xid) {
            *times += 1;
        } else if let Some(begun) = begin(xid, "inquire", machine) {
            self.inquiries.insert(xid, (begun, 1));
        }
    }
}

fn begin(xid: Xid, name: &'static str, machine: &Participant) -> Option<Begun> {
    let context = machine.trace(xid).filter(|context| context.sampled)?;
    let transaction_id = machine.transaction_id(xid)?.as_str().to_owned();
    Some(Begun {
        context: Arc::clone(context),
        name,
        transaction_id,
        start: SystemTime::now(),
    })
}

impl Begun {
    fn span(&self, xid: Xid) -> Span {
        Span::new(&self.context, Kind::Served, self.name, self.start)
            .with("covenant.transaction_id", self.transaction_id.clone())
            .with("covenant.xid", xid.to_string())
    }
}
