//! Defines the values of a log's keys, and reads them from a store's answer.
//!
//! | key | value |
//! |---|---|
//! | `state:head` | the end of the log, a [`Cursor`] |
//! | `state:start` | a [`Start`] |
//! | `state:owner` | an [`Owner`] |
//! | `state:idle` | nothing; while this key is newer than the owner's, the owner's heartbeat is its [`Pulse`] |
//! | `state:doubt` | nothing; while this key is newer than the owner's, a standby believes that the owner has died |
//! | `state:closed` | why nobody may serve; usually absent |
//! | `state:unchecked` | an [`Unchecked`]; usually absent |
//! | `state:rewrite` | the end of the batches that are to replace a log that has gone back, a [`Cursor`] |
//! | `state:synchronous` | whether PostgreSQL had synchronous standbys at the last write |
//! | `member:ADDRESS` | a [`Presence`] |
//! | `member:databases` | the [`Identities`] of the databases that the log works with |
//! | `batch:OFFSET` | an `ImageChanges` |

use std::path::Path;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::store::{Answer, Change, Place, Pulse};
use crate::{Databases, Error, Identities};

/// Why a log is closed. The store has only a sentence for operators, which requests and other versions compare. So these
/// sentences must never be reworded, and only [`State::closure`] and [`State::has_moved_to`] may look into them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Closure {
    /// It is being copied into the store.
    Unfinished,
    /// PostgreSQL has lost decisions, and an operator must let a replica take the log's place.
    WentBack,
    /// After that command, 0.1.6 has emptied the log, and has not finished writing the replica into it.
    Rewriting,
    /// It was moved out, or etcd has lost data. It never opens again.
    Final,
}

pub(super) const UNFINISHED: &str = "`covenant log copy` into it has not finished; run that command again";
/// More words may follow these.
pub(crate) const WENT_BACK: &str = "the log's database has lost decisions";
const REWRITING: &str = "the log's database has lost decisions, and `covenant log accept` has not finished";

/// How the sentence begins after a move out of the store.
pub(crate) fn moved_to(directory: &Path) -> String {
    format!("it was moved to the directory {} ", directory.display())
}

/// It is read with the members, and so is no part of what each append rewrites in PostgreSQL.
pub(super) const DATABASES: &str = "member:databases";

const FORMAT: u32 = 1;

/// A store's cost per batch, besides its bytes. Offsets include it, so that they also bound the number of keys.
const BATCH_OVERHEAD_BYTES: u64 = 512;

/// A position in a log. Equal cursors imply equal histories.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The log's random identity.
    pub(crate) log: u64,
    pub(crate) offset: u64,
    pub(crate) digest: u64,
}

impl Cursor {
    pub(crate) fn beginning(log: u64) -> Self {
        Self {
            log,
            offset: 0,
            digest: log,
        }
    }

    /// The cursor after this batch. Each batch contains the previous digest, so the digests form a chain.
    pub(crate) fn after(self, batch: &[u8]) -> Self {
        let digest = Sha256::digest(batch)[..8]
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        Self {
            log: self.log,
            offset: self.offset + batch.len() as u64 + BATCH_OVERHEAD_BYTES,
            digest,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) address: String,
    pub(crate) term: u64,
    /// New for each attempt to take the log.
    pub(crate) token: u64,
    /// The owner's lease. Standbys use it instead of their own setting.
    pub(crate) lease_ms: u64,
    /// Set once the owner has released the log: the successor's address, or empty for any member.
    pub(crate) released_to: Option<String>,
    /// Where it took the log. On etcd the field is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) place: Option<Place>,
}

/// The status that a member announces.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Presence {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) version: String,
    /// Random for each process.
    #[serde(default)]
    pub(crate) process: u64,
    /// The end of what its replica has on disk, including the log's id.
    pub(crate) durable: Option<Cursor>,
    pub(crate) behind_bytes: u64,
    pub(crate) can_take_over: bool,
    /// A sentence about its certificate's expiry, if that is soon.
    #[serde(default)]
    pub(crate) expiry: Option<String>,
    /// Always true. Without it, 0.1.6 would write every heartbeat.
    #[serde(default)]
    pub(crate) reads_pulses: bool,
    /// It rewrites this key only when something changes, and renews the [`Pulse`] of its process instead.
    #[serde(default)]
    pub(crate) is_idle: bool,
    /// False with `wait_for_lease`.
    #[serde(default)]
    pub(crate) answers_doubts: bool,
    /// `None` if it does not test its databases.
    #[serde(default)]
    pub(crate) databases: Option<Databases>,
    /// Why it could not open another connection to the log's PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) login_failure: Option<String>,
}

