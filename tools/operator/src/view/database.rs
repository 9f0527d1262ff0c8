//! Shows the applications' databases and their branches, as the agents report them.

use covenant_agent::ServerKind;
use covenant_agent::xa::XaId;
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};
use covenant_proto::v1::{Database, DatabaseBranch, DatabaseBranchState as State};

use super::{age, age_ms, escape, escaped, strip, text, time};

/// The kind of a database's branch among the [states](crate::states).
pub const KIND: &str = "database branch";

/// What tables show in place of the state FOREIGN.
pub const NEVER_TOUCHED: &str = "foreign, never touched";

/// The columns of [`database`].
pub const DATABASES: &[Column] = &[
    column("DATABASE", "name"),
    column("SERVER", "server").format(escaped),
    column("CONNECTED", "connected"),
    column("PREPARED", "prepared").right(),
    column("FINDINGS", "findings").right(),
    column("FOREIGN", "foreign").right(),
    column("PROBLEM", "problem").format(escaped),
];

/// The columns of [`branch`].
pub const BRANCHES: &[Column] = &[
    column("DATABASE", "database"),
    column("TRANSACTION", "transaction_id"),
    column("STATE", "state_text"),
    column("AGE", "age_ms").right().format(age),
    column("SINCE", "since").wide(),
    column("DEADLINE", "deadline"),
    column("XA-ID", "xa_id").format(escaped),
    column("DETAIL", "detail").format(escaped),
];

/// Whether it is an XA resource, whose branches the application finishes, and no proof confirms.
pub fn is_resource(one: &Database) -> bool {
    ServerKind::of(&one.server) == ServerKind::Resource
}

/// Beyond so many databases, the problems come first in the status and on the page.
pub const FEW: usize = 20;

/// The databases in the order in which they are shown. Among many, those that need attention come first.
pub fn in_order(databases: &[Database]) -> Vec<&Database> {
    let mut all = Vec::from_iter(databases);
    if all.len() > FEW {
        all.sort_by_key(|one| {
            let has_branches = one.prepared + one.foreign > 0;
            (
                one.problem.is_empty() && one.findings == 0,
                one.connected,
                !has_branches,
            )
        });
    }
    all
}

/// A database.
pub fn database(one: &Database) -> Object {
    Object::default()
        .with("name", &one.name)
        .with("server", text(&one.server))
        .with("connected", one.connected)
        .with("prepared", one.prepared)
        .with("findings", one.findings)
        .with("foreign", one.foreign)
        .with("problem", text(&one.problem))
        .with("reported", time(one.reported))
        .with("proven", !is_resource(one))
}

/// The word for the state of a branch.
pub fn state(one: &DatabaseBranch) -> &'static str {
    match one.state() {
        State::Unspecified => "UNKNOWN",
        known => strip(known.as_str_name(), "DATABASE_BRANCH_STATE_"),
    }
}

/// A prepared transaction, or a committed branch that needs an operator.
pub fn branch(one: &DatabaseBranch) -> Object {
    let is_foreign = one.state() == State::Foreign;
    Object::default()
        .with("database", &one.database)
        .with("transaction_id", text(&one.transaction_id))
        .with("xa_id", &one.xa_id)
        .with("state", state(one))
        .with("state_text", if is_foreign { NEVER_TOUCHED } else { state(one) })
        .with("needs_operator", !is_foreign && one.state() != State::Prepared)
        .with("since", time(one.since))
        .with("age_ms", age_ms(one.since))
        .with("deadline", time(one.deadline))
        .with("detail", text(&one.detail))
}

/// A branch's id with its quotes, as the SQL of its database takes it. `None` for another program's transaction, whose
/// id is not safe in SQL.
pub fn sql_id(one: &DatabaseBranch, databases: &[Database]) -> Option<String> {
    let server = text(
        &databases
            .iter()
            .find(|database| database.name == one.database && !is_resource(database))?
            .server,
    )?;
    let id = XaId::parse(&one.xa_id).filter(|_| !one.transaction_id.is_empty())?;
    Some(match ServerKind::of(&server) == ServerKind::Postgres {
        true => format!("'{}'", id.for_postgres()),
        false => id.for_mysql(),
    })
}

/// One sentence for each database whose branches are not all listed, or may be out of date.
pub fn gaps(databases: &[Database]) -> Vec<String> {
    let gap = |one: &Database| {
        let why = match (text(&one.problem), one.connected) {
            (Some(problem), _) => escape(&problem),
            (None, false) if is_resource(one) => "no replica of the application scans it".to_owned(),
            (None, false) => "its agent is disconnected".to_owned(),
            (None, true) if one.prepared.max(one.findings) + one.foreign > MAX_REPORTED => {
                format!("its agent reports only the first {MAX_REPORTED}")
            }
            (None, true) => return None,
        };
        Some(format!(
            "the branches of {} may be incomplete or out of date: {why}",
            one.name
        ))
    };
    databases.iter().filter_map(gap).collect()
}

/// The most branches in an agent's report.
const MAX_REPORTED: u64 = 1_000;
