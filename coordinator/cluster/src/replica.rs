//! Keeps a member's copy of the journal on its own disk, and applies only what the store has committed (H2).
//!
//! Changes only put and delete, so applying the log again from an earlier cursor gives the same values. That is why a
//! crash in the middle of a batch does no harm, and why a replica can be copied while it changes.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use covenant_journal::limits::CHUNK_BYTES;
use covenant_journal::{Batch, Change, Image, Key, NEWEST_FORMAT, Options, Room, Scan, Space, add_to_chain};
use covenant_proto::log::v1::{ImageChange, ImageChanges};
use covenant_proto::v1::CopyReplicaResponse;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::log::{Cursor, State, json};
use crate::{Error, lock};

/// The role of a replica's directory. No coordinator starts on it alone, because it may lack the last decisions.
/// The text is stored, and is the same for PostgreSQL.
pub const REPLICA_ROLE: &str = "coordinator on etcd";

/// Whether a directory's role marks it as a replica, active or retired.
#[must_use]
pub fn is_replica(directory: &Path) -> bool {
    matches!(covenant_journal::owner(directory), Ok(Some(role)) if role == REPLICA_ROLE)
}

/// The number of values in one piece of a copy, which is then a little over 1 MiB; etcd's default limit is 1.5.
const PIECE_VALUES: usize = 256;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The next batch to apply begins here.
    #[serde(rename = "mark")]
    pub(crate) cursor: Cursor,
    /// A copied replica is consistent only once `cursor` reaches this offset, because its source kept changing.
    pub(crate) whole_at: u64,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    position: Position,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_borrowed: bool,
}

/// The key of the stored position. It sorts above every key that a backup reads.
fn position_key() -> Key {
    Key::new(&[0xff; 9]).expect("it is short")
}

/// A member's copy of the journal.
pub struct Replica {
    pub(crate) image: Arc<dyn Image>,
    position: Mutex<Option<Position>>,
    durable: Mutex<Option<Cursor>>,
    is_borrowed: AtomicBool,
    /// Held while writing. Counts how often the replica was emptied.
    writing: Mutex<u64>,
    forcing_since: Mutex<Option<Instant>>,
    room: Option<Room>,
}

impl Replica {
    /// Opens a replica's directory, creating it if needed. Blocks.
    ///
    /// # Errors
    /// As `Journal::open`.
    pub fn open(directory: &Path, options: &Options) -> Result<Self, Error> {
        let options = Options {
            role: REPLICA_ROLE.to_owned(),
            ..options.clone()
        };
        let replica = Self::on(covenant_journal::open_store(directory, &options)?)?;
        Ok(Self {
            room: Some(Room::of(directory)),
            ..replica
        })
    }

