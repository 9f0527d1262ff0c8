//! Describes what a restored database lacks, and how much that matters.

use std::collections::HashMap;

use serde::Serialize;

use crate::outline::{Object, Outline, POSITION, ROWS};

/// The kind of a failure that belongs to no known object.
pub(crate) const STATEMENT: &str = "statement";

/// The kind of what a server lacks outside the dump.
const PREREQUISITE: &str = "prerequisite";

const DATA: [&str; 8] = [
    "table",
    "table attach",
    ROWS,
    "sequence",
    POSITION,
    "blob",
    "blob metadata",
    STATEMENT,
];

/// How the kinds end without which a database takes wrong writes, refuses right ones, or shows hidden rows.
const GUARDS: [&str; 13] = [
    "unique index",
    "constraint",
    "trigger",
    "policy",
    "row security",
    "rule",
    "function",
    "procedure",
    "package",
    "package body",
    "owner",
    "default",
    PREREQUISITE,
];

/// Covenant's schemas and tables, without `covenant_`.
const OWN: [&str; 13] = [
    "agent",
    "barrier",
    "barrier_id",
    "identity",
    "inbox",
    "inbox_horizon",
    "key",
    "ledger",
    "mark",
    "notifications",
    "outbox",
    "proof",
    "session",
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Weight {
    /// The site can serve without it.
    Optional,
    /// The site serves without it only if an operator accepts that.
    Guard,
    /// The site is not restored without it.
    Required,
}

#[derive(Clone, Serialize)]
pub(crate) struct Missing {
    pub(crate) database: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) weight: Weight,
    pub(crate) error: String,
    statement: String,
}

impl Missing {
    pub(crate) fn new(database: &str, object: &Object, error: &str) -> Self {
        let kind = &*object.kind;
        let mut missing = Self {
            database: database.into(),
            kind: kind.into(),
            name: object.name.clone(),
            weight: Weight::Optional,
            error: error.trim().into(),
            statement: object.statement.trim().into(),
        };
        // Users add triggers, policies and grants of their own to Covenant's tables.
        let is_structure = ["index", "constraint", "function", "default"]
            .iter()
            .any(|end| kind.ends_with(end));
        if DATA.contains(&kind) || is_structure && missing.is_covenants() {
            missing.weight = Weight::Required;
        } else if GUARDS.iter().any(|end| kind.ends_with(end)) {
            missing.weight = Weight::Guard;
        }
        missing
    }

    pub(crate) fn prerequisite(database: &str, error: &str) -> Self {
        Self::new(database, &Object::new(PREREQUISITE, "", ""), error)
    }

    fn is_covenants(&self) -> bool {
        // The name of an index of PostgreSQL lacks its table.
        let table = self
            .statement
            .split_once(" ON ")
            .filter(|_| self.kind == "unique index");
        let table = table
            .map_or(&*self.name, |(_, rest)| rest)
            .split(' ')
            .next()
            .unwrap_or_default();
        table
            .split('.')
            .filter_map(|name| name.strip_prefix("covenant_"))
            .any(|name| OWN.contains(&name))
    }

    pub(crate) fn title(&self) -> String {
        let title = format!("{}: {} {}", self.database, self.kind, self.name);
        title.trim_end().replace(char::is_control, " ")
    }

    /// As a comment and a statement, for the database's own client.
    pub(crate) fn text(&self) -> String {
        let weight = match self.weight {
            Weight::Optional => "optional",
            Weight::Guard => "guard",
            Weight::Required => "required",
        };
        commented(
            &format!("MISSING ({weight}) in {}\n{}", self.title(), self.error),
            &self.statement,
        )
    }
}

/// What the dump of a copy lacks of the backup's.
pub(crate) fn compare(dump: &Outline, copy: &Outline, database: &str) -> Vec<Missing> {
    let objects = copy.objects.iter();
    let copies: HashMap<_, _> = objects.map(|one| ((&one.kind, &one.name), one)).collect();
    let mut others = copies.clone();
    for object in &dump.objects {
        others.remove(&(&object.kind, &object.name));
    }
    // A server may store the names of tables in lower case.
    let others: HashMap<_, _> = others
        .into_values()
        .map(|one| ((&one.kind, one.name.to_lowercase()), one))
        .collect();
    let compare = |object: &Object| {
        let missing = |why: &str| Missing::new(database, object, why);
        let renamed = || others.get(&(&object.kind, object.name.to_lowercase()));
        let Some(copy) = copies.get(&(&object.kind, &object.name)).or_else(renamed) else {
            return Some(missing("the database lacks it"));
        };
        if let Some(column) = object.columns.difference(&copy.columns).next() {
            return Some(missing(&format!("it lacks the column {column}")));
        }
        let mut found = match (copy.size, object.size) {
            (now, then) if now != then => missing(&format!("the database has {now}, and the dump {then}")),
            _ if copy.state != object.state => missing("it differs from the dump"),
            _ => return None,
        };
        // Nothing is lost by an additional row or a used number.
        if (copy.size > object.size || object.kind == POSITION) && !found.is_covenants() {
            found.weight = Weight::Guard;
        }
        Some(found)
    };
    dump.objects.iter().filter_map(compare).collect()
}

/// Text from a database must not send escape sequences to a terminal.
pub(crate) fn commented(comment: &str, statements: &str) -> String {
    let text = format!("\n-- {}\n{statements}", comment.replace('\n', "\n-- "));
    text.trim_end()
        .replace(|one: char| one.is_control() && !"\n\t".contains(one), " ")
        + "\n"
}
