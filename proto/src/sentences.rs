//! Reads a kind from a message that has only a sentence for it.
//!
//! Released messages can get no new fields, and a tool may be newer or older than the server that it talks to. So the
//! words in this file are part of the protocol. Their writers take them from here, and nothing else looks for them.

use crate::v1::Need;

/// Begins the problem of an XA resource that its application cannot scan.
pub const SCAN_FAILED: &str = "a replica cannot list its branches";

/// Begins the problem of a database that has lost the agent's tables.
pub const TABLES_MISSING: &str = "the database lacks the agent's tables";

/// Begins the problem of a database into which a dump was loaded.
pub const TABLES_REPLACED: &str = "the agent's tables were replaced";

/// The command that a NOT_OWNER names while the log waits for an operator.
pub const ACCEPT_LOG: &str = "covenant log accept";

/// Why a database is listed with DATABASE_UNAVAILABLE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Outage {
    /// It is an XA resource, whose scans fail.
    ScanFailed,
    /// Its server is sound, but the database was restored or is another copy.
    OtherCopy,
    /// Its server or its login does not work.
    Server,
}

impl Outage {
    /// The kind of a need with that code.
    #[must_use]
    pub fn of(need: &Need) -> Self {
        // An agent passes on the code with which the coordinator has refused it.
        let signs = [
            "STATE_ROLLED_BACK",
            "LINEAGE_CHANGED",
            "OTHER_SITE",
            TABLES_MISSING,
            TABLES_REPLACED,
        ];
        match &need.detail {
            detail if detail.starts_with(SCAN_FAILED) => Self::ScanFailed,
            detail if signs.iter().any(|sign| detail.contains(sign)) => Self::OtherCopy,
            _ => Self::Server,
        }
    }
}

/// Whether the message of a NOT_OWNER says that no standby will take over until an operator has accepted the log.
#[must_use]
pub fn awaits_acceptance(message: &str) -> bool {
    message.contains(ACCEPT_LOG)
}

/// The whole command that such a message names.
#[must_use]
pub fn acceptance_command(message: &str) -> Option<&str> {
    message.split('`').find(|part| part.starts_with(ACCEPT_LOG))
}

/// Whether the admin command with this name in the audit log is about a saga, so that its id is a saga's.
#[must_use]
pub fn is_about_saga(command: &str) -> bool {
    command.contains("Saga")
}

/// Whether an entry of the audit log, with this command and this former state, has changed this consumer.
#[must_use]
pub fn is_about_consumer(command: &str, before: &str, consumer: &str) -> bool {
    command.ends_with("Consumer") && before.starts_with(&format!("{consumer}: "))
}
