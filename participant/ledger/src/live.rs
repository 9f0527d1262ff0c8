//! Validates new work and appends its records, against a state that includes what is not durable yet.
//!
//! Validating, changing the state and appending happen under one lock, which is never held during a force. So records
//! are appended in the order of the state changes (section 2). Each record also waits here until it is forced and the
//! durable state applies it.
//!
//! `vote.rs` adds the method that prepares a branch; commit and abort are here.
//!
//! To refuse a second effect (P2), the transaction ids of all entries stay indexed for ever. That costs 10 to 21 bytes
//! of memory per committed branch, plus the ids since the last checkpoint. Looking up an id that is not in the index
//! never reads the disk.

use std::collections::VecDeque;
use std::sync::Arc;

use covenant_codec::forgotten_by_hand;
use covenant_journal::{Damaged, Envelope, IdIndex};
use covenant_rules::{
    Decision, Floor, Incarnation, Lineage, Lsn, Name, Operator, TransactionId, UnixMillis, Xid,
};

use crate::account::{AccountName, OpenSpec};
use crate::branch::{Branch, Phase};
use crate::entry::{Entry, NewEntry};
use crate::error::Error;
use crate::log::{Backlog, JournalLog, Log};
use crate::record::{ByHand, Record};
use crate::state::{Source, State};

/// The number of new tombstones after which a low-water mark is recorded. A record per frame would be too many.
pub(crate) const TOMBSTONES_PER_MARK: usize = 256;

/// An appended record that the durable state has not applied yet.
pub(crate) struct Appended {
    pub(crate) lsn: Lsn,
    pub(crate) record: Record,
    /// The entry that it made, encoded.
    pub(crate) entry: Option<Vec<u8>>,
}

/// The xids and transaction ids of entries that may not be in the archive yet.
#[derive(Default)]
struct Recent {
    /// The number of the first entry of `causes`.
    first: u64,
    causes: VecDeque<Option<(Xid, TransactionId)>>,
}

/// The live state with its log and its index of transaction ids.
pub(crate) struct Live<L = JournalLog> {
    pub(crate) state: State,
    /// Records that the durable state has not applied yet, in order.
    pub(crate) pending: VecDeque<Appended>,
    pub(crate) log: L,
    index: IdIndex,
    recent: Recent,
    /// The LSN of the last record appended.
    appended: Lsn,
    /// The LSN of the last EXPIRED since the start, or 0.
    pub(crate) last_expiry: Lsn,
    /// Tombstones made since a low-water mark was recorded, and those that replay found.
    tombstones: usize,
    /// The value of `tombstones` at which a low-water mark is recorded.
    tombstones_per_mark: usize,
}

impl<L: Log> Live<L> {
    /// Starts with an empty state and an empty index; call `index_archive` and `replay` next.
    pub(crate) fn new(log: L, tombstones_per_mark: usize) -> Self {
        let archived = log.archived();
        Self {
            state: State::new(archived.end),
            pending: VecDeque::new(),
            appended: log.next_lsn() - 1,
            last_expiry: 0,
            tombstones: 0,
            tombstones_per_mark,
            index: IdIndex::new(archived.start),
            recent: Recent {
                first: archived.end,
                causes: VecDeque::new(),
            },
            log,
        }
    }

    /// Adds the entries of the archive to the index.
    pub(crate) fn index_archive(&mut self) -> Result<(), Error> {
        let archived = self.log.archived();
        let items = archived.end - archived.start;
        let mut ids = IdIndex::filling(archived.start, usize::try_from(items).unwrap_or(usize::MAX));
        let tags = ids.tags();
        // An opening has no id.
        let see = |entry: &[u8]| {
            let id = Entry::decode_transaction_id(entry)?;
            Ok((!id.is_empty()).then(|| tags.of(id.as_bytes())))
        };
        self.log.read_entries(see, |index, tag: Result<_, String>| {
            if let Some(tag) = tag.map_err(|why| Error::Entry { index, why })? {
                ids.insert(tag, index);
            }
            Ok(())
        })?;
        self.index = ids.finish();
        Ok(())
    }

    /// Replays one record (`lsn` is `None` in the checkpoint), and returns the encoded entry if it made one.
    pub(crate) fn replay(
        &mut self,
        lsn: Option<Lsn>,
        record: &Result<Envelope, Damaged>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let source = lsn.map_or(Source::Checkpoint, |_| Source::Log);
        let taken = match record {
            Ok(envelope) => match Record::decode(envelope) {
                Ok(record) => self.state.apply(&record, source),
                Err(why) => self
                    .state
                    .quarantine(lsn, Some(&envelope.head), &why, &envelope.payload, source),
            },
            Err(corrupt) => {
                self.state
                    .quarantine(lsn, corrupt.head.as_ref(), corrupt.why, &corrupt.bytes, source)
            }
        };
        let made = taken.map_err(|why| Error::Record { lsn, why })?;
        Ok(made.map(|made| self.note(made)))
    }

