//! Lists transactions page by page.
//!
//! Running transactions come first, in the order of their attempts, then finished ones, the latest first. A page may be
//! short: a call looks at most at [`MAX_SCANNED`] transactions, and its token goes on from there.

use covenant_codec::MAX_REASON_CODE_BYTES;
use covenant_proto::v1::{ListTransactionsRequest, StateFilter};
use covenant_rules::coordinator::{BranchView, State, View};
use covenant_rules::{AbortReason, MAX_ID_BYTES, Millis, Name, UnixMillis, UnknownCause};
use tonic::Status;

use crate::clock::unix_millis;
use crate::driver::Driver;
use crate::grpc::convert;
use crate::grpc::page::Cursor;
use crate::refusal::{invalid, unreadable};
use crate::transactions::archive::Item;
use crate::transactions::reply::Reported;

/// The most transactions that one call looks at.
pub(super) const MAX_SCANNED: usize = 2_000;

/// A transaction must match every part of the filter.
#[derive(Default)]
pub(super) struct Filter {
    state: StateFilter,
    /// Requires a branch at this participant. The in-doubt and heuristic filters then look only at that branch.
    participant: Option<Name>,
    /// The minimum time since the decision or, without one, since `created`.
    older_than_ms: Millis,
    /// The abort's reason code; empty matches any.
    reason: String,
    id_prefix: String,
    id_contains: String,
    key: Option<String>,
}

impl Filter {
    pub(super) fn new(request: &ListTransactionsRequest) -> Result<Self, Status> {
        let bounded = |field, text: &str, max| match text.len() {
            bytes if bytes > max => Err(invalid(
                field,
                format!("it has {bytes} bytes; the bound is {max}"),
            )),
            _ => Ok(text.to_owned()),
        };
        let unknown = |_| invalid("state", format!("{} is not a StateFilter", request.state));
        Ok(Self {
            participant: convert::optional_name("participant", &request.participant)?,
            older_than_ms: convert::millis("older_than", request.older_than, 0)?,
            state: StateFilter::try_from(request.state).map_err(unknown)?,
            reason: bounded("reason", &request.reason, MAX_REASON_CODE_BYTES)?,
            id_prefix: bounded("id_prefix", &request.id_prefix, MAX_ID_BYTES)?,
            id_contains: bounded("id_contains", &request.id_contains, MAX_ID_BYTES)?,
            key: None,
        })
    }

    pub(super) fn of_key(key: String) -> Self {
        Self {
            key: Some(key),
            ..Self::default()
        }
    }

    fn matches(&self, Reported { view, unconfirmed }: &Reported, now: UnixMillis) -> bool {
        let wanted = self.participant.as_ref();
        let is_wanted = |branch: &&BranchView| wanted.is_none_or(|name| branch.participant == *name);
        let branches = || view.branches.iter().filter(is_wanted);
        let is_in = |states: &[State]| view.state.is_some_and(|state| states.contains(&state));
        let has_state = match self.state {
            StateFilter::Unspecified => true,
            StateFilter::InProgress => is_in(&[State::Preparing, State::Deciding, State::Aborting]),
            StateFilter::Committing => is_in(&[State::Committing]),
            StateFilter::Committed => is_in(&[State::Committed]),
            StateFilter::Aborted => is_in(&[State::Aborted]),
            StateFilter::InDoubt => {
                branches().any(|one| one.is_in_doubt() || unconfirmed.contains(&one.participant))
            }
            StateFilter::Heuristic => branches().any(BranchView::is_by_hand),
        };
        // A NO vote matches the participant's own code, and also VOTE_NO, the name that the metrics use.
        let has_reason = |why: &AbortReason| {
            let is_no = matches!(why, AbortReason::VoteNo(..));
            self.reason == why.code() || (is_no && self.reason == AbortReason::VOTE_NO)
        };
        let since = view.decided.or(view.created);
        has_state
            && view.transaction_id.as_str().starts_with(&self.id_prefix)
            && view.transaction_id.as_str().contains(&self.id_contains)
            && (wanted.is_none() || branches().next().is_some())
            && since.map_or(0, |since| now.saturating_sub(since)) >= self.older_than_ms
            && (self.reason.is_empty() || view.aborted.as_ref().is_some_and(has_reason))
    }
}

