//! Keeps the names of XA resources, and their heuristic decisions (X1, X7).
//!
//! A resource never has a session. Its branch is stored as a READ_ONLY vote of [`Lineage::RESOURCE`], because it too
//! is sent nothing and owes nothing. So a version that knows no resources reads such a log correctly.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Coordinator, Effect, differs};
use crate::{Decision, Heuristic, Lineage, Millis, Name, Outcome, Xid};

/// What a scan tells the machine.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum ResourceEvent {
    /// A replica of an application has an XA resource under this name (X1).
    Register(Name),
    /// An XA resource has ended a branch by a heuristic decision (X7).
    Decided(ResourceDecided),
}

/// A heuristic decision of an XA resource.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ResourceDecided {
    /// The attempt, whose decision is durable.
    pub xid: Xid,
    /// The resource's name.
    pub resource: Name,
    /// What the resource did.
    pub what: Heuristic,
    /// What it should have done. A branch that a COMMIT leaves out must abort.
    pub due: Decision,
    /// The archived outcome of the attempt, if any.
    pub known: Option<Arc<Outcome>>,
}

impl Coordinator {
    /// As [`Coordinator::step`], for an event of an XA resource.
    pub fn step_resource(&mut self, now: Millis, event: ResourceEvent) -> Vec<Effect> {
        self.advance_to(now);
        match event {
            ResourceEvent::Register(name) => self.register_resource(&name),
            ResourceEvent::Decided(decided) => self.resource_decided(&decided),
        }
        self.fire();
        core::mem::take(&mut self.effects)
    }

    /// Whether an XA resource has this name.
    #[must_use]
    pub fn is_resource(&self, name: &Name) -> bool {
        self.participants
            .get(name)
            .is_some_and(|known| known.is_resource())
    }

    /// The names of the XA resources, sorted.
    pub fn resources(&self) -> impl Iterator<Item = &Name> {
        let all = self.participants.iter();
        all.filter_map(|(name, known)| known.is_resource().then_some(name))
    }

    /// X1: a resource takes no name from a participant, however long that has been away.
    fn register_resource(&mut self, name: &Name) {
        let is_free = match self.participants.get(name) {
            Some(known) => known.is_retired() && known.is_idle(),
            None => self.participants.len() < self.limits.max_participants,
        };
        if self.serving && is_free {
            self.take_name(name, Lineage::RESOURCE);
        }
    }

    fn resource_decided(&mut self, decided: &ResourceDecided) {
        let ResourceDecided { xid, what, due, .. } = *decided;
        let (name, known) = (&decided.resource, decided.known.as_deref());
        // Another branch of the resource may have ended in another way, and must not replace the first report.
        let is_reported =
            self.durable.heuristic_entry(xid, name).is_some() || self.unforced.heuristic(xid, name).is_some();
        if differs(what, due) && !is_reported {
            self.record_heuristic(xid, name, Lineage::RESOURCE, what, Some(true), known);
        }
    }
}
