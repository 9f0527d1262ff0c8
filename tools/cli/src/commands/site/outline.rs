//! Describes what a dump has, in the same way for all servers, and compares two dumps.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use covenant_database::snapshot::Need;

use super::missing::{Missing, Weight};

/// The kind of a table's rows.
pub(super) const ROWS: &str = "table data";

/// The kind of a sequence's value.
pub(super) const POSITION: &str = "sequence set";

#[derive(Default)]
pub(super) struct Outline {
    /// In the dump's order.
    pub(super) objects: Vec<Object>,
    pub(super) needs: BTreeSet<Need>,
    /// The statements for the database's own settings and grants, which a load does not run.
    pub(super) settings: Vec<String>,
    /// The offsets at which a load adds a line break. MySQL's program ends a body even in a line that has a comment.
    pub(super) breaks: Vec<u64>,
}

#[derive(Default, Clone)]
pub(super) struct Object {
    /// The word of `pg_dump` for it, in lower case.
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) statement: String,
    /// Its lines in a dump of MySQL or MariaDB, with the added breaks. A part of a table has none.
    pub(super) lines: Range<usize>,
    pub(super) columns: BTreeSet<String>,
    /// The number of its rows.
    pub(super) size: usize,
    /// What a copy must have too. Statements are not compared, because versions and repairs change their text.
    pub(super) state: String,
}

impl Object {
    pub(super) fn new(kind: &str, name: &str, statement: &str) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
            statement: statement.into(),
            ..Self::default()
        }
    }

    pub(super) fn add_row(&mut self, row: &[u8]) {
        self.size += 1;
        // The marks change when an agent works on the database.
        if matches!(&*self.name, "covenant_agent.mark" | "covenant_mark") {
            self.state += &String::from_utf8_lossy(row);
        }
    }
}

impl Outline {
    /// What the dump of a copy lacks of this one.
    pub(super) fn missing_in(&self, copy: &Self, database: &str) -> Vec<Missing> {
        let copies: HashMap<_, _> = copy
            .objects
            .iter()
            .map(|one| ((&one.kind, &one.name), one))
            .collect();
        let mut others = copies.clone();
        for object in &self.objects {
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
                (now, then) if now != then => {
                    missing(&format!("the database has {now}, and the dump {then}"))
                }
                _ if copy.state != object.state => missing("it differs from the dump"),
                _ => return None,
            };
            // Nothing is lost by an additional row or a used number.
            if (copy.size > object.size || object.kind == POSITION) && !found.is_covenants() {
                found.weight = Weight::Guard;
            }
            Some(found)
        };
        self.objects.iter().filter_map(compare).collect()
    }
}