    /// Finishes a replay. Fails if a corrupt PREPARED leaves a branch's holds unknown.
    pub(crate) fn replayed(&mut self) -> Result<(), Error> {
        // Count the old tombstones too, or a series of short runs would never record a low-water mark.
        let tombstones = self.state.branches.values().filter(|one| one.is_tombstone());
        self.tombstones = tombstones.count();
        match self.state.unreadable.iter().next() {
            None => Ok(()),
            Some((xid, transaction_id)) => Err(Error::Unreadable {
                xid: *xid,
                transaction_id: transaction_id.clone(),
            }),
        }
    }

    /// Returns the log's lineage. A new log gets `new`, and a log without a name gets `asked`; either appends LINEAGE.
    ///
    /// # Errors
    /// [`Error::NoLineage`] for a used log without LINEAGE; [`Error::OtherName`]. Nothing is appended then.
    pub(crate) fn identify(
        &mut self,
        new: Lineage,
        asked: Option<Name>,
        now: UnixMillis,
    ) -> Result<Lineage, Error> {
        let created = self.appended == 0;
        let (lineage, made_at) = match self.state.lineage {
            Some(known) => known,
            None if created => (new, now),
            None => return Err(Error::NoLineage),
        };
        if let (Some(found), Some(asked)) = (&self.state.name, &asked)
            && found != asked
        {
            let (found, asked) = (found.clone(), asked.clone());
            return Err(Error::OtherName { found, asked });
        }
        if created || (self.state.name.is_none() && asked.is_some()) {
            self.append(Record::Lineage(lineage, made_at, asked))?;
        }
        Ok(lineage)
    }

    /// Appends a new incarnation, which counts once the returned LSN is durable.
    pub(crate) fn start(&mut self, bits: u64) -> Result<(Incarnation, Lsn), Error> {
        let incarnation = Incarnation {
            counter: self.state.next_counter(),
            bits,
        };
        let lsn = self.append(Record::Incarnation(incarnation))?;
        Ok((incarnation, lsn))
    }

    /// Indexes the entry that the state has just made, and returns its encoded form.
    fn note(&mut self, NewEntry { cause, item }: NewEntry) -> Vec<u8> {
        let index = self.state.entries - 1;
        assert!(
            index == self.recent.first + self.recent.causes.len() as u64,
            "entry {index} does not follow {} and {} more",
            self.recent.first,
            self.recent.causes.len()
        );
        if let Some((_, transaction_id)) = &cause {
            self.index.insert(transaction_id.as_str().as_bytes(), index);
        }
        self.recent.causes.push_back(cause);
        while self.recent.first < self.log.archived().end && self.recent.causes.pop_front().is_some() {
            self.recent.first += 1;
        }
        item
    }

    /// The LSN of the last record appended.
    pub(crate) fn appended(&self) -> Lsn {
        self.appended
    }

    /// Applies a record to the state and appends it. The caller has already validated it.
    pub(crate) fn append(&mut self, record: Record) -> Result<Lsn, Error> {
        let lsn = self.log.next_lsn();
        self.log.note(&record, &self.state);
        let applied = self.state.apply(&record, Source::Checked);
        let made = applied.map_err(|why| Error::Record { lsn: Some(lsn), why })?;
        let entry = made.map(|made| self.note(made));
        self.tombstones += usize::from(matches!(record, Record::Committed(..) | Record::Forgotten(_)));
        self.appended = self.log.append(&record);
        assert!(
            self.appended == lsn,
            "record {lsn} was appended as {}: somebody else appends",
            self.appended
        );
        self.pending.push_back(Appended { lsn, record, entry });
        Ok(lsn)
    }

    /// Commits a prepared branch (P12). Repeating it succeeds.
    pub(crate) fn commit(&mut self, xid: Xid, at: UnixMillis) -> Result<Lsn, Error> {
        let branch = self.state.branches.get(&xid).ok_or(Error::UnknownBranch(xid))?;
        match &branch.phase {
            Phase::Committed { .. } => Ok(self.appended),
            Phase::Prepared(_) => {
                let transaction_id = branch.transaction_id.clone();
                self.append(Record::Committed(xid, transaction_id, at))
            }
            Phase::ByHand(_) | Phase::Forgotten(_) => Err(wrong_state(xid, branch, "commit")),
        }
    }

    /// Aborts a prepared branch (P10). Does nothing for an unknown one.
    pub(crate) fn abort(&mut self, xid: Xid) -> Result<(), Error> {
        let Some(branch) = self.state.branches.get(&xid) else {
            return Ok(());
        };
        match &branch.phase {
            Phase::Prepared(_) => self.append(Record::Aborted(xid)).map(drop),
            _ => Err(wrong_state(xid, branch, "abort")),
        }
    }

    /// Like `abort`, and returns the record that must be durable before the abort is acknowledged (P23).
    pub(crate) fn abort_durably(&mut self, xid: Xid) -> Result<Lsn, Error> {
        self.abort(xid).map(|()| self.appended)
    }

