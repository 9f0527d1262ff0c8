//! Defines the ledger's errors. A NO vote is not an error but a [`crate::Refusal`].

use covenant_rules::{Lsn, Name, TransactionId, Xid};

use crate::account::AccountName;
use crate::books::{CloseRefusal, OpenRefusal};

/// Why a ledger could not be opened, changed or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The journal failed.
    #[error(transparent)]
    Journal(#[from] covenant_journal::Error),
    /// A record contradicts the ones before it, or is so corrupt that its effect is unknown.
    #[error(
        "the ledger's record {} cannot be applied: {why}; keep the directory, copy it, and restore from a backup",
        place(*lsn)
    )]
    Record {
        /// Its LSN; `None` in the checkpoint.
        lsn: Option<Lsn>,
        /// What is wrong with it.
        why: String,
    },
    /// A prepared branch holds something, and its operation is corrupt.
    #[error(
        "the PREPARED record of {xid} (transaction {transaction_id}) is corrupt and the branch has not ended, so the \
         accounts that it holds are unknown; keep the directory, copy it, and restore from a backup"
    )]
    Unreadable {
        /// The attempt.
        xid: Xid,
        /// The id that the caller gave the transaction.
        transaction_id: TransactionId,
    },
    /// The log has records but no LINEAGE.
    #[error("the ledger's log has no LINEAGE record; keep the directory, copy it, and restore from a backup")]
    NoLineage,
    /// The directory belongs to a ledger with another name.
    #[error(
        "this data directory belongs to the ledger {found}, not to {asked}; start it as {found}, or use another directory"
    )]
    OtherName {
        /// The name that it was first opened with.
        found: Name,
        /// The name asked for.
        asked: Name,
    },
    /// An entry of the archive does not decode.
    #[error(
        "entry {index} cannot be decoded ({why}); keep the directory, copy it, and restore from a backup"
    )]
    Entry {
        /// Its number.
        index: u64,
        /// What is wrong with it.
        why: String,
    },
    /// The operating system gave no random bytes.
    #[error("cannot get random bytes for the ledger's identity ({0}); start it again")]
    Random(getrandom::Error),
    /// The thread that opens the journal ended without a result.
    #[error("opening the ledger's journal ended without a result; start it again")]
    OpenEnded,
    /// The thread of a read ended without a result.
    #[error("a read of the ledger ended without a result")]
    ReadEnded(#[source] tokio::task::JoinError),
    /// An account was not opened.
    #[error(transparent)]
    Open(#[from] OpenRefusal),
    /// An account was not closed.
    #[error(transparent)]
    Close(#[from] CloseRefusal),
    /// Too many bytes are waiting to be forced.
    #[error(
        "{waiting} bytes are waiting to be written to disk; the bound MAX_BACKLOG_BYTES is {bound}; try again later"
    )]
    Backlogged {
        /// The bytes waiting.
        waiting: usize,
        /// The bound, in bytes.
        bound: usize,
    },
    /// A call to the ledger's database failed.
    #[error("a call to the ledger's database failed; try again")]
    Database(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The account to show does not exist.
    #[error("this ledger has no account {0:?}; list the accounts to see which there are")]
    NoAccount(AccountName),
    /// A page cursor does not point to an entry of this account.
    #[error("entry {index} does not belong to the account {account}; begin with the first page")]
    NoSuchPlace {
        /// The account whose entries are listed.
        account: AccountName,
        /// The number of the entry.
        index: u64,
    },
    /// A page cursor for the list of effects is invalid.
    #[error("the page token does not belong to this ledger's list of effects; begin with the first page")]
    NoSuchPage,
    /// A call about a branch that the log does not know.
    #[error("the branch {0} is unknown here; nothing changed")]
    UnknownBranch(Xid),
    /// A call that the branch's state does not allow (P21).
    #[error("the branch {xid} is {state} here, so it cannot {call}; nothing changed")]
    WrongState {
        /// The attempt.
        xid: Xid,
        /// The branch's state.
        state: &'static str,
        /// What was asked.
        call: &'static str,
    },
    /// A branch committed by hand would be a second effect of its transaction (P14).
    #[error(
        "the transaction {transaction_id} took effect here as attempt {effect}, so {xid} cannot be committed manually"
    )]
    SecondEffect {
        /// The branch.
        xid: Xid,
        /// The id that the caller gave the transaction.
        transaction_id: TransactionId,
        /// The attempt that took effect.
        effect: Xid,
    },
}

impl Error {
    /// Whether stored records are corrupt or missing.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Journal(error) => error.is_damage(),
            Self::Record { .. } | Self::Unreadable { .. } | Self::NoLineage | Self::Entry { .. } => true,
            _ => false,
        }
    }
}

fn place(lsn: Option<Lsn>) -> String {
    lsn.map_or_else(|| "in the checkpoint".to_owned(), |lsn| lsn.to_string())
}
