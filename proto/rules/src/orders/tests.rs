//! Tests every cell of the table of commands, and compares the table with section 11 of protocol.md.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::*;

const TRANSACTION: [AttemptState; 6] = {
    use AttemptState::{Aborting, Committing, Deciding, NotRunning, Paused, Preparing};
    [NotRunning, Preparing, Deciding, Aborting, Committing, Paused]
};
const HEURISTIC: [HeuristicState; 6] = {
    use HeuristicState::{Damage, Forgetting, Harmless, Hazard, Nothing, Undecided};
    [Nothing, Undecided, Harmless, Damage, Hazard, Forgetting]
};
const RECORD: [RecordState; 3] = [
    RecordState::Legible,
    RecordState::Quarantined,
    RecordState::Decided,
];
const LOG: [LogState; 2] = [LogState::Whole, LogState::Suspect];
const DRAIN: [DrainState; 3] = [DrainState::Unknown, DrainState::Open, DrainState::Drained];
const NAME: [NameState; 3] = [NameState::Unknown, NameState::Joined, NameState::Away];
const RETENTION: [RetentionState; 2] = [RetentionState::Same, RetentionState::Other];
const QUARANTINE: [QuarantineState; 2] = [QuarantineState::Nothing, QuarantineState::Waiting];
const BRANCH: [ResolveState; 8] = {
    use ResolveState::{
        NotPrepared, OtherAttempt, Silence, ToldAbort, ToldCommit, ToldPending, ToldUnknown, Unknown,
    };
    [
        Unknown,
        NotPrepared,
        OtherAttempt,
        ToldCommit,
        ToldAbort,
        ToldPending,
        ToldUnknown,
        Silence,
    ]
};

const MANUAL_DECISION: [ManualDecisionState; 5] = {
    use ManualDecisionState::{Away, Foreign, Home, NotByHand, Unknown};
    [Unknown, NotByHand, Away, Home, Foreign]
};

/// Every cell, in the order of section 11.
fn cells() -> Vec<Case> {
    let mut cells = Vec::new();
    for command in [Case::Abort, Case::Retry, Case::Pause, Case::Resume] {
        cells.extend(TRANSACTION.map(command));
    }
    cells.extend(HEURISTIC.map(Case::Forget));
    cells.extend(RECORD.map(Case::Decide));
    cells.extend(LOG.map(Case::ClearSuspect));
    cells.extend(DRAIN.map(Case::Drain));
    cells.extend(DRAIN.map(Case::Undrain));
    cells.extend(NAME.map(Case::Retire));
    cells.extend(RETENTION.map(Case::Retain));
    cells.extend(QUARANTINE.map(Case::Dismiss));
    cells.extend(BRANCH.map(Case::Resolve));
    cells.extend(MANUAL_DECISION.map(Case::ForgetBranch));
    cells
}

/// A row of section 11: the command, the states that allow it, and the refused states by code.
type Row = (String, Vec<String>, BTreeMap<&'static str, Vec<String>>);

/// One row for each command: where it may be given, and what any other state is refused with.
fn page() -> Vec<String> {
    let mut rows: Vec<Row> = Vec::new();
    for case in cells() {
        let (command, state) = case.words();
        if rows.last().is_none_or(|row| row.0 != command) {
            rows.push((command, Vec::new(), BTreeMap::new()));
        }
        let (_, allowed, refused) = rows.last_mut().unwrap();
        match judge(case) {
            Ok(()) => allowed.push(state),
            Err(denial) => refused.entry(denial.code).or_default().push(state),
        }
    }
    let row = |(command, allowed, refused): &(String, Vec<String>, BTreeMap<&str, Vec<String>>)| {
        let refused = refused
            .iter()
            .map(|(code, states)| format!("{}: `{code}`", states.join(", ")));
        let refused: Vec<String> = refused.collect();
        format!("| {command} | {} | {} |", allowed.join(", "), refused.join("; "))
    };
    rows.iter().map(row).collect()
}

#[test]
fn the_table_of_admin_commands_is_the_one_in_the_specification() {
    let specification = include_str!("../../../../docs/reference/protocol.md");
    for row in page() {
        assert!(
            specification.lines().any(|line| line == row),
            "protocol.md, section 11, lacks this row:\n{}",
            page().join("\n")
        );
    }
}

#[test]
fn every_refusal_has_a_code_a_reason_and_something_to_do_instead() {
    let mut texts: BTreeMap<&str, (&str, &str)> = BTreeMap::new();
    for denial in cells().into_iter().filter_map(|case| judge(case).err()) {
        let is_code = |byte: u8| byte.is_ascii_uppercase() || byte == b'_';
        assert!(denial.code.bytes().all(is_code), "{}", denial.code);
        assert!(!denial.why.is_empty() && !denial.instead.is_empty());
        assert!(format!("{denial}").len() <= 512, "{denial}");
        texts.insert(denial.code, (denial.why, denial.instead));
    }
    assert!(texts.len() > 15, "{texts:?}");
}

#[test]
fn what_was_decided_is_never_undone_and_what_is_answered_never_overruled() {
    for at in TRANSACTION {
        assert_eq!(
            judge(Case::Abort(at)).is_ok(),
            at == AttemptState::Preparing,
            "{at:?}"
        );
    }
    for at in BRANCH {
        let unanswered = matches!(at, ResolveState::ToldUnknown | ResolveState::Silence);
        assert_eq!(judge(Case::Resolve(at)).is_ok(), unanswered, "{at:?}");
    }
}

/// Retry alone leaves a state as it was, and a heuristic may be forgotten again.
#[test]
fn what_was_done_is_not_done_again() {
    for case in cells().into_iter().filter(|case| judge(*case).is_ok()) {
        let again = judge(case.after()).is_ok();
        assert_eq!(
            again,
            matches!(case, Case::Retry(_) | Case::Forget(_)),
            "{case:?}"
        );
    }
}

#[test]
fn the_table_has_every_state() {
    // Discriminants have no gaps, so the last one gives the number of variants.
    assert_eq!(TRANSACTION.map(|at| at as usize), [0, 1, 2, 3, 4, 5]);
    assert_eq!(HEURISTIC.map(|at| at as usize), [0, 1, 2, 3, 4, 5]);
    assert_eq!(BRANCH.map(|at| at as usize), [0, 1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(AttemptState::Paused as usize + 1, TRANSACTION.len());
    assert_eq!(HeuristicState::Forgetting as usize + 1, HEURISTIC.len());
    assert_eq!(RecordState::Decided as usize + 1, RECORD.len());
    assert_eq!(LogState::Suspect as usize + 1, LOG.len());
    assert_eq!(DrainState::Drained as usize + 1, DRAIN.len());
    assert_eq!(NameState::Away as usize + 1, NAME.len());
    assert_eq!(RetentionState::Other as usize + 1, RETENTION.len());
    assert_eq!(QuarantineState::Waiting as usize + 1, QUARANTINE.len());
    assert_eq!(ResolveState::Silence as usize + 1, BRANCH.len());
    assert_eq!(ManualDecisionState::Foreign as usize + 1, MANUAL_DECISION.len());
    assert_eq!(cells().len(), 4 * 6 + 6 + 3 + 2 + 3 + 3 + 3 + 2 + 2 + 8 + 5);
}
