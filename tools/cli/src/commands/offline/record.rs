//! Decodes a log record for display, and tells which records begin or end a piece of work.

use clap::ValueEnum;
use covenant_codec::record;
use covenant_journal::{Damaged, Envelope, Head};
use covenant_proto::ledger::v1::{Direction, Operation};
use covenant_proto::log::v1::{
    CommitEvents, ConsumerRecord, CoordinatorRecordKind, LedgerEntry, LedgerPrepared, LedgerRecordKind,
    LossRecord, SagaRecord,
};
use covenant_rules::{Outcome, Record, TransactionId, Vote, Xid};
use prost::Message;
use serde::Serialize;

use crate::output::Table;
use crate::view::strip;

/// The kind of server that a log belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// A coordinator's log.
    Coordinator,
    /// A ledger's log.
    Ledger,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Ledger => "ledger",
        }
    }

    /// Parses the role in a directory's `format` file. A replica counts as a coordinator.
    pub(crate) fn named(name: &str) -> Option<Self> {
        if name == covenant_cluster::REPLICA_ROLE {
            return Some(Self::Coordinator);
        }
        [Self::Coordinator, Self::Ledger]
            .into_iter()
            .find(|role| role.name() == name)
    }

    /// The key of the work that an archive item proves finished, in the form of [`RecordView::ends`].
    pub(crate) fn archived(self, item: &[u8]) -> Option<(String, String)> {
        let xid = match self {
            Self::Coordinator => covenant_codec::outcome::decode_outcome(item).ok()?.xid,
            Self::Ledger => Xid::from_bytes(LedgerEntry::decode(item).ok()?.xid.first_chunk()?),
        };
        Some((xid.to_string(), String::new()))
    }

    fn kind(self, kind: u8) -> String {
        let known = match self {
            Self::Coordinator => CoordinatorRecordKind::try_from(i32::from(kind))
                .map(|kind| strip(kind.as_str_name(), "COORDINATOR_RECORD_KIND_")),
            Self::Ledger => LedgerRecordKind::try_from(i32::from(kind))
                .map(|kind| strip(kind.as_str_name(), "LEDGER_RECORD_KIND_")),
        };
        known.map_or_else(|_| format!("kind {kind}"), str::to_owned)
    }
}

/// Where a record was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Place {
    /// In the checkpoint.
    Checkpoint,
    /// In the log, with this number.
    Log(u64),
    /// At this byte of the file.
    File(u64),
}

/// A log record, decoded for display.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RecordView {
    /// The record's number in the log; null if it comes from the checkpoint or from a search of the file.
    lsn: Option<u64>,
    /// The record's offset in the file `db`; null unless a search of the file found it.
    byte: Option<u64>,
    /// Null if the record's head is unreadable.
    kind: Option<String>,
    pub(crate) transaction_id: Option<String>,
    xid: Option<String>,
    /// A summary of the content. Of payloads, only a ledger's movements are shown.
    detail: String,
    /// What is corrupt; null if the record is intact.
    #[serde(rename = "damage")]
    pub(crate) corruption: Option<String>,
    /// The content, if this is a record of the coordinator's transaction machine.
    #[serde(skip)]
    pub(crate) decoded: Option<Record>,
}

impl RecordView {
    pub(crate) fn of(role: Role, place: Place, record: &Result<Envelope, Damaged>) -> Self {
        let (head, read) = match record {
            Ok(Envelope { head, payload }) => (Some(head), detail(role, head, payload)),
            Err(Damaged { head, why, .. }) => (head.as_ref(), Err((*why).to_owned())),
        };
        let (detail, corruption) = match read {
            Ok(detail) => (detail, None),
            Err(why) => (String::new(), Some(why)),
        };
        let decoded = record
            .as_ref()
            .ok()
            .filter(|_| role == Role::Coordinator)
            .and_then(|one| {
                let xid = one.head.xid.as_ref().map(Xid::from_bytes);
                let id = one.head.transaction_id.as_deref();
                record::decode(one.head.kind, xid, id, &one.payload).ok()
            });
        let (lsn, byte) = match place {
            Place::Checkpoint => (None, None),
            Place::Log(lsn) => (Some(lsn), None),
            Place::File(byte) => (None, Some(byte)),
        };
        Self {
            lsn,
            byte,
            kind: head.map(|head| role.kind(head.kind)),
            transaction_id: head.and_then(|head| head.transaction_id.as_deref().map(str::to_owned)),
            xid: head.and_then(|head| head.xid.as_ref().map(|xid| Xid::from_bytes(xid).to_string())),
            detail,
            corruption,
            decoded,
        }
    }

    pub(crate) fn is_corrupt(&self) -> bool {
        self.corruption.is_some()
    }

    pub(crate) fn is_salvaged(&self) -> bool {
        self.byte.is_some()
    }

    /// The content without its place, to detect duplicates.
    pub(crate) fn content(&self) -> (Option<String>, Option<String>, String) {
        (self.kind.clone(), self.xid.clone(), self.detail.clone())
    }

    pub(crate) fn kind(&self) -> &str {
        self.kind.as_deref().unwrap_or("?")
    }

    fn about(&self) -> Option<String> {
        self.xid.clone()
    }

    /// The key of the work that this record begins: a decision, a branch, a heuristic or a saga.
    pub(crate) fn begins(&self) -> Option<(String, String)> {
        match self.kind() {
            "COMMIT" | "PREPARED" => Some((self.about()?, String::new())),
            "SAGA" => Some((self.transaction_id.clone()?, "saga".into())),
            "HEURISTIC" => Some((self.about()?, self.detail.clone())),
            _ => None,
        }
    }

