//! The demo participant: a double-entry ledger on the journal.
//!
//! An operation is a list of legs (debits and credits in integer minor units) and assertions on this ledger's accounts.
//! Whatever the legs do not balance goes to the currency's clearing account, so balances add up to 0 per currency.
//! Preparing does not lock an account: it holds the debits, the credits and any asserted minimum, so several transfers
//! on one account can be in flight as long as they fit. An operation with only assertions votes READ_ONLY. Refusals are
//! NO votes with stable codes ([`Refusal`]). The README describes reservations and account versions.
//!
//! [`Ledger`] is a `covenant_participant::Resource`. [`LedgerService`] shows and opens accounts over gRPC, for any
//! [`Backend`]. Readers see only what is durable. There is no interest, no currency exchange and no per-account
//! authorization.

mod account;
mod backend;
mod books;
mod branch;
mod claim;
mod crash;
mod durable;
mod effect;
mod entry;
mod error;
mod events;
mod history;
mod limits;
mod live;
mod log;
mod operation;
mod page;
mod payload;
mod read;
mod record;
mod refusal;
mod reservations;
mod resource;
mod service;
pub mod simulated;
mod state;
mod status;
mod step_index;
mod store;
#[cfg(test)]
mod tests;
mod views;
mod vote;
mod wire;

pub use account::{
    Account, AccountName, Currency, MAX_ACCOUNT_NAME_BYTES, NameError, OpenSpec, OpenSpecError,
};
pub use backend::{Backend, EntryPage, Figures};
pub use books::{Books, CloseRefusal, MAX_ACCOUNTS, OpenRefusal, Posted};
pub use branch::PreparedBranch;
pub use covenant_codec::AuditLink;
pub use effect::{Effect, EffectPage, MAX_ATTEMPTS, Operations};
pub use entry::{Entry, Line};
pub use error::Error;
pub use events::posted_events;
pub use operation::{Assertion, Direction, Leg, Movement, Movements, Operation};
pub use read::{Held, Hold, HoldPlace};
pub use record::Quarantined;
pub use refusal::Refusal;
pub use reservations::MAX_RESERVATIONS;
pub use service::LedgerService;
pub use store::{CHECKPOINT_BYTES, CHECKPOINT_RECORDS, Clock, Ledger, Options};
pub use wire::{decode, encode};
