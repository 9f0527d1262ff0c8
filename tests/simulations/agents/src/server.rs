//! Runs the real coordinator machine on a log in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use covenant_agent::{Abandoned, BranchId, Overdue};
use covenant_losses::{Archive, Facts, LossMachine, LossRecord, Losses};
use covenant_rules::coordinator::{
    Acknowledged, Archived, Coordinator, DurableState, Effect, Event, Identity, Reply, State, View,
};
use covenant_rules::{
    Floor, Limits, Lineage, Lsn, Name, Noted, Outcome, Record, TransactionId, UnixMillis, Xid,
};

use crate::world::UNREAD;

/// The rules that a coordinator runs beside its machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Beside {
    pub(crate) rules: LossMachine,
    pub(crate) abandoned: Abandoned,
    /// The last scan of the XA resource.
    pub(crate) seen: Overdue,
    pub(crate) losses: Losses,
    /// The stored changes of the losses, each with its position.
    changes: Vec<(usize, LossRecord)>,
}

/// A coordinator and its data directory.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Server {
    pub(crate) machine: Coordinator,
    pub(crate) log: Vec<Record>,
    /// How many records of the log are durable.
    pub(crate) durable: usize,
    pub(crate) archive: BTreeMap<Xid, Arc<Outcome>>,
    pub(crate) started: UnixMillis,
    /// The length of the log after its first start.
    pub(crate) first_end: usize,
    pub(crate) beside: Noted<Beside>,
}

impl Archive for Server {
    fn first_attempt(&self, log: Lineage, mark: Floor) -> Option<Xid> {
        self.archive
            .keys()
            .copied()
            .find(|xid| xid.lineage == log && !xid.is_below(mark))
    }

    fn decided(&self, xid: Xid) -> Option<UnixMillis> {
        Some(self.archive.get(&xid)?.decided)
    }

    fn has(&self, id: &TransactionId) -> bool {
        self.known(id).is_some()
    }

    fn has_dropped(&self) -> bool {
        let durable = self.machine.durable_state();
        durable.retained_since > durable.birth
    }
}

