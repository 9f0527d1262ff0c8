//! Defines the size limits of what is sent and stored.

/// The protocol version that this code speaks (section 8).
pub const PROTOCOL_VERSION: u32 = 1;

/// The longest frame of a session, in encoded bytes: 1 MiB.
pub const MAX_FRAME_BYTES: usize = 1 << 20;

/// Bytes reserved in a frame besides its messages: the low-water mark, the position, and a margin.
pub const FRAME_OVERHEAD_BYTES: usize = 64;

/// The longest operation of one branch, in bytes: 32 KiB.
pub const MAX_OPERATION_BYTES: usize = 32 << 10;

/// The most bytes that the operations of one Execute have together: 1 MiB.
pub const MAX_EXECUTE_BYTES: usize = 1 << 20;

/// The longest code of a reason, in bytes.
pub const MAX_REASON_CODE_BYTES: usize = 64;

/// The longest detail of a reason, in bytes.
pub const MAX_REASON_DETAIL_BYTES: usize = 512;

/// The longest identity of an operator, in bytes.
pub const MAX_OPERATOR_WHO_BYTES: usize = 256;

/// The longest reason that an operator gives, in bytes.
pub const MAX_OPERATOR_WHY_BYTES: usize = 1024;

/// The most protocol versions that one Hello offers.
pub(crate) const MAX_PROTOCOL_VERSIONS: usize = 16;

/// The most coordinator lineages for which one Hello reports a position.
pub(crate) const MAX_SEEN_POSITIONS: usize = 1024;

/// The most branches of one stored outcome.
pub const MAX_BRANCHES: usize = 128;

/// The most former lineages that one log continues.
pub const MAX_FORMER_LINEAGES: usize = 1024;
