//! Rebuilds the machine by replaying the log (section 2).
//!
//! Records that do not decode are quarantined.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use covenant_cluster::{LogEnd, Tenure};
use covenant_codec::record;
use covenant_journal::{
    ArchiveReader, Damaged, Envelope, Head, Journal, Opened, Options, Replay, Replayed, StartReport,
};
use covenant_rules::coordinator::{Archived, Effect, Identity};
use covenant_rules::{Coordinator, Lineage, Quarantined, Record, TransactionId, Xid};
use tokio::time::Instant;

use super::crash::Crash;
use crate::clock::unix_millis;
use crate::feed::{CONSUMER_KIND, Feed};
use crate::sagas::{Ended, SAGA_KIND, Sagas};
use crate::transactions::archive::OutcomeArchive;
use crate::transactions::corruption::MAX_QUARANTINED;
use crate::{Config, Error};

/// Quarantined bytes are stored in records of at most this size.
const QUARANTINE_PIECE_BYTES: usize = 32 * 1024;

/// A recovered coordinator, not serving yet.
pub(crate) struct Recovered {
    pub(crate) journal: Journal,
    pub(crate) leadership: Option<Arc<Tenure>>,
    pub(crate) end: LogEnd,
    pub(crate) machine: Coordinator,
    /// The effects of the machine's start.
    pub(crate) effects: Vec<Effect>,
    /// The instant at which the machine's time is 0.
    pub(crate) started: Instant,
    pub(crate) archive: OutcomeArchive,
    pub(crate) feed: Feed,
    pub(crate) sagas: Sagas,
    pub(crate) replayed: u64,
    pub(crate) checkpoint: u64,
    pub(crate) report: StartReport,
}

/// The indexes of the archives. Building them takes most of the startup time.
pub(crate) struct Indexes {
    archive: OutcomeArchive,
    archived: Archived,
    sagas: Ended,
}

impl Indexes {
    pub(crate) fn open((outcomes, sagas): (ArchiveReader, ArchiveReader)) -> Result<Self, Error> {
        let (archive, archived) = OutcomeArchive::open(outcomes)?;
        Ok(Self {
            archive,
            archived,
            sagas: Ended::open(sagas)?,
        })
    }

    /// Moves on to the archives of a later checkpoint. Fails on any corruption.
    pub(crate) fn follow(mut self, (outcomes, sagas): (ArchiveReader, ArchiveReader)) -> Result<Self, Error> {
        self.archive.follow(outcomes, &mut self.archived)?;
        self.sagas.follow(sagas)?;
        Ok(self)
    }
}

pub(crate) fn options(config: &Config, crash: &Crash) -> Options {
    Options {
        force_timeout: Duration::from_millis(config.log.force_timeout_ms),
        open_timeout: Duration::from_millis(config.log.open_timeout_ms),
        probe: crash.probe(),
        ..Options::new("coordinator")
    }
}

pub(crate) fn open(config: &Config, crash: &Crash, leadership: Option<Arc<Tenure>>) -> Result<Opened, Error> {
    let mut options = options(config, crash);
    let Some(leadership) = leadership else {
        return Ok(Journal::open(&config.data_dir, options)?);
    };
    // A force may wait for the store until the lease ends.
    options.force_timeout += Duration::from_millis(config.cluster.lease_ms);
    let (end_process, held) = (options.on_fatal, Arc::clone(&leadership));
    // Losing the log ends this incarnation but not the process. The next owner settles the unknown result of the force.
    options.on_fatal = Arc::new(move |cause| {
        if held.lasts() {
            end_process(cause);
        }
    });
    Ok(Journal::open_image(leadership, options)?)
}

