//! The forced log: the only code that knows sled and fsync.
//!
//! A journal is a sequence of *records*, numbered from 1 without gaps (*LSN*). Records are appended without
//! waiting, written in groups (*entries*), and **durable** only after a flush and an own fdatasync; the *position*
//! is the LSN of the last durable record. A reader of `wait_durable` or `durable` can rely on this: what it was
//! told survives the loss of power, and a crash keeps a prefix of what was appended (PROTOCOL.md section 2).
//!
//! What a [`Checkpoint`] folds leaves the log, and what must be looked up goes to the *archive* with it; both
//! are replaced whole or not at all. What must never go is a [`Link`] of the *chain*, written with its record. A failed or late force has an unknown result and ends the process.
//! Start-up reads only what is on the disk for sure, and
//! says when the log ends below what was forced in it ([`LostTail`]). Payloads are opaque: what a record means, which of them make
//! a lineage or an incarnation, and when to checkpoint are the caller's.
//!
//! [`Journal::open`] works on a directory ([`SledImage`]), [`Journal::open_image`] on any [`Image`], such as
//! [`MemoryImage`], which can crash. Everything between is the same code.
//!
//! The *feed* and the ended *sagas* are two more archives, each with numbers and a retention of its own.
//!
//! [`Journal::backup`] copies a running journal to one file, and [`BackupFile::restore`] makes a directory of it.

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
mod image;
mod index;
mod journal;
pub mod limits;
mod memory_image;
mod offline;
mod open;
mod options;
mod packing;
mod page_cache;
mod queue;
mod replay;
mod restore;
mod room;
mod salvage;
mod sled_image;
mod snapshot;
mod spread;
mod sweep;
mod tail;
mod waiters;

pub use archive::{ArchiveReader, ArchiveScan};
pub use backup::{Backup, BackupHeader};
pub use chain::{ChainHash, ChainReader, Link, chain_hash};
pub use checkpoint::{Checkpoint, CheckpointStatus, FeedUpdate};
pub use directory::{Directory, FORMAT, FORMAT_WITH_FEED, FORMAT_WITH_SAGAS, StartReport, prepare, set_role};
pub use end_mark::LostTail;
pub use envelope::{Damaged, Envelope, Force, Head, HeadRef, Records, XID_BYTES, XidBytes, decode};
pub use error::Error;
pub use image::{Batch, Change, Image, ImageError, Item, Key, Scan, Space};
pub use index::{Filling, IdIndex, Tag, Tags};
pub use journal::{Journal, Lsn, Spreads, Stats};
pub use limits::MAX_LINK_BYTES;
pub use memory_image::MemoryImage;
pub use offline::{Stopped, copy_stopped, knows_its_end, open_copy, owner};
pub use open::{Opened, open_copied_store, open_store};
pub use options::{FatalCause, OnFatal, Options, Probe, Stage};
pub use replay::{Replay, Replayed};
pub use restore::{BackupFile, Restore, add_to_chain};
pub use room::{MIN_ROOM_BYTES, Room};
pub use salvage::{Salvage, Salvaged};
pub use sled_image::{SledImage, quiet_store_panics};
pub use spread::{SPREAD_PLACES, Spread};
