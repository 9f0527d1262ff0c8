//! What a user of the last release may have written. It is compiled and never run.
//!
//! Every struct literal names all its fields and no `match` has a wildcard, so a new field or variant breaks this crate as
//! it would break that user. It also finds a changed type of a field, an argument or a result, which cargo-semver-checks
//! does not. If it stops compiling, change the library and not this crate: `tests/scripts/check-compatibility` compiles the same
//! source against the release.

#![allow(dead_code, reason = "compiling is the test")]
#![allow(deprecated, reason = "released names must keep compiling")]

mod caller;
mod configuration;
mod participant;
mod renamed;
mod requests;
mod service;
