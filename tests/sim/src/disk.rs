//! A simulated disk: records above a checkpoint, of which a beginning is forced.
//!
//! Appending puts a record into the page cache. A force covers all that was appended when it began, takes time, and
//! may fail. When the process dies, the cache keeps a beginning of what was not forced; when the power goes, the
//! platter keeps a beginning of that. So a start may read records that a second loss takes away again, until they
//! were forced themselves.

use covenant_rules::Lsn;

/// The log of one node.
#[derive(Clone, Debug)]
pub(crate) struct Disk<T> {
    /// The LSN that the checkpoint folds up to: the records follow it.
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

    /// Appends; the LSN.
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

    /// Begins a force, if one is wanted and none is under way; the last record that it covers.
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

    /// Makes everything durable at once; the last record that was durable before.
    pub(crate) fn sync(&mut self) -> Lsn {
        let all = self.appended();
        std::mem::replace(&mut self.forced, all)
    }

    /// The records that are appended and not forced.
    pub(crate) fn unforced(&self) -> &[T] {
        &self.records[self.durable().len()..]
    }

    /// Ends the force; the LSNs that it made durable.
    pub(crate) fn end_force(&mut self) -> std::ops::RangeInclusive<Lsn> {
        let upto = self.forcing.take().unwrap_or(self.forced).max(self.forced);
        let from = self.forced + 1;
        self.forced = upto;
        from..=upto
    }

    /// The process is gone, and at most `keep` unforced records stay: in the cache or, if the power went too, on the
    /// platter. Gives the lost ones.
    pub(crate) fn crash(&mut self, keep: usize, power: bool) -> Vec<T> {
        (self.forcing, self.wanted) = (None, 0);
        let kept = self.durable().len() + keep.min(self.unforced().len());
        let lost = self.records.split_off(kept);
        if power {
            self.sync();
        }
        lost
    }

    /// A checkpoint up to there is installed.
    pub(crate) fn checkpointed(&mut self, lsn: Lsn) {
        let count = lsn.saturating_sub(self.base) as usize;
        self.records.drain(..count.min(self.records.len()));
        self.base = lsn.max(self.base);
    }
}
