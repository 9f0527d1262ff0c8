//! Validates the fields of requests, and converts transactions to their wire form.
//!
//! A refusal names the field that is wrong.

use std::sync::Arc;

use covenant_agent::xa;
use covenant_codec::{
    MAX_EXECUTE_BYTES, MAX_OPERATION_BYTES, MAX_REASON_DETAIL_BYTES, fingerprint, ids, trace, words,
};
use covenant_losses::Losses;
use covenant_proto::v1;
use covenant_rules::coordinator::{BranchView, Execute, State, View};
use covenant_rules::{
    AbortReason, BranchState, Limits, Millis, Name, OutcomeKind, Presumption, TransactionId, UnixMillis,
    UnknownCause, Wait,
};
use prost_types::{Duration, Timestamp};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::clock::{timestamp, unix_millis};
use crate::driver::ExecuteCall;
use crate::feed;
use crate::refusal::invalid;
use crate::transactions::reply::Reported;

/// The presumption that the metadata of Execute or ExecuteMany asks for.
pub(super) fn presumption(metadata: &MetadataMap) -> Result<Presumption, Status> {
    const KEY: &str = "covenant-presumption";
    let given: Vec<&[u8]> = metadata.get_all(KEY).iter().map(|one| one.as_bytes()).collect();
    match given[..] {
        [] | [b"abort"] => Ok(Presumption::Abort),
        [b"commit"] => Ok(Presumption::Commit),
        _ => {
            let given = given.join(&b',');
            let shown = String::from_utf8_lossy(&given[..given.len().min(64)]);
            Err(invalid(
                KEY,
                format!("it is {shown:?}; give one value, abort or commit"),
            ))
        }
    }
}

/// Reads the W3C trace headers. Several `traceparent` headers count as none; several `tracestate` headers are joined.
pub(super) fn trace_context(metadata: &MetadataMap) -> Option<v1::TraceContext> {
    let mut parents = metadata.get_all("traceparent").iter();
    let parent = parents.next()?.to_str().ok()?;
    let state = metadata.get_all("tracestate").iter();
    let state: Vec<&str> = state.filter_map(|part| part.to_str().ok()).collect();
    parents.next().is_none().then(|| v1::TraceContext {
        parent: parent.to_owned(),
        state: state.join(","),
    })
}

/// Validates an Execute request and converts it for the machine.
pub(super) fn execute(
    request: v1::ExecuteRequest,
    presumption: Presumption,
    limits: &Limits,
) -> Result<ExecuteCall, Status> {
    let transaction_id = transaction_id(&request.transaction_id)?;
    let missing = || {
        invalid(
            "created",
            "it is required: the time at which the caller first used this id",
        )
    };
    let created = created(request.created)?.ok_or_else(missing)?;
    let wait = match v1::Wait::try_from(request.wait) {
        Ok(v1::Wait::Unspecified | v1::Wait::Decided) => Wait::Decided,
        Ok(v1::Wait::Completed) => Wait::Completed,
        Err(_) => return Err(invalid("wait", format!("{} is not a Wait", request.wait))),
    };
    let timeout_ms = timeout(request.timeout, limits)?;
    let branches = branches(request.branches, limits)?;
    let fingerprint = fingerprint(branches.iter().map(|(name, operation)| (name, &**operation)));
    let events = feed::encode(&request.events).map_err(|why| invalid("events", why))?;
    let execute = Execute {
        transaction_id,
        created,
        fingerprint: covenant_codec::fingerprint_with_events(fingerprint, &events),
        branches,
        timeout_ms,
        wait,
        presumption,
        trace: trace::from_context(request.trace.as_ref()),
    };
    Ok((execute, events))
}

/// Participants with their operations, sorted.
type Branches = Vec<(Name, Arc<[u8]>)>;

fn branches(given: Vec<v1::Branch>, limits: &Limits) -> Result<Branches, Status> {
    let beyond = |field, what, bound, max| Err(invalid(field, format!("{what}; the bound {bound} is {max}")));
    if given.is_empty() {
        return Err(invalid("branches", "there is none; give 1 to 128"));
    }
    if given.len() > limits.max_branches {
        let what = format!("the transaction has {} branches", given.len());
        return beyond("branches", what, "max_branches", limits.max_branches);
    }
    let mut total = 0;
    let mut branches = Vec::with_capacity(given.len());
    for branch in given {
        let size = branch.operation.len();
        total += size;
        if size > MAX_OPERATION_BYTES {
            let what = format!("the operation for {} has {size} bytes", branch.participant);
            return beyond("operation", what, "MAX_OPERATION_BYTES", MAX_OPERATION_BYTES);
        }
        let participant = name("participant", &branch.participant)?;
        branches.push((participant, Arc::from(&branch.operation[..])));
    }
    if total > MAX_EXECUTE_BYTES {
        let what = format!("the operations have {total} bytes together");
        return beyond("branches", what, "MAX_EXECUTE_BYTES", MAX_EXECUTE_BYTES);
    }
    branches.sort_by(|(one, _), (other, _)| one.cmp(other));
    if let Some([(name, _), _]) = branches.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        let why = format!("participant {name} is named twice; give at most one branch per participant");
        return Err(invalid("branches", why));
    }
    Ok(branches)
}

