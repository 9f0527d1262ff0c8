//! Simulates a log on disk: the records after the checkpoint, of which a prefix is forced.
//!
//! An append puts a record into the page cache. A force covers everything appended before it began, takes time, and may
//! fail. When the process dies, a prefix of the unforced records stays in the cache; when the power fails, a prefix of
//! those stays on disk. So a start may read unforced records that a second failure removes.

use covenant_rules::Lsn;

/// The log of one node.
#[derive(Clone, Debug)]
pub(crate) struct Disk<T> {
    /// The last LSN that the checkpoint covers.
    pub(crate) base: Lsn,
    /// The records above `base`.
    pub(crate) records: Vec<T>,
    /// The last record that is forced.
    pub(crate) forced: Lsn,
    /// The last record that the force under way covers.
    pub(crate) forcing: Option<Lsn>,
    /// The last record that somebody waits for.
    pub(crate) wanted: Lsn,
}

impl<T> Default for Disk<T> {
    fn default() -> Self {
        Self {
            base: 0,
            records: Vec::new(),
            forced: 0,
            forcing: None,
            wanted: 0,
        }
    }
}

impl<T> Disk<T> {
    /// The last record appended.
    pub(crate) fn appended(&self) -> Lsn {
        self.base + self.records.len() as Lsn
    }

    /// Appends a record and returns its LSN.
    pub(crate) fn append(&mut self, record: T) -> Lsn {
        self.records.push(record);
        self.appended()
    }

    /// The record with that LSN, if it is above the checkpoint.
    pub(crate) fn get(&self, lsn: Lsn) -> Option<&T> {
        let at = lsn.checked_sub(self.base + 1)?;
        self.records.get(at as usize)
    }

    /// The records that are forced.
    pub(crate) fn durable(&self) -> &[T] {
        let count = self.forced.saturating_sub(self.base);
        &self.records[..(count as usize).min(self.records.len())]
    }

    /// Begins a force, if one is wanted and none is under way. Returns the last LSN that it covers.
    pub(crate) fn begin_force(&mut self) -> Option<Lsn> {
        if self.forcing.is_some() || self.wanted <= self.forced {
            return None;
        }
        self.forcing = Some(self.appended());
        self.forcing
    }

    /// Asks for a force of everything appended.
    pub(crate) fn want_all(&mut self) {
        self.wanted = self.wanted.max(self.appended());
    }

    /// Makes everything durable at once. Returns the last LSN that was durable before.
    pub(crate) fn sync(&mut self) -> Lsn {
        let all = self.appended();
        std::mem::replace(&mut self.forced, all)
    }

    /// The records that are appended and not forced.
    pub(crate) fn unforced(&self) -> &[T] {
        &self.records[self.durable().len()..]
    }

    /// Ends the force and returns the LSNs that it made durable.
    pub(crate) fn end_force(&mut self) -> std::ops::RangeInclusive<Lsn> {
        let upto = self.forcing.take().unwrap_or(self.forced).max(self.forced);
        let from = self.forced + 1;
        self.forced = upto;
        from..=upto
    }

    /// Applies a crash and returns the lost records. At most `keep` unforced records stay: in the cache or, if `power`
    /// failed too, durably.
    pub(crate) fn crash(&mut self, keep: usize, power: bool) -> Vec<T> {
        (self.forcing, self.wanted) = (None, 0);
        let kept = self.durable().len() + keep.min(self.unforced().len());
        let lost = self.records.split_off(kept);
        if power {
            self.sync();
        }
        lost
    }

    /// Drops the records that a new checkpoint at `lsn` covers.
    pub(crate) fn checkpointed(&mut self, lsn: Lsn) {
        let count = lsn.saturating_sub(self.base) as usize;
        self.records.drain(..count.min(self.records.len()));
        self.base = lsn.max(self.base);
    }
}
