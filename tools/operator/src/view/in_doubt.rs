//! Shows branches in doubt, as the coordinator or as their participant sees them.

use covenant_kit::object::Object;
use covenant_kit::table::{Column, cell, column, joined};
use covenant_proto::ledger::v1::{Direction, Hold, Leg, Operation};
use covenant_proto::v1;
use prost::Message;
use serde_json::{Value, json};

use super::{age, age_ms, branch_state, branch_state_text, text, time, xid};

pub(super) const HOLDS: Column = column("HOLDS", "holds").format(holds_text);

/// The columns of [`at_coordinator`].
pub const AT_COORDINATOR: &[Column] = &[
    column("PARTICIPANT", "participant"),
    column("TRANSACTION", "transaction_id"),
    column("STATE", "state_text"),
    column("AGE", "age_ms").right().format(age),
    column("ATTEMPTS", "attempts").right(),
    column("SINCE", "since").wide(),
    column("XID", "xid").wide(),
    HOLDS,
    column("NEXT", "next"),
];

/// The state of a prepared branch whose decision the coordinator's log cannot give.
pub const UNDECIDABLE: &str = "UNDECIDABLE";

/// The command that lists a participant's branches with their ids. The coordinator does not know its address.
pub const ASK_PARTICIPANT: &str = "covenant in-doubt --participant-endpoint URL";

/// The columns of [`at_participant`].
pub const AT_PARTICIPANT: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("STATE", "state"),
    column("AGE", "age_ms").right().format(age),
    column("ATTEMPTS", "attempts").right(),
    HOLDS,
    column("XID", "xid"),
    column("SINCE", "since").wide(),
    column("ETAG", "etag").wide(),
];

/// A transaction's branches in doubt; with `participant`, only that participant's branch.
pub fn at_coordinator(
    transaction: &v1::Transaction,
    waits: &[v1::BranchWait],
    participant: Option<&str>,
) -> Vec<Object> {
    let since = transaction.decided.or(transaction.created);
    let is_wanted = |branch: &&v1::BranchStatus| {
        let in_doubt = [v1::BranchState::Prepared, v1::BranchState::Committing];
        (branch.abort_unconfirmed || in_doubt.contains(&branch.state()))
            && participant.is_none_or(|name| name == branch.participant)
    };
    let view = |one: &v1::BranchStatus| {
        let wait = waits.iter().find(|wait| wait.participant == one.participant);
        Object::default()
            .with("participant", &one.participant)
            .with("transaction_id", &transaction.transaction_id)
            .with("state", branch_state(one.state))
            .with("state_text", branch_state_text(one))
            .with("abort_unconfirmed", one.abort_unconfirmed)
            .with("since", time(since))
            .with("age_ms", age_ms(since))
            .with("attempts", one.deliveries)
            .with("holds", wait.and_then(held))
            .with("xid", xid(transaction.xid))
            .with("next", Value::Null)
    };
    transaction.branches.iter().filter(is_wanted).map(view).collect()
}

/// A branch that the coordinator cannot decide, in the form of [`at_coordinator`]. `endpoint` is the `--endpoint`
/// option to add to the suggested command.
pub fn undecidable(one: &v1::UndecidableBranch, endpoint: &str) -> Object {
    let next = match one.quarantined {
        true => format!("covenant quarantine list{endpoint}"),
        false => ASK_PARTICIPANT.to_owned(),
    };
    Object::default()
        .with("participant", &one.participant)
        .with("transaction_id", text(&one.transaction_id))
        .with("state", branch_state(v1::BranchState::Prepared.into()))
        .with("state_text", UNDECIDABLE)
        .with("abort_unconfirmed", false)
        .with("since", time(one.since))
        .with("age_ms", age_ms(one.since))
        .with("attempts", 0)
        .with("holds", Value::Null)
        .with("xid", xid(one.xid))
        .with("next", next)
}

/// A branch that is prepared or was decided manually, with what it holds in a ledger if that is known.
pub fn at_participant(one: &v1::LocalBranch, holds: Option<&[Hold]>) -> Object {
    let shown = Object::default()
        .with("transaction_id", &one.transaction_id)
        .with("state", branch_state(one.state))
        .with("since", time(one.since))
        .with("age_ms", age_ms(one.since))
        .with("attempts", one.attempts)
        .with("holds", Value::Null)
        .with("xid", xid(one.xid))
        .with("etag", &one.etag);
    with_holds(shown, holds)
}

/// Adds what a ledger holds for a branch, if that is known.
pub fn with_holds(shown: Object, holds: Option<&[Hold]>) -> Object {
    let Some(holds) = holds else { return shown };
    // The ledger's own accounts only mirror the customers'.
    let holds = holds.iter().filter(|hold| !hold.account.starts_with('@'));
    shown.with_list(
        "holds",
        holds.map(|one| hold(&one.account, &one.currency, one.direction(), one.amount)),
    )
}

/// A branch's holds, if the coordinator still has its operation and it is a ledger operation.
pub fn held(wait: &v1::BranchWait) -> Option<Value> {
    moved_by(&wait.operation)
}

/// The accounts and amounts of a ledger operation, in the form of [`held`].
pub fn moved_by(operation: &[u8]) -> Option<Value> {
    let legs = Some(ledger_operation(operation)?.legs).filter(|legs| !legs.is_empty())?;
    Some(
        legs.iter()
            .map(|leg| json!(hold(&leg.account, &leg.currency, leg.direction(), leg.amount)))
            .collect(),
    )
}

/// Decodes an operation if it is a ledger's.
pub(crate) fn ledger_operation(bytes: &[u8]) -> Option<Operation> {
    let operation = Operation::decode(bytes).ok()?;
    // Another participant's bytes may decode by chance.
    let is_leg =
        |leg: &Leg| leg.amount >= 0 && leg.currency.len() == 3 && leg.direction() != Direction::Unspecified;
    let is_valid =
        operation.legs.iter().all(is_leg) && operation.assertions.iter().all(|one| one.currency.len() == 3);
    (is_valid && operation.legs.len() + operation.assertions.len() > 0).then_some(operation)
}

fn hold(account: &str, currency: &str, direction: Direction, amount: i64) -> Object {
    let is_debit = matches!(direction, Direction::Debit | Direction::Reserve | Direction::Post);
    Object::default()
        .with("account", account)
        .with("currency", currency)
        .with("amount", if is_debit { -amount } else { amount })
}

/// Formats the result of [`held`], in minor units.
pub fn holds_text(holds: &Value) -> String {
    joined(holds, ", ", |hold| {
        let amount = hold["amount"].as_i64().unwrap_or_default();
        let account = cell(&hold["account"]);
        format!("{account} {amount:+} {}", cell(&hold["currency"]))
    })
}
