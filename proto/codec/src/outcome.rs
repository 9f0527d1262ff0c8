//! Encodes and decodes outcomes, for the archive and for COMMIT, ABORT and HEURISTIC records.
//!
//! An archived outcome is self-contained. Inside a record the envelope has the attempt and the transaction id, so
//! the payload leaves them out.

use std::borrow::Cow;

use covenant_proto::log::v1::{self as stored, AbortCause};
use covenant_proto::v1;
use covenant_rules::{
    AbortReason, BranchRecord, Fingerprint, Heuristic, Lineage, NoReason, Noted, Outcome, TransactionId,
    Vote, Xid,
};

use crate::bounds::{BRANCHES, REASON_CODE, REASON_DETAIL};
use crate::error::required;
use crate::fields::{Fields, put_bytes, put_fixed64, put_message, put_nested, put_number, put_signed};
use crate::payload::read;
use crate::{Error, ids, trace, words};

/// A self-contained outcome for the archive: 132 bytes for two branches with names of 8 bytes and an id of 4, of
/// which 72 are random (lineages, incarnation, fingerprint). The operations that a COMMIT keeps come on top.
#[must_use]
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    let mut bytes = buffer_for(outcome);
    put_message(&mut bytes, 1, &ids::xid(outcome.xid));
    put_bytes(&mut bytes, 2, outcome.transaction_id.as_str().as_bytes());
    put_outcome(&mut bytes, outcome);
    bytes
}

/// The inverse of [`encode_outcome`].
///
/// # Errors
/// The bytes do not decode, or a field exceeds its bounds.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, Error> {
    let record: stored::OutcomeRecord = read("OutcomeRecord", bytes)?;
    let xid = ids::from_xid(required("OutcomeRecord.xid", record.xid)?);
    let transaction_id = ids::transaction_id("OutcomeRecord.transaction_id", &record.transaction_id)?;
    from_payload(xid, transaction_id, &record)
}

/// The fields of an outcome that the archive's indexes need. They are much cheaper to read than the whole outcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary<'a> {
    /// The attempt.
    pub xid: Xid,
    /// The caller's id; not checked against its bounds.
    pub transaction_id: Cow<'a, str>,
    /// max(created, decided), the time from which retention counts (protocol.md section 6).
    pub retained_by: u64,
    /// When the coordinator decided, in Unix milliseconds.
    pub decided: u64,
    /// Whether it is a fence (R7).
    pub fence: bool,
}

impl<'a> Summary<'a> {
    fn new(xid: v1::Xid, transaction_id: Cow<'a, str>, created: u64, after: i64, fence: bool) -> Self {
        let decided = created.wrapping_add(after.cast_unsigned());
        Self {
            xid: ids::from_xid(xid),
            transaction_id,
            retained_by: decided.max(created),
            decided,
            fence,
        }
    }

    /// The fast path for bytes exactly as [`encode_outcome`] writes them; otherwise `None`. A start reads a million
    /// outcomes, and the generated decoder takes three times as long.
    fn of_written(bytes: &'a [u8]) -> Option<(Self, bool)> {
        const FENCE: u64 = AbortCause::Fence as u64;
        let mut fields = Fields::of(bytes);
        let xid = ids::read_xid(fields.bytes(1)?)?;
        let transaction_id = str::from_utf8(fields.bytes(2)?).ok()?;
        // The fingerprint.
        fields.fixed64(3)?;
        fields.fixed64(4)?;
        let (created, after) = (fields.number(5)?, fields.signed(6)?);
        let cause = Fields::of(fields.bytes(7)?).number(1)?;
        fields.end(7)?;
        let summary = Self::new(xid, transaction_id.into(), created, after, cause == FENCE);
        Some((summary, cause != 0))
    }
}

/// The summary of an outcome that [`encode_outcome`] wrote.
///
/// # Errors
/// The bytes do not decode as an outcome.
pub fn summarize_outcome(bytes: &[u8]) -> Result<Summary<'_>, Error> {
    summarize_with_abort(bytes).map(|(summary, _)| summary)
}

