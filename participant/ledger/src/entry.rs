//! Encodes and decodes entries, the permanent record of each committed branch and each opened account.
//!
//! An entry has one line per account, and the amounts add up to 0 per currency. It is one item of the journal's
//! archive, and is identified by its number there. Each line points to the account's previous entry, so an account's
//! entries form a chain, newest first, from `Account::last_entry`.

use covenant_codec::fields::{put_bytes, put_number, put_optional, put_signed};
use covenant_proto::log::v1 as proto;
use covenant_rules::{TransactionId, UnixMillis, Xid};
use prost::Message;

use crate::account::AccountName;

/// One account's part of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    /// The account.
    pub account: AccountName,
    /// What was added, in minor units; negative for a debit.
    pub amount: i64,
    /// The balance after it, in minor units.
    pub balance_after: i64,
    /// The number of the account's previous entry, if it has one.
    pub previous: Option<u64>,
}

/// Everything that one branch or one opening did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The attempt and the caller's id; `None` for an opening.
    pub cause: Option<(Xid, TransactionId)>,
    /// One line per account, sorted by account.
    pub lines: Vec<Line>,
    /// When it was prepared; for an opening, when it was opened. For display.
    pub prepared_at: UnixMillis,
    /// When it was committed, for display; 0 if unknown.
    pub committed_at: UnixMillis,
}

/// The entry that applying a record has just produced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NewEntry {
    /// As [`Entry::cause`].
    pub(crate) cause: Option<(Xid, TransactionId)>,
    /// The archive item.
    pub(crate) item: Vec<u8>,
}

/// Encodes a `LedgerEntry` directly, without building the message first.
pub(crate) struct ItemWriter(Vec<u8>);

impl ItemWriter {
    /// Enough for most items.
    const ITEM_BYTES: usize = 192;

    pub(crate) fn new(cause: Option<(Xid, &TransactionId)>) -> Self {
        let mut item = Vec::with_capacity(Self::ITEM_BYTES);
        if let Some((xid, transaction_id)) = cause {
            put_bytes(&mut item, 1, transaction_id.as_str().as_bytes());
            put_bytes(&mut item, 2, &xid.to_bytes());
        }
        Self(item)
    }

    /// Adds one [`Line`]. Lines must be added in order of account.
    pub(crate) fn line(
        &mut self,
        account: &AccountName,
        amount: i64,
        balance_after: i64,
        previous: Option<u64>,
    ) {
        let Self(item) = self;
        item.extend_from_slice(&[3 << 3 | 2, 0]);
        let start = item.len();
        put_bytes(item, 1, account.as_str().as_bytes());
        put_signed(item, 2, amount);
        put_signed(item, 3, balance_after);
        put_optional(item, 4, previous);
        let length = item.len() - start;
        // A name has at most 64 bytes, so a line has at most 99 and its length fits in one byte.
        assert!(length < 0x80, "a line of {length} bytes for {account}");
        item[start - 1] = length as u8;
    }

    /// `operation` is empty unless it tells more than the lines.
    pub(crate) fn finish(
        self,
        prepared_at: UnixMillis,
        committed_at: UnixMillis,
        operation: &[u8],
    ) -> Vec<u8> {
        let Self(mut item) = self;
        put_number(&mut item, 4, prepared_at);
        put_number(&mut item, 5, committed_at);
        put_bytes(&mut item, 6, operation);
        item
    }
}

impl Entry {
    /// Reads an archive item.
    pub(crate) fn decode(item: &[u8]) -> Result<Self, String> {
        Ok(Self::decode_with_operation(item)?.0)
    }

    /// Also returns the operation, which is empty unless the item has kept it.
    pub(crate) fn decode_with_operation(item: &[u8]) -> Result<(Self, Vec<u8>), String> {
        let entry = proto::LedgerEntry::decode(item).map_err(|error| error.to_string())?;
        let cause = if entry.transaction_id.is_empty() {
            None
        } else {
            let xid: &[u8; 40] = entry.xid[..]
                .try_into()
                .map_err(|_| format!("its xid has {} bytes, not 40", entry.xid.len()))?;
            let transaction_id =
                TransactionId::new(&entry.transaction_id).map_err(|error| error.to_string())?;
            Some((Xid::from_bytes(xid), transaction_id))
        };
        let line = |line: proto::LedgerEntryLine| {
            Ok(Line {
                account: AccountName::any(&line.account).map_err(|error| error.to_string())?,
                amount: line.amount,
                balance_after: line.balance_after,
                previous: line.previous,
            })
        };
        let decoded = Self {
            cause,
            lines: entry.lines.into_iter().map(line).collect::<Result<_, String>>()?,
            prepared_at: entry.prepared_at_ms,
            committed_at: entry.committed_at_ms,
        };
        Ok((decoded, entry.operation))
    }

    /// Decodes only the transaction id (empty for an opening), which is all that start-up needs to build the index.
    pub(crate) fn decode_transaction_id(item: &[u8]) -> Result<String, String> {
        let head = proto::LedgerEntryHead::decode(item).map_err(|error| error.to_string())?;
        Ok(head.transaction_id)
    }

    /// The wall-clock milliseconds from PREPARED to COMMITTED; `None` for an opening or if the commit time is unknown.
    #[must_use]
    pub fn held_for_ms(&self) -> Option<u64> {
        let known = self.cause.is_some() && self.committed_at != 0;
        // The wall clock may have been set back.
        known.then(|| self.committed_at.saturating_sub(self.prepared_at))
    }

    /// The line of an account.
    #[must_use]
    pub fn line(&self, account: &str) -> Option<&Line> {
        self.lines.iter().find(|line| line.account.as_str() == account)
    }
}
