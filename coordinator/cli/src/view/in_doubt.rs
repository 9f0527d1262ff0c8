//! Shows branches in doubt, as the coordinator or as their participant sees them.

use covenant_kit::object::Object;
use covenant_kit::table::{Column, cell, column, joined};
use covenant_proto::ledger::v1::{Direction, Hold};
use covenant_proto::v1;
use serde_json::Value;

use super::{age, age_ms, branch_state, branch_state_text, time, xid};

pub(crate) const AT_COORDINATOR: &[Column] = &[
    column("PARTICIPANT", "participant"),
    column("TRANSACTION", "transaction_id"),
    column("STATE", "state_text"),
    column("AGE", "age_ms").right().format(age),
    column("ATTEMPTS", "attempts").right(),
    column("SINCE", "since").wide(),
    column("XID", "xid").wide(),
];

pub(crate) const AT_PARTICIPANT: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("STATE", "state"),
    column("AGE", "age_ms").right().format(age),
    column("ATTEMPTS", "attempts").right(),
    column("HOLDS", "holds").format(holds_text),
    column("XID", "xid"),
    column("SINCE", "since").wide(),
    column("ETAG", "etag").wide(),
];

/// The branches in doubt of a transaction; only that of `participant` if one is named.
pub(crate) fn at_coordinator(transaction: &v1::Transaction, participant: Option<&str>) -> Vec<Object> {
    let since = transaction.decided.or(transaction.created);
    let is_wanted = |branch: &&v1::BranchStatus| {
        let in_doubt = [v1::BranchState::Prepared, v1::BranchState::Committing];
        (branch.abort_unconfirmed || in_doubt.contains(&branch.state()))
            && participant.is_none_or(|name| name == branch.participant)
    };
    let view = |one: &v1::BranchStatus| {
        Object::default()
            .with("participant", &one.participant)
            .with("transaction_id", &transaction.transaction_id)
            .with("state", branch_state(one.state))
            .with("state_text", branch_state_text(one))
            .with("abort_unconfirmed", one.abort_unconfirmed)
            .with("since", time(since))
            .with("age_ms", age_ms(since))
            .with("attempts", one.deliveries)
            .with("xid", xid(transaction.xid))
    };
    transaction.branches.iter().filter(is_wanted).map(view).collect()
}

/// A branch that is prepared or was decided by hand, with what it holds in a ledger if that is known.
pub(crate) fn at_participant(one: &v1::LocalBranch, holds: Option<&[Hold]>) -> Object {
    let shown = Object::default()
        .with("transaction_id", &one.transaction_id)
        .with("state", branch_state(one.state))
        .with("since", time(one.since))
        .with("age_ms", age_ms(one.since))
        .with("attempts", one.attempts)
        .with("holds", Value::Null)
        .with("xid", xid(one.xid))
        .with("etag", &one.etag);
    let Some(holds) = holds else { return shown };
    // The ledger's own accounts only mirror the customers'.
    let holds = holds.iter().filter(|hold| !hold.account.starts_with('@'));
    shown.with_list("holds", holds.map(hold))
}

fn hold(one: &Hold) -> Object {
    let is_debit = one.direction() == Direction::Debit;
    Object::default()
        .with("account", &one.account)
        .with("currency", &one.currency)
        .with("amount", if is_debit { -one.amount } else { one.amount })
}

fn holds_text(holds: &Value) -> String {
    joined(holds, ", ", |hold| {
        let amount = hold["amount"].as_i64().unwrap_or_default();
        format!(
            "{} {amount:+} {}",
            cell(&hold["account"]),
            cell(&hold["currency"])
        )
    })
}
