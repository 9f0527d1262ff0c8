//! Checks the lists of branches in a caller's request, before the machine sees it (docs/reference/sql-branches.md).
//!
//! Lists that pass name one log, and fit into a COMMIT record. Only Execute takes a list.

use covenant_agent::BranchId;
use covenant_agent::xa::{self, MAX_LISTED_BRANCHES, MAX_LISTS_BYTES};
use covenant_codec::MAX_BRANCHES;
use covenant_net::Peer;
use covenant_proto::v1::SagaDefinition;
use covenant_rules::coordinator::Execute;
use covenant_rules::{
    BRANCH_LIST_PREFIX, Lineage, MAX_ID_BYTES, Name, OutcomeKind, RESOURCE_LIST_PREFIX, TransactionId,
    is_list, is_resource_list,
};
use tonic::{Code, Status};

use crate::clock::{timestamp, unix_millis};
use crate::driver::{Driver, name_in_use};
use crate::grpc::convert;
use crate::refusal::{self, invalid};

/// A COMMIT record has room for the longest names and the most events. Lists must fit into the room of the names.
const MAX_NAMES_AND_LISTS_BYTES: usize = MAX_BRANCHES * MAX_ID_BYTES;

/// Returns the log that the request's lists name; `None` if it has no list.
pub(crate) fn check(peer: &Peer, execute: &Execute) -> Result<Option<Lineage>, Status> {
    let (mut log, mut bytes) = (None, 0);
    for (name, operation) in execute.branches.iter().filter(|(_, one)| is_list(one)) {
        peer.require_database(name.as_str())?;
        let first = &read(&execute.transaction_id, name, operation)?[0];
        if first.created != execute.created {
            let (given, listed) = (timestamp(execute.created), timestamp(first.created));
            let why =
                format!("it is {given}, but the list for {name} has {listed}; give the same time in both");
            return Err(invalid("created", why));
        }
        if *log.get_or_insert(first.log) != first.log {
            let why =
                format!("the list for {name} names another log than the lists before it; all must name one");
            return Err(invalid("operation", why));
        }
        bytes += operation.len();
    }
    if log.is_none() {
        return Ok(None);
    }
    let names: usize = execute.branches.iter().map(|(name, _)| name.as_str().len()).sum();
    for (what, size, bound, max) in [
        ("lists of branches", bytes, "MAX_LISTS_BYTES", MAX_LISTS_BYTES),
        (
            "participants' names and the lists of branches",
            names + bytes,
            "MAX_NAMES_AND_LISTS_BYTES",
            MAX_NAMES_AND_LISTS_BYTES,
        ),
    ] {
        if size > max {
            let why = format!(
                "the {what} have {size} bytes together; the bound {bound} is {max}; split the work into smaller \
                 transactions"
            );
            return Err(invalid("branches", why));
        }
    }
    Ok(log)
}

/// Reads the list for the database `name`. It is never empty.
pub(super) fn read(id: &TransactionId, name: &Name, operation: &[u8]) -> Result<Vec<BranchId>, Status> {
    xa::read_list(id.as_str(), operation).ok_or_else(|| {
        let why = format!(
            "the list of branches for {name} cannot be read; give `{BRANCH_LIST_PREFIX}1 LOG CREATED DEADLINE` and 1 \
             to {MAX_LISTED_BRANCHES} numbers, with a transaction id of 32 hex digits (docs/reference/sql-branches.md)"
        );
        invalid("operation", why)
    })
}

/// Refuses a request that has no record and will not run. The machine would answer UNKNOWN or EXPIRED, after which a
/// library could not roll its branches back.
pub(crate) fn runs(driver: &mut Driver, execute: &Execute, log: Lineage) -> Result<(), Status> {
    let not_run = |cause: &str| {
        let why = format!("this call ran nothing: {cause}");
        refusal::new(Code::FailedPrecondition, "NOT_RUN", why)
    };
    let view = match driver.get(execute.transaction_id.clone(), Some(execute.created)) {
        // A list has the coordinator's own time, and this refusal makes a library ask for it again.
        Err(ahead) if ahead.code() == Code::InvalidArgument => {
            return Err(not_run(
                "the transaction began after the present time, so the coordinator's clock was set back. Call GetDatabase \
                 again, and run a new transaction",
            ));
        }
        found => found?.view,
    };
    let own = driver.machine.lineage();
    if view.xid.is_some() {
        return Ok(());
    }
    if log == own && view.outcome == OutcomeKind::NotFound {
        check_resources(driver, execute)?;
        return driver.claim_keys(execute);
    }
    if log != own {
        let why = format!(
            "the branches were prepared for the log {log}, but this coordinator's log is {own}, and nothing was run. \
             Roll the branches back, call GetDatabase again, and run a new transaction"
        );
        return Err(refusal::new(Code::FailedPrecondition, "OTHER_LOG", why));
    }
    let mut cause = convert::detail(&view, unix_millis);
    if cause.is_empty() {
        let since = timestamp(view.retained_since);
        cause = format!("the id was first used before {since}, and older outcomes are no longer retained");
    }
    Err(not_run(&cause))
}

