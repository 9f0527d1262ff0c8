//! Shows a transaction. It always has the same keys, even if its outcome is UNKNOWN and nothing else is known.

use std::sync::LazyLock;

use covenant_client::{Outcome, UnixMillis, View, to_timestamp, v1};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, Table, cell, column, joined};
use serde_json::{Value, json};

use super::in_doubt::{HOLDS, held};
use super::{
    NOT_CONFIRMED, age, age_ms, branch_state, branch_state_text, heuristic, state, strip, text, time, xid,
};

/// Tables other than `wide` cut a reason's detail after this many characters.
const MAX_DETAIL_CHARS: usize = 120;

/// The columns of [`object`].
pub const COLUMNS: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("OUTCOME", "outcome"),
    column("STATE", "state_text"),
    column("REASON", "reason"),
    column("HEURISTIC", "heuristic"),
    column("IN-DOUBT", "in_doubt").right(),
    column("DECIDED", "decided"),
    column("CREATED", "created").wide(),
    column("BRANCHES", "branches").wide().format(branch_states),
    column("XID", "xid").wide(),
    column("PRESUMPTION", "presumption").wide(),
];

/// [`COLUMNS`] and the business key, for views that have asked for it.
pub static KEYED: LazyLock<Vec<Column>> = LazyLock::new(|| [COLUMNS, &[column("KEY", "key")]].concat());

/// The minimum widths of [`COLUMNS`], so that rows printed one at a time line up.
pub const WIDTHS: [u16; 10] = [36, 11, 10, 18, 9, 8, 24, 24, 41, 58];

const BRANCH: &[Column] = &[
    column("PARTICIPANT", "participant"),
    column("STATE", "state_text"),
    column("REASON", "reason"),
    column("HEURISTIC", "heuristic").wide(),
    column("DELIVERIES", "deliveries").wide().right(),
];

/// The columns of the branches in [`described`].
pub const WAIT: &[Column] = &[
    column("PARTICIPANT", "participant"),
    column("STATE", "state_text"),
    column("HEURISTIC", "heuristic"),
    column("JOINED", "joined"),
    column("HELD-FOR", "held_for_ms").right().format(age),
    column("ATTEMPTS", "deliveries").right(),
    column("NEXT-ATTEMPT", "next_attempt"),
    column("LAST-ERROR", "last_error").format(error_text),
    HOLDS,
];

/// The deadline of a transaction that awaits votes.
pub const DEADLINE: &[Column] = &[column("DEADLINE", "deadline")];

const PRESUMED: &[Column] = &[column("PRESUMPTION", "presumption"), column("NOTE", "note")];

const PAUSED: &[Column] = &[column("RETRIES-PAUSED-BY", "by"), column("WHY", "why")];

/// The columns of a transaction's timeline.
pub const TIMELINE: &[Column] = &[
    column("TIME", "time"),
    column("WHAT", "what"),
    column("PARTICIPANT", "participant"),
];

/// A transaction with its branches.
pub fn object(one: &View) -> Object {
    let reason = one.reason.as_ref();
    let unconfirmed = one.branches.iter().filter(|one| one.abort_unconfirmed).count();
    let state_text = (unconfirmed > 0).then(|| NOT_CONFIRMED.to_owned());
    let outcome = v1::Outcome::try_from(one.outcome).map_or("UNKNOWN", |word| word.as_str_name());
    Object::default()
        .with("transaction_id", &one.transaction_id)
        .with("outcome", strip(outcome, "OUTCOME_"))
        .with("reason", reason.map(|why| &why.code))
        .with("reason_detail", reason.and_then(|why| text(&why.detail)))
        .with(
            "reason_participant",
            reason.and_then(|why| text(&why.participant)),
        )
        .with("heuristic", heuristic(one.heuristic))
        .with("state", state(one.state))
        .with("state_text", state_text.or(state(one.state)))
        .with("unconfirmed_aborts", unconfirmed)
        .with_list("branches", one.branches.iter().map(branch))
        .with("in_doubt", one.in_doubt)
        .with("xid", xid(one.xid))
        .with("created", time(one.created))
        .with("decided", time(one.decided))
        .with("retained_since", time(one.retained_since))
        .with("presumption", presumption(one))
}

