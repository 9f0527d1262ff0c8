//! Tests how databases' branches are listed, and which commands about them are refused.

use covenant_client::v1::BranchStatus;

use super::*;
use crate::branches::Action;

const ID: &str = "0123456789abcdef0123456789abcdef";

fn list(number: u64) -> Vec<u8> {
    format!("covenant-sql/1 {:032x} 1000 2000 {number:012x}", 7).into_bytes()
}

fn branch(database: &str, number: u64, state: State) -> DatabaseBranch {
    DatabaseBranch {
        database: database.to_owned(),
        xa_id: listed(ID, database, &list(number)).remove(0),
        transaction_id: ID.to_owned(),
        state: state.into(),
        ..DatabaseBranch::default()
    }
}

#[test]
fn a_branch_is_listed_and_counted_once() {
    use BranchState::{Committed, Committing, Unknown};
    for (at_coordinator, number, state, expected) in [
        (None, 1, State::Prepared, (1, 1, false)),
        (Some(Committing), 1, State::Prepared, (0, 0, false)),
        (Some(Committing), 1, State::Stuck, (1, 0, true)),
        // The report is older than the acknowledgement.
        (Some(Committed), 1, State::Prepared, (0, 0, false)),
        // The database was restored before its agent could report again.
        (Some(Unknown), 1, State::Prepared, (0, 0, false)),
        (Some(Unknown), 1, State::Undecided, (1, 1, false)),
        // The commit left this branch out, so it waits for the sweep.
        (Some(Committed), 2, State::Prepared, (1, 1, false)),
        (Some(Committed), 1, State::Lost, (1, 0, false)),
        (Some(Committing), 1, State::Foreign, (1, 0, false)),
    ] {
        let status = at_coordinator.map(|state| BranchStatus {
            participant: "orders".to_owned(),
            state: state.into(),
            operation: list(1).into(),
            ..BranchStatus::default()
        });
        let view = View {
            transaction_id: ID.to_owned(),
            outcome: Outcome::Committed.into(),
            branches: Vec::from_iter(status),
            ..View::default()
        };
        let (own, mut found) = (
            view::in_doubt::at_coordinator(&view, &[], None),
            InDoubt::default(),
        );
        found.add(
            vec![branch("orders", number, state)],
            &[(ID.to_owned(), view)].into(),
        );
        let is_replaced = own.iter().any(|row| found.replaces(row));
        let seen = (found.branches.len(), found.uncounted(), is_replaced);
        assert_eq!(seen, expected, "{at_coordinator:?} {state:?}");
    }
}

#[test]
fn no_command_goes_against_the_other_branches_unless_it_names_the_xa_id() {
    use State::{Foreign, Undecided, Unexplained};
    for (own, (database, other), action, expected) in [
        (Undecided, ("stock", Undecided), Action::Abort, None),
        (
            Undecided,
            ("stock", Unexplained),
            Action::Commit,
            Some("MAY_BE_DROPPED"),
        ),
        (
            Undecided,
            ("stock", Unexplained),
            Action::Abort,
            Some("PEERS_DISAGREE"),
        ),
        (Undecided, ("orders", Undecided), Action::Commit, Some("ATTEMPT")),
        (
            Undecided,
            ("orders", Unexplained),
            Action::Commit,
            Some("ATTEMPT"),
        ),
        (
            Unexplained,
            ("stock", Undecided),
            Action::Forget,
            Some("PEERS_IN_DOUBT"),
        ),
        (Unexplained, ("stock", Unexplained), Action::Forget, None),
        (Foreign, ("stock", Foreign), Action::Abort, Some("BRANCH_FOREIGN")),
    ] {
        let all = [branch("orders", 1, own), branch(database, 2, other)];
        let plan = |name| manual::named(&all, &[], name, action).unwrap().remove(0);
        let code = |row: &manual::Row| Some(row.result.clone()?.err()?.code);
        assert_eq!(
            code(&plan(ID)).as_deref(),
            expected,
            "{own:?} {other:?} {action:?}"
        );
        let exact = plan(&all[0].xa_id);
        assert_eq!(code(&exact).is_some(), own == Foreign);
        let warns = action == Action::Commit || (expected.is_some() && own != Foreign);
        assert_eq!(exact.warning.is_some(), warns);
    }
}

#[test]
fn no_command_goes_against_a_proof_or_a_key_and_doubt_gets_a_warning() {
    use covenant_client::v1::{DatabaseEvidence, UsedKey};
    let nothing = DatabaseEvidence::default;
    let proof = || DatabaseEvidence {
        proven: vec![ID.into()],
        ..nothing()
    };
    let key = || DatabaseEvidence {
        keys: vec![UsedKey {
            key: "k".into(),
            transaction_id: ID.into(),
        }],
        ..nothing()
    };
    let silent = || DatabaseEvidence {
        problem: "away".into(),
        ..nothing()
    };
    let (root, call) = (covenant_agent::xa::ROOT_BITS, 1);
    for (number, answer, action, by, expected) in [
        (root, proof(), Action::Commit, "filter", "ok"),
        (root, key(), Action::Abort, "id", "PEERS_DISAGREE"),
        (root, proof(), Action::Abort, "XA id", "PEERS_DISAGREE"),
        (root, nothing(), Action::Abort, "filter", "warning"),
        (root, nothing(), Action::Commit, "id", "warning"),
        (root, nothing(), Action::Commit, "filter", "NO_EVIDENCE"),
        (root, silent(), Action::Abort, "id", "warning"),
        (root, silent(), Action::Abort, "filter", "PARTICIPANT_SILENT"),
        (call, key(), Action::Commit, "id", "MAY_BE_DROPPED"),
        (call, key(), Action::Commit, "XA id", "warning"),
        (call, key(), Action::Abort, "id", "PEERS_DISAGREE"),
        (call, key(), Action::Abort, "XA id", "warning"),
    ] {
        let all = [branch("orders", number, State::Undecided)];
        let name = if by == "XA id" { &all[0].xa_id } else { ID };
        let names = Vec::from_iter((by != "filter").then(|| name.to_owned()));
        let mut row = manual::named(&all, &[], name, action).unwrap().remove(0);
        evidence::Evidence(vec![answer]).weigh(&mut row, action, &names);
        let found = match (&row.result, &row.warning) {
            (Some(_), _) => row.code(),
            (None, Some(_)) => "warning",
            (None, None) => "ok",
        };
        assert_eq!(found, expected, "{number:x} {action:?} by {by}");
    }
}
