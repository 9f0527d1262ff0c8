//! Defines `Visit`, one request of a signed-in user.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use serde_json::Value;

use crate::fields::Fields;
use crate::html::{Line, Piece, href};
use crate::session::Session;

/// The dead letters that a live page last read. Its refreshes reuse them.
pub(crate) struct CachedLetters {
    pub(crate) read: Instant,
    /// How many dead letters each consumer had then.
    pub(crate) counts: Vec<u64>,
    pub(crate) rows: Vec<Value>,
}

/// One request of a signed-in user.
#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) session: Rc<Session>,
    pub(crate) path: String,
    pub(crate) query: Fields,
    /// Shared by the refreshes of one stream.
    pub(crate) letters: Rc<Cell<Option<CachedLetters>>>,
}

impl Visit {
    /// The same address with one field changed.
    pub(crate) fn with(&self, name: &str, value: &str) -> String {
        let mut fields = BTreeMap::from_iter(self.query.0.iter().map(|(name, value)| (&**name, &**value)));
        fields.insert(name, value);
        href(&self.path, &Vec::from_iter(fields))
    }

    /// Links to the first page, and to the one that `next` names.
    pub(crate) fn paging(&self, next: &str) -> Line {
        let first = self
            .query
            .given("page")
            .map(|_| Piece::link("First page", self.with("page", "")));
        let next = (!next.is_empty()).then(|| Piece::link("Next page", self.with("page", next)));
        first.into_iter().chain(next).collect()
    }
}