fn presumption(one: &View) -> Option<&'static str> {
    match one.presumption() {
        v1::Presumption::Unspecified => None,
        v1::Presumption::Abort => Some("ABORT"),
        v1::Presumption::Commit => Some("COMMIT"),
    }
}

/// `None` for a finished branch with a count of 0, because the coordinator drops the counts of finished transactions.
fn deliveries(one: &v1::BranchStatus) -> Option<u32> {
    use v1::BranchState::{Aborted, Committed, Forgotten, HeuristicAbort, HeuristicCommit, ReadOnly};
    let has_ended = matches!(
        one.state(),
        Committed | Aborted | ReadOnly | HeuristicCommit | HeuristicAbort | Forgotten
    );
    Some(one.deliveries).filter(|count| *count > 0 || !has_ended)
}

fn branch(one: &v1::BranchStatus) -> Object {
    let reason = one.reason.as_ref();
    Object::default()
        .with("participant", &one.participant)
        .with("state", branch_state(one.state))
        .with("state_text", branch_state_text(one))
        .with("abort_unconfirmed", one.abort_unconfirmed)
        .with("reason", reason.map(|why| &why.code))
        .with("reason_detail", reason.and_then(|why| text(&why.detail)))
        .with("heuristic", heuristic(one.heuristic))
        .with("damage", one.damage)
        .with("deliveries", deliveries(one))
}

/// The view of an outcome, filled in with the id and `created` time that the caller knows.
pub fn of_outcome(outcome: &Outcome, id: &str, created: Option<UnixMillis>) -> Object {
    let known = outcome.view().cloned().unwrap_or_default();
    let shown = object(&known)
        .with("transaction_id", id)
        .with("outcome", outcome.word())
        .with("heuristic", outcome.view().map(|view| heuristic(view.heuristic)))
        .with("created", time(known.created.or(created.map(to_timestamp))));
    match outcome {
        Outcome::Unknown(unknown) => shown.with("unknown", unknown.to_string()),
        _ => shown,
    }
}

/// The transaction, its branches, and the reason's detail unless a branch shows it.
pub fn tables(shown: &Object, wide: bool) -> Vec<Table> {
    let detail_of = |one: &Object| cell(&json!(one)["reason_detail"]);
    let detail = column("DETAIL", "reason_detail").format(if wide { cell } else { shortened });
    let (branches, own) = (shown.list("branches"), detail_of(shown));
    let mut tables = vec![Table::of(COLUMNS, [shown], wide)];
    if !branches.is_empty() {
        let has_detail = branches.iter().any(|one| !detail_of(one).is_empty());
        let last = if has_detail { detail } else { detail.wide() };
        tables.push(Table::of(&[BRANCH, &[last]].concat(), branches, wide));
    }
    if !own.is_empty() && branches.iter().all(|one| detail_of(one) != own) {
        tables.push(Table::of(&[column("REASON", "reason"), detail], [shown], wide));
    }
    tables
}

/// Whether the coordinator has nothing but a fence for this id.
pub(crate) fn is_fence(one: &v1::Transaction) -> bool {
    (one.reason.as_ref()).is_some_and(|reason| reason.code == "FENCED_BEFORE_EXECUTE")
}

/// Whether the beginning of the timeline was dropped. A fenced id never ran, so it has no beginning to lose.
pub fn lacks_earlier_times(one: &v1::DescribeTransactionResponse) -> bool {
    one.timeline_is_partial && !one.transaction.as_ref().is_some_and(is_fence)
}

