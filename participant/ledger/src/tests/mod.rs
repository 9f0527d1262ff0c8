//! Tests of the ledger. Real power cuts and a real coordinator are covered by other crates' tests.

mod books;
mod bounds;
mod conformance;
mod crashes;
mod identity;
mod quarantine;
mod records;
mod service;
mod simulated;
mod store;
mod support;