    /// The replica that an image holds.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn on(image: Arc<dyn Image>) -> Result<Self, Error> {
        let stored = image
            .get(Space::Meta, &position_key())?
            .map(|bytes| read_position(&bytes))
            .transpose()?;
        let position = stored.as_ref().map(|one| one.position);
        Ok(Self {
            image,
            is_borrowed: stored.is_some_and(|one| one.is_borrowed).into(),
            position: position.into(),
            durable: position.map(|at| at.cursor).into(),
            writing: Mutex::default(),
            forcing_since: Mutex::default(),
            room: None,
        })
    }

    /// `None` if it is new, or a copy into it was cut short.
    pub(crate) fn position(&self) -> Option<Position> {
        *lock(&self.position)
    }

    /// The offset up to which it has the whole log; `None` while it is being copied from another.
    pub fn offset(&self) -> Option<u64> {
        let position = self.position()?;
        Some(position.cursor.offset).filter(|offset| *offset >= position.whole_at)
    }

    pub(crate) fn cursor(&self) -> Option<Cursor> {
        Some(self.position()?.cursor)
    }

    /// The end of the last batch that has changed any value.
    pub(crate) fn settled_offset(&self) -> u64 {
        let _writing = lock(&self.writing);
        self.cursor().map_or(0, |cursor| cursor.offset)
    }

    pub(crate) fn get(&self, space: u32, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let (space, key) = address(space, key)?;
        Ok(self.image.get(space, &key)?)
    }

    pub(crate) fn durable(&self) -> Option<Cursor> {
        *lock(&self.durable)
    }

    /// H12: whether its end was read from a log that had moved, and so is no evidence that this log is whole.
    pub(crate) fn is_borrowed(&self) -> bool {
        self.is_borrowed.load(Ordering::Relaxed)
    }

    /// Must be called before the replica takes anything from this state. The next position is stored with the result.
    pub(crate) fn note_source(&self, state: &State) {
        if state.change().is_none() || self.cursor() != state.head {
            self.is_borrowed
                .store(state.change().is_some(), Ordering::Relaxed);
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.room.as_ref().is_some_and(Room::is_full)
    }

    /// Whether the directory was deleted or replaced. Writes to the open file still succeed, but a restart loses them.
    pub(crate) fn is_gone(&self) -> bool {
        self.image.is_gone()
    }

    pub(crate) fn hangs(&self, limit: Duration) -> bool {
        lock(&self.forcing_since).is_some_and(|since| since.elapsed() > limit)
    }

    /// Applies the batch between two cursors, unless that has been done.
    pub(crate) fn advance(&self, [from, to]: [Cursor; 2], changes: &ImageChanges) -> Result<(), Error> {
        let _writing = lock(&self.writing);
        let Some(position) = self.position().filter(|position| position.cursor == from) else {
            return Ok(());
        };
        self.write(changes)?;
        self.set_position(Some(Position {
            cursor: to,
            ..position
        }))
    }

    pub(crate) fn force(&self) -> Result<(), Error> {
        let _writing = lock(&self.writing);
        let cursor = self.cursor();
        if cursor.is_none() || cursor != self.durable() {
            *lock(&self.forcing_since) = Some(Instant::now());
            self.image.flush()?;
            self.image.sync()?;
            *lock(&self.forcing_since) = None;
            *lock(&self.durable) = cursor;
        }
        Ok(())
    }

    pub(crate) fn set_position(&self, position: Option<Position>) -> Result<(), Error> {
        let is_borrowed = self.is_borrowed();
        let value = position.map(|position| {
            json(&Stored {
                position,
                is_borrowed,
            })
        });
        self.image.apply(
            &Change {
                space: Space::Meta,
                key: position_key(),
                value: value.as_deref(),
            }
            .into(),
        )?;
        *lock(&self.position) = position;
        Ok(())
    }

    pub(crate) fn write(&self, changes: &ImageChanges) -> Result<(), Error> {
        if changes.format > NEWEST_FORMAT {
            return Err(Error::unreadable(format!("a batch of format {}", changes.format)));
        }
        self.image.raise_format(changes.format)?;
        for together in changes.changes.chunk_by(|_, next| next.with_previous) {
            let mut batch = Batch::new();
            for change in together {
                let (space, key) = address(change.space, &change.key)?;
                match &change.value {
                    Some(value) if value.len() <= CHUNK_BYTES => batch.put(space, key, value),
                    Some(_) => return Err(Error::unreadable("a change of the log")),
                    None => batch.delete(space, key),
                }
            }
            self.image.apply(&batch)?;
        }
        Ok(())
    }

    /// Every value of the journal, in pieces.
    pub(crate) fn each_piece(
        &self,
        mut take: impl FnMut(ImageChanges) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for space in Space::ALL {
            let first = Key::new(&[]).expect("it is short");
            let values = without_position(space, self.image.scan(space, &first));
            let mut values = values
                .map(|item| item.map(|(key, value)| stored(space, key, Some(value), false)))
                .peekable();
            while values.peek().is_some() {
                let changes = values.by_ref().take(PIECE_VALUES).collect::<Result<_, _>>()?;
                take(ImageChanges {
                    format: self.image.format(),
                    changes,
                    previous_digest: 0,
                })?;
            }
        }
        Ok(())
    }

    pub(crate) fn clear(&self) -> Result<(), Error> {
        let mut cleared = lock(&self.writing);
        *cleared += 1;
        self.set_position(None)?;
        drop(cleared);
        self.each_piece(|mut piece| {
            piece.changes.iter_mut().for_each(|change| change.value = None);
            self.write(&piece).and_then(|()| self.force())
        })
    }

    /// Passes a copy of the replica to `send`, in pieces. It stops if `send` returns false. Blocks.
    ///
    /// # Errors
    /// If it cannot be read, is itself being replaced, or the receiver has left.
    pub fn send_copy(&self, mut send: impl FnMut(CopyReplicaResponse) -> bool) -> Result<(), Error> {
        // Under the lock, no batch is half applied.
        let now = || {
            let cleared = lock(&self.writing);
            self.position().map(|position| (*cleared, position))
        };
        let replaced = || Error::NoPeer("it is copying a replica itself".to_owned());
        let mut send =
            |piece| send(piece).ok_or_else(|| Error::NoPeer("the receiver has disconnected".to_owned()));
        let (cleared, began) = now().ok_or_else(replaced)?;
        // The log's id comes first, so that the receiver can check it before clearing its own replica.
        let first = ImageChanges {
            previous_digest: began.cursor.log,
            ..Default::default()
        };
        send(CopyReplicaResponse {
            changes: first.encode_to_vec().into(),
            ..Default::default()
        })?;
        self.each_piece(|piece| {
            send(CopyReplicaResponse {
                changes: piece.encode_to_vec().into(),
                ..Default::default()
            })
        })?;
        let (_, ended) = now().filter(|(now, _)| *now == cleared).ok_or_else(replaced)?;
        let position = json(&Position {
            cursor: began.cursor,
            whole_at: ended.whole_at.max(ended.cursor.offset),
        });
        send(CopyReplicaResponse {
            position,
            ..Default::default()
        })
    }

    /// Takes a piece of a copy, after [`Replica::clear`].
    pub(crate) fn receive(&self, piece: &CopyReplicaResponse) -> Result<(), Error> {
        self.write(&decode(&piece.changes)?)?;
        if !piece.position.is_empty() {
            let position = read_position(&piece.position)?.position;
            self.set_position(Some(position))?;
        }
        self.force()
    }
}

