//! Encodes and decodes what a session sends and what the coordinator's log stores.
//!
//! The coordinator and participants never import each other, so the encodings that they share are here. [`frame`]
//! converts the messages of a session, [`record`] the coordinator's log records, and [`outcome`] the archived outcomes.
//!
//! Encoding cannot fail: texts that are too long are truncated at a character boundary, and an invalid code in a NO is
//! replaced. Decoding checks every bound, never panics, and names the wrong field and its bound.
//!
//! Not here: the view of a transaction that callers get (the coordinator's gRPC services), and the envelope and
//! checksum around a stored payload (covenant-journal).

mod audit;
mod bounds;
mod collecting;
mod control;
mod error;
pub mod fields;
mod fingerprint;
pub mod frame;
pub mod ids;
mod limits;
pub mod outcome;
mod payload;
pub mod record;
pub mod trace;
pub mod words;

#[cfg(test)]
mod tests;

pub use audit::{AuditLink, Audited, actor, forgotten_by_hand, resolved_by_hand};
pub use error::Error;
pub use fingerprint::{fingerprint, fingerprint_with_events};
pub(crate) use limits::MAX_SEEN_POSITIONS;
pub use limits::{
    FRAME_OVERHEAD_BYTES, MAX_BRANCHES, MAX_EXECUTE_BYTES, MAX_FORMER_LINEAGES, MAX_FRAME_BYTES,
    MAX_OPERATION_BYTES, MAX_OPERATOR_WHO_BYTES, MAX_OPERATOR_WHY_BYTES, MAX_REASON_CODE_BYTES,
    MAX_REASON_DETAIL_BYTES, PROTOCOL_VERSION,
};
