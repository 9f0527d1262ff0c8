//! Compares what each caller was told with what the databases hold.

use std::collections::{BTreeMap, BTreeSet};

use covenant_sql::{Effect, Error};

/// For each database, the key of each transaction.
pub(super) type Books = [BTreeMap<String, String>; 2];

/// These end a run before the coordinator has seen its key, so they say nothing about an earlier run.
const EARLY_FAILURES: [&str; 5] = [
    "DATABASE_UNREACHABLE",
    "COORDINATOR_UNREACHABLE",
    "DEADLINE_EXCEEDED",
    "CONFLICT",
    "OTHER_LOG",
];

/// One call of `run`.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) key: String,
    /// The id of each run whose block began.
    pub(super) ids: Vec<String>,
    pub(super) error: Option<Error>,
    /// Whether the key was half done during the whole call.
    pub(super) was_half_done: bool,
}

impl Report {
    /// What the caller was told, such as `partial KEY_LOST`.
    pub(super) fn told(&self) -> String {
        let words = |error: &Error| format!("{} {}", error.effect(), error.reason());
        self.error.as_ref().map_or_else(|| "committed".to_owned(), words)
    }

    /// Whether the books agree. `lost` has the keys that `reconcile` has listed, whose rows an operator may have changed.
    /// While the shop `has_doubt`, any key may be among them.
    pub(super) fn is_true(&self, books: &Books, lost: &BTreeSet<String>, has_doubt: bool) -> bool {
        let rows_of = |id: &String| books.iter().filter(|book| book.contains_key(id)).count();
        let (rows, is_lost) = (
            Vec::from_iter(self.ids.iter().map(rows_of)),
            lost.contains(&self.key),
        );
        let (total, is_whole) = (rows.iter().sum::<usize>(), rows.contains(&books.len()));
        let Some(error) = &self.error else {
            return total == books.len() && is_whole || is_lost && total <= 1;
        };
        match error.effect() {
            Effect::Nothing => {
                total == 0 && (!self.was_half_done || EARLY_FAILURES.contains(&error.reason()))
            }
            Effect::Unknown => total == 0 || total == books.len() && is_whole || is_lost && total == 1,
            Effect::Partial => is_lost || has_doubt && total == 0,
            Effect::Earlier => {
                let has_key = |book: &BTreeMap<_, String>| book.values().any(|key| *key == self.key);
                total == 0 && (is_lost || books.iter().all(has_key))
            }
        }
    }
}
