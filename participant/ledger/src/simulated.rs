//! Runs the ledger's real state, records, replay and checkpoints in a simulation, without disk, threads, clock or
//! randomness.
//!
//! [`SimulatedLedger`] appends to memory. The simulated disk takes those records, decides which survive a crash, and
//! recovers a new ledger from them. Calls do not wait: each returns the LSN that must be durable before its result
//! counts (RC1). Only the journal and the durable state are left out.

use std::ops::Range;
use std::sync::Arc;

use covenant_journal::{Damaged, Envelope, Head};
use covenant_participant::{Branch, Recovered};
use covenant_rules::participant::Identity;
use covenant_rules::{
    Decision, Floor, Incarnation, Lineage, Lsn, Operator, TransactionId, UnixMillis, Vote, Xid,
};

use crate::books::Books;
use crate::live::Live;
use crate::log::{Backlog, Log};
use crate::operation::Movements;
use crate::record::Record;
use crate::state::State;
use crate::{Error, OpenSpec, Refusal, resource};

/// The result of [`SimulatedLedger::vote`]: a vote, and the record that must be durable before it is sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Prepare {
    /// YES, once this record is durable.
    Yes(Lsn),
    /// READ_ONLY, once this record is durable.
    ReadOnly(Lsn),
    /// NO, at once.
    No(Refusal),
}

/// A record as a simulated disk keeps it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredRecord(Result<Record, Damaged>);

/// A view of a stored record, for checks that inspect the simulated disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shown<'a> {
    /// LINEAGE.
    Lineage(Lineage),
    /// INCARNATION.
    Incarnation(Incarnation),
    /// PREPARED, with what it moves.
    Prepared(Xid, &'a TransactionId, &'a Movements),
    /// COMMITTED and its effect.
    Committed(Xid, &'a TransactionId),
    /// ABORTED.
    Aborted(Xid),
    /// HEURISTIC_COMMIT or HEURISTIC_ABORT.
    ByHand(Xid, &'a TransactionId, Decision),
    /// FORGOTTEN.
    Forgotten(Xid),
    /// FLOOR.
    Floor(Lineage, Floor),
    /// A record about accounts or positions.
    Other,
    /// Bytes that do not decode.
    Damaged,
}

impl StoredRecord {
    /// Returns a view of the record.
    #[must_use]
    pub fn shown(&self) -> Shown<'_> {
        match &self.0 {
            Err(_) => Shown::Damaged,
            Ok(record) => match record {
                Record::Lineage(lineage, _, _) => Shown::Lineage(*lineage),
                Record::Incarnation(incarnation) => Shown::Incarnation(*incarnation),
                Record::Prepared(prepared) => {
                    Shown::Prepared(prepared.xid, &prepared.transaction_id, &prepared.movements)
                }
                Record::Committed(xid, transaction_id, _) => Shown::Committed(*xid, transaction_id),
                Record::Aborted(xid) => Shown::Aborted(*xid),
                Record::Heuristic(hand) => Shown::ByHand(hand.xid, &hand.transaction_id, hand.what),
                Record::Forgotten(xid) => Shown::Forgotten(*xid),
                Record::Floor(lineage, floor) => Shown::Floor(*lineage, *floor),
                Record::AccountOpened(..)
                | Record::AccountClosed(_)
                | Record::Account(..)
                | Record::Reservation(..)
                | Record::Expired(_)
                | Record::Position(..)
                | Record::Quarantined(_) => Shown::Other,
            },
        }
    }

    /// Whether the record asks for a force at once (section 2).
    #[must_use]
    pub fn is_forced(&self) -> bool {
        matches!(&self.0, Ok(record) if record.force() == covenant_journal::Force::Now)
    }

    /// Returns a copy with a corrupt payload and an intact head.
    #[must_use]
    pub fn damaged(&self) -> Self {
        let Ok(Envelope { head, .. }) = self.replayed() else {
            return self.clone();
        };
        Self(Err(Damaged {
            head: Some(head),
            bytes: b"damaged".to_vec(),
            records: 1,
            why: "a simulated disk changed its payload",
        }))
    }

    fn replayed(&self) -> Result<Envelope, Damaged> {
        let record = self.0.as_ref().map_err(Clone::clone)?;
        let (xid, transaction_id) = record.about();
        let mut payload = Vec::new();
        record.write(&mut payload);
        Ok(Envelope {
            head: Head {
                kind: u8::try_from(i32::from(record.kind())).unwrap_or_default(),
                xid: xid.map(|xid| xid.to_bytes()),
                transaction_id: transaction_id.map(|id| id.as_str().into()),
            },
            payload,
        })
    }
}

