//! Holds what runs in an operator's process: snapshots of several databases, and quiet points.

pub(crate) mod position;
pub mod quiet;
pub mod snapshot;
pub(crate) mod visit;
