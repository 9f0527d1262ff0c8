//! Transactions over an application's own SQL, in several databases and services.
//!
//! The application runs its statements on connections of its own pools. A commit prepares each database's transaction (a
//! *branch*) and makes one call to the coordinator, whose agents finish the branches. The application keeps no log and
//! needs no recovery. A transaction that uses only one database commits there, without the coordinator.
//! `docs/reference/sql-branches.md` specifies what is sent.
//!
//! ```ignore
//! let covenant = Covenant::builder(Client::new("http://127.0.0.1:7400")?)
//!     .postgres("orders", orders_pool)
//!     .mysql("stock", stock_pool)
//!     .keys_in("orders")
//!     .build()?;
//!
//! let tx = covenant.begin();
//! tx.postgres("orders").await?.execute("INSERT INTO orders (item) VALUES ($1)", &[&"book"]).await?;
//! tx.mysql("stock").await?.exec_drop("UPDATE stock SET n = n - 1 WHERE item = ?", ("book",)).await?;
//! tx.commit().await?;
//! ```
//!
//! | to do this | use |
//! |---|---|
//! | take effect once per business key, and run again after a conflict | [`Covenant::run`] |
//! | begin and commit yourself | [`Covenant::begin`], [`Covenant::begin_with_key`], [`Transaction::commit`] |
//! | add a ledger's operation or an event | [`Transaction::operation`], [`Transaction::emit`] |
//! | let a part fail alone | [`Transaction::nested`] |
//! | call another service over HTTP or gRPC | [`Transaction::caller`] or [`ClientLayer`] |
//! | be such a service | [`Covenant::server_layer`] |
//! | do the same over another transport | [`Transaction::call`] and [`Covenant::join`] |
//! | test an application without a coordinator | `test_mode!` of the feature `testing` |
//!
//! Every future here may be dropped at any time. A connection whose state is not known is then closed, and never returned
//! to its pool. Everything needs a Tokio runtime.

#![cfg_attr(
    not(all(feature = "mysql", feature = "postgres")),
    allow(unused, reason = "each kind of database uses only a part of the shared code")
)]

mod covenant;
mod error;
mod http;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
mod protocol;
mod reach;
mod run;
mod session;
mod settings;
#[cfg_attr(
    not(feature = "testing"),
    allow(dead_code, unreachable_pub, reason = "nothing can turn it on")
)]
mod testing;
mod text;
mod transaction;

pub use covenant::{Builder, Covenant};
pub use covenant_client::{Client, Event, TraceContext};
pub use error::{Effect, Error};
pub use http::client::{CallBody, Caller, ClientLayer};
pub use http::server::{ServerLayer, ServerService};
#[cfg(feature = "mysql")]
pub use mysql::MySql;
#[cfg(feature = "postgres")]
pub use postgres::{Postgres, Sql};
pub use protocol::headers::{CONTEXT_HEADER, RECEIPT_HEADER};
pub use protocol::tree::MAX_NAME_BYTES;
pub use protocol::wire::MAX_RECEIPT_CHARS;
pub use reach::outside;
pub use run::{MAX_DEADLOCK_REPEATS, MAX_KEY_BYTES};
pub use settings::{
    DEFAULT_COMMIT_TIMEOUT, DEFAULT_LOCK_TIMEOUT, DEFAULT_RUNS, DEFAULT_TIMEOUT, MAX_TIMEOUT,
};
#[cfg(feature = "testing")]
pub use testing::TestMode;
pub use transaction::{Call, Committed, Joined, MAX_DEPTH, Nested, Transaction};