/// As `summarize_outcome`, and also returns whether the outcome is an ABORT.
///
/// # Errors
/// The bytes do not decode as an outcome.
pub fn summarize_with_abort(bytes: &[u8]) -> Result<(Summary<'_>, bool), Error> {
    if let Some(summary) = Summary::of_written(bytes) {
        return Ok(summary);
    }
    let head: stored::OutcomeRecord = read("OutcomeRecord", bytes)?;
    let xid = required("OutcomeRecord.xid", head.xid)?;
    let is_fence = |reason: stored::StoredReason| reason.cause() == AbortCause::Fence;
    let is_abort = head.reason.is_some();
    let summary = Summary::new(
        xid,
        head.transaction_id.into(),
        head.created_unix_ms,
        head.decided_after_ms,
        head.reason.is_some_and(is_fence),
    );
    Ok((summary, is_abort))
}

/// The payload of a COMMIT or ABORT record.
pub(crate) fn payload(outcome: &Outcome) -> Vec<u8> {
    let mut bytes = buffer_for(outcome);
    put_outcome(&mut bytes, outcome);
    // Only a COMMIT leaves work that a later start continues in the caller's trace.
    if outcome.aborted.is_none()
        && let Some(trace) = trace::context(&outcome.trace)
    {
        put_message(&mut bytes, 10, &trace);
    }
    bytes
}

/// Room for an outcome without a reason or a trace.
fn buffer_for(outcome: &Outcome) -> Vec<u8> {
    const FIXED_BYTES: usize = 96;
    const BRANCH_BYTES: usize = 31;
    let branch =
        |branch: &BranchRecord| BRANCH_BYTES + branch.participant.as_str().len() + operation(branch).len();
    let branches: usize = outcome.branches.iter().map(branch).sum();
    Vec::with_capacity(FIXED_BYTES + outcome.transaction_id.as_str().len() + branches)
}

/// Writes fields 3 to 9 of `OutcomeRecord`. Building the generated message first would cost more than the writing.
fn put_outcome(bytes: &mut Vec<u8>, outcome: &Outcome) {
    if let Some(Fingerprint(fingerprint)) = outcome.fingerprint {
        put_halves(bytes, 3, u128::from_be_bytes(fingerprint));
    }
    put_number(bytes, 5, outcome.created);
    // The difference may wrap; decoding wraps it back.
    let after = outcome.decided.wrapping_sub(outcome.created).cast_signed();
    put_signed(bytes, 6, after);
    if let Some(reason) = &outcome.aborted {
        put_nested(bytes, 7, |bytes| put_reason(bytes, reason));
    }
    for branch in &outcome.branches {
        put_nested(bytes, 8, |bytes| put_branch(bytes, branch));
    }
    put_heuristic(bytes, 9, outcome.heuristic);
}

fn put_branch(bytes: &mut Vec<u8>, branch: &BranchRecord) {
    put_bytes(bytes, 1, branch.participant.as_str().as_bytes());
    if let Some(Lineage(lineage)) = branch.lineage {
        put_halves(bytes, 2, lineage);
    }
    match &branch.vote {
        None => {}
        Some(Vote::Yes) => put_number(bytes, 4, stored::StoredVote::Yes as u64),
        Some(Vote::ReadOnly) => put_number(bytes, 4, stored::StoredVote::ReadOnly as u64),
        Some(Vote::No(no)) => {
            put_number(bytes, 4, stored::StoredVote::No as u64);
            put_no(bytes, 5, no);
        }
    }
    put_heuristic(bytes, 7, branch.forgotten);
    put_bytes(bytes, 8, operation(branch));
}

fn operation(branch: &BranchRecord) -> &[u8] {
    branch.operation.0.as_deref().unwrap_or_default()
}

fn put_reason(bytes: &mut Vec<u8>, reason: &AbortReason) {
    let (cause, participant) = match reason {
        AbortReason::VoteNo(name, _) => (AbortCause::VoteNo, name.as_str()),
        AbortReason::Deadline => (AbortCause::Deadline, ""),
        AbortReason::Caller => (AbortCause::Caller, ""),
        AbortReason::Operator => (AbortCause::Operator, ""),
        AbortReason::HeuristicAbort(name) => (AbortCause::HeuristicAbort, name.as_str()),
        AbortReason::LineageChanged(name) => (AbortCause::LineageChanged, name.as_str()),
        AbortReason::Fence => (AbortCause::Fence, ""),
    };
    put_number(bytes, 1, cause as u64);
    put_bytes(bytes, 2, participant.as_bytes());
    if let AbortReason::VoteNo(_, no) = reason {
        put_no(bytes, 3, no);
    }
}

/// Code and detail, in this field and the next.
fn put_no(bytes: &mut Vec<u8>, field: u8, no: &NoReason) {
    put_bytes(bytes, field, REASON_CODE.cut(&no.code).as_bytes());
    put_bytes(bytes, field + 1, REASON_DETAIL.cut(&no.detail).as_bytes());
}