fn timeout(given: Option<Duration>, limits: &Limits) -> Result<u64, Status> {
    let millis = millis("timeout", given, limits.default_deadline_ms)?;
    let max = limits.max_deadline_ms;
    if !(1..=max).contains(&millis) {
        let why = format!(
            "it is {millis} ms; give 1 to {max} ms, because the coordinator has transactions.max_deadline_ms {max}. Use a saga for longer work"
        );
        return Err(invalid("timeout", why));
    }
    Ok(millis)
}

pub(super) fn transaction_id(text: &str) -> Result<TransactionId, Status> {
    TransactionId::new(text).map_err(|why| invalid("transaction_id", why))
}

pub(super) fn name(field: &str, text: &str) -> Result<Name, Status> {
    Name::new(text).map_err(|why| invalid(field, why))
}

/// Truncates to whole milliseconds, so that the time in a caller's retry compares equal.
pub(super) fn created(given: Option<Timestamp>) -> Result<Option<UnixMillis>, Status> {
    let Some(given) = given else { return Ok(None) };
    match (u64::try_from(given.seconds), u64::try_from(given.nanos)) {
        // A protobuf Timestamp is undefined beyond the year 9999.
        (Ok(seconds @ ..=253_402_300_799), Ok(nanos @ ..1_000_000_000)) => {
            Ok(Some(seconds * 1_000 + nanos / 1_000_000))
        }
        _ => Err(invalid("created", "it is not a time between 1970 and 9999")),
    }
}

pub(super) fn optional_name(field: &str, text: &str) -> Result<Option<Name>, Status> {
    (!text.is_empty()).then(|| name(field, text)).transpose()
}

/// On the wire, an absent name or id is the empty string.
pub(super) fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}

/// A duration in whole milliseconds, rounded up.
pub(super) fn millis(field: &str, given: Option<Duration>, default: Millis) -> Result<Millis, Status> {
    let Some(given) = given else { return Ok(default) };
    let seconds = u64::try_from(given.seconds).ok();
    let millis = seconds
        .filter(|_| (0..1_000_000_000).contains(&given.nanos))
        .and_then(|seconds| seconds.checked_mul(1_000))
        .map(|millis| millis.saturating_add(u64::from(given.nanos.unsigned_abs()).div_ceil(1_000_000)));
    millis.ok_or_else(|| invalid(field, "it is negative or not a valid duration"))
}

/// The answer to Execute. Whoever sends that has not committed alone, so a fence is its abort.
pub(super) fn executed(Reported { view, unconfirmed }: &Reported) -> v1::Transaction {
    v1::Transaction {
        transaction_id: view.transaction_id.as_str().to_owned(),
        xid: view.xid.map(ids::xid),
        outcome: outcome(view.outcome).into(),
        reason: view.aborted.as_ref().map(|why| reason(why, &view.missing_votes)),
        heuristic: words::heuristic(view.heuristic).into(),
        state: view.state.map_or(v1::TransactionState::Unspecified, state).into(),
        branches: view.branches.iter().map(|one| branch(one, unconfirmed)).collect(),
        created: view.created.map(timestamp),
        decided: view.decided.map(timestamp),
        retained_since: Some(timestamp(view.retained_since)),
        in_doubt: u32::try_from(view.in_doubt()).unwrap_or(u32::MAX),
        detail: detail(view, unix_millis),
        presumption: match view.xid.map(|xid| xid.presumption()) {
            None => v1::Presumption::Unspecified,
            Some(Presumption::Abort) => v1::Presumption::Abort,
            Some(Presumption::Commit) => v1::Presumption::Commit,
        }
        .into(),
    }
}

/// A transaction for anybody who looks at it. A fence stops only a commit through the coordinator, so ABORTED would deny
/// one in a single database.
pub(super) fn transaction(reported: &Reported) -> v1::Transaction {
    let mut shown = executed(reported);
    let is_fence =
        reported.view.aborted == Some(AbortReason::Fence) && shown.outcome() == v1::Outcome::Aborted;
    if is_fence && xa::may_be_of_library(&shown.transaction_id, None, unix_millis()) {
        shown.set_outcome(v1::Outcome::Unknown);
        shown.set_state(v1::TransactionState::Unspecified);
        "this id is fenced, so it cannot commit through the coordinator any more; but a transaction that writes to only one \
         database commits without the coordinator"
            .clone_into(&mut shown.detail);
    }
    shown
}

