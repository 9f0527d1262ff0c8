//! Describes what a dump has, in the same way for all servers.

use std::collections::BTreeSet;
use std::ops::Range;

use covenant_database::snapshot::Need;

/// The kind of a table's rows.
pub(crate) const ROWS: &str = "table data";

/// The kind of a sequence's value.
pub(crate) const POSITION: &str = "sequence set";

#[derive(Default)]
pub(crate) struct Outline {
    /// In the dump's order.
    pub(crate) objects: Vec<Object>,
    pub(crate) needs: BTreeSet<Need>,
    /// The statements for the database's own settings and grants, which a load does not run.
    pub(crate) settings: Vec<String>,
    /// The offsets at which a load adds a line break. MySQL's program ends a body even in a line that has a comment.
    pub(crate) breaks: Vec<u64>,
    /// The offsets of semicolons that a load leaves out. MySQL dumps one at the end of some bodies, and refuses it.
    pub(crate) semicolons: Vec<u64>,
}

#[derive(Default, Clone)]
pub(crate) struct Object {
    /// The word of `pg_dump` for it, in lower case.
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) statement: String,
    /// Its lines in a dump of MySQL or MariaDB, with the added breaks. A part of a table has none.
    pub(crate) lines: Range<usize>,
    pub(crate) columns: BTreeSet<String>,
    /// The number of its rows.
    pub(crate) size: usize,
    /// What a copy must have too. Statements are not compared, because versions and repairs change their text.
    pub(crate) state: String,
}

impl Object {
    pub(crate) fn new(kind: &str, name: &str, statement: &str) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
            statement: statement.into(),
            ..Self::default()
        }
    }

    pub(crate) fn add_row(&mut self, row: &[u8]) {
        self.size += 1;
        // The marks change when an agent works on the database.
        if matches!(&*self.name, "covenant_agent.mark" | "covenant_mark") {
            self.state += &String::from_utf8_lossy(row);
        }
    }
}
