//! Every request of the release and every message inside one, with all fields named and typed.

mod common;
mod events;
mod ledger;
mod operators;
mod sagas;
mod sessions;
mod transactions;