    /// Decides a prepared branch by hand (P14). Repeating the same decision succeeds.
    pub(crate) fn resolve(
        &mut self,
        xid: Xid,
        what: Decision,
        by: Operator,
        at: UnixMillis,
    ) -> Result<Lsn, Error> {
        let branch = self.state.branches.get(&xid).ok_or(Error::UnknownBranch(xid))?;
        if branch.by_hand().is_some_and(|before| before.what == what) {
            return Ok(self.appended);
        }
        if branch.prepared().is_none() {
            return Err(wrong_state(xid, branch, "be given this manual decision"));
        }
        let transaction_id = branch.transaction_id.clone();
        if what == Decision::Commit
            && let Some(effect) = self.effect_of(&transaction_id)?
        {
            return Err(Error::SecondEffect {
                xid,
                transaction_id,
                effect,
            });
        }
        self.append(Record::Heuristic(ByHand {
            xid,
            transaction_id,
            what,
            by,
            at,
            withheld: Arc::default(),
        }))
    }

    /// Forgets a decision by hand (P19, P20). Does nothing for an unknown branch (P7).
    pub(crate) fn forget(&mut self, xid: Xid) -> Result<Lsn, Error> {
        let Some(branch) = self.state.branches.get(&xid) else {
            return Ok(self.appended);
        };
        match &branch.phase {
            Phase::Forgotten(_) => Ok(self.appended),
            Phase::ByHand(_) => self.append(Record::Forgotten(xid)),
            Phase::Prepared(_) | Phase::Committed { .. } => Err(wrong_state(xid, branch, "be forgotten")),
        }
    }

    /// Like `forget`, and adds the admin command to the audit.
    pub(crate) fn forget_by_hand(&mut self, xid: Xid, by: &Operator, at: UnixMillis) -> Result<Lsn, Error> {
        let before = self.appended;
        let lsn = self.forget(xid)?;
        if let Some(branch) = self.state.branches.get(&xid).filter(|_| lsn != before)
            && let Some(by_hand) = branch.by_hand()
        {
            let command = forgotten_by_hand(at, by, &branch.transaction_id, xid, by_hand.what);
            self.log.keep(command);
        }
        Ok(lsn)
    }

    /// Opens an account; `None` if it already exists in the same currency.
    pub(crate) fn open_account(&mut self, spec: &OpenSpec, at: UnixMillis) -> Result<Option<Lsn>, Error> {
        let known = self.state.books.get(spec.account.as_str());
        if known.is_some_and(|account| account.currency == spec.currency) {
            return Ok(None);
        }
        self.state.books.check_open(spec)?;
        self.refuse_backlog()?;
        self.append(Record::AccountOpened(spec.clone(), at)).map(Some)
    }

    /// Closes an account. Repeating it succeeds.
    pub(crate) fn close_account(&mut self, name: &AccountName) -> Result<Lsn, Error> {
        self.state.books.check_close(name)?;
        let known = self.state.books.get(name.as_str());
        if known.is_some_and(|account| account.closed) {
            return Ok(self.appended);
        }
        self.refuse_backlog()?;
        self.append(Record::AccountClosed(name.clone()))
    }

    /// Records a low-water mark once enough tombstones have gathered (section 6). Skipping one is safe: the next is higher.
    pub(crate) fn raise_low_water_mark(&mut self, lineage: Lineage, floor: Floor) -> Result<(), Error> {
        let known = self.state.low_water_marks.get(&lineage);
        let risen = known.is_none_or(|known| *known < floor);
        if !risen || self.tombstones < self.tombstones_per_mark {
            return Ok(());
        }
        self.tombstones = 0;
        self.append(Record::Floor(lineage, floor)).map(drop)
    }

    fn refuse_backlog(&self) -> Result<(), Error> {
        match self.log.backlog() {
            None => Ok(()),
            Some(Backlog { waiting, bound }) => Err(Error::Backlogged { waiting, bound }),
        }
    }

    /// Finds the attempt of this transaction that took effect here (P2). That may be the very attempt being prepared,
    /// if a low-water mark has dropped its tombstone; it must not take effect twice either (S9).
    pub(crate) fn effect_of(&self, transaction_id: &TransactionId) -> Result<Option<Xid>, Error> {
        for index in self.index.candidates(transaction_id.as_str().as_bytes()) {
            if let Some((effect, id)) = self.cause(index)?
                && id == *transaction_id
            {
                return Ok(Some(effect));
            }
        }
        Ok(None)
    }

    /// The numbers of the entries that this transaction may have made.
    pub(crate) fn candidates(&self, transaction_id: &TransactionId) -> Vec<u64> {
        self.index
            .candidates(transaction_id.as_str().as_bytes())
            .collect()
    }

    fn cause(&self, index: u64) -> Result<Option<(Xid, TransactionId)>, Error> {
        if let Some(at) = index.checked_sub(self.recent.first) {
            let at = usize::try_from(at).unwrap_or(usize::MAX);
            return Ok(self.recent.causes.get(at).cloned().flatten());
        }
        let item = self.log.entry(index)?.unwrap_or_default();
        Ok(Entry::decode(&item)
            .map_err(|why| Error::Entry { index, why })?
            .cause)
    }
}

pub(crate) fn wrong_state(xid: Xid, branch: &Branch, call: &'static str) -> Error {
    Error::WrongState {
        xid,
        state: branch.state_name(),
        call,
    }
}
