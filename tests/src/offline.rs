//! Reads or rewrites the log of a server that has ended.
//!
//! Opening a log counts as a start of the journal but appends nothing. What a checkpoint dropped is not seen.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use covenant_journal::{ArchiveReader, Checkpoint, Envelope, Force, HeadRef, Journal, Options, Records};
use covenant_proto::log::v1::{CoordinatorRecordKind, LedgerRecordKind};

use crate::Launch;

/// A record of a log.
pub struct Record {
    /// Its kind, as the enums of `covenant.log.v1` number it.
    pub kind: i32,
    /// Its attempt; may be empty.
    pub xid: Vec<u8>,
    /// Its transaction id; may be empty.
    pub id: String,
    /// Its content.
    pub payload: Vec<u8>,
}

/// Everything in a log.
pub struct Log {
    /// What a start would replay, the checkpoint first.
    pub records: Vec<Record>,
    /// The items of the archive.
    pub archive: Vec<Vec<u8>>,
    /// The items of a coordinator's stored feed.
    pub feed: Vec<Vec<u8>>,
    /// The items of a coordinator's archive of ended sagas.
    pub sagas: Vec<Vec<u8>>,
    /// The LSN of the last record.
    pub last_lsn: u64,
    /// The LSN up to which the checkpoint replaces the log.
    pub checkpoint_lsn: u64,
    /// The number of the first item of the archive.
    pub archive_start: u64,
}

impl Log {
    /// Opens a log as a server does. A lost end or a corrupt record is an error.
    pub fn read(data_dir: &Path, role: &str) -> Result<Self> {
        Self::read_with(data_dir, Options::new(role))
    }

    /// Like `read`, with these journal options.
    pub fn read_with(data_dir: &Path, options: Options) -> Result<Self> {
        let opened = Journal::open(data_dir, options).context("it does not open")?;
        opened.refuse_lost_tail()?;
        let (mut records, checkpoint_lsn) = (Vec::new(), opened.replay.checkpoint_lsn());
        for replayed in opened.replay {
            let envelope = (replayed?.record).map_err(|bad| anyhow!("a record is corrupt: {}", bad.why))?;
            records.push(Record {
                kind: envelope.head.kind.into(),
                xid: envelope.head.xid.map(Vec::from).unwrap_or_default(),
                id: envelope.head.transaction_id.unwrap_or_default().into(),
                payload: envelope.payload,
            });
        }
        let items = |reader: &ArchiveReader| -> Result<Vec<Vec<u8>>> {
            reader.scan(reader.start()).map(|item| Ok(item?.1)).collect()
        };
        let log = Self {
            records,
            checkpoint_lsn,
            archive_start: opened.archive.start(),
            archive: items(&opened.archive)?,
            feed: items(&opened.journal.feed())?,
            sagas: items(&opened.journal.sagas())?,
            last_lsn: opened.journal.durable_lsn(),
        };
        drop(opened.archive);
        opened.journal.close()?;
        Ok(log)
    }
}

/// How often each kind of record appears for one attempt in one log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Fate {
    /// PREPARED; only in a ledger's.
    pub prepared: u32,
    /// COMMITTED, or COMMIT in the coordinator's.
    pub committed: u32,
    /// ABORTED, or ABORT in the coordinator's.
    pub aborted: u32,
    /// END; only in the coordinator's.
    pub ended: u32,
}

/// The attempts in a coordinator's log, by the bytes of their xid.
pub fn coordinator(data_dir: &Path) -> Result<BTreeMap<Vec<u8>, Fate>> {
    let count = |kind: i32, fate: &mut Fate| match CoordinatorRecordKind::try_from(kind) {
        Ok(CoordinatorRecordKind::Commit) => fate.committed += 1,
        Ok(CoordinatorRecordKind::Abort) => fate.aborted += 1,
        Ok(CoordinatorRecordKind::End) => fate.ended += 1,
        Ok(_) | Err(_) => {}
    };
    fates(data_dir, "coordinator", count)
}

/// The attempts in a ledger's log, by the bytes of their xid.
pub fn ledger(data_dir: &Path) -> Result<BTreeMap<Vec<u8>, Fate>> {
    let count = |kind: i32, fate: &mut Fate| match LedgerRecordKind::try_from(kind) {
        Ok(LedgerRecordKind::Prepared) => fate.prepared += 1,
        Ok(LedgerRecordKind::Committed) => fate.committed += 1,
        Ok(LedgerRecordKind::Aborted) => fate.aborted += 1,
        Ok(_) | Err(_) => {}
    };
    fates(data_dir, "ledger", count)
}

/// The attempts in a ledger's database, which must be running. Aborted attempts leave no trace there; those still
/// prepared are listed as prepared.
pub async fn database(url: &str) -> Result<BTreeMap<Vec<u8>, Fate>> {
    let client = crate::postgres::connect(url).await?;
    let fates =
        "SELECT xid, 1 AS committed FROM covenant.committed UNION ALL SELECT xid, 0 FROM covenant.announced";
    let rows = client.query(fates, &[]).await?;
    let fate = |committed: i32| Fate {
        prepared: 1,
        committed: committed.unsigned_abs(),
        ..Fate::default()
    };
    Ok(rows.iter().map(|row| (row.get(0), fate(row.get(1)))).collect())
}

/// The attempts of a stopped ledger, from its log or its database.
pub async fn attempts(launch: &Launch) -> Result<BTreeMap<Vec<u8>, Fate>> {
    match launch.database() {
        Some(url) => database(url).await,
        None => ledger(launch.data_dir()),
    }
}

fn fates(data_dir: &Path, role: &str, count: impl Fn(i32, &mut Fate)) -> Result<BTreeMap<Vec<u8>, Fate>> {
    let mut fates = BTreeMap::new();
    for record in Log::read(data_dir, role)?.records {
        if !record.xid.is_empty() {
            count(record.kind, fates.entry(record.xid).or_default());
        }
    }
    Ok(fates)
}

/// The bytes that the files below a directory take on the disk; holes take none.
pub fn disk_bytes(directory: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        bytes += match entry.metadata()? {
            inner if inner.is_dir() => disk_bytes(&entry.path())?,
            file => std::os::unix::fs::MetadataExt::blocks(&file) * 512,
        };
    }
    Ok(bytes)
}

/// Rewrites a stopped coordinator's log, applying `change` to every record. `more` adds an unreadable record of that
/// kind.
pub async fn rewrite(data: &Path, change: impl Fn(&mut Envelope), more: Option<u8>) -> Result<()> {
    let opened = Journal::open(data, Options::new("coordinator"))?;
    let mut records = Records::new();
    for replayed in opened.replay {
        let mut record = replayed?.record.map_err(|corrupt| anyhow!("{}", corrupt.why))?;
        change(&mut record);
        let head = HeadRef {
            kind: record.head.kind,
            xid: record.head.xid.as_ref(),
            transaction_id: record.head.transaction_id.as_deref(),
        };
        records.push(head, Force::Lazy, &record.payload);
    }
    if let Some(kind) = more {
        let (xid, transaction_id) = (None, None);
        let head = HeadRef {
            kind,
            xid,
            transaction_id,
        };
        records.push(head, Force::Lazy, b"nobody can read this");
    }
    let mut checkpoints = opened.journal.checkpoints();
    let lsn = opened.journal.durable_lsn();
    opened.journal.start_checkpoint(
        Checkpoint {
            lsn,
            records,
            ..Checkpoint::default()
        },
        Default::default(),
    )?;
    checkpoints.wait_for(|status| status.running.is_none()).await?;
    drop(opened.archive);
    Ok(opened.journal.close()?)
}
