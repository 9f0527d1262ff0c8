//! Prints a saga and gives its exit code.

use covenant_client::v1::{Saga, SagaState};

use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
pub(super) use crate::view::saga::{COLUMNS, HISTORY, OPTIONS, REMEMBERED, STEPS, kind, object};

pub(super) fn exit(saga: &Saga) -> Exit {
    match saga.state() {
        // A state that only a newer coordinator knows.
        SagaState::Unspecified => Exit::Unknown,
        SagaState::Stuck => Exit::Unfinished,
        _ if saga.by_hand => Exit::Unfinished,
        SagaState::Compensating | SagaState::Compensated => Exit::Negative,
        SagaState::Running | SagaState::ForwardOnly | SagaState::Completed => Exit::Done,
    }
}

/// Prints all that is known of a saga.
pub(super) fn show(output: Output, saga: &Saga) -> Result<Exit, Failure> {
    let shown = object(saga);
    output.one(&shown, |wide| {
        let parts = [
            (STEPS, "steps"),
            (HISTORY, "history"),
            (REMEMBERED, "remembered"),
            (OPTIONS, "options"),
        ];
        let mut tables = vec![Table::of(COLUMNS, [&shown], wide)];
        tables.extend(parts.map(|(columns, key)| Table::of(columns, shown.list(key), wide)));
        tables.retain(|table| !table.is_empty());
        tables
    })?;
    for who in &saga.unanswered {
        say(&format!("no answer from {who}"));
    }
    Ok(exit(saga))
}