/// Upper and lower half, in this field and the next.
fn put_halves(bytes: &mut Vec<u8>, field: u8, value: u128) {
    let (high, low) = ids::halves(value);
    put_fixed64(bytes, field, high);
    put_fixed64(bytes, field + 1, low);
}

fn put_heuristic(bytes: &mut Vec<u8>, field: u8, what: Option<Heuristic>) {
    if what.is_some() {
        put_number(bytes, field, words::heuristic(what) as u64);
    }
}

pub(crate) fn from_payload(
    xid: Xid,
    transaction_id: TransactionId,
    record: &stored::OutcomeRecord,
) -> Result<Outcome, Error> {
    BRANCHES.check("OutcomeRecord.branches", record.branches.len())?;
    let fingerprint = pair(
        "OutcomeRecord.fingerprint",
        record.fingerprint_high,
        record.fingerprint_low,
    )?;
    Ok(Outcome {
        xid,
        transaction_id,
        fingerprint: fingerprint.map(|value| Fingerprint(value.to_be_bytes())),
        created: record.created_unix_ms,
        decided: record
            .created_unix_ms
            .wrapping_add(record.decided_after_ms.cast_unsigned()),
        aborted: record.reason.as_ref().map(from_reason).transpose()?,
        branches: record
            .branches
            .iter()
            .map(from_branch)
            .collect::<Result<_, _>>()?,
        heuristic: match record.heuristic {
            0 => None,
            value => words::from_heuristic("OutcomeRecord.heuristic", value)?,
        },
        trace: trace::from_context(record.trace.as_ref()),
    })
}

/// Joins two halves, which must be both present or both absent.
fn pair(field: &'static str, high: Option<u64>, low: Option<u64>) -> Result<Option<u128>, Error> {
    match (high, low) {
        (Some(high), Some(low)) => Ok(Some(ids::joined(high, low))),
        (None, None) => Ok(None),
        (Some(_), None) | (None, Some(_)) => Err(Error::Missing { field }),
    }
}

fn from_branch(branch: &stored::StoredBranch) -> Result<BranchRecord, Error> {
    let vote = match stored::StoredVote::try_from(branch.vote) {
        Ok(stored::StoredVote::Unspecified) => None,
        Ok(stored::StoredVote::Yes) => Some(Vote::Yes),
        Ok(stored::StoredVote::No) => Some(Vote::No(words::bounded_reason(
            "StoredBranch.code",
            &branch.code,
            "StoredBranch.detail",
            &branch.detail,
        )?)),
        Ok(stored::StoredVote::ReadOnly) => Some(Vote::ReadOnly),
        Err(_) => {
            return Err(Error::Enumeration {
                field: "StoredBranch.vote",
                value: branch.vote,
            });
        }
    };
    Ok(BranchRecord {
        participant: ids::name("StoredBranch.participant", &branch.participant)?,
        lineage: pair("StoredBranch.lineage", branch.lineage_high, branch.lineage_low)?.map(Lineage),
        vote,
        operation: Noted((!branch.operation.is_empty()).then(|| branch.operation[..].into())),
        forgotten: match branch.forgotten {
            0 => None,
            value => words::from_heuristic("StoredBranch.forgotten", value)?,
        },
    })
}

fn from_reason(reason: &stored::StoredReason) -> Result<AbortReason, Error> {
    let participant = || ids::name("StoredReason.participant", &reason.participant);
    Ok(match AbortCause::try_from(reason.cause) {
        Ok(AbortCause::VoteNo) => {
            let no = words::bounded_reason(
                "StoredReason.code",
                &reason.code,
                "StoredReason.detail",
                &reason.detail,
            )?;
            AbortReason::VoteNo(participant()?, no)
        }
        Ok(AbortCause::Deadline) => AbortReason::Deadline,
        Ok(AbortCause::Caller) => AbortReason::Caller,
        Ok(AbortCause::Operator) => AbortReason::Operator,
        Ok(AbortCause::HeuristicAbort) => AbortReason::HeuristicAbort(participant()?),
        Ok(AbortCause::LineageChanged) => AbortReason::LineageChanged(participant()?),
        Ok(AbortCause::Fence) => AbortReason::Fence,
        Ok(AbortCause::Unspecified) | Err(_) => {
            return Err(Error::Enumeration {
                field: "StoredReason.cause",
                value: reason.cause,
            });
        }
    })
}