impl Server {
    /// Starts on these records and outcomes, and forces what the start appends. An empty log takes the lineage.
    fn start(
        (lineage, bits): (Lineage, u64),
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
            bits,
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
            first_end: 0,
            beside: Noted::default(),
        };
        server.store(&effects);
        while !server.machine.is_serving() {
            server.durable += 1;
            server.step(now, Event::Durable(server.durable as Lsn));
        }
        server.first_end = server.log.len();
        server
    }

    /// Keeps the losses that `old` had stored among its first `end` records.
    fn with_losses_of(mut self, old: &Self, end: usize) -> Self {
        for (at, record) in old.beside.0.changes.iter().filter(|(at, _)| *at <= end) {
            self.beside.0.losses.apply(record.clone());
            self.beside
                .0
                .changes
                .push((self.durable.min(*at), record.clone()));
        }
        self
    }

    pub(crate) fn new(lineage: Lineage, now: UnixMillis) -> Self {
        Self::start((lineage, 0), Vec::new(), BTreeMap::new(), now)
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
        self.reopened(self.durable, 0, now)
    }

    /// A plain copy that has the first `end` records. Its start may repeat a counter, so it needs other random bits.
    pub(crate) fn put_back(&self, end: usize, now: UnixMillis) -> Self {
        self.reopened(end, 2, now)
    }

    fn reopened(&self, end: usize, bits: u64, now: UnixMillis) -> Self {
        let log = self.log[..end].to_vec();
        let mut server = Self::start((self.machine.lineage(), bits), log, BTreeMap::new(), now);
        server.first_end = self.first_end;
        server.with_losses_of(self, end)
    }

    /// What `covenant restore` makes of a backup of this server.
    pub(crate) fn restored(&self, lineage: Lineage, now: UnixMillis) -> Self {
        let mut state = self.checkpoint();
        state.former.extend(state.lineage.replace(lineage));
        (state.suspect, state.cleared) = (Some((None, self.durable as Lsn)), None);
        for holder in state.participants.values_mut() {
            holder.acknowledged = Acknowledged::default();
        }
        Self::start((lineage, 0), state.records(), self.restarted(now).archive, now)
            .with_losses_of(self, self.durable)
    }

    pub(crate) fn former(&self) -> Vec<Lineage> {
        self.machine.durable_state().former.clone()
    }

    /// Takes one event and performs its writes. The caller handles the messages and replies.
    pub(crate) fn step(&mut self, now: UnixMillis, event: Event) -> Vec<Effect> {
        let effects = self.machine.step(now - self.started, event);
        self.store(&effects);
        effects
    }

    pub(crate) fn store(&mut self, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Append { lsn, record, .. } => {
                    self.beside.0.rules.lost_tail.note_append(*lsn);
                    self.log.push(record.clone());
                }
                Effect::Archive(outcome) => drop(self.archive.insert(outcome.xid, outcome.clone())),
                Effect::Expire(cutoff) => self.archive.retain(|_, outcome| outcome.retained_by() >= *cutoff),
                _ => {}
            }
        }
    }

    pub(crate) fn change_loss(&mut self, record: LossRecord) {
        self.beside.0.losses.apply(record.clone());
        // The end of an attempt that never ran stands in for the record, which the machine does not read.
        let lsn = self.machine.reserve_lsn();
        self.beside.0.rules.lost_tail.note_append(lsn);
        let incarnation = self.machine.incarnation();
        self.log.push(Record::End(Xid {
            lineage: Lineage::NOBODY,
            incarnation,
            seq: lsn,
        }));
        self.beside.0.changes.push((self.log.len(), record));
    }

    pub(crate) fn are_losses_durable(&self) -> bool {
        self.beside
            .0
            .changes
            .last()
            .is_none_or(|(at, _)| *at <= self.durable)
    }

    /// Lets the machine for losses take a step.
    pub(crate) fn rule<T>(
        &mut self,
        now: UnixMillis,
        step: impl FnOnce(&mut LossMachine, Facts<'_>) -> T,
    ) -> T {
        let mut rules = std::mem::take(&mut self.beside.0.rules);
        let facts = Facts {
            machine: &self.machine,
            losses: &self.beside.0.losses,
            archive: self,
            now,
            uptime: now - self.started,
        };
        let result = step(&mut rules, facts);
        self.beside.0.rules = rules;
        result
    }

    pub(crate) fn retained(&self, id: &TransactionId) -> Option<View> {
        let archived = || Some(self.machine.view_of_outcome(&*self.known(id)?));
        self.machine.find_view(id).or_else(archived)
    }

    pub(crate) fn note_agent(&mut self, name: &Name) {
        self.beside.0.rules.lost_tail.note_agent(&self.machine, name);
    }

    /// The present state of a branch's transaction. `None` if the question is refused.
    pub(crate) fn view(&self, now: UnixMillis, branch: &BranchId) -> Option<View> {
        let event = Event::Get {
            request: UNREAD,
            transaction_id: branch.transaction_id.clone(),
            created: Some(branch.created),
            known: self.known(&branch.transaction_id),
        };
        let effects = self.machine.clone().step(now - self.started, event);
        effects.into_iter().find_map(|effect| match effect {
            Effect::Reply {
                request: UNREAD,
                reply: Reply::Transaction(view),
            } => Some(*view),
            _ => None,
        })
    }

    /// The transaction of an attempt whose COMMIT is durable and retained.
    pub(crate) fn committed(&self, xid: Xid) -> Option<View> {
        let archived = || Some(self.machine.view_of_outcome(self.archive.get(&xid)?));
        let view = self.machine.view_of_attempt(xid).or_else(archived)?;
        matches!(view.state, Some(State::Committing | State::Committed)).then_some(view)
    }

    /// Whether the coordinator still knows that this id has committed.
    pub(crate) fn has_retained(&self, id: &TransactionId) -> bool {
        let xid = self.machine.attempt_of(id).or_else(|| Some(self.known(id)?.xid));
        xid.is_some_and(|xid| self.committed(xid).is_some())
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
