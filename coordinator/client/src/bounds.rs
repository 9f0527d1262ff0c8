//! Checks a request's sizes against the bounds that every coordinator has, before anything is sent.
//!
//! The coordinator drops a far too large request with a transport error, which would make the outcome UNKNOWN. This
//! check gives an error that names the bound and certainly ran nothing. The coordinator checks the characters of ids
//! and names, and that no participant is named twice.

use std::fmt;

use crate::{Error, Event, Refusal, RefusalKind, Transaction};

/// The maximum length of a transaction id or a participant's name, in bytes; the minimum is 1.
pub const MAX_ID_BYTES: usize = 128;
/// The maximum number of branches per transaction; the minimum is 1.
pub const MAX_BRANCHES: usize = 128;
/// The longest operation of one branch, in bytes: 32 KiB.
pub const MAX_OPERATION_BYTES: usize = 32 * 1024;
/// The maximum size of all operations of one transaction, in bytes: 1 MiB.
pub const MAX_EXECUTE_BYTES: usize = 1024 * 1024;

pub(crate) fn check(transaction: &Transaction) -> Result<(), Error> {
    check_id(&transaction.id)?;
    let branches = &transaction.branches;
    let (count, bound) = (branches.len(), ("MAX_BRANCHES", MAX_BRANCHES));
    within(format_args!("the transaction"), count, "branches", 1, bound)?;
    for (index, branch) in branches.iter().enumerate() {
        let what = format_args!("the participant of branch {}", index + 1);
        let name = branch.participant.len();
        within(what, name, "bytes", 1, ("MAX_ID_BYTES", MAX_ID_BYTES))?;
        let what = format_args!("the operation for {}", branch.participant);
        let operation = ("MAX_OPERATION_BYTES", MAX_OPERATION_BYTES);
        within(what, branch.operation.len(), "bytes", 0, operation)?;
    }
    // The sum cannot overflow: there are at most 128 operations of 32 KiB.
    let together = branches.iter().map(|branch| branch.operation.len()).sum();
    let execute = ("MAX_EXECUTE_BYTES", MAX_EXECUTE_BYTES);
    let what = format_args!("the list of all operations");
    within(what, together, "bytes", 0, execute)
}

/// Refuses bad events as the coordinator would.
pub(crate) fn check_events(events: &[Event]) -> Result<(), Refusal> {
    covenant_proto::events::check(events).map_err(|message| Refusal {
        kind: RefusalKind::InvalidArgument,
        reason: "INVALID_ARGUMENT".to_owned(),
        message,
        metadata: [("field".to_owned(), "events".to_owned())].into(),
    })
}

pub(crate) fn check_id(id: &str) -> Result<(), Error> {
    let bound = ("MAX_ID_BYTES", MAX_ID_BYTES);
    within(format_args!("the transaction id"), id.len(), "bytes", 1, bound)
}

/// `what` is formatted only for an error.
fn within(
    what: fmt::Arguments<'_>,
    value: usize,
    unit: &'static str,
    least: usize,
    (name, bound): (&'static str, usize),
) -> Result<(), Error> {
    if (least..=bound).contains(&value) {
        return Ok(());
    }
    Err(Error::OutOfBounds {
        what: what.to_string(),
        value,
        unit,
        least,
        name,
        bound,
    })
}