/// Returns one page, and the cursor of the next.
pub(super) fn page(
    driver: &Driver,
    filter: &Filter,
    size: usize,
    mut cursor: Cursor,
) -> Result<(Vec<Reported>, Option<Cursor>), Status> {
    let (mut page, now) = (Vec::new(), unix_millis());
    for (scanned, next) in positions(driver, filter.state, cursor).enumerate() {
        if page.len() == size || scanned == MAX_SCANNED {
            return Ok((page, Some(cursor)));
        }
        let view;
        (cursor, view) = next;
        let report = |view| Reported::new(Box::new(view), &driver.transactions.unconfirmed, &driver.machine);
        let found = match cursor {
            Cursor::Running(_) => view.map(report),
            Cursor::Open(xid) => xid.and_then(|xid| driver.attempt(xid)),
            Cursor::Archived(index) => archived(driver, index)?.map(report),
        };
        let has_key =
            |found: &Reported| filter.key.is_none() || driver.databases.keys.of(&found.view) == filter.key;
        page.extend(found.filter(|found| filter.matches(found, now) && has_key(found)));
    }
    Ok((page, None))
}

/// The positions after `from` that may hold a transaction in this state; running ones come with their view.
fn positions(
    driver: &Driver,
    state: StateFilter,
    from: Cursor,
) -> impl Iterator<Item = (Cursor, Option<View>)> {
    let machine = &driver.machine;
    let (start, end) = driver.transactions.archive.bounds();
    let (running, open, below) = match from {
        Cursor::Running(after) => (Some(after), Some(None), end),
        Cursor::Open(after) => (None, Some(after), end),
        Cursor::Archived(below) => (None, None, below.min(end)),
    };
    let running = running.into_iter().flat_map(|after| machine.running_after(after));
    let open = open.into_iter().flat_map(move |after| {
        if state == StateFilter::InDoubt {
            let limit = MAX_SCANNED + 1 + machine.in_progress();
            return driver.transactions.unconfirmed.attempts_after(after, limit);
        }
        let open = machine.durable_state().open.iter().map(|(xid, _)| xid);
        open.filter(|xid| Some(*xid) > after).collect()
    });
    let open = open.filter(|xid| !machine.is_running(*xid));
    let archived = match state {
        StateFilter::Unspecified | StateFilter::Committed | StateFilter::Aborted => start..below,
        _ => 0..0,
    };
    running
        .map(|view| (Cursor::Running(view.xid), Some(view)))
        .chain(open.map(|xid| (Cursor::Open(Some(xid)), None)))
        .chain(archived.rev().map(|index| (Cursor::Archived(index), None)))
}

fn archived(driver: &Driver, index: u64) -> Result<Option<View>, Status> {
    let (machine, archive) = (&driver.machine, &driver.transactions.archive);
    let since = machine.durable_state().retained_since;
    Ok(match archive.get(index).map_err(unreadable)? {
        Some(Item::Outcome(outcome)) => {
            // A heuristic reopens a finished transaction. List it once: as open, or at its latest archive item.
            let is_here = !machine.durable_state().open.contains_key(&outcome.xid)
                && archive.is_latest(outcome.xid, index);
            (is_here && outcome.retained_by() >= since).then(|| machine.view_of_outcome(&outcome))
        }
        Some(Item::Corrupt(item)) => item.shows.transaction_id.map(|id| {
            let resolved = machine.resolved_view(&id);
            resolved.unwrap_or_else(|| View::unknown(id, UnknownCause::Quarantined, since))
        }),
        None => None,
    })
}
