//! Tests of the coordinator's machine, by theme. Most are scripts (`script.rs`) played on a [`Bench`].
//!
//! They cannot show that a driver performs the effects in order, or that a log keeps what it forced. Both machines
//! together are checked by covenant-sim and covenant-model.

/// Makes a test of each row: its name, the bench that it starts from, and its script.
macro_rules! scripts {
    ($($(#[$doc:meta])* $name:ident: $bench:expr, $script:literal)*) => {
        $($(#[$doc])* #[test] fn $name() { $bench.play($script); })*
    };
}

mod admin;
mod bench;
mod bounds;
mod databases;
mod floods;
mod heuristics;
mod holds;
mod idempotency;
mod inquiry;
mod notes;
mod presumed_commit;
mod properties;
mod recovery;
mod render;
mod retention;
mod rows;
mod script;
mod sessions;
mod table;
mod trace;
mod views;

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use bench::*;
use rows::{aborting, committed, committing, deciding, preparing};
use script::parse_xid;

use super::times::MAX_NOTED_RETRIES;
use super::{Effect, Event, Execute, Moment, Order, ParticipantView, Reply, View};
use crate::*;

const NOTHING: [&str; 0] = [];
