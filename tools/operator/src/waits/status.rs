//! Sums up the lock waits for `covenant status`.
//!
//! These problems are not needs, so they do not change its exit code. A branch in doubt has a need of its own, and hidden
//! waits only make a deadlock last until its lock timeout.

use std::collections::BTreeMap;

use covenant_client::v1::ListWaitsResponse;
use covenant_client::{Client, Error, RefusalKind};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, Table, column};
use tonic::Code;

use super::graph::Graph;
use crate::view::{counted, escaped};

const PROBLEMS: &[Column] = &[
    column("LOCK-WAIT-PROBLEM", "code"),
    column("PARTICIPANT", "participant"),
    column("WHY", "detail").format(escaped),
    column("NEXT", "next"),
];

/// The lock waits; `None` if the caller's role may not list them.
pub async fn read(client: &Client) -> Result<Option<ListWaitsResponse>, Error> {
    match super::ask(client).await {
        Err(Error::Refused(refusal)) if refusal.kind == RefusalKind::Other(Code::PermissionDenied) => {
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

/// The summary, and a table of its problems if it has any. `flags` are the options that lead a command to the same
/// coordinator.
pub fn of(answer: ListWaitsResponse, flags: &str) -> (Object, Option<Table>) {
    let problem = |code: &str, participant: &str, detail: String| {
        Object::default()
            .with("code", code)
            .with("participant", participant)
            .with("detail", detail)
            .with("next", format!("covenant waits{flags}"))
    };
    let (graph, mut blocked) = (Graph::new(answer.waits), BTreeMap::<&str, u64>::new());
    for (number, wait) in graph.waits().iter().enumerate() {
        if graph.is_behind_branch_in_doubt(number) {
            *blocked.entry(&wait.participant).or_default() += 1;
        }
    }
    let behind = blocked.iter().map(|(participant, count)| {
        let waits = counted(*count, "lock wait");
        let detail = format!("a branch in doubt blocks {waits} here, and a retry does not help");
        problem("BLOCKED_BY_BRANCH_IN_DOUBT", participant, detail)
    });
    let troubled = answer.reporters.iter().filter(|one| !one.problem.is_empty());
    let hidden = troubled.map(|one| {
        let detail = format!("it cannot see or cancel every lock wait: {}", one.problem);
        problem("LOCK_WAITS_HIDDEN", &one.participant, detail)
    });
    let shown = Object::default()
        .with("total", answer.total)
        .with("behind_branch_in_doubt", blocked.values().sum::<u64>())
        .with_list("problems", behind.chain(hidden));
    let table = Table::of(PROBLEMS, shown.list("problems"), false);
    (shown, Some(table).filter(|table| !table.is_empty()))
}