/// The offset below which batches were deleted.
#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    format: u32,
    offset: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    folded: Option<Folded>,
}

impl Start {
    pub(super) fn at(offset: u64, folded: Option<Folded>) -> Self {
        Self {
            format: FORMAT,
            offset,
            folded,
        }
    }
}

/// What a replica needs besides the values that have replaced the deleted batches.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Folded {
    /// The digest at the start.
    pub(crate) digest: u64,
    /// The values are consistent once the batches up to this offset are applied.
    pub(crate) whole_at: u64,
    /// The journal's format.
    pub(crate) format: u32,
}

/// H13: no running process vouches for the log's end. It is stored, so that it also binds the owner's successors.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Unchecked {
    /// The end is known to be lost, so the owner must become SUSPECT.
    pub(crate) has_lost: bool,
    /// An operator's acceptance, which may not be in the audit log yet.
    pub(crate) audit: Option<Vec<u8>>,
    /// `None` until an owner has opened the journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<DoubtedEnd>,
}

/// Where the journal ended when the doubt began. No agent has been told a later position.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DoubtedEnd {
    pub(crate) position: u64,
    /// The random bits of the last start that has kept that rule, and of the start before it.
    pub(crate) starts: [u64; 2],
}

impl DoubtedEnd {
    /// What a start must store that finds the journal ending at `last`. `starts` are the journal's last one and its own.
    /// An older version tells positions, so the end begins anew if one has started in between.
    pub(crate) fn renewed(earlier: Option<Self>, last: u64, starts: [u64; 2]) -> Self {
        let kept = earlier.filter(|it| it.starts.contains(&starts[0]));
        let position = kept.map_or(last, |it| it.position.min(last));
        Self { position, starts }
    }
}

/// The log at one moment.
#[derive(Clone, Default, Debug)]
pub(crate) struct State {
    pub(crate) revision: i64,
    /// `None`: there is no log.
    pub(crate) head: Option<Cursor>,
    pub(crate) start: u64,
    pub(crate) folded: Option<Folded>,
    /// Where PostgreSQL has the log now.
    pub(crate) place: Option<Place>,
    /// When that server was started.
    pub(crate) started: String,
    pub(crate) is_synchronous: bool,
    pub(crate) unchecked: Option<Unchecked>,
    pub(crate) rewrite: Option<Cursor>,
    pub(crate) owner: Option<Owner>,
    pub(crate) owner_revision: i64,
    pub(crate) idle_revision: i64,
    pub(crate) doubt_revision: i64,
    pub(crate) closed: Option<String>,
    /// The members, each with the revision of its key. Only a full read and a heartbeat fill this.
    pub(crate) members: Vec<(Presence, i64)>,
    /// It is read with the members.
    pub(crate) databases: Identities,
    /// Only a full read fills it.
    pub(crate) batches: Vec<Bytes>,
}

impl State {
    pub(crate) fn is_owned_by(&self, owner: &Owner) -> bool {
        self.owner.as_ref() == Some(owner) && self.closed.is_none() && self.change().is_none()
    }

    /// H12: how the log has moved since its last owner took it.
    pub(crate) fn change(&self) -> Option<Change> {
        self.place
            .as_ref()?
            .change_since(self.owner.as_ref()?.place.as_ref()?)
    }