/// Opens the journal and replays it. Blocks. `warm` has the indexes that this server kept as a standby.
pub(crate) fn recover(
    config: &Config,
    crash: &Crash,
    leadership: Option<Arc<Tenure>>,
    warm: Option<Indexes>,
) -> Result<Recovered, Error> {
    let opened = open(config, crash, leadership.clone())?;
    let last = opened.journal.next_lsn() - 1;
    let readers = (opened.archive, opened.journal.sagas());
    let warm = warm.and_then(|warm| warm.follow(readers.clone()).ok());
    let Indexes {
        mut archive,
        archived,
        sagas,
    } = warm.map_or_else(|| Indexes::open(readers), Ok)?;
    let checkpoint = opened.replay.checkpoint_lsn();
    // Read both clocks together: the machine computes timelines from this wall time plus the monotonic time elapsed.
    let started = Instant::now();
    let identity = Identity {
        new_lineage: Lineage(random()?),
        bits: random()? as u64,
        started: unix_millis(),
        archived,
        tail_lost: opened.lost_tail.map(|lost| lost.forced),
        quarantined: archive.corrupt_items().shown().cloned().collect(),
    };
    // Stream the records, so that a log of millions is never in memory as a whole.
    let mut reader = Reader::with_sagas(opened.replay, &opened.journal, sagas);
    reader.sagas.config = config.sagas.clone();
    let (machine, effects) = Coordinator::recover(config.limits(), identity, &mut reader, last);
    if let Some(failed) = reader.failed {
        return Err(failed);
    }
    // A log that lost all its records must not be mistaken for a new one.
    if let Some(lost) = opened.lost_tail.filter(|_| !reader.has_lineage) {
        return Err(covenant_journal::Error::TailLost(lost).into());
    }
    if last > 0 && !reader.has_lineage {
        return Err(Error::NoLineage { last });
    }
    archive.expire_before(machine.durable_state().retained_since);
    let earlier = machine
        .durable_state()
        .starts
        .last()
        .map_or(0, |start| start.bits);
    let end = LogEnd::open(
        leadership.clone(),
        &config.data_dir,
        last,
        [earlier, machine.incarnation().bits],
    )?;
    Ok(Recovered {
        journal: opened.journal,
        leadership,
        end,
        machine,
        effects,
        started,
        archive,
        feed: reader.feed,
        sagas: reader.sagas,
        replayed: reader.replayed,
        checkpoint,
        report: opened.report,
    })
}

/// Yields a replay's records, decoded or quarantined, until one fails. Fills `feed` and `sagas` on the way.
pub(crate) struct Reader {
    replay: Replay,
    pub(crate) feed: Feed,
    pub(crate) sagas: Sagas,
    /// Pieces of quarantined bytes that come next.
    pieces: VecDeque<Record>,
    replayed: u64,
    quarantined: usize,
    has_lineage: bool,
    pub(crate) failed: Option<Error>,
}

impl Reader {
    pub(crate) fn new(replay: Replay, journal: &Journal) -> Result<Self, Error> {
        Ok(Self::with_sagas(replay, journal, Ended::open(journal.sagas())?))
    }

    fn with_sagas(replay: Replay, journal: &Journal, ended: Ended) -> Self {
        Self {
            sagas: Sagas::new(ended),
            feed: Feed::new(journal),
            replay,
            pieces: VecDeque::new(),
            replayed: 0,
            quarantined: 0,
            has_lineage: false,
            failed: None,
        }
    }

    fn quarantine(
        &mut self,
        lsns: Option<&RangeInclusive<u64>>,
        head: Option<&Head>,
        bytes: &[u8],
        why: &str,
    ) {
        self.quarantined += 1;
        if self.quarantined > MAX_QUARANTINED {
            let (found, bound) = (self.quarantined, MAX_QUARANTINED);
            self.failed = Some(Error::TooManyQuarantined { found, bound });
            return;
        }
        self.sagas.replay_corrupt(head);
        if lsns.is_some() {
            self.feed.replay_corrupt(head.map(|head| head.kind));
        }
        let xid = head.and_then(|head| head.xid.as_ref()).map(Xid::from_bytes);
        let shown = head.and_then(|head| head.transaction_id.as_deref());
        let transaction_id = shown.and_then(|id| TransactionId::new(id).ok());
        let about = xid.map_or_else(|| String::from("an unknown transaction"), |xid| xid.to_string());
        tracing::error!(code = "RECORD_QUARANTINED", ?lsns, %about, why, "a log record is corrupt");
        let piece = |bytes: &[u8]| {
            let transaction_id = transaction_id.clone();
            Record::Quarantined(Quarantined {
                xid,
                transaction_id,
                bytes: Arc::from(bytes),
            })
        };
        // An empty payload also yields a piece, because it must prevent presumed abort like any other.
        let (first, rest) = bytes.split_at(bytes.len().min(QUARANTINE_PIECE_BYTES));
        self.pieces.push_back(piece(first));
        self.pieces.extend(rest.chunks(QUARANTINE_PIECE_BYTES).map(piece));
    }