/// A checkpoint: the state after the durable records up to `lsn`, and their entries.
#[derive(Clone, Default, Debug)]
pub struct Checkpoint {
    /// The LSN of the last record that it covers; 0 without a checkpoint.
    pub lsn: Lsn,
    records: Vec<StoredRecord>,
    entries: Arc<Vec<Vec<u8>>>,
}

impl Checkpoint {
    /// How many records it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether it holds none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Its records.
    pub fn records(&self) -> impl Iterator<Item = &StoredRecord> {
        self.records.iter()
    }
}

struct MemoryLog {
    next: Lsn,
    appended: Vec<StoredRecord>,
    entries: Arc<Vec<Vec<u8>>>,
}

impl Log for MemoryLog {
    fn next_lsn(&self) -> Lsn {
        self.next
    }

    fn note(&self, _: &Record, _: &State) {}

    fn append(&mut self, record: &Record) -> Lsn {
        self.appended.push(StoredRecord(Ok(record.clone())));
        self.next += 1;
        self.next - 1
    }

    fn backlog(&self) -> Option<Backlog> {
        None
    }

    fn archived(&self) -> Range<u64> {
        0..self.entries.len() as u64
    }

    fn entry(&self, index: u64) -> Result<Option<Vec<u8>>, Error> {
        let at = usize::try_from(index).unwrap_or(usize::MAX);
        Ok(self.entries.get(at).cloned())
    }

    fn read_entries<T: Send>(
        &self,
        see: impl Fn(&[u8]) -> T + Send,
        mut take: impl FnMut(u64, T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        (0..)
            .zip(self.entries.iter())
            .try_for_each(|(index, entry)| take(index, see(entry)))
    }
}

/// A ledger on a log in memory. An error of a call means that its result is not known (RC4).
pub struct SimulatedLedger {
    live: Live<MemoryLog>,
    /// The entries that the log's records made since the checkpoint, encoded.
    made: Vec<Vec<u8>>,
}

impl SimulatedLedger {
    /// Replays a checkpoint and the records after it. Call `start` next.
    ///
    /// # Errors
    /// As [`crate::Ledger::open`] for a corrupt or inconsistent log.
    pub fn replay(
        checkpoint: &Checkpoint,
        log: &[StoredRecord],
        tombstones_per_mark: usize,
    ) -> Result<Self, Error> {
        let memory = MemoryLog {
            next: checkpoint.lsn + log.len() as Lsn + 1,
            appended: Vec::new(),
            entries: Arc::clone(&checkpoint.entries),
        };
        let mut live = Live::new(memory, tombstones_per_mark);
        live.index_archive()?;
        let mut made = Vec::new();
        for record in &checkpoint.records {
            live.replay(None, &record.replayed())?;
        }
        for (lsn, record) in (checkpoint.lsn + 1..).zip(log) {
            made.extend(live.replay(Some(lsn), &record.replayed())?);
        }
        live.replayed()?;
        Ok(Self { live, made })
    }

