//! Forces the baseline's records, with the product's journal or with a bare file.
//!
//! The bare file is the fastest possible log on this disk: it is preallocated, and all queued records take one write
//! and one fdatasync. Nothing can be read back from it.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Result;
use covenant_codec::ids;
use covenant_journal::limits::LAZY_FORCE_MS;
use covenant_journal::{Force, HeadRef, Journal, Options, Records};
use covenant_kit::output::say;
use covenant_proto::v1::Xid;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The size of the bare file; writing wraps around at its end.
const FILE_BYTES: usize = 64 * 1024 * 1024;

const MAX_WRITE_BYTES: usize = 1024 * 1024;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum LogKind {
    Journal,
    File,
}

/// The payload bytes of the two records that a server writes per transfer.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Sizes {
    pub(crate) forced: usize,
    pub(crate) lazy: usize,
}

/// A log whose records may each release a `T` when they are durable.
pub(super) struct Log<T> {
    store: Store,
    sizes: Sizes,
    records: Records,
    /// The number of the last record, counted from 1.
    last: u64,
    waiting: VecDeque<(u64, T)>,
    pub(super) durable: watch::Receiver<u64>,
}

enum Store {
    Journal(Journal),
    File(mpsc::Sender<Batch>),
}

struct Batch {
    bytes: usize,
    last: u64,
    /// The deadline for forcing the batch.
    due: Instant,
}

impl<T> Log<T> {
    pub(super) fn open(kind: LogKind, directory: &Path, sizes: Sizes) -> Result<Self> {
        let (durable, store) = match kind {
            LogKind::Journal => {
                let journal = Journal::open(directory, Options::new("bench"))?.journal;
                (journal.durable(), Store::Journal(journal))
            }
            LogKind::File => bare_file(directory)?,
        };
        Ok(Self {
            store,
            sizes,
            records: Records::new(),
            last: 0,
            waiting: VecDeque::new(),
            durable,
        })
    }

    /// Adds a record with a real envelope: the forced one if `transaction_id` is given, else the lazy one.
    pub(super) fn push(&mut self, xid: Xid, transaction_id: Option<&str>, releases: Option<T>) {
        let (force, bytes) = match transaction_id {
            Some(_) => (Force::Now, self.sizes.forced),
            None => (Force::Lazy, self.sizes.lazy),
        };
        let xid = ids::from_xid(xid).to_bytes();
        let head = HeadRef {
            kind: 1,
            xid: Some(&xid),
            transaction_id,
        };
        let fill = |buffer: &mut Vec<u8>| buffer.resize(buffer.len() + bytes, 7);
        self.records.push_with(head, force, fill);
        self.last += 1;
        if let Some(released) = releases {
            self.waiting.push_back((self.last, released));
        }
    }

    /// Appends the records that were pushed, as one batch.
    pub(super) fn append(&mut self) -> Result<()> {
        match &self.store {
            _ if self.records.is_empty() => {}
            Store::Journal(journal) => assert_eq!(journal.append(&self.records), self.last),
            Store::File(writer) => {
                let is_urgent = self.records.iter().any(|(_, force)| force == Force::Now);
                let due = Instant::now() + Duration::from_millis(if is_urgent { 0 } else { LAZY_FORCE_MS });
                let (bytes, last) = (self.records.encoded_bytes(), self.last);
                writer.send(Batch { bytes, last, due })?;
            }
        }
        self.records.clear();
        Ok(())
    }

    /// Removes and returns the values whose records are now durable.
    pub(super) fn released(&mut self) -> impl Iterator<Item = T> {
        let durable = *self.durable.borrow_and_update();
        let count = self.waiting.partition_point(|(number, _)| *number <= durable);
        self.waiting.drain(..count).map(|(_, released)| released)
    }
}

fn bare_file(path: &Path) -> Result<(watch::Receiver<u64>, Store)> {
    let (file, zeros, mut offset) = (File::create(path)?, vec![0; MAX_WRITE_BYTES], 0);
    let mut force = move |bytes: usize| {
        for done in (0..bytes).step_by(MAX_WRITE_BYTES) {
            let now = MAX_WRITE_BYTES.min(bytes - done);
            offset = if offset + now > FILE_BYTES { 0 } else { offset };
            file.write_all_at(&zeros[..now], offset as u64)?;
            offset += now;
        }
        file.sync_data()
    };
    force(FILE_BYTES)?;
    let (sender, batches) = mpsc::channel::<Batch>();
    let (forced, durable) = watch::channel(0);
    std::thread::spawn(move || {
        while let Ok(mut all) = batches.recv() {
            while let Ok(next) = batches.recv_timeout(all.due.saturating_duration_since(Instant::now())) {
                (all.bytes, all.last, all.due) = (all.bytes + next.bytes, next.last, all.due.min(next.due));
            }
            if let Err(error) = force(all.bytes) {
                return say(&format!("the bare file cannot be written: {error}"));
            }
            forced.send_replace(all.last);
        }
    });
    Ok((durable, Store::File(sender)))
}
