//! Defines a log's keys on etcd, and every transaction on them. The rules H1 to H10 are in protocol.md, section 14.
//!
//! | key below the prefix | value |
//! |---|---|
//! | `state:head` | the end of the log, a [`Mark`] |
//! | `state:start` | the format, and the offset below which batches were deleted |
//! | `state:owner` | an [`Owner`] |
//! | `state:idle` | nothing; while this key is newer than the owner's, the owner's heartbeat is its [`Pulse`] |
//! | `state:doubt` | nothing; while this key is newer than the owner's, a standby believes that the owner has died |
//! | `state:closed` | why nobody may serve again; usually absent |
//! | `member:ADDRESS` | a [`Presence`] |
//! | `batch:OFFSET` | an `ImageChanges` |
//!
//! Each transaction ends by reading the state. Only that shows what happened: a repeated success fails its compare.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::etcd::Etcd;
use crate::pulse::Pulse;
use crate::wire::{Compare, KeyValue, Operation, Transaction};
use crate::{Databases, Error, Settings};

/// The value of `state:closed` during a move to etcd. Transactions compare this text, so it must not change.
pub(crate) const UNFINISHED: &str = "`covenant log copy` into it has not finished; run that command again";

const FORMAT: u32 = 1;

/// etcd's cost per batch, besides its bytes. Offsets include it, so that they also bound the number of keys.
const BATCH_OVERHEAD_BYTES: u64 = 512;

/// How much of the log one read asks for.
pub(crate) const READ_BYTES: u64 = 1 << 20;

/// The size of the request that probes etcd's limits. It is larger than any batch that an owner writes.
const PROBE_BYTES: usize = 768 << 10;

/// A position in a log. Equal marks imply equal histories.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The log's random identity.
    pub(crate) log: u64,
    pub(crate) offset: u64,
    pub(crate) digest: u64,
}

impl Mark {
    pub(crate) fn beginning(log: u64) -> Self {
        Self {
            log,
            offset: 0,
            digest: log,
        }
    }

    /// The mark after this batch. Each batch contains the previous digest, so the digests form a chain.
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
    pub(crate) durable: Option<Mark>,
    pub(crate) behind_bytes: u64,
    pub(crate) can_take_over: bool,
    /// A sentence about its certificate's expiry, if that is soon.
    #[serde(default)]
    pub(crate) expiry: Option<String>,
    /// False for a version that would take an idle coordinator for a dead one.
    #[serde(default)]
    pub(crate) reads_pulses: bool,
    /// It rewrites this key only when something changes, and renews the [`Pulse`] of its process instead.
    #[serde(default)]
    pub(crate) is_idle: bool,
    /// False for a version that would lose the log to a mistaken doubt, and with `wait_for_lease`.
    #[serde(default)]
    pub(crate) answers_doubts: bool,
    /// `None` if it does not test its databases.
    #[serde(default)]
    pub(crate) databases: Option<Databases>,
}

#[derive(Serialize, Deserialize)]
struct Start {
    format: u32,
    offset: u64,
}

/// The log at one revision of etcd.
#[derive(Clone, Default, Debug)]
pub(crate) struct State {
    pub(crate) revision: i64,
    /// `None`: there is no log.
    pub(crate) head: Option<Mark>,
    pub(crate) start: u64,
    pub(crate) owner: Option<Owner>,
    pub(crate) owner_revision: i64,
    pub(crate) idle_revision: i64,
    pub(crate) doubt_revision: i64,
    pub(crate) closed: Option<String>,
    /// The members, each with the revision of its key. Only [`Log::read`] and heartbeats fill this.
    pub(crate) members: Vec<(Presence, i64)>,
    /// Only [`Log::read`] fills it.
    pub(crate) batches: Vec<Bytes>,
}

impl State {
    pub(crate) fn is_owned_by(&self, owner: &Owner) -> bool {
        self.owner.as_ref() == Some(owner) && self.closed.is_none()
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
    // etcd compares these bytes, so the order of the fields is part of the format.
    serde_json::to_vec(value)
        .expect("plain fields always serialize")
        .into()
}

fn parse<T: DeserializeOwned>(found: &KeyValue) -> Result<T, Error> {
    serde_json::from_slice(&found.value).map_err(|_| Error::unreadable(String::from_utf8_lossy(&found.key)))
}

pub(crate) struct Log {
    pub(crate) etcd: Etcd,
    prefix: String,
}

impl Log {
    pub(crate) fn new(settings: &Settings) -> Result<Self, Error> {
        let wrong = || Error::Settings("give the log as etcd://HOST:PORT,HOST:PORT/PREFIX".to_owned());
        let (members, prefix) = settings.place().ok_or_else(wrong)?;
        Ok(Self {
            etcd: Etcd::new(settings, members)?,
            prefix,
        })
    }

    fn key(&self, name: &str) -> Bytes {
        format!("{}{name}", self.prefix).into()
    }