    /// Appends INCARNATION, after LINEAGE on a new log. The start counts once the returned LSN is durable.
    ///
    /// # Errors
    /// [`Error::NoLineage`] for a used log without LINEAGE.
    pub fn start(
        &mut self,
        new_lineage: Lineage,
        bits: u64,
        at: UnixMillis,
    ) -> Result<(Recovered, Lsn), Error> {
        let lineage = self.live.identify(new_lineage, None, at)?;
        let (incarnation, lsn) = self.live.start(bits)?;
        let identity = Identity { lineage, incarnation };
        Ok((resource::recovered(identity, &self.live.state), lsn))
    }

    /// Makes a checkpoint. The ledger must have replayed only durable records and appended nothing.
    #[must_use]
    pub fn checkpoint(&self, before: &Checkpoint) -> Checkpoint {
        assert!(
            self.live.pending.is_empty(),
            "a checkpoint covers durable records only"
        );
        let mut entries = before.entries.to_vec();
        entries.extend_from_slice(&self.made);
        let records = self.live.state.checkpoint();
        Checkpoint {
            lsn: self.live.appended(),
            records: records.map(|record| StoredRecord(Ok(record))).collect(),
            entries: Arc::new(entries),
        }
    }

    /// What was appended since the last call, in order.
    pub fn take_appended(&mut self) -> Vec<StoredRecord> {
        self.live.pending.clear();
        std::mem::take(&mut self.live.log.appended)
    }

    /// Votes on a branch, exactly as the server does (P2, P4, P5, P6). The LSN is 0 for a NO.
    pub fn vote(&mut self, branch: &Branch, at: UnixMillis) -> Result<(Vote, Lsn), Error> {
        self.live.vote(branch, at)
    }

    /// Commits a branch (P12).
    pub fn commit(&mut self, xid: Xid, at: UnixMillis) -> Result<Lsn, Error> {
        self.live.commit(xid, at)
    }

    /// Aborts a branch (P10).
    pub fn abort(&mut self, xid: Xid) -> Result<(), Error> {
        self.live.abort(xid)
    }

    /// Aborts a branch under presumed commit; that counts once the returned LSN is durable (P23).
    pub fn abort_durably(&mut self, xid: Xid) -> Result<Lsn, Error> {
        self.live.abort_durably(xid)
    }

    /// Decides a branch by hand (P14).
    pub fn resolve(&mut self, xid: Xid, what: Decision, by: Operator, at: UnixMillis) -> Result<Lsn, Error> {
        self.live.resolve(xid, what, by, at)
    }

    /// Forgets a decision by hand (P19).
    pub fn forget(&mut self, xid: Xid) -> Result<Lsn, Error> {
        self.live.forget(xid)
    }

    /// Forgets a heuristic decision because an operator asked for it. The simulation keeps no audit.
    pub fn forget_by_hand(&mut self, xid: Xid, by: &Operator, at: UnixMillis) -> Result<Lsn, Error> {
        self.live.forget_by_hand(xid, by, at)
    }

    /// Raises a low-water mark (section 6).
    ///
    /// # Errors
    /// [`Error::Record`] if the record cannot be applied.
    pub fn raise_floor(&mut self, lineage: Lineage, floor: Floor) -> Result<(), Error> {
        self.live.raise_low_water_mark(lineage, floor)
    }

    /// Opens an account; it counts once the returned LSN is durable.
    ///
    /// # Errors
    /// [`Error::Open`].
    pub fn open_account(&mut self, spec: &OpenSpec, at: UnixMillis) -> Result<Option<Lsn>, Error> {
        self.live.open_account(spec, at)
    }

    /// All accounts, with what prepared branches hold on them.
    #[must_use]
    pub fn books(&self) -> &Books {
        &self.live.state.books
    }

    /// The prepared branches and what each holds, by attempt.
    pub fn prepared(&self) -> impl Iterator<Item = (Xid, &Movements)> {
        self.live
            .state
            .prepared()
            .map(|branch| (branch.xid, branch.movements))
    }

    /// How many branches the log still knows, tombstones included.
    #[must_use]
    pub fn branches(&self) -> usize {
        self.live.state.branches.len()
    }
}
