//! Stores the saga machine's state in the journal, and answers callers that wait for a saga (protocol.md, section 13).

pub(crate) mod actions;
mod definitions;
mod ended;
pub(crate) mod http_steps;
pub(crate) mod questions;
pub(crate) mod service_health;

use std::collections::{BTreeMap, VecDeque};

use covenant_journal::{FeedUpdate, Force, Head, HeadRef, Records};
use covenant_proto::log::v1::CoordinatorRecordKind as Kind;
use covenant_proto::v1::{ServiceHello, StoredDefinition};
use covenant_rules::Lsn;
use covenant_saga::{Effect, Event, Machine, Refusal, Replay, SagaRecord, SagaState, has_ended};
use foldhash::HashMap;
use prost::{DecodeError, Message};
use tokio::sync::{broadcast, oneshot};

use crate::clock::unix_millis;
use crate::{Error, config};
pub(crate) use definitions::{Definitions, push_definition};
pub(crate) use ended::Ended;
use questions::Questions;

pub(crate) const SAGA_KIND: u8 = Kind::Saga as u8;

/// An upper bound on the bytes that the journal adds to a record, without the id.
const ENVELOPE_BYTES: usize = 32;
/// The most callers who wait for the end of one saga; one more is answered at once.
const MAX_WAITERS: usize = 64;
/// The most changes that a watcher may fall behind.
const MAX_WATCH_LAG: usize = 4_096;

pub(crate) type Waiter = oneshot::Sender<Result<SagaRecord, Refusal>>;

/// A caller whose request the machine has not answered yet.
pub(crate) struct Asking {
    pub(crate) waiter: Waiter,
    /// Whether it wants its answer only when the saga has ended or cannot go on.
    pub(crate) waits: bool,
}

pub(crate) struct Sagas {
    pub(crate) machine: Machine,
    /// The replayed records, until the coordinator begins to serve.
    pub(crate) replay: Option<Replay>,
    pub(crate) config: config::Sagas,
    pub(crate) ended: Ended,
    /// Whether `ended` may still have sagas to expire.
    pub(crate) expiring: bool,
    /// The barrier with which each service joined last.
    pub(crate) barriers: BTreeMap<String, String>,
    pub(crate) definitions: Definitions,
    pub(crate) questions: Questions,
    /// Events that the machine gets at the end of the round.
    pub(crate) events: VecDeque<Event>,
    /// The LSNs of the saga records that are not durable yet. `durable` counts the others.
    pub(crate) appended: VecDeque<Lsn>,
    durable: u64,
    /// No checkpoint below this LSN: it would lose what recovery or a changed barrier found and is not yet durable.
    pub(crate) recovered_at: Lsn,
    /// Pending requests. The flag says whether the caller waits for the saga's end.
    requests: HashMap<u64, Asking>,
    last_request: u64,
    waiters: HashMap<String, Vec<Waiter>>,
    pub(crate) changes: broadcast::Sender<SagaRecord>,
}

impl Sagas {
    /// The sagas as of the last checkpoint; the replay follows.
    pub(crate) fn new(ended: Ended) -> Self {
        Self {
            machine: Machine::default(),
            replay: Some(Replay::default()),
            config: config::Sagas::default(),
            ended,
            expiring: false,
            barriers: BTreeMap::new(),
            definitions: Definitions::default(),
            questions: Questions::default(),
            events: VecDeque::new(),
            appended: VecDeque::new(),
            durable: 0,
            recovered_at: 0,
            requests: HashMap::default(),
            last_request: 0,
            waiters: HashMap::default(),
            changes: broadcast::Sender::new(MAX_WATCH_LAG),
        }
    }

    pub(crate) fn replay(&mut self, payload: &[u8]) -> Result<(), DecodeError> {
        let record = SagaRecord::decode(payload)?;
        if record.saga_id.is_empty() {
            self.ended.raise_mark(record.retained_since_unix_ms);
            if !record.start.is_empty() {
                let hello = ServiceHello::decode(record.start)?;
                self.barriers.insert(hello.name, hello.barrier);
            }
            if !record.progress.is_empty() {
                self.definitions
                    .insert(StoredDefinition::decode(record.progress)?);
            }
        } else if let Some(ended) = self.replay.get_or_insert_default().apply(record) {
            self.ended.add(&ended);
        }
        Ok(())
    }

    pub(crate) fn replay_corrupt(&mut self, head: Option<&Head>) {
        if head.is_none_or(|head| head.kind == SAGA_KIND) {
            let id = head.and_then(|head| head.transaction_id.as_deref());
            self.replay.get_or_insert_default().damaged(id, unix_millis());
        }
    }

    /// Lets the sagas that are yet to be recovered wait for the participants' proofs (H13).
    pub(crate) fn pause(&mut self) {
        self.replay.iter_mut().for_each(Replay::pause);
    }

