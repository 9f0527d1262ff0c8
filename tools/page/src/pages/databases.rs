//! Shows the applications' databases and their branches, as parts of other pages.

use covenant_client::v1::{Database, DatabaseBranch, DatabaseBranchState as State};
use covenant_operator::branches::Action;
use covenant_operator::databases::{OfTransaction, manual};
use covenant_operator::view::database::{self, BRANCHES, DATABASES, KIND};

use crate::admin::buttons;
use crate::cells::{row, row_with};
use crate::html::{Line, Section};
use crate::visit::Visit;
use crate::{drawing, runbook};

/// The table of databases; empty if there are none.
pub(super) fn list(databases: &[Database]) -> Section {
    let rows = database::in_order(databases)
        .into_iter()
        .map(|one| row("database", DATABASES, database::database(one)));
    Section::new("Databases").table(rows, "")
}

fn commands(visit: &Visit, branch: &DatabaseBranch) -> Line {
    let names = match branch.state() {
        // The overview offers no buttons, because a decision needs the transaction's other branches.
        _ if visit.path == "/" => "",
        State::Undecided => "database-commit database-abort",
        _ if manual::waits_for(branch, Action::Forget) => "database-forget",
        _ => "",
    };
    buttons(
        visit,
        names,
        &[("database", &branch.database), ("xa_id", &branch.xa_id)],
    )
}

/// Some branches of these databases; empty if there is nothing to say.
pub(super) fn branches(visit: &Visit, databases: &[Database], branches: &[DatabaseBranch]) -> Section {
    let rows = branches
        .iter()
        .map(|one| row_with(KIND, BRANCHES, database::branch(one), commands(visit, one)));
    let section = Section::new("Branches in databases").table(rows, "");
    let gaps = database::gaps(databases).into_iter();
    let section = gaps.fold(section, |section, gap| section.text(&format!("Note that {gap}.")));
    match branches.iter().any(|one| one.state() == State::Undecided) {
        true => section.links(runbook::link("BRANCH_UNDECIDED")),
        false => section,
    }
}

/// The branches of one transaction, with the commands for all of them.
pub(super) fn of_transaction(visit: &Visit, found: &OfTransaction) -> Section {
    let own = found.reported.iter().map(|one| commands(visit, one));
    let own = own.chain(std::iter::repeat_with(Line::default));
    let rows = found
        .rows()
        .into_iter()
        .zip(own)
        .enumerate()
        .map(|(at, (shown, buttons))| {
            // A branch that no agent reports has the coordinator's state.
            let kind = if at < found.reported.len() { KIND } else { "branch" };
            row_with(kind, BRANCHES, shown, buttons)
        });
    let waiting = |action| {
        let reported = found.reported.iter();
        reported.filter(|one| manual::waits_for(one, action)).count()
    };
    let names = match (waiting(Action::Commit), waiting(Action::Forget)) {
        (2.., _) => "database-commit database-abort",
        (0, 2..) => "database-forget",
        _ => "",
    };
    let all = buttons(visit, names, &[("id", visit.query.get("id"))]);
    let section = Section::new("Branches in databases").table(rows, "");
    match all.pieces.is_empty() {
        true => section,
        false => section.links(Line::from("For all of these branches:").and(all)),
    }
}

/// The tree of a transaction's nested transactions and calls; empty if it has none.
pub(super) fn committed(found: &OfTransaction) -> Section {
    let mut section = Section::new("What committed");
    if let Some(tree) = &found.tree {
        section = section
            .text("The work of these nested transactions and calls is part of the commit. Those that were aborted are not shown.")
            .with(drawing::committed(tree));
    }
    found
        .tree_note()
        .iter()
        .fold(section, |section, note| section.text(note))
}
