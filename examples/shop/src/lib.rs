//! A small shop whose orders run as a saga or as a choreography: the library behind `covenant demo --orders`.
//!
//! It needs the THB accounts `ledger-a/alice`, `ledger-b/escrow` and `ledger-b/shop`. README.md compares the two ways.

mod business;
mod choreography;
mod ledger;
mod saga;
mod services;

use std::time::Duration;

pub use business::{CREDIT, PRICE, STOCK};
pub use choreography::Choreography;
pub use saga::order;
pub use services::{Books, Shop};

/// The longest wait for an answer, an event or a database lock.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Why the shop cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An order did not get as far as it should.
    #[error("{0}")]
    Stalled(String),
    /// A call to the coordinator or a ledger failed.
    #[error(transparent)]
    Call(#[from] covenant_client::Error),
    /// An action could not be served or completed.
    #[error(transparent)]
    Action(#[from] covenant_action::Error),
    /// An inbox failed.
    #[error(transparent)]
    Inbox(#[from] covenant_outbox::Error),
    /// A service's database failed.
    #[error("SQLite: {0}")]
    Sqlite(#[from] rusqlite::Error),
}
