//! Runs the real coordinator machine on a log in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use covenant_rules::coordinator::{
    Acknowledged, Archived, Coordinator, DurableState, Effect, Event, Identity,
};
use covenant_rules::{Limits, Lineage, Lsn, Outcome, Record, TransactionId, UnixMillis, Xid};

/// A coordinator and its data directory.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Server {
    pub(crate) machine: Coordinator,
    pub(crate) log: Vec<Record>,
    /// How many records of the log are durable.
    pub(crate) durable: usize,
    pub(crate) archive: BTreeMap<Xid, Arc<Outcome>>,
    started: UnixMillis,
}

impl Server {
    /// Starts on these records and outcomes, and forces what the start appends. An empty log takes the lineage.
    fn start(
        lineage: Lineage,
        log: Vec<Record>,
        archive: BTreeMap<Xid, Arc<Outcome>>,
        now: UnixMillis,
    ) -> Self {
        let mut archived = Archived::default();
        for outcome in archive.values() {
            archived.add(
                outcome.retained_by(),
                outcome.decided,
                outcome.fingerprint.is_none(),
            );
        }
        let identity = Identity {
            new_lineage: lineage,
            bits: 0,
            started: now,
            archived,
            tail_lost: None,
            quarantined: Vec::new(),
        };
        let (machine, effects) =
            Coordinator::recover(Limits::DEFAULT, identity, log.clone(), log.len() as Lsn);
        let mut server = Self {
            machine,
            durable: log.len(),
            log,
            archive,
            started: now,
        };
        server.store(&effects);
        while !server.machine.is_serving() {
            server.durable += 1;
            server.step(now, Event::Durable(server.durable as Lsn));
        }
        server
    }

    pub(crate) fn new(lineage: Lineage, now: UnixMillis) -> Self {
        Self::start(lineage, Vec::new(), BTreeMap::new(), now)
    }

    /// The state that the durable records describe.
    fn checkpoint(&self) -> DurableState {
        let mut state = DurableState::default();
        for record in &self.log[..self.durable] {
            state.apply(record.clone());
        }
        state
    }

    /// The same log after a crash that lost the records that were not durable.
    pub(crate) fn restarted(&self, now: UnixMillis) -> Self {
        Self::start(
            self.machine.lineage(),
            self.log[..self.durable].to_vec(),
            BTreeMap::new(),
            now,
        )
    }

    /// What `covenant restore` makes of a backup of this server.
    pub(crate) fn restored(&self, lineage: Lineage, now: UnixMillis) -> Self {
        let mut state = self.checkpoint();
        state.former.extend(state.lineage.replace(lineage));
        (state.suspect, state.cleared) = (Some((None, self.durable as Lsn)), None);
        for holder in state.participants.values_mut() {
            holder.acknowledged = Acknowledged::default();
        }
        Self::start(lineage, state.records(), self.restarted(now).archive, now)
    }

    pub(crate) fn former(&self) -> Vec<Lineage> {
        self.checkpoint().former
    }

    /// Takes one event and performs its writes. The caller handles the messages and replies.
    pub(crate) fn step(&mut self, now: UnixMillis, event: Event) -> Vec<Effect> {
        let effects = self.machine.step(now - self.started, event);
        self.store(&effects);
        effects
    }

    fn store(&mut self, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Append { record, .. } => self.log.push(record.clone()),
                Effect::Archive(outcome) => drop(self.archive.insert(outcome.xid, outcome.clone())),
                Effect::Expire(cutoff) => self.archive.retain(|_, outcome| outcome.retained_by() >= *cutoff),
                _ => {}
            }
        }
    }

    pub(crate) fn known(&self, id: &TransactionId) -> Option<Arc<Outcome>> {
        self.archive
            .values()
            .rfind(|outcome| outcome.transaction_id == *id)
            .cloned()
    }

    /// The COMMIT record of an attempt.
    pub(crate) fn commit_of(&self, xid: Xid) -> Option<&Arc<Outcome>> {
        let logged = self.log.iter().find_map(|record| match record {
            Record::Commit(outcome) if outcome.xid == xid => Some(outcome),
            _ => None,
        });
        logged.or(self.archive.get(&xid))
    }
}
