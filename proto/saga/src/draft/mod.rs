//! Turns what a person wrote into the steps of a saga, or into one transaction.
//!
//! The command reads YAML and names lines, and the HTTP API reads JSON and publishes a schema. So each has its own
//! reader, which only checks single values and fills in these types. Everything that decides the meaning and the bytes
//! is here, so that a start over HTTP and one with the command are repeats of each other. The readers name every field
//! of these types, so a new key does not compile until both have it.

mod inputs;
mod layout;
mod ledger;
mod outcomes;
mod step;
mod work;

pub use inputs::{Declaration, Input, InputType, Scope, Shape};
pub use layout::{compact, compact_definition};
pub use ledger::{Account, Release, Reserve, Shorthands, Transfer, Version};
pub use outcomes::Outcomes;
pub use step::{Undo, step_kind};
pub use work::{Branch, Event, Http, Payload, Work, each};