    pub(crate) fn closure(&self) -> Option<Closure> {
        Some(match self.closed.as_deref()? {
            UNFINISHED => Closure::Unfinished,
            REWRITING => Closure::Rewriting,
            why if why.starts_with(WENT_BACK) => Closure::WentBack,
            _ => Closure::Final,
        })
    }

    /// Whether the log is closed until a replica has taken its place (H14).
    pub(crate) fn has_gone_back(&self) -> bool {
        matches!(self.closure(), Some(Closure::WentBack | Closure::Rewriting))
    }

    pub(crate) fn has_moved_to(&self, directory: &Path) -> bool {
        (self.closed.as_ref()).is_some_and(|why| why.starts_with(&moved_to(directory)))
    }

    /// The cursor at the start of a log that is whole from there.
    pub(crate) fn beginning(&self) -> Cursor {
        let log = self.head.map_or(0, |head| head.log);
        Cursor {
            log,
            offset: self.start,
            digest: self.folded.map_or(log, |folded| folded.digest),
        }
    }

    /// H9: whether there is a doubt that the owner has not answered.
    pub(crate) fn is_doubted(&self) -> bool {
        self.doubt_revision > self.owner_revision
    }

    /// The owner's pulse, if it renews that instead of its key.
    pub(crate) fn owner_pulse(&self) -> Option<Pulse> {
        let is_idle =
            |owner: &&Owner| self.idle_revision > self.owner_revision && owner.released_to.is_none();
        self.owner
            .as_ref()
            .filter(is_idle)
            .map(|owner| Pulse::of(owner.token))
    }

    pub(crate) fn end(&self) -> u64 {
        self.head.map_or(0, |head| head.offset)
    }
}

pub(crate) fn json(value: &impl Serialize) -> Bytes {
    // The stores compare these bytes, so the order of the fields is part of the format.
    serde_json::to_vec(value)
        .expect("plain fields always serialize")
        .into()
}

impl TryFrom<Answer> for State {
    type Error = Error;

    fn try_from(answer: Answer) -> Result<Self, Error> {
        fn parse<T: DeserializeOwned>(name: &str, value: &[u8]) -> Result<T, Error> {
            serde_json::from_slice(value).map_err(|_| Error::unreadable(format!("the log's key {name}")))
        }
        let mut state = Self {
            revision: answer.revision,
            place: answer.place,
            started: answer.started,
            batches: answer.batches,
            ..Self::default()
        };
        for (name, revision, value) in &answer.keys {
            match &**name {
                "state:head" => state.head = Some(parse(name, value)?),
                "state:owner" => (state.owner, state.owner_revision) = (Some(parse(name, value)?), *revision),
                "state:idle" => state.idle_revision = *revision,
                "state:doubt" => state.doubt_revision = *revision,
                "state:closed" => state.closed = Some(parse(name, value)?),
                "state:unchecked" => state.unchecked = Some(parse(name, value)?),
                "state:rewrite" => state.rewrite = Some(parse(name, value)?),
                DATABASES => state.databases = parse(name, value)?,
                "state:synchronous" => state.is_synchronous = parse(name, value)?,
                "state:start" => match parse::<Start>(name, value)? {
                    start if start.format == FORMAT => {
                        (state.start, state.folded) = (start.offset, start.folded)
                    }
                    start => return Err(Error::unreadable(format!("the log of format {}", start.format))),
                },
                _ if name.starts_with("member:") => state
                    .members
                    .extend(parse(name, value).map(|one| (one, *revision))),
                _ => {}
            }
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h13_the_doubted_end_is_kept_unless_a_start_that_tells_positions_came_between() {
        let first = DoubtedEnd::renewed(None, 100, [1, 2]);
        let next = |last, start| DoubtedEnd::renewed(Some(first), last, [start, 9]).position;
        // That start has run, has died before its first record, has gone back, or was followed by an older version.
        assert_eq!(
            [next(130, 2), next(100, 1), next(80, 1), next(130, 3)],
            [100, 100, 80, 130]
        );
    }
}