fn address(space: u32, key: &[u8]) -> Result<(Space, Key), Error> {
    let space = Space::ALL.into_iter().find(|one| *one as u32 == space);
    space
        .zip(Key::new(key))
        .ok_or_else(|| Error::unreadable("a change of the log"))
}

fn read_position(bytes: &[u8]) -> Result<Stored, Error> {
    serde_json::from_slice(bytes).map_err(|_| Error::unreadable("the position of a replica"))
}

pub(crate) fn decode(batch: &[u8]) -> Result<ImageChanges, Error> {
    ImageChanges::decode(batch).map_err(|_| Error::unreadable("a batch of the log"))
}

pub(crate) fn stored(space: Space, key: Key, value: Option<Vec<u8>>, with_previous: bool) -> ImageChange {
    ImageChange {
        space: space as u32,
        key: key.as_bytes().to_vec(),
        value,
        with_previous,
    }
}

pub(crate) fn without_position(space: Space, scan: Scan) -> Scan {
    Box::new(
        scan.filter(
            move |item| !matches!(item, Ok((key, _)) if space == Space::Meta && *key == position_key()),
        ),
    )
}

pub(crate) fn place(replica: &Replica, cursor: Cursor) -> Result<(), Error> {
    replica.set_position(Some(Position { cursor, whole_at: 0 }))?;
    replica.force()
}

/// Packs all values into batches, passes each to `take` with the cursors before and after it, and returns the last cursor.
pub(crate) fn each_batch(
    replica: &Replica,
    mut cursor: Cursor,
    mut take: impl FnMut([Cursor; 2], Vec<u8>) -> Result<(), Error>,
) -> Result<Cursor, Error> {
    replica.each_piece(|mut piece| {
        piece.previous_digest = cursor.digest;
        let (from, batch) = (cursor, piece.encode_to_vec());
        cursor = from.after(&batch);
        take([from, cursor], batch)
    })?;
    Ok(cursor)
}

/// Adds an entry to the audit log, unless the last one contains `id`.
pub(crate) fn audit_once(image: &dyn Image, id: &[u8], entry: &[u8]) -> Result<(), Error> {
    let top = Key::new(&[0xff; 9]).expect("it is short");
    let last = image.scan_back(Space::Chain, &top).next().transpose()?;
    if !last.is_some_and(|(_, link)| link.windows(id.len()).any(|part| part == id)) {
        add_to_chain(image, entry)?;
    }
    Ok(())
}
