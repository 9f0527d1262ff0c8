//! Numbers the formats of a store. A version refuses a format that is higher than it knows.

/// The format of a directory from its first start on. Formats 1 to 5 lack some kinds of records, and are raised to it.
pub const FORMAT: u32 = 6;
/// The newest format that this version reads. A feature that needs more than [`FORMAT`] raises the directory when it
/// is first used, with [`crate::Journal::use_format`], so that a site can upgrade one process at a time.
pub const NEWEST_FORMAT: u32 = FORMAT;
