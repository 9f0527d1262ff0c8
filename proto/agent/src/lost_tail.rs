//! Lets the coordinator learn from an agent that its log was put back from an old copy (A13).
//!
//! Records that the coordinator has appended since its start cannot hide such a loss. Other participants do not need
//! this, because their branches name the start that prepared them (Q4).

use alloc::collections::BTreeMap;

use covenant_rules::coordinator::Coordinator;
use covenant_rules::{Hello, Lsn, Name};

/// The most names that are remembered although the log does not know them.
const MAX_UNKNOWN_NAMES: usize = 4_096;

/// What one start of the coordinator has appended, and which agents cannot have seen any of it.
#[derive(Clone, Debug, Default)]
pub struct LostTail {
    /// `true` for the names that have had a session since this start, and `false` for the other agents.
    welcomed: BTreeMap<Name, bool>,
    /// The end of the log before this start, and its last record since.
    appended: Option<(Lsn, Lsn)>,
}

impl LostTail {
    /// Notes that this name is an agent's. The log may not know it, if the copy is older than the agent's first session.
    pub fn note_agent(&mut self, machine: &Coordinator, name: &Name) {
        if machine.participant(name).is_some() || self.welcomed.len() < MAX_UNKNOWN_NAMES {
            self.welcomed.entry(name.clone()).or_insert(false);
        }
    }

    /// Notes that this name has got a session.
    pub fn note_welcome(&mut self, name: &Name) {
        self.welcomed.insert(name.clone(), true);
    }

    /// Notes any record that the coordinator has appended.
    pub fn note_append(&mut self, lsn: Lsn) {
        self.appended.get_or_insert((lsn - 1, lsn)).1 = lsn;
    }

    /// Whether an agent can have seen this position only in a part of the log that is lost.
    #[must_use]
    pub fn contains(&self, name: &Name, position: Lsn) -> bool {
        self.welcomed.get(name) == Some(&false) && self.appended.is_some_and(|(start, _)| position > start)
    }

    /// Corrects a Hello before the machine gets it. The machine compares positions with the log's present end, so what
    /// this start has appended is added to the position of an agent that cannot have seen it.
    pub fn expose(&self, machine: &Coordinator, hello: &mut Hello) {
        let is_first = self.welcomed.get(&hello.name) == Some(&false);
        let mut positions = hello.positions.iter_mut();
        if let Some((start, last)) = self.appended.filter(|_| is_first)
            && let Some(seen) = positions.find(|seen| seen.lineage == machine.lineage())
            && seen.position > start.max(machine.durable_state().known_lost())
        {
            seen.position = seen.position.saturating_add(last - start);
        }
    }
}
