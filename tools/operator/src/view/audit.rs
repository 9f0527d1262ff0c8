//! Converts audit entries to the form that is shown and exported, and back for verification.

use covenant_client::v1::{AuditEntry, AuditedOrder};
use covenant_kit::table::{Column, column};
use serde::{Deserialize, Serialize};

use crate::view::text;
use covenant_kit::parse;

/// The columns of [`EntryView`].
pub const COLUMNS: &[Column] = &[
    column("NUMBER", "number").right(),
    column("TIME", "time"),
    column("ACTOR", "actor"),
    column("ORDER", "order"),
    column("TRANSACTION", "transaction_id"),
    column("PARTICIPANTS", "participants"),
    column("BEFORE", "before"),
    column("AFTER", "after"),
    column("REASON", "reason"),
    column("AUTHENTICATED-BY", "authenticated_by"),
    column("XID", "xid").wide(),
    column("HASH", "hash").wide(),
];

/// One entry. Its hash is SHA-256 over `previous` and the order as protobuf (`covenant.v1.AuditedOrder`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EntryView {
    /// The entry's number, from 0.
    pub number: u64,
    time: String,
    actor: String,
    order: String,
    /// Null if the order concerns no transaction.
    transaction_id: Option<String>,
    participants: Vec<String>,
    before: String,
    after: String,
    reason: String,
    xid: Option<String>,
    /// How the server authenticated the actor; null if the name was not verified.
    authenticated_by: Option<String>,
    /// The hash of the entry before it.
    pub previous: String,
    /// The hash of this entry.
    pub hash: String,
}

/// Formats bytes as lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl EntryView {
    /// The view of `entry`. `previous` is the hash of the entry before it.
    pub fn of(entry: &AuditEntry, previous: &str) -> Self {
        let order = entry.order.clone().unwrap_or_default();
        Self {
            number: entry.number,
            time: parse::time_text(order.time_unix_ms),
            actor: order.actor,
            order: order.order,
            transaction_id: text(&order.transaction_id),
            participants: order.participants,
            before: order.before,
            after: order.after,
            reason: order.reason,
            xid: text(&order.xid),
            authenticated_by: text(&order.authenticated_by),
            previous: previous.to_owned(),
            hash: hex(&entry.hash),
        }
    }

    /// The order that the hash covers. Fails if `time` is not a valid time.
    pub fn hashed(&self) -> Result<AuditedOrder, String> {
        Ok(AuditedOrder {
            time_unix_ms: parse::stored_time(&self.time)?,
            actor: self.actor.clone(),
            reason: self.reason.clone(),
            order: self.order.clone(),
            transaction_id: self.transaction_id.clone().unwrap_or_default(),
            xid: self.xid.clone().unwrap_or_default(),
            participants: self.participants.clone(),
            before: self.before.clone(),
            after: self.after.clone(),
            authenticated_by: self.authenticated_by.clone().unwrap_or_default(),
        })
    }
}