    /// Starts the machine, unless it runs already.
    pub(crate) fn recover(
        &mut self,
        is_suspect: bool,
        services: &http_steps::HttpServices,
    ) -> Option<Vec<Effect>> {
        let (mut replay, now) = (self.replay.take()?, unix_millis());
        if is_suspect {
            replay.damaged(None, now);
        }
        let effects;
        (self.machine, effects) =
            Machine::recover_with(self.config.limits(), services.key_lengths(), now, replay);
        Some(effects)
    }

    pub(crate) fn durable(&mut self, lsn: Lsn) {
        let count = self.appended.partition_point(|at| *at <= lsn);
        if count > 0 {
            self.appended.drain(..count);
            self.durable += count as u64;
            self.events.push_back(Event::Durable(self.durable));
        }
    }

    /// The durable record of a saga, open or ended.
    pub(crate) fn get(&self, id: &str) -> Result<Option<SagaRecord>, Error> {
        match self.machine.durable_from(id).next() {
            Some(open) if open.saga_id == id => Ok(Some(open.clone())),
            _ => Ok(self.ended.find(id)?.map(|(_, record)| record)),
        }
    }

    /// The last record of a saga, durable or not.
    pub(crate) fn latest(&self, id: &str) -> Result<Option<SagaRecord>, Error> {
        match self.machine.latest(id) {
            Some(open) => Ok(Some(open.clone())),
            None => Ok(self.ended.find(id)?.map(|(_, record)| record)),
        }
    }

    /// Returns the number of a new request, under which the machine will reply.
    pub(crate) fn register(&mut self, caller: Asking) -> u64 {
        self.last_request += 1;
        self.requests.insert(self.last_request, caller);
        self.last_request
    }

    pub(crate) fn reply(&mut self, request: u64, reply: Result<SagaRecord, Refusal>) {
        let Some(Asking { waiter, waits }) = self.requests.remove(&request) else {
            return;
        };
        if let Ok(record) = &reply
            && waits
            && !rests(record)
        {
            let waiters = self.waiters.entry(record.saga_id.clone()).or_default();
            waiters.retain(|waiter| !waiter.is_closed());
            if waiters.len() < MAX_WAITERS {
                return waiters.push(waiter);
            }
        }
        // A caller that hung up is no error.
        let _ = waiter.send(reply);
    }

    pub(crate) fn changed(&mut self, record: SagaRecord) {
        if has_ended(record.state()) {
            self.ended.add(&record);
        }
        if rests(&record) {
            for waiter in self.waiters.remove(&record.saga_id).unwrap_or_default() {
                let _ = waiter.send(Ok(record.clone()));
            }
        }
        let _ = self.changes.send(record);
    }

    /// Adds the open sagas to a checkpoint's records, and returns those that ended since the last one.
    pub(crate) fn checkpoint(&mut self, records: &mut Records) -> FeedUpdate {
        // Only a restore checkpoints before the machine runs. SUSPECT or `halt_outside` covers any corruption.
        for (record, _) in self.replay.take().into_iter().flat_map(Replay::into_open) {
            push(records, &record, false);
        }
        if let retained_since_unix_ms @ 1.. = self.ended.retained_since() {
            let record = SagaRecord {
                retained_since_unix_ms,
                ..SagaRecord::default()
            };
            push(records, &record, false);
        }
        for (name, barrier) in self.barriers.clone() {
            push_barrier(records, name, barrier);
        }
        for one in self.definitions.all() {
            push_definition(records, one);
        }
        let size = |record: &SagaRecord| ENVELOPE_BYTES + record.saga_id.len() + record.encoded_len();
        records.reserve(self.machine.durable_from("").map(size).sum());
        for record in self.machine.durable_from("") {
            push(records, record, false);
        }
        self.ended.checkpoint()
    }
}

/// Whether the saga has ended or is stuck.
fn rests(record: &SagaRecord) -> bool {
    has_ended(record.state()) || record.state() == SagaState::Stuck
}

pub(crate) fn push(records: &mut Records, record: &SagaRecord, force: bool) {
    let transaction_id = Some(&*record.saga_id).filter(|id| !id.is_empty());
    let head = HeadRef {
        kind: SAGA_KIND,
        xid: None,
        transaction_id,
    };
    records.push_with(head, if force { Force::Now } else { Force::Lazy }, |bytes| {
        record.encode_raw(bytes)
    });
}

pub(crate) fn push_barrier(records: &mut Records, name: String, barrier: String) {
    let start = ServiceHello { name, barrier }.encode_to_vec().into();
    let record = SagaRecord {
        start,
        ..SagaRecord::default()
    };
    push(records, &record, true);
}