    /// The key of the work that this record ends.
    pub(crate) fn ends(&self) -> Option<(String, String)> {
        match self.kind() {
            "END" | "COMMITTED" | "ABORTED" | "HEURISTIC_COMMIT" | "HEURISTIC_ABORT" => {
                Some((self.about()?, String::new()))
            }
            "SAGA" if matches!(&*self.detail, "COMPLETED" | "COMPENSATED") => self.begins(),
            "FORGET_DONE" => Some((self.about()?, self.detail.clone())),
            _ => None,
        }
    }

    /// The text of the PLACE column.
    pub(crate) fn place(&self) -> String {
        match (self.lsn, self.byte) {
            (Some(lsn), _) => lsn.to_string(),
            (None, Some(byte)) => format!("@{byte}"),
            (None, None) => "-".to_owned(),
        }
    }

    pub(crate) fn table(&self, wide: bool) -> Table {
        let mut header = vec!["PLACE", "KIND", "TRANSACTION", "DETAIL"];
        let mut widths = vec![9, 13, 36, 40];
        if wide {
            header.push("XID");
            widths.push(40);
        }
        let mut table = Table::new(&header).at_least(&widths);
        let mut row = vec![
            self.place(),
            self.kind().to_owned(),
            self.transaction_id.clone().unwrap_or_default(),
            match &self.corruption {
                Some(why) => format!("CORRUPT: {why}"),
                None => self.detail.clone(),
            },
        ];
        if wide {
            row.push(self.xid.clone().unwrap_or_default());
        }
        table.row(row);
        table
    }
}

/// Summarises a record, or says why it does not decode.
fn detail(role: Role, head: &Head, payload: &[u8]) -> Result<String, String> {
    match role {
        Role::Ledger if head.kind == LedgerRecordKind::Prepared as u8 => {
            let prepared = LedgerPrepared::decode(payload).map_err(|error| error.to_string())?;
            let operation = Operation::decode(&*prepared.operation).map_err(|why| why.to_string())?;
            let legs = operation.legs.iter().map(|leg| {
                let what = match leg.direction() {
                    Direction::AssertVersion => leg.version.to_string(),
                    Direction::Release => leg.reservation.clone(),
                    _ => format!("{} {} {}", leg.amount, leg.currency, leg.reservation),
                };
                format!("{} {:?} {}", leg.account, leg.direction(), what.trim_end())
            });
            Ok(legs.collect::<Vec<_>>().join(", "))
        }
        Role::Ledger => Ok(String::new()),
        Role::Coordinator if head.kind == CoordinatorRecordKind::Saga as u8 => {
            let record = SagaRecord::decode(payload).map_err(|error| error.to_string())?;
            Ok(record.state().as_str_name().replace("SAGA_STATE_", ""))
        }
        Role::Coordinator if head.kind == CoordinatorRecordKind::Consumer as u8 => {
            if let Some(loss) = LossRecord::decode(payload).ok().and_then(|record| record.loss) {
                return Ok(format!("loss of {} in {}", loss.id, loss.database));
            }
            Ok(ConsumerRecord::decode(payload)
                .map_err(|error| error.to_string())?
                .consumer)
        }
        Role::Coordinator => {
            let xid = head.xid.as_ref().map(Xid::from_bytes);
            let record = record::decode(head.kind, xid, head.transaction_id.as_deref(), payload);
            let said = said(&record.map_err(|error| error.to_string())?);
            Ok(
                match CommitEvents::decode(payload)
                    .map_err(|error| error.to_string())?
                    .first_position
                {
                    0 => said,
                    first => format!("{said}; events from position {first}"),
                },
            )
        }
    }
}

fn said(record: &Record) -> String {
    match record {
        Record::Lineage { lineage, .. } => lineage.to_string(),
        Record::Incarnation(start) => format!("start {}", start.counter),
        Record::Participant { name, lineage, .. } => format!("{name} is {lineage}"),
        Record::Commit(outcome) | Record::Abort(outcome) => decided(outcome),
        // Only the participant: `begins` and `ends` use this text to match HEURISTIC with FORGET_DONE.
        Record::Heuristic { participant, .. }
        | Record::Forget { participant, .. }
        | Record::ForgetDone { participant, .. } => participant.to_string(),
        Record::Resolved { decision, by, .. } => format!("{decision:?} by {}: {}", by.who, by.why),
        Record::Retained(since) => crate::parse::time_text(*since),
        Record::Suspect { position, .. } => format!("record {position} is known"),
        Record::SuspectCleared { by, .. } => format!("by {}: {}", by.who, by.why),
        Record::Control { what, by } => format!("{what:?} by {}: {}", by.who, by.why),
        Record::Quarantined(found) => format!(
            "{} bytes that did not decode, about {}",
            found.bytes.len(),
            found
                .transaction_id
                .as_ref()
                .map_or("any transaction", TransactionId::as_str)
        ),
        Record::Collecting(list) => {
            let names: Vec<&str> = list.branches.iter().map(|(name, _)| name.as_str()).collect();
            names.join(", ")
        }
        Record::Presumable { first, last } => format!("from attempt {first} to {last}"),
        Record::End(_) | Record::Settled(_) => String::new(),
    }
}

fn decided(outcome: &Outcome) -> String {
    let branch = |branch: &covenant_rules::BranchRecord| {
        let vote = match &branch.vote {
            Some(Vote::Yes) => "YES",
            Some(Vote::No(_)) => "NO",
            Some(Vote::ReadOnly) => "READ_ONLY",
            None => "no vote",
        };
        format!("{} {vote}", branch.participant)
    };
    let branches: Vec<String> = outcome.branches.iter().map(branch).collect();
    let reason = outcome
        .aborted
        .as_ref()
        .map(|reason| format!("{}: ", reason.code()));
    reason.unwrap_or_default() + &branches.join(", ")
}
