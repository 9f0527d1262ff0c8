//! Triggers the driver's crash points (section 9): `p.prepare.received`, `p.vote.sent`, `p.decision.received` and
//! `p.ack.sent`. The resource triggers the others.

use std::collections::BTreeMap;

use covenant_fault::{CrashPlan, CrashPoint, crash};
use covenant_rules::participant::Event;
use covenant_rules::{ToCoordinator, ToParticipant, TransactionId, Xid};

/// Bounds the ids kept for crash points that name a transaction.
const MAX_REMEMBERED_IDS: usize = 100_000;

/// The crash plan, and each branch's transaction id. No ids are kept if the plan is empty.
pub(crate) struct Points {
    plan: CrashPlan,
    ids: BTreeMap<Xid, TransactionId>,
}

impl Points {
    pub(crate) fn new(plan: CrashPlan, recovered: impl Iterator<Item = (Xid, TransactionId)>) -> Self {
        let ids = if plan.is_empty() {
            BTreeMap::new()
        } else {
            recovered.take(MAX_REMEMBERED_IDS).collect()
        };
        Self { plan, ids }
    }

    /// Crashes if a message of this frame matches the plan.
    pub(crate) fn received(&mut self, frame: &Event) {
        if self.plan.is_empty() {
            return;
        }
        let Event::Frame { messages, .. } = frame else {
            return;
        };
        for message in messages {
            match message {
                ToParticipant::Prepare {
                    xid, transaction_id, ..
                } => {
                    if self.ids.len() < MAX_REMEMBERED_IDS {
                        self.ids.insert(*xid, transaction_id.clone());
                    }
                    self.pass(CrashPoint::PPrepareReceived, *xid);
                }
                ToParticipant::Commit(xid) | ToParticipant::Abort(xid) => {
                    self.pass(CrashPoint::PDecisionReceived, *xid);
                }
                _ => {}
            }
        }
    }

    /// Returns the crash point to trigger once this message has left the socket.
    pub(crate) fn sent(&self, message: &ToCoordinator) -> Option<CrashPoint> {
        if self.plan.is_empty() {
            return None;
        }
        let (point, xid) = match message {
            ToCoordinator::Vote(xid, _) => (CrashPoint::PVoteSent, xid),
            ToCoordinator::Ack(xid) => (CrashPoint::PAckSent, xid),
            _ => return None,
        };
        self.plan.hit(point, self.id(*xid)).then_some(point)
    }

    fn pass(&self, point: CrashPoint, xid: Xid) {
        if self.plan.hit(point, self.id(xid)) {
            crash(point);
        }
    }

    fn id(&self, xid: Xid) -> Option<&str> {
        self.ids.get(&xid).map(TransactionId::as_str)
    }
}
