//! Rebuilds the coordinator's state from its records at a start.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::durable_state::DurableState;
use super::event::Effect;
use super::member::Member;
use super::presumed_commit::PresumedCommit;
use super::quarantine::Quarantine;
use super::retention::Retention;
use super::unforced::Unforced;
use super::{BIRTH_MARGIN_MS, Coordinator, Identity, archived};
use super::{durable_state, hold};
use crate::by_id::ById;
use crate::timer_queue::TimerQueue;
use crate::{Incarnation, Limits, Lsn, Noted, Outcome, Record, XidMap};

impl Coordinator {
    /// Builds the machine from a checkpoint's records and those after it, and begins a new incarnation.
    ///
    /// `last` is the LSN of the last record read. The first effects append INCARNATION (and LINEAGE on a new
    /// log) with force; until that is durable the machine is RECOVERING and does nothing.
    #[must_use]
    pub fn recover(
        limits: Limits,
        identity: Identity,
        records: impl IntoIterator<Item = Record>,
        last: Lsn,
    ) -> (Self, Vec<Effect>) {
        let mut durable = DurableState::default();
        let mut effects = Vec::new();
        let mut last_decided = identity.archived.last_decided;
        for record in records {
            last_decided = last_decided.max(durable_state::decided(&record));
            effects.extend(durable.apply(record).map(Effect::Archive));
        }
        let mut quarantine = Quarantine::default();
        // The wall clock may have been set back since the last decision.
        let last_started = identity.started.max(last_decided);
        let latest_of_earlier = last_started.saturating_add(limits.max_created_ahead_ms);
        for quarantined in durable.quarantined.iter().chain(&identity.quarantined) {
            quarantine.insert(quarantined);
        }
        let clock_offset = i64::try_from(identity.started).unwrap_or(i64::MAX);
        let mut machine = Self {
            lineage: durable.lineage.unwrap_or(identity.new_lineage),
            incarnation: Incarnation::of_coordinator(0, identity.bits),
            started: identity.started,
            clock_offset,
            shown_offset: Noted(clock_offset),
            now: 0,
            serving: false,
            quarantine,
            pending: VecDeque::new(),
            unforced: Unforced::default(),
            appended: last,
            durable_lsn: last,
            next_seq: 1,
            last_decided: last_decided.max(durable.retained_since),
            latest_of_earlier,
            transactions: XidMap::new(),
            ids: ById::default(),
            committing: 0,
            operation_bytes: 0,
            participants: BTreeMap::new(),
            sessions: BTreeMap::new(),
            deadlines: TimerQueue::new(),
            timers: TimerQueue::new(),
            forget_timers: BTreeSet::new(),
            forgetting: BTreeMap::new(),
            pending_commands: BTreeMap::new(),
            presumed: PresumedCommit::default(),
            holds: hold::Holds::default(),
            suspecting: false,
            ended: Noted::default(),
            retention: Retention::new(identity.archived, &limits),
            limits,
            durable,
            effects,
        };
        machine.finish_recovery(identity.tail_lost);
        let effects = core::mem::take(&mut machine.effects);
        (machine, effects)
    }

    /// Indexes what replay found, and appends the records of this start.
    fn finish_recovery(&mut self, tail_lost: Option<Lsn>) {
        let replayed: Vec<Arc<Outcome>> = self.effects.iter().filter_map(archived).cloned().collect();
        for outcome in replayed {
            self.retention.add(&outcome);
        }
        self.forget_expired();
        for (xid, open) in self.durable.open.iter() {
            self.ids.insert(open.outcome.transaction_id.clone(), xid);
        }
        for (name, holder) in self.durable.participants.clone() {
            let mut known = Member::new(holder.lineage);
            known.acknowledged = holder.acknowledged;
            self.participants.insert(name, known);
        }
        if self.durable.lineage.is_none() {
            let birth = self.started.saturating_sub(BIRTH_MARGIN_MS);
            self.append(
                Record::Lineage {
                    lineage: self.lineage,
                    birth,
                    former: Vec::new(),
                },
                true,
            );
        }
        if let Some(position) = tail_lost
            && self.durable.suspect.is_none()
        {
            // SUSPECT must precede INCARNATION, whose force overwrites the evidence of the lost tail.
            self.suspect(None, position);
        }
        self.incarnation.counter = self.next_counter(tail_lost);
        self.append(Record::Incarnation(self.incarnation), true);
    }

    /// The counter of this start, whose INCARNATION is the next record (S12).
    fn next_counter(&self, tail_lost: Option<Lsn>) -> u64 {
        let last = self.durable.starts.last().map_or(0, |start| start.counter);
        // Trust only the data directory's position here, not a participant's.
        let noted = match &self.durable.suspect {
            Some((None, position)) => Some(*position),
            Some((Some(_), _)) | None => None,
        };
        let mut quarantined = self.durable.quarantined.iter();
        let hides_a_start = quarantined.any(|quarantined| quarantined.xid.is_none());
        match tail_lost.max(noted).max(hides_a_start.then_some(self.appended)) {
            None => last + 1,
            // Starts may be hidden up to this LSN. Each start takes a record, so none has a higher counter, unless it
            // jumped here too. Such a start was earlier by the wall clock.
            Some(hidden) => last.max(hidden).max(self.started).saturating_add(1),
        }
    }
}
