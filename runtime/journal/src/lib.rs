//! A durable, append-only log of records: the only code that knows sled and fsync.
//!
//! Records are numbered from 1 without gaps (*LSN*). They are appended without waiting, written in groups, stored as
//! *entries*, and **durable** only after a flush and our own fdatasync (a *force*). The *position* is the LSN of the
//! last durable record. What `wait_durable` or `durable` reports survives a power cut, and a crash keeps a prefix of
//! what was appended (protocol.md section 2). A force that fails or times out has an unknown result and ends the
//! process.
//!
//! A [`Checkpoint`] replaces the older part of the log and, in the same atomic step, adds items for later lookup to the
//! *archive*. The *feed* and the ended *sagas* are two more archives, each with its own numbers and retention. Data
//! that must be kept for ever is a [`Link`] of the *chain*, written with its record.
//!
//! Startup reads only what is certainly on disk, and reports forced records missing from the log's end ([`LostTail`]).
//! Payloads are opaque: the caller decides what records mean, which make a lineage or an incarnation, and when to
//! checkpoint.
//!
//! [`Journal::open`] works on a directory ([`SledImage`]). [`Journal::open_image`] runs the same code on any [`Image`],
//! such as [`MemoryImage`], which can simulate crashes.
//!
//! [`Journal::backup`] copies a running journal to one file, and [`BackupFile::restore`] makes a directory from it.

mod archive;
mod backup;
mod chain;
mod checkpoint;
mod committer;
mod directory;
mod end_mark;
mod entry;
mod envelope;
mod error;
mod files;
mod format;
mod image;
mod index;
mod journal;
pub mod limits;
mod lock;
mod manifest;
mod memory_image;
mod offline;
mod open;
mod options;
mod packing;
mod page_cache;
mod presence;
mod queue;
mod replay;
mod restore;
mod room;
mod salvage;
mod sled_image;
mod snapshot;
mod sweep;
mod tail;
mod waiters;

pub use archive::{ArchiveReader, ArchiveScan};
pub use backup::{Backup, BackupHeader};
pub use chain::{ChainHash, ChainReader, Link, chain_hash};
pub use checkpoint::{ArchiveUpdates, Checkpoint, FeedUpdate};
pub use covenant_base::histogram::{BUCKETS, Histogram};
pub use directory::{Directory, StartReport, check_directory, prepare, set_role};
pub use end_mark::LostTail;
pub use envelope::{Damaged, Envelope, Force, Head, HeadRef, Records, XID_BYTES, XidBytes, decode};
pub use error::Error;
pub use format::{FORMAT, NEWEST_FORMAT};
pub use image::{Batch, Change, Image, ImageError, Item, Key, Scan, Space};
pub use index::{Filling, IdIndex, Tag, Tags};
pub use journal::{Histograms, Journal, Lsn, Stats};
pub use manifest::CheckpointStatus;
pub use memory_image::MemoryImage;
pub use offline::{Stopped, copy_stopped, knows_its_end, open_copy, owner};
pub use open::{Opened, open_copied_store, open_store};
pub use options::{FatalCause, Options, Probe, Stage};
pub use presence::gone_text;
pub use replay::{Replay, Replayed};
pub use restore::{BackupFile, Restore, add_to_chain};
pub use room::{MIN_ROOM_BYTES, Room};
pub use salvage::{Salvage, Salvaged};
pub use sled_image::{SledImage, quiet_store_panics};
