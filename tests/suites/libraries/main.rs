//! One suite for the libraries of all four languages. It needs Go and a JVM, so `tests/scripts/languages` runs it.
//!
//! Each library has a small test service, which runs the steps of a request in a transaction. [`script`] describes the
//! requests, and [`service`] how a service is started. A library for another language needs only such a service.

mod contract;
mod downloads;
mod http;
mod own_tests;
mod recovery;
mod rust_service;
mod scenarios;
mod script;
mod service;
mod shop;
mod together;
mod traps;
mod trees;
mod unhurried;
mod wire;