    fn batch_key(&self, offset: u64) -> Bytes {
        self.key(&format!("batch:{offset:020}"))
    }

    fn put(&self, name: &str, value: &impl Serialize) -> Operation {
        Operation::put(self.key(name), json(value))
    }

    fn is(&self, name: &str, value: &impl Serialize) -> Compare {
        Compare::has_value(self.key(name), json(value))
    }

    fn is_absent(&self, name: &str) -> Compare {
        Compare::has_revision(self.key(name), 0)
    }

    /// Reads all keys of one kind. Prefixes cannot contain a colon, so the range never includes another log's keys.
    fn all(&self, kind: &str) -> Operation {
        Operation::range(self.key(&format!("{kind}:")), self.key(&format!("{kind};")))
    }

    /// The state alone, for the check before each call (H6).
    pub(crate) async fn state(&self) -> Result<State, Error> {
        self.run(Vec::new(), Vec::new()).await
    }

    /// The state and the members, with the batches that begin at `from` or a little later.
    pub(crate) async fn read(&self, from: Option<u64>) -> Result<State, Error> {
        let batches =
            from.map(|from| Operation::range(self.batch_key(from), self.batch_key(from + READ_BYTES)));
        self.run(
            Vec::new(),
            batches.into_iter().chain([self.all("member")]).collect(),
        )
        .await
    }

    /// Reads the state with a no-op write. Some versions of etcd give stale reads after their process was paused.
    pub(crate) async fn read_by_writing(&self) -> Result<State, Error> {
        let nothing = Operation::delete(self.key("unused:"), Bytes::new());
        self.run(Vec::new(), vec![nothing]).await
    }

    /// Fails if etcd would refuse our largest transaction. It is a no-op write, because etcd limits only writes.
    pub(crate) async fn check_limits(&self) -> Result<State, Error> {
        let padding = Compare::has_value(self.key("unused:"), vec![0; PROBE_BYTES / 3].into());
        let nothing = Operation::delete(self.key("unused:"), Bytes::new());
        self.run(vec![padding; 3], vec![nothing]).await
    }

    /// Makes a log that begins and ends at `head`, unless there is one.
    pub(crate) async fn create(&self, head: Mark) -> Result<State, Error> {
        let start = Start {
            format: FORMAT,
            offset: head.offset,
        };
        self.run(
            vec![self.is_absent("state:head")],
            vec![self.put("state:head", &head), self.put("state:start", &start)],
        )
        .await
    }

    /// H3: takes the log, if the owner's key is unchanged since `seen` and the log ends at the replica's `end`.
    pub(crate) async fn take(&self, seen: &State, end: Mark, owner: &Owner) -> Result<State, Error> {
        self.if_unchanged(seen, end, self.put("state:owner", owner)).await
    }

    /// H1: adds a batch between the marks `end` and `next`.
    pub(crate) async fn append(
        &self,
        owner: &Owner,
        [end, next]: [Mark; 2],
        batch: Bytes,
    ) -> Result<State, Error> {
        let writes = vec![
            Operation::put(self.batch_key(end.offset), batch),
            self.put("state:head", &next),
        ];
        self.as_owner(owner, vec![self.is("state:head", &end)], writes)
            .await
    }

    /// Rewrites the owner's key: unchanged as a heartbeat, or changed to release the log.
    pub(crate) async fn renew(&self, owner: &Owner, next: &Owner) -> Result<State, Error> {
        self.as_owner(
            owner,
            Vec::new(),
            vec![self.put("state:owner", next), self.all("member")],
        )
        .await
    }

    /// H5: says that the owner's pulse is its heartbeat, until it rewrites its key.
    pub(crate) async fn go_idle(&self, owner: &Owner) -> Result<State, Error> {
        self.as_owner(
            owner,
            Vec::new(),
            vec![self.put("state:idle", &()), self.all("member")],
        )
        .await
    }

    /// H9: asks this owner to rewrite its key, unless it has lost or released the log.
    pub(crate) async fn doubt(&self, owner: &Owner) -> Result<State, Error> {
        let write = vec![self.put("state:doubt", &())];
        self.as_owner(owner, Vec::new(), write).await
    }

    /// The least time for which an idle owner has not renewed its pulse; `None` if it has none.
    pub(crate) async fn pulse_silence(&self, state: &State) -> Result<Option<Duration>, Error> {
        match state.owner_pulse() {
            Some(pulse) => pulse.silence(&self.etcd).await,
            None => Ok(None),
        }
    }

    /// Runs a write that the owner can do without. If etcd is at its quota, it reads the state instead.
    pub(crate) async fn unless_full(
        &self,
        write: impl Future<Output = Result<State, Error>>,
    ) -> Result<State, Error> {
        match write.await {
            Err(Error::Quota) => self.read(None).await,
            answer => answer,
        }
    }