/// The answer of `tx show`: the transaction, what each branch waits for, and its timeline.
pub fn described(one: &v1::DescribeTransactionResponse, wide: bool) -> (Object, Vec<Table>) {
    described_with_key(one, None, wide)
}

/// As [`described`], with the transaction's business key.
pub fn described_with_key(
    one: &v1::DescribeTransactionResponse,
    key: Option<&str>,
    wide: bool,
) -> (Object, Vec<Table>) {
    let transaction = one.transaction.clone().unwrap_or_default();
    let head = object(&transaction).with("key", key);
    let paused = text(&one.paused_by).map(|by| Object::default().with("by", by).with("why", &one.paused_why));
    let waits: Vec<_> = transaction.branches.iter().zip(&one.waits).map(wait).collect();
    let moments = one.timeline.iter().map(moment);
    let lost =
        "earlier times are not kept: the coordinator restarted, or 1,024 other transactions have ended since";
    let lost = moment(&v1::Moment::default()).with("what", lost);
    let timeline = lacks_earlier_times(one).then_some(lost).into_iter();
    let deadline = time(one.deadline).map(|at| Object::default().with("deadline", at));
    let presumed = (transaction.presumption() == v1::Presumption::Commit).then(|| {
        let note = "participants do not acknowledge a commit; ask each with `covenant in-doubt --participant-endpoint`";
        object(&transaction).with("note", note)
    });
    let mut tables = vec![
        Table::of(&KEYED, [&head], wide),
        Table::of(PRESUMED, &presumed, wide),
        Table::of(DEADLINE, &deadline, wide),
        Table::of(PAUSED, &paused, wide),
        Table::of(WAIT, &waits, wide),
        Table::of(TIMELINE, timeline.chain(moments.clone()), wide),
    ];
    tables.retain(|table| !table.is_empty());
    let shown = Object::default()
        .with_object("transaction", head)
        .with("etag", &one.etag)
        .with("deadline", time(one.deadline))
        .with_object("paused", paused)
        .with_list("branches", waits)
        .with_list("timeline", moments)
        .with("timeline_is_partial", one.timeline_is_partial);
    (shown, tables)
}

fn wait((one, wait): (&v1::BranchStatus, &v1::BranchWait)) -> Object {
    let error = |one: &v1::ParticipantError| {
        Object::default()
            .with("code", &one.code)
            .with("message", &one.message)
            .with("time", time(one.time))
    };
    Object::default()
        .with("participant", &one.participant)
        .with("state", branch_state(one.state))
        .with("state_text", branch_state_text(one))
        .with("abort_unconfirmed", one.abort_unconfirmed)
        .with("heuristic", heuristic(one.heuristic))
        .with("damage", one.damage)
        .with("joined", wait.joined)
        .with("held_since", time(wait.held_since))
        .with("held_for_ms", age_ms(wait.held_since))
        .with("holds", held(wait))
        .with("attempts", one.deliveries)
        .with("deliveries", deliveries(one))
        .with("next_attempt", time(wait.next_attempt))
        .with_object("last_error", wait.last_error.as_ref().map(error))
}

fn moment(one: &v1::Moment) -> Object {
    Object::default()
        .with("time", time(one.time))
        .with("what", strip(one.kind().as_str_name(), "MOMENT_KIND_"))
        .with("participant", text(&one.participant))
}

fn branch_states(branches: &Value) -> String {
    let state = |one: &Value| format!("{}={}", cell(&one["participant"]), cell(&one["state_text"]));
    joined(branches, ",", state)
}

fn error_text(error: &Value) -> String {
    format!("{}: {}", cell(&error["code"]), cell(&error["message"]))
}

fn shortened(detail: &Value) -> String {
    let detail = cell(detail);
    match detail.char_indices().nth(MAX_DETAIL_CHARS) {
        Some((end, _)) => format!("{}...", &detail[..end]),
        None => detail,
    }
}
