//! Defines how large one operation may be.

/// The maximum number of legs in one operation.
pub(crate) const MAX_LEGS: usize = 64;
/// The maximum number of assertions in one operation.
pub(crate) const MAX_ASSERTIONS: usize = 64;
