//! Lets fences wait after a *cold start*: one on a log in PostgreSQL whose end no running coordinator has known (H13).
//!
//! A lost COMMIT looks like an id that was never used. A fence would then roll back the branches that are still prepared.
//! So every participant must first have said what it knows about the log's end. Until then no agent is told how
//! far the log has come, because what it has stored is the evidence for a comparison of the databases (A23).

use std::collections::BTreeSet;

use covenant_cluster::LogEnd;
use covenant_rules::{Coordinator, Lineage, Name, Xid};
use tonic::{Code, Status};

use crate::refusal;

/// Names that the log does not know are remembered only up to this many.
const MAX_NAMES: usize = 65_536;

/// The most names in a message.
const MAX_NAMED: usize = 5;

pub(crate) struct ColdStart {
    pub(crate) end: LogEnd,
    /// Whether the agents are told no position and no low-water mark.
    pub(crate) withholds_progress: bool,
    /// The databases' agents that have not shown their proofs yet. Other participants say it all in their Hello.
    owing: BTreeSet<Name>,
    shown: BTreeSet<Name>,
    /// Those that have said Hello, and owed nothing then.
    asked: BTreeSet<Name>,
}

impl ColdStart {
    pub(crate) fn new(end: LogEnd) -> Self {
        let [owing, shown, asked] = Default::default();
        Self {
            withholds_progress: end.doubted().is_some(),
            end,
            owing,
            shown,
            asked,
        }
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        self.end.is_unchecked()
    }

    pub(crate) fn has_gone_back(&self, machine: &Coordinator) -> bool {
        self.end.has_gone_back(machine.durable_state().suspect.as_ref())
    }

    pub(crate) fn has_asked(&self, name: &Name) -> bool {
        self.asked.contains(name)
    }

    /// The databases whose agents run in this process. The log may have lost one of those.
    pub(crate) fn own_databases(&self) -> impl Iterator<Item = Name> {
        let names = self.end.own_databases().into_iter();
        names.filter_map(|name| Name::new(&name).ok())
    }

    /// Any other name could only fill the memory.
    fn awaits(&self, machine: &Coordinator, name: &Name) -> bool {
        let is_held = (machine.participant(name)).is_some_and(|one| one.lineage != Lineage::NOBODY);
        is_held || self.own_databases().any(|own| own == *name)
    }

    /// An agent has begun to join.
    pub(crate) fn expect_proofs(&mut self, machine: &Coordinator, name: &Name) {
        if self.is_unchecked() && self.awaits(machine, name) {
            self.note_agent(name);
        }
    }

    fn note_agent(&mut self, name: &Name) {
        if !self.shown.contains(name) {
            self.owing.insert(name.clone());
            self.asked.remove(name);
        }
    }

    /// This agent has shown its last proof.
    pub(crate) fn note_proofs(&mut self, name: &Name) {
        if self.owing.remove(name) || self.shown.len() < MAX_NAMES {
            self.shown.insert(name.clone());
        }
    }

    pub(crate) fn before_hello(&mut self, name: &Name) {
        if self.own_databases().any(|own| own == *name) {
            self.note_agent(name);
        }
    }

    /// A Hello counts even if it is refused, because its position is looked at first.
    pub(crate) fn after_hello(&mut self, machine: &Coordinator, name: &Name) {
        if self.awaits(machine, name) && !self.owing.contains(name) {
            self.asked.insert(name.clone());
        }
        self.end_if_asked(machine);
    }

    /// Whether the abort of an attempt without a record cannot be presumed yet (Q7).
    pub(crate) fn may_have_lost(&self, machine: &Coordinator, xid: Xid) -> bool {
        xid.incarnation != machine.incarnation() && self.wait_for_proofs(machine).is_err()
    }

    /// Why fences wait, if they do.
    pub(crate) fn why_fences_wait(&self, machine: &Coordinator) -> Option<String> {
        let known = self.is_unchecked().then(|| machine.participants_after(None))?;
        let known = known.filter(|one| one.lineage != Lineage::NOBODY);
        let mut unasked = BTreeSet::from_iter(known.map(|one| one.name).chain(self.own_databases()));
        unasked.retain(|name| !self.has_asked(name));
        let mut names = Vec::from_iter(unasked.iter().take(MAX_NAMED).map(Name::to_string)).join(", ");
        if unasked.len() > MAX_NAMED {
            names += &format!(" and {} more", unasked.len() - MAX_NAMED);
        }
        (!unasked.is_empty()).then(|| {
            format!(
                "no running coordinator knew the log's end, and {names} could not be asked about it yet. Until then, no \
                 earlier id without an outcome is aborted, and earlier sagas wait. Bring each back, with an agent of \
                 this version"
            )
        })
    }

    pub(crate) fn end_if_asked(&self, machine: &Coordinator) {
        let is_over = match machine.is_suspect() {
            // SUSPECT fences nothing either, and neither does the log after it for the ids of this time.
            true => machine.durable_state().suspect.is_some() && !self.has_gone_back(machine),
            false => self.why_fences_wait(machine).is_none(),
        };
        if is_over {
            self.end.mark_checked();
        }
    }

    /// Fails while fences wait.
    pub(crate) fn wait_for_proofs(&self, machine: &Coordinator) -> Result<(), Status> {
        let why = self.why_fences_wait(machine).filter(|_| !machine.is_suspect());
        why.map_or(Ok(()), |why| {
            Err(refusal::new(Code::Unavailable, "FENCES_WAIT", why))
        })
    }
}