    /// H7: deletes the batches that begin in this range.
    pub(crate) async fn trim(&self, owner: &Owner, from: u64, to: u64) -> Result<State, Error> {
        let start = |offset| Start {
            format: FORMAT,
            offset,
        };
        let writes = vec![
            Operation::delete(self.batch_key(from), self.batch_key(to)),
            self.put("state:start", &start(to)),
        ];
        self.as_owner(owner, vec![self.is("state:start", &start(from))], writes)
            .await
    }

    /// H8: closes the log, which stops every member permanently. An earlier reason is kept.
    pub(crate) async fn close(&self, why: &str) -> Result<State, Error> {
        self.run(
            vec![self.is_absent("state:closed")],
            vec![self.put("state:closed", &why)],
        )
        .await
    }

    /// Closes the log under the conditions on which [`Log::take`] takes it.
    pub(crate) async fn close_at(&self, seen: &State, end: Mark, why: &str) -> Result<State, Error> {
        self.if_unchanged(seen, end, self.put("state:closed", &why)).await
    }

    /// Makes a log that is closed until [`Log::finish_copy`], unless there is one.
    pub(crate) async fn begin_copy(&self, head: Mark) -> Result<State, Error> {
        let writes = vec![
            self.put("state:head", &head),
            self.put("state:closed", &UNFINISHED),
        ];
        self.run(vec![self.is_absent("state:head")], writes).await
    }

    pub(crate) async fn append_copy(&self, [end, next]: [Mark; 2], batch: Bytes) -> Result<State, Error> {
        let put = Operation::put(self.batch_key(end.offset), batch);
        self.while_copying(end, next, vec![put]).await
    }

    /// Opens the log at `end`. Either all batches were `uploaded` or none.
    pub(crate) async fn finish_copy(&self, uploaded: Mark, end: Mark) -> Result<State, Error> {
        let start = Start {
            format: FORMAT,
            offset: end.offset - uploaded.offset,
        };
        let open = Operation::delete(self.key("state:closed"), Bytes::new());
        let writes = vec![self.put("state:start", &start), open];
        self.while_copying(uploaded, end, writes).await
    }

    async fn while_copying(&self, end: Mark, next: Mark, mut writes: Vec<Operation>) -> Result<State, Error> {
        writes.push(self.put("state:head", &next));
        let compare = vec![self.is("state:closed", &UNFINISHED), self.is("state:head", &end)];
        self.run(compare, writes).await
    }

    pub(crate) async fn announce(&self, presence: &Presence) -> Result<State, Error> {
        self.run(
            Vec::new(),
            vec![self.put(&format!("member:{}", presence.address), presence)],
        )
        .await
    }

    pub(crate) async fn forget(&self, address: &str) -> Result<State, Error> {
        self.run(
            Vec::new(),
            vec![Operation::delete(
                self.key(&format!("member:{address}")),
                Bytes::new(),
            )],
        )
        .await
    }

    async fn if_unchanged(&self, seen: &State, end: Mark, write: Operation) -> Result<State, Error> {
        let is_silent = Compare::has_revision(self.key("state:owner"), seen.owner_revision);
        let compare = vec![
            is_silent,
            self.is("state:head", &end),
            self.is_absent("state:closed"),
        ];
        self.run(compare, vec![write]).await
    }

    async fn as_owner(
        &self,
        owner: &Owner,
        mut compare: Vec<Compare>,
        writes: Vec<Operation>,
    ) -> Result<State, Error> {
        compare.extend([self.is("state:owner", owner), self.is_absent("state:closed")]);
        self.run(compare, writes).await
    }

    async fn run(&self, compare: Vec<Compare>, mut success: Vec<Operation>) -> Result<State, Error> {
        success.push(self.all("state"));
        let answer = self
            .etcd
            .transact(&Transaction {
                compare,
                success,
                failure: vec![self.all("state")],
            })
            .await?;
        let mut state = State {
            revision: answer.header.map_or(0, |header| header.revision),
            ..State::default()
        };
        for found in answer
            .outcomes
            .into_iter()
            .filter_map(|outcome| outcome.ranged)
            .flat_map(|ranged| ranged.values)
        {
            match found.key.get(self.prefix.len()..).unwrap_or_default() {
                b"state:head" => state.head = Some(parse(&found)?),
                b"state:owner" => {
                    (state.owner, state.owner_revision) = (Some(parse(&found)?), found.mod_revision)
                }
                b"state:idle" => state.idle_revision = found.mod_revision,
                b"state:doubt" => state.doubt_revision = found.mod_revision,
                b"state:closed" => state.closed = Some(parse(&found)?),
                b"state:start" => match parse(&found)? {
                    Start {
                        format: FORMAT,
                        offset,
                    } => state.start = offset,
                    Start { format, .. } => {
                        return Err(Error::unreadable(format!("the log of format {format}")));
                    }
                },
                name if name.starts_with(b"member:") => state
                    .members
                    .extend(parse(&found).map(|one| (one, found.mod_revision))),
                name if name.starts_with(b"batch:") => state.batches.push(found.value),
                _ => {}
            }
        }
        Ok(state)
    }
}