/// The answer to a caller or an operator who asks about one id. NOT_FOUND would deny a commit in a single database.
pub(super) fn looked_up(reported: &Reported, created: Option<UnixMillis>) -> v1::Transaction {
    let mut shown = transaction(reported);
    if shown.outcome() == v1::Outcome::NotFound
        && xa::may_be_of_library(&shown.transaction_id, created, unix_millis())
    {
        shown.set_outcome(v1::Outcome::Unknown);
        shown.detail = xa::MAY_HAVE_COMMITTED_ALONE.to_owned();
    }
    shown
}

/// As [`looked_up`]. A database that has lost its part is not shown as committed until that is settled.
pub(super) fn with_losses(
    reported: &Reported,
    created: Option<UnixMillis>,
    losses: &Losses,
) -> v1::Transaction {
    let mut shown = looked_up(reported, created);
    for loss in losses.open_of(reported.view.transaction_id.as_str()) {
        let is_lost = |one: &&mut v1::BranchStatus| {
            one.participant == loss.database && one.state() == v1::BranchState::Committed
        };
        let lost = shown.branches.iter_mut().filter(is_lost);
        lost.for_each(|one| one.set_state(v1::BranchState::Unknown));
    }
    shown
}

/// Explains an UNKNOWN outcome, or that new ids are not run because the log is ahead of the clock.
pub(super) fn detail(view: &View, now: impl Fn() -> UnixMillis) -> String {
    let too_old = view.outcome == OutcomeKind::Expired || view.unknown == Some(UnknownCause::BeforeBirth);
    if too_old && view.retained_since > now() {
        let until = timestamp(view.retained_since);
        return format!(
            "this coordinator's log was created or used while its clock was ahead, so no new transaction is run \
             until {until}"
        );
    }
    view.unknown.map(unknown).unwrap_or_default().to_owned()
}

/// Why the outcome is UNKNOWN, and what to do.
fn unknown(cause: UnknownCause) -> &'static str {
    match cause {
        UnknownCause::BeforeBirth => {
            "the id was first used before this coordinator's log was created; ask the coordinator that was in \
             use at that time. Only if the id was never sent before, send it again with the current time as `created`"
        }
        UnknownCause::Suspect => {
            "the end of this coordinator's log was lost (SUSPECT), and this outcome may have been in it; no new \
             transaction is run until an operator clears SUSPECT (docs/operating/runbook.md, SUSPECT)"
        }
        UnknownCause::TailLost => {
            "the end of this coordinator's log was lost, and this outcome may have been in it; ask the participants \
             what they hold. A new id also gets this answer, and is not run, for one minute after SUSPECT is cleared"
        }
        UnknownCause::Quarantined => {
            "a corrupt record belongs or may belong to this id; an operator must decide the outcome"
        }
        UnknownCause::OtherAttempt => {
            "another attempt of this id took effect at a participant; ask the participants what they hold"
        }
    }
}

fn branch(view: &BranchView, unconfirmed: &[Name]) -> v1::BranchStatus {
    v1::BranchStatus {
        operation: Default::default(),
        participant: view.participant.as_str().to_owned(),
        state: branch_state(view.state).into(),
        reason: view.reason.as_ref().map(words::no_reason),
        heuristic: words::heuristic(view.heuristic).into(),
        damage: view.damage,
        deliveries: view.deliveries,
        lineage: view.lineage.map(ids::lineage),
        abort_unconfirmed: unconfirmed.contains(&view.participant),
    }
}

fn reason(reason: &AbortReason, missing_votes: &[Name]) -> v1::AbortReason {
    let missed;
    let (participant, detail) = match reason {
        AbortReason::VoteNo(name, no) => (name.as_str(), &*no.detail),
        AbortReason::HeuristicAbort(name) => (
            name.as_str(),
            "the branch was aborted manually before the decision",
        ),
        AbortReason::LineageChanged(name) => (
            name.as_str(),
            "the participant reconnected with another data directory before the decision",
        ),
        AbortReason::Deadline if missing_votes.is_empty() => (
            "",
            "its deadline passed before a commit was accepted, so a database's agent aborted it",
        ),
        AbortReason::Deadline => {
            missed = missing(missing_votes);
            let only = match missing_votes {
                [only] => only.as_str(),
                _ => "",
            };
            (only, &*missed)
        }
        AbortReason::Caller => ("", "a caller aborted it before the decision"),
        AbortReason::Operator => ("", "an operator aborted it before the decision"),
        AbortReason::Fence => (
            "",
            "it was fenced before the coordinator got a request to commit it",
        ),
    };
    v1::AbortReason {
        code: reason.code().to_owned(),
        participant: participant.to_owned(),
        detail: detail.to_owned(),
    }
}

