//! Finds the definitions in a dump of MySQL or MariaDB that name the dumped database. In a copy, they would reach the original.

use std::collections::{BTreeMap, BTreeSet};

/// A table may have its database's name, so only a qualified name that the dump defines refers to the database.
#[derive(Default)]
pub(crate) struct Names {
    defined: BTreeSet<String>,
    /// The names that follow the database's name and a dot, each with its first line.
    qualified: BTreeMap<String, usize>,
    /// The line of an ALTER DATABASE.
    altered: Option<usize>,
}

impl Names {
    /// The first line that names the database.
    pub(crate) fn first_use(&self) -> Option<usize> {
        let uses = self.defined.iter().filter_map(|name| self.qualified.get(name));
        uses.chain(&self.altered).min().copied()
    }

    /// Takes a line that has no rows. The database's name must be in lower case.
    pub(crate) fn read(&mut self, line: &str, number: usize, database: &str) {
        let text = line.to_lowercase().replace(['`', '"'], "");
        let is_letter = |one: char| one.is_alphanumeric() || one == '_';
        let first_word =
            |rest: &str| String::from_iter(rest.trim_start().chars().take_while(|one| is_letter(*one)));
        let after = |word| {
            let whole = text
                .match_indices(word)
                .filter(|(at, _)| !text[..*at].ends_with(is_letter));
            whole.map(|(at, word): (_, &str)| text[at + word.len()..].trim_start())
        };
        let kinds = ["table ", "view ", "sequence ", "function ", "procedure "];
        self.defined
            .extend(kinds.into_iter().flat_map(after).map(first_word));
        for rest in after(database).filter_map(|rest| rest.strip_prefix('.')) {
            self.qualified.entry(first_word(rest)).or_insert(number);
        }
        self.altered = self
            .altered
            .or(text.starts_with("alter database ").then_some(number));
    }
}
