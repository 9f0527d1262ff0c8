//! Lets the coordinator learn from an agent that its log was put back from an old copy, and so has lost its tail (A13).
//!
//! An agent stores the highest *position*, or record number, of the log that it has heard of. One beyond the log's end
//! shows the loss, and records that the coordinator has appended since its start must not hide that. Other participants
//! do not need this, because their branches name the start that prepared them (Q4).

use alloc::collections::{BTreeMap, BTreeSet};

use covenant_rules::coordinator::Coordinator;
use covenant_rules::{Hello, Lsn, Name};

/// With this header, GetLog asks an agent to show its proofs before its Hello (H13).
pub const UNCHECKED_HEADER: &str = "covenant-unchecked";

/// The most proofs that an agent shows in one call.
pub const MAX_EXPLAINED: usize = 500;

/// The most names that are remembered although the log does not know them.
const MAX_UNKNOWN_NAMES: usize = 4_096;

/// What one start of the coordinator has appended, and which agents cannot have seen any of it.
#[derive(Clone, Debug, Default)]
pub struct LostTail {
    /// `false` for an agent without a session since this start, which cannot have heard of the new records. `true` for
    /// any name that has had one.
    welcomed: BTreeMap<Name, bool>,
    /// The log's last position before this start, and its last one now. `None` until the first record is appended.
    appended: Option<(Lsn, Lsn)>,
    /// Where the log ended when it became unchecked. No agent has been told of a later record (H13).
    doubted: Option<Lsn>,
    /// The names in `welcomed` that are agents'.
    agents: BTreeSet<Name>,
    /// The agents that have shown a proof whose commit the log lacks, and have not been welcomed since (H13).
    unexplained: BTreeSet<Name>,
}

impl LostTail {
    /// Notes that this name is an agent's. The log may not know it, if the copy is older than the agent's first session.
    pub fn note_agent(&mut self, machine: &Coordinator, name: &Name) {
        self.note_participant(machine, name);
        if self.welcomed.contains_key(name) {
            self.agents.insert(name.clone());
        }
    }

    /// Whether an agent has used this name since this start.
    #[must_use]
    pub fn is_agent(&self, name: &Name) -> bool {
        self.agents.contains(name)
    }

    /// Treats the position of any other participant as an agent's, except that it may know of every earlier start.
    pub fn note_participant(&mut self, machine: &Coordinator, name: &Name) {
        if machine.participant(name).is_some() || self.welcomed.len() < MAX_UNKNOWN_NAMES {
            self.welcomed.entry(name.clone()).or_insert(false);
        }
    }

    /// Notes that this name has got a session.
    pub fn note_welcome(&mut self, name: &Name) {
        self.welcomed.insert(name.clone(), true);
        self.unexplained.remove(name);
    }

    /// Notes that this agent has a proof whose commit the log lacks. Returns whether that is news.
    pub fn note_unexplained_proof(&mut self, name: &Name) -> bool {
        self.unexplained.insert(name.clone())
    }

    /// Notes that the machine has taken this agent's Hello, and has become SUSPECT if there was such a proof.
    pub fn forget_unexplained_proof(&mut self, name: &Name) {
        self.unexplained.remove(name);
    }

    /// Notes that the log has been unchecked since it ended here. For agents, the later records count as this start's.
    pub fn begin_at(&mut self, doubted: Lsn) {
        self.doubted = Some(doubted);
    }

    /// The last position that this participant can know, and the log's last one.
    fn unseen_by(&self, name: &Name) -> Option<(Lsn, Lsn)> {
        let (start, last) = self.appended?;
        Some((
            self.doubted.filter(|_| self.is_agent(name)).unwrap_or(start),
            last,
        ))
    }

    /// Notes any record that the coordinator has appended.
    pub fn note_append(&mut self, lsn: Lsn) {
        self.appended.get_or_insert((lsn - 1, lsn)).1 = lsn;
    }

    /// Whether an agent can have seen this position only in a part of the log that is lost.
    #[must_use]
    pub fn contains(&self, name: &Name, position: Lsn) -> bool {
        self.welcomed.get(name) == Some(&false)
            && self.unseen_by(name).is_some_and(|(start, _)| position > start)
    }

    /// Corrects a Hello before the machine gets it. The machine compares positions with the log's present end, so what
    /// this start has appended is added to the position of an agent that cannot have seen it.
    pub fn expose(&self, machine: &Coordinator, hello: &mut Hello) {
        let is_first = self.welcomed.get(&hello.name) == Some(&false);
        let unseen = self.unseen_by(&hello.name);
        let mut positions = hello.positions.iter_mut();
        let own = positions.find(|seen| seen.lineage == machine.lineage());
        let (Some((start, last)), Some(seen)) = (unseen, own) else {
            return;
        };
        let known_lost = machine.durable_state().known_lost();
        if is_first && seen.position > start.max(known_lost) {
            seen.position = seen.position.saturating_add(last - start);
        }
        // The record of that commit was somewhere beyond the log's end.
        if self.unexplained.contains(&hello.name) {
            seen.position = seen.position.max(last.max(known_lost).saturating_add(1));
        }
    }
}
