//! The wire types and stored types of Covenant, generated from the .proto files, and their descriptor set.
//!
//! [`v1`] is the API of callers, operators and participants; [`ledger::v1`] is the demo participant's own service;
//! [`log::v1`] is what logs store. Each field's meaning, unit and bound are copied from the .proto files beside this
//! crate.
//!
//! Values of these types are unchecked input; only [`events`] checks bounds here. `covenant-codec` validates them and
//! converts them to the types of `covenant-rules`.

pub mod codec;
pub mod events;
pub mod frames;
mod lists;
pub mod time;

/// All files with their imports as an encoded `google.protobuf.FileDescriptorSet`, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The package `covenant.v1`: transactions, sessions, operators.
#[allow(
    missing_docs,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated: modules of oneofs and code of tonic carry no docs"
)]
pub mod v1 {
    tonic::include_proto!("covenant.v1");
}

/// The demo participant.
pub mod ledger {
    /// The package `covenant.ledger.v1`: operations of a branch, and accounts.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::too_many_lines,
        reason = "generated: modules of oneofs and code of tonic carry no docs"
    )]
    pub mod v1 {
        tonic::include_proto!("covenant.ledger.v1");
    }
}

/// The types that logs store.
pub mod log {
    /// The package `covenant.log.v1`: payloads of log records.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::too_many_lines,
        reason = "generated: modules of oneofs carry no docs"
    )]
    pub mod v1 {
        tonic::include_proto!("covenant.log.v1");
    }
}

/// Says what to do about a peer that lacks a call of the last release, or makes one that the last release has replaced.
pub const TOO_OLD: &str = "is older than 0.1.6; upgrade the whole site to 0.1.6 first";