/// The machine refuses these too (X2), but can only say that the participant is unknown.
fn check_resources(driver: &Driver, execute: &Execute) -> Result<(), Status> {
    for (name, operation) in &execute.branches {
        match (is_resource_list(operation), driver.machine.is_resource(name)) {
            (false, true) => return Err(name_in_use(name, "an XA resource")),
            (true, false) if driver.roster().identity(name).is_some() => {
                return Err(name_in_use(name, "a participant or a database's agent"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Refuses a list outside Execute. Its branches are already prepared under an id and a deadline of their own.
pub(crate) fn refuse(field: &str, operation: &[u8]) -> Result<(), Status> {
    if !is_list(operation) {
        return Ok(());
    }
    let why = format!(
        "an operation begins with `{BRANCH_LIST_PREFIX}` or `{RESOURCE_LIST_PREFIX}`, which marks a list of \
         branches; only Execute takes such a list"
    );
    Err(invalid(field, why))
}

pub(crate) fn refuse_in_saga(definition: &SagaDefinition) -> Result<(), Status> {
    let steps = definition.steps.iter();
    let works = steps.flat_map(|step| step.forward.iter().chain(&step.undo));
    let mut operations = works.flat_map(|work| {
        let branches = work.branches.iter().map(|branch| &branch.operation);
        branches.chain(work.action.iter().map(|action| &action.operation))
    });
    operations.try_for_each(|operation| refuse("definition", operation))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use covenant_journal::Records;
    use covenant_proto::log::v1::AddedEvents;
    use covenant_rules::{BranchRecord, Noted, Outcome, Record, TraceContext, Vote, Wait, Xid};
    use prost::Message;

    use super::*;
    use crate::feed::{CommitEvents, MAX_TRANSACTION_EVENT_BYTES};

    /// The shortest list that has a time of today, so that there are as many lists as can be.
    const LIST: &str = "covenant-sql/1 ffffffffffffffffffffffffffffffff 1700000000000 1 ffffffffffff";

    /// The most branches and lists, with names of this length and one that is longer by `more`.
    fn request(name_bytes: usize, more: usize) -> Execute {
        let branch = |at: usize| {
            let bytes = name_bytes + usize::from(at < more);
            let is_list = at < MAX_LISTS_BYTES / LIST.len();
            let operation = if is_list { LIST } else { "x" }.as_bytes();
            (Name::new(&format!("{at:0bytes$}")).unwrap(), Arc::from(operation))
        };
        let trace = TraceContext {
            trace_id: u128::MAX,
            span_id: u64::MAX,
            sampled: true,
            state: "s".repeat(512).into(),
        };
        let branches: Vec<_> = (0..MAX_BRANCHES).map(branch).collect();
        Execute {
            transaction_id: TransactionId::new(&"f".repeat(32)).unwrap(),
            created: 1_700_000_000_000,
            fingerprint: covenant_codec::fingerprint(branches.iter().map(|(name, one)| (name, &**one))),
            branches,
            timeout_ms: 1,
            wait: Wait::Decided,
            presumption: covenant_rules::Presumption::Abort,
            trace: Noted(Some(Arc::new(trace))),
        }
    }

    #[test]
    fn the_largest_commit_with_lists_fits_into_a_record() {
        let room = MAX_NAMES_AND_LISTS_BYTES - MAX_LISTS_BYTES / LIST.len() * LIST.len();
        let (bytes, more) = (room / MAX_BRANCHES, room % MAX_BRANCHES);
        let refused = check(&Peer::default(), &request(bytes, more + 1)).unwrap_err();
        assert!(
            refused.message().contains("MAX_NAMES_AND_LISTS_BYTES"),
            "{refused}"
        );
        let execute = request(bytes, more);
        check(&Peer::default(), &execute).unwrap();

        let branch = |(participant, operation): (Name, Arc<[u8]>)| BranchRecord {
            participant,
            lineage: Some(Lineage(u128::MAX)),
            vote: Some(Vote::Yes),
            forgotten: None,
            operation: Noted(Some(operation).filter(|one| is_list(one))),
        };
        let outcome = Outcome {
            xid: Xid::from_bytes(&[0xff; 40]),
            transaction_id: execute.transaction_id,
            fingerprint: Some(execute.fingerprint),
            created: u64::MAX,
            decided: u64::MAX,
            aborted: None,
            branches: execute.branches.into_iter().map(branch).collect(),
            heuristic: None,
            trace: execute.trace,
        };
        // The caller and every voter may add events.
        let share = MAX_TRANSACTION_EVENT_BYTES.div_ceil(MAX_BRANCHES + 1);
        let added = AddedEvents {
            participant: String::new(),
            events: vec![vec![0; share - 3].into()],
        };
        assert_eq!(added.encoded_len(), share);
        let events = CommitEvents {
            first_position: u64::MAX,
            added: vec![added; MAX_BRANCHES + 1],
        };
        // This panics if the record is too large.
        crate::storage::append::push_record(
            &mut Records::new(),
            &Record::Commit(outcome.into()),
            true,
            Some(&events),
        );
    }
}
