//! Derives the ids of steps from a saga's id, and reads them back (G1).

use std::fmt;
use std::sync::Arc;

use covenant_rules::MAX_ID_BYTES;

/// The maximum length of a saga's id. It leaves room for the suffix of a step within a transaction's id.
pub const MAX_SAGA_ID_BYTES: usize = MAX_ID_BYTES - "/32/undo/4294967295".len();

/// The caller's name for a saga.
pub type SagaId = Arc<str>;

/// Checks a saga's id; the error is a sentence for the caller.
pub fn saga_id(text: &str) -> Result<SagaId, String> {
    if !(1..=MAX_SAGA_ID_BYTES).contains(&text.len()) {
        let bytes = text.len();
        return Err(format!(
            "it has {bytes} bytes; give 1 to {MAX_SAGA_ID_BYTES}, so that the ids of its steps fit into {MAX_ID_BYTES}"
        ));
    }
    match text.chars().find(|c| !(' '..='~').contains(c)) {
        Some(c) => Err(format!("it has the character {c:?}; use printable ASCII")),
        None => Ok(text.into()),
    }
}

/// The id of a step's transaction or action: `order-7/2/do`, then `order-7/2/do/1` and so on.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Key {
    /// The saga's id.
    pub saga: SagaId,
    /// The step's number, from 1.
    pub step: u32,
    /// Whether this is the step's undo.
    pub undo: bool,
    /// The attempt's number, from 0.
    pub attempt: u32,
}

impl Key {
    /// Parses a key, or returns `None`. It reads from the end, because a saga's id may contain slashes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (before, last) = text.rsplit_once('/')?;
        let (rest, attempt) = last.parse().map_or((text, 0), |attempt| (before, attempt));
        let (rest, direction) = rest.rsplit_once('/')?;
        let (saga, step) = rest.rsplit_once('/')?;
        let key = Self {
            saga: saga_id(saga).ok()?,
            step: step.parse().ok()?,
            undo: direction == "undo",
            attempt,
        };
        (key.to_string() == text).then_some(key)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.undo { "undo" } else { "do" };
        write!(f, "{}/{}/{direction}", self.saga, self.step)?;
        if self.attempt > 0 {
            write!(f, "/{}", self.attempt)?;
        }
        Ok(())
    }
}
