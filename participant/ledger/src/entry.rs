//! Encodes and decodes entries, the permanent record of each committed branch and each opened account.
//!
//! An entry has one line per account, and the amounts of one currency add up to 0. It is one item of the journal's
//! archive; its number there is its name. Each line names the account's previous entry, so that the entries
//! of an account, newest first, are a chain that starts at `Account::last_entry`.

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
    /// When it was committed, for display; 0 if that is not known any more.
    pub committed_at: UnixMillis,
}

/// An entry as a record has just made it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NewEntry {
    /// As [`Entry::cause`].
    pub(crate) cause: Option<(Xid, TransactionId)>,
    /// The archive item.
    pub(crate) item: Vec<u8>,
}

/// Writes an archive item, a `LedgerEntry`, from what is at hand.
pub(crate) struct ItemWriter(Vec<u8>);

impl ItemWriter {
    /// What most items have room in.
    const ITEM_BYTES: usize = 192;

    pub(crate) fn new(cause: Option<(Xid, &TransactionId)>) -> Self {
        let mut item = Vec::with_capacity(Self::ITEM_BYTES);
        if let Some((xid, transaction_id)) = cause {
            put_bytes(&mut item, 1, transaction_id.as_str().as_bytes());
            put_bytes(&mut item, 2, &xid.to_bytes());
        }
        Self(item)
    }

    /// One [`Line`], in the order of the accounts.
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
        // A name has 64 bytes at most, so a line has 99, and its length one.
        assert!(length < 0x80, "a line of {length} bytes for {account}");
        item[start - 1] = length as u8;
    }

    pub(crate) fn finish(self, prepared_at: UnixMillis, committed_at: UnixMillis) -> Vec<u8> {
        let Self(mut item) = self;
        put_number(&mut item, 4, prepared_at);
        put_number(&mut item, 5, committed_at);
        item
    }
}

impl Entry {
    /// Reads an archive item.
    pub(crate) fn decode(item: &[u8]) -> Result<Self, String> {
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
        Ok(Self {
            cause,
            lines: entry.lines.into_iter().map(line).collect::<Result<_, String>>()?,
            prepared_at: entry.prepared_at_ms,
            committed_at: entry.committed_at_ms,
        })
    }

    /// The transaction id of an archive item, empty for an opening: all that a start needs of a million of them.
    pub(crate) fn decode_transaction_id(item: &[u8]) -> Result<String, String> {
        let head = proto::LedgerEntryHead::decode(item).map_err(|error| error.to_string())?;
        Ok(head.transaction_id)
    }

    /// From PREPARED to COMMITTED, in milliseconds of the wall clock; `None` for an opening and where the end is
    /// not known.
    #[must_use]
    pub fn held_for_ms(&self) -> Option<u64> {
        let known = self.cause.is_some() && self.committed_at != 0;
        // A wall clock may be set back: then it was held for no time that it could tell.
        known.then(|| self.committed_at.saturating_sub(self.prepared_at))
    }

    /// The line of an account.
    #[must_use]
    pub fn line(&self, account: &str) -> Option<&Line> {
        self.lines.iter().find(|line| line.account.as_str() == account)
    }
}