    fn read(&mut self, head: &Head, payload: &[u8]) -> Result<Option<Record>, Box<dyn std::error::Error>> {
        if head.kind == SAGA_KIND {
            self.sagas.replay(payload)?;
            return Ok(None);
        }
        if head.kind == CONSUMER_KIND {
            self.feed.replay_consumer(payload)?;
            return Ok(None);
        }
        let xid = head.xid.as_ref().map(Xid::from_bytes);
        let record = record::decode(head.kind, xid, head.transaction_id.as_deref(), payload)?;
        if let Record::Commit(outcome) = &record {
            self.feed.replay_commit(outcome, payload)?;
        }
        Ok(Some(record))
    }

    fn decode(&mut self, replayed: Replayed) -> Option<Record> {
        let lsns = replayed.lsns.as_ref();
        match replayed.record {
            Ok(Envelope { head, payload }) => match self.read(&head, &payload) {
                Ok(record) => return record,
                Err(why) => self.quarantine(lsns, Some(&head), &payload, &why.to_string()),
            },
            Err(Damaged { head, bytes, why, .. }) => self.quarantine(lsns, head.as_ref(), &bytes, why),
        }
        None
    }
}

impl Iterator for Reader {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        loop {
            if let Some(piece) = self.pieces.pop_front() {
                return Some(piece);
            }
            if self.failed.is_some() {
                return None;
            }
            let Some(next) = self.replay.next() else {
                self.feed.replayed();
                return None;
            };
            match next {
                Ok(replayed) => {
                    self.replayed += 1;
                    if let Some(record) = self.decode(replayed) {
                        self.has_lineage |= matches!(record, Record::Lineage { .. });
                        return Some(record);
                    }
                }
                Err(failed) => self.failed = Some(failed.into()),
            }
        }
    }
}

pub(crate) fn random() -> Result<u128, Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Error::Random)?;
    // The version and variant of a random UUID (RFC 9562, section 5.4).
    let random = u128::from_be_bytes(bytes);
    Ok((random & !(0xf000 << 64) & !(0xc000 << 48)) | (0x4000 << 64) | (0x8000 << 48))
}

#[cfg(test)]
mod tests {
    use super::*;
    use covenant_journal::{Force, HeadRef, MemoryImage, Records};

    /// Writes one record with this kind and payload, and returns what a restart reads.
    fn read_again(kind: u8, payload: &[u8]) -> Vec<Record> {
        let image = Arc::new(MemoryImage::new());
        let opened = Journal::open_image(image.clone(), Options::new("test")).unwrap();
        let mut records = Records::new();
        let xid = [7; 40];
        let head = HeadRef {
            kind,
            xid: Some(&xid),
            transaction_id: Some("T1"),
        };
        records.push(head, Force::Now, payload);
        opened.journal.append(&records);
        opened.journal.close().unwrap();
        drop(opened);
        let opened = Journal::open_image(image, Options::new("test")).unwrap();
        Reader::new(opened.replay, &opened.journal).unwrap().collect()
    }

    #[test]
    fn a_record_that_does_not_decode_is_quarantined_whole_also_one_without_payload() {
        const UNKNOWN_KIND: u8 = 200;
        for size in [0, 1, QUARANTINE_PIECE_BYTES, QUARANTINE_PIECE_BYTES + 1] {
            let payload = vec![9; size];
            let mut bytes = Vec::new();
            let read = read_again(UNKNOWN_KIND, &payload);
            assert!(!read.is_empty(), "nothing stands in the way of {size} lost bytes");
            for record in read {
                let Record::Quarantined(piece) = record else {
                    panic!("{record:?}")
                };
                assert_eq!(piece.xid, Some(Xid::from_bytes(&[7; 40])));
                assert_eq!(piece.transaction_id, Some(TransactionId::new("T1").unwrap()));
                bytes.extend_from_slice(&piece.bytes);
            }
            assert_eq!(bytes, payload);
        }
    }
}