/// Lists the participants that had not voted at the deadline, within `MAX_REASON_DETAIL_BYTES`.
fn missing(votes: &[Name]) -> String {
    const SUFFIX_BYTES: usize = ", and 128 more".len();
    let mut detail = String::from("not all votes were in when the deadline passed; missing: ");
    for (at, name) in votes.iter().enumerate() {
        let separator = if at == 0 { "" } else { ", " };
        let needed = separator.len() + name.as_str().len() + SUFFIX_BYTES;
        if detail.len() + needed > MAX_REASON_DETAIL_BYTES {
            detail += &format!("{separator}and {} more", votes.len() - at);
            break;
        }
        detail += separator;
        detail += name.as_str();
    }
    detail
}

fn outcome(kind: OutcomeKind) -> v1::Outcome {
    match kind {
        OutcomeKind::Committed => v1::Outcome::Committed,
        OutcomeKind::Aborted => v1::Outcome::Aborted,
        OutcomeKind::InProgress => v1::Outcome::InProgress,
        OutcomeKind::Unknown => v1::Outcome::Unknown,
        OutcomeKind::NotFound => v1::Outcome::NotFound,
        OutcomeKind::Expired => v1::Outcome::Expired,
    }
}

pub(super) fn state(state: State) -> v1::TransactionState {
    match state {
        State::Preparing => v1::TransactionState::Preparing,
        State::Deciding => v1::TransactionState::Deciding,
        State::Committing => v1::TransactionState::Committing,
        State::Committed => v1::TransactionState::Committed,
        State::Aborting => v1::TransactionState::Aborting,
        State::Aborted => v1::TransactionState::Aborted,
    }
}

fn branch_state(state: BranchState) -> v1::BranchState {
    match state {
        BranchState::Unknown => v1::BranchState::Unknown,
        BranchState::Preparing => v1::BranchState::Preparing,
        BranchState::Prepared => v1::BranchState::Prepared,
        BranchState::Committing => v1::BranchState::Committing,
        BranchState::Committed => v1::BranchState::Committed,
        BranchState::Aborted => v1::BranchState::Aborted,
        BranchState::ReadOnly => v1::BranchState::ReadOnly,
        BranchState::Resolving => v1::BranchState::Resolving,
        BranchState::HeuristicCommit => v1::BranchState::HeuristicCommit,
        BranchState::HeuristicAbort => v1::BranchState::HeuristicAbort,
        BranchState::Forgotten => v1::BranchState::Forgotten,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(count: usize, bytes: usize) -> Vec<Name> {
        let name = |at| Name::new(&format!("{at:0bytes$}")).unwrap();
        (0..count).map(name).collect()
    }

    #[test]
    fn a_deadline_names_who_had_not_voted_within_the_bound_of_a_detail() {
        for (count, bytes) in [(1, 3), (2, 128), (3, 128), (128, 128), (128, 1), (128, 3)] {
            let votes = names(count, bytes.max(3));
            let told = reason(&AbortReason::Deadline, &votes);
            assert!(
                told.detail.len() <= MAX_REASON_DETAIL_BYTES,
                "{}",
                told.detail.len()
            );
            let named = votes
                .iter()
                .filter(|name| told.detail.contains(name.as_str()))
                .count();
            assert!(named > 0);
            let rest = format!(", and {} more", count - named);
            assert_eq!(told.detail.ends_with(&rest), named < count, "{}", told.detail);
            assert_eq!(told.participant.is_empty(), count > 1);
        }
    }

    #[test]
    fn a_clock_that_was_ahead_is_named_with_its_end_and_an_old_id_is_not_blamed_on_it() {
        let id = || TransactionId::new("T").unwrap();
        let view = View::unknown(id(), UnknownCause::BeforeBirth, 86_400_000);
        let expired = View {
            outcome: OutcomeKind::Expired,
            unknown: None,
            ..view.clone()
        };
        for view in [&view, &expired] {
            let told = detail(view, || 86_399_999);
            assert!(
                told.contains("clock was ahead") && told.contains("1970-01-02T00:00:00Z"),
                "{told}"
            );
            assert!(!detail(view, || 86_400_000).contains("clock"));
        }
        let suspect = View::unknown(id(), UnknownCause::Suspect, 86_400_000);
        assert!(!detail(&suspect, || 0).contains("clock"));
    }

    #[test]
    fn every_unknown_says_why_within_the_bound() {
        let causes = [
            UnknownCause::BeforeBirth,
            UnknownCause::Suspect,
            UnknownCause::TailLost,
            UnknownCause::Quarantined,
            UnknownCause::OtherAttempt,
        ];
        for cause in causes {
            let view = View::unknown(TransactionId::new("T").unwrap(), cause, 0);
            let detail = detail(&view, unix_millis);
            assert!((1..=MAX_REASON_DETAIL_BYTES).contains(&detail.len()), "{detail}");
        }
    }
}
