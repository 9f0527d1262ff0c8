//! Queues work for the committer: groups of appended records, and at most one checkpoint.
//!
//! Records keep their append order, and each group gets one force. The front group is due at once if it holds a record
//! that must be forced or another group follows it, otherwise when its oldest record has waited `LAZY_FORCE_MS`. The
//! queue itself neither locks nor waits.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::checkpoint::{ArchiveUpdates, Checkpoint};
use crate::envelope::{Force, Records};
use crate::limits::{LAZY_FORCE_MS, MAX_ENTRY_BYTES, MAX_ENTRY_RECORDS, SPARE_GROUPS_MAX};

/// Records that are forced together.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) first: u64,
    pub(crate) bytes: Vec<u8>,
    pub(crate) lens: Vec<u16>,
    /// Items for the chain that come with its records.
    pub(crate) kept: Vec<Vec<u8>>,
    since: Instant,
}

impl Group {
    pub(crate) fn last(&self) -> u64 {
        self.first + self.lens.len() as u64 - 1
    }

    fn fits(&self, record: &[u8]) -> bool {
        self.lens.len() < MAX_ENTRY_RECORDS && self.bytes.len() + record.len() <= MAX_ENTRY_BYTES
    }
}

/// What the committer does next.
#[derive(Debug)]
pub(crate) enum Due {
    /// Write this group.
    Group(Group),
    /// Nothing is due yet; check again when woken, or after this time.
    Wait(Option<Duration>),
    /// Everything was written and no more will come.
    Stop,
}

#[derive(Debug)]
pub(crate) struct Queue {
    groups: VecDeque<Group>,
    spare: Vec<Group>,
    next: u64,
    forced_up_to: u64,
    /// The last durable LSN and the chain's length at that LSN, in one value so that a backup sees a consistent pair.
    pub(crate) durable: (u64, u64),
    /// Whether the committer sleeps and must be woken.
    pub(crate) asleep: bool,
    /// Whether the journal is closing: write the queued groups, then stop.
    pub(crate) closing: bool,
    /// Why nothing will be written any more.
    pub(crate) stopped: Option<String>,
    /// A checkpoint to begin.
    pub(crate) checkpoint: Option<(Checkpoint, ArchiveUpdates)>,
}

impl Queue {
    /// An empty queue for a log that ends at `last`.
    pub(crate) fn new(last: u64, links: u64) -> Self {
        Self {
            groups: VecDeque::new(),
            spare: Vec::new(),
            next: last + 1,
            durable: (last, links),
            forced_up_to: 0,
            asleep: false,
            closing: false,
            stopped: None,
            checkpoint: None,
        }
    }

    /// LSN of the next record.
    pub(crate) fn next_lsn(&self) -> u64 {
        self.next
    }

    /// Queues the records. Returns whether the committer should be woken, for new work or a new deadline.
    pub(crate) fn append(&mut self, records: &Records) -> bool {
        let mut news = false;
        let mut kept = records.kept().iter().peekable();
        for (number, (record, force)) in records.iter().enumerate() {
            if !self.groups.back().is_some_and(|group| group.fits(record)) {
                self.begin_group();
                news = true;
            }
            if let Some(group) = self.groups.back_mut() {
                group.bytes.extend_from_slice(record);
                group.lens.push(record.len() as u16);
                while let Some((_, item)) = kept.next_if(|(of, _)| *of == number) {
                    group.kept.push(item.clone());
                }
            }
            if force == Force::Now {
                self.forced_up_to = self.next;
                news = true;
            }
            self.next += 1;
        }
        news
    }

    fn begin_group(&mut self) {
        let since = Instant::now();
        let group = match self.spare.pop() {
            Some(spare) => Group {
                first: self.next,
                since,
                ..spare
            },
            None => Group {
                first: self.next,
                bytes: Vec::new(),
                lens: Vec::new(),
                kept: Vec::new(),
                since,
            },
        };
        self.groups.push_back(group);
    }

    /// The committer's next task. `ride` says that a force happens anyway, so the front group is due at once.
    pub(crate) fn due(&mut self, ride: bool) -> Due {
        let Some(front) = self.groups.front() else {
            return if self.closing { Due::Stop } else { Due::Wait(None) };
        };
        let at_once = ride || self.closing || self.groups.len() > 1 || self.forced_up_to >= front.first;
        let left = Duration::from_millis(LAZY_FORCE_MS).saturating_sub(front.since.elapsed());
        if !at_once && !left.is_zero() {
            return Due::Wait(Some(left));
        }
        match self.groups.pop_front() {
            Some(group) => Due::Group(group),
            None => Due::Wait(None),
        }
    }

    /// Notes that a group is durable, and takes its buffers back for later groups.
    pub(crate) fn forced(&mut self, mut group: Group, links: u64) {
        self.durable = (group.last(), links);
        if self.spare.len() < SPARE_GROUPS_MAX {
            group.bytes.clear();
            group.lens.clear();
            group.kept.clear();
            self.spare.push(group);
        }
    }

    /// Drops all queued work and refuses more.
    pub(crate) fn stop(&mut self, why: &str) {
        self.groups.clear();
        self.checkpoint = None;
        if self.stopped.is_none() {
            self.stopped = Some(why.to_owned());
        }
    }
}
