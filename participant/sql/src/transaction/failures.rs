//! Remembers the failed statements of a branch, until a rollback to a savepoint undoes them.

use crate::Error;
use crate::session::Harm;
use crate::text::Text;

/// How many savepoints after a caught error are remembered. With more, no rollback undoes that error.
const MAX_YOUNGER: usize = 1_024;

#[derive(Default)]
pub(super) struct Failures {
    /// The first error that fails any transaction. Only a rollback can run after it, so every savepoint is older.
    pub(super) blocking: Option<Error>,
    /// The first error that fails only a global transaction.
    caught: Option<Error>,
    /// The savepoints that were set after `caught`, in lower case. A rollback to one of them does not undo that error.
    younger: Vec<String>,
}

impl Failures {
    /// Notes a failed statement, unless an earlier one has done the same harm.
    pub(super) fn add(&mut self, error: &Error, harm: Harm) {
        let first = match harm {
            Harm::Harmless => return,
            Harm::IfGlobal => &mut self.caught,
            Harm::Always => &mut self.blocking,
        };
        first.get_or_insert_with(|| error.clone());
    }

    /// Notes the savepoints of a text that was sent. One that failed may still have set some.
    pub(super) fn follow(&mut self, text: &Text<'_>, has_succeeded: bool) {
        if let Some(name) = text.undoes.filter(|_| has_succeeded) {
            self.blocking = None;
            if self.younger.len() < MAX_YOUNGER && !self.younger.contains(&name.to_lowercase()) {
                (self.caught, self.younger) = (None, Vec::new());
            }
        }
        for name in text.sets.iter().map(|name| name.to_lowercase()) {
            if self.caught.is_some() && self.younger.len() < MAX_YOUNGER && !self.younger.contains(&name) {
                self.younger.push(name);
            }
        }
    }

    /// The error that keeps the transaction from committing.
    pub(super) fn first(&self, is_global: bool) -> Option<Error> {
        let caught = self.caught.as_ref().filter(|_| is_global);
        self.blocking.as_ref().or(caught).cloned()
    }

    /// Fails if [`Failures::first`] has an error. The failure of a statement is then described as one that was ignored.
    pub(super) fn check(&self, is_global: bool) -> Result<(), Error> {
        match self.first(is_global) {
            None => Ok(()),
            Some(error @ Error::Statement { .. }) => Err(Error::aborted(
                "STATEMENT_FAILED",
                format!(
                    "the application went on after {error}; return that error, or undo the statement with `savepoint` and `rollback_to`, or by rolling back a child"
                ),
            )),
            Some(error) => Err(error),
        }
    }
}
