//! Keeps what the coordinator knows about the applications' databases: their agents, lock waits and keys, and the
//! scans of XA resources.
//!
//! Nothing here is stored: it is learnt again after a restart. The rules are in `covenant-agent` and `covenant-losses`.

mod agents;
mod attempts;
mod cold_start;
pub(crate) mod failures;
mod holds;
mod keys;
mod lock_waits;
mod lookups;
mod resources;
mod roster;
pub(crate) mod wait_graph;

use std::collections::BTreeMap;

use covenant_agent::Abandoned;
use covenant_losses::LossMachine;
use covenant_rules::Name;

use agents::Agents;
pub(crate) use agents::{
    Database, DatabaseBranch, MAX_REPORTED_BRANCHES, Outage, Report, State, Stream, is_prepared, millis, word,
};
pub(crate) use cold_start::ColdStart;
pub(crate) use holds::Stamper;
pub(crate) use lookups::Lookup;
use lookups::Lookups;
pub(crate) use resources::{ListedBranch, Resource, ScanResourceResponse, heuristic_of};
pub(crate) use roster::{Roster, not_whole};
use wait_graph::Waits;

#[derive(Default)]
pub(crate) struct Databases {
    pub(crate) agents: Agents,
    pub(crate) abandoned: Abandoned,
    pub(crate) attempts: attempts::Attempts,
    pub(crate) losses: LossMachine,
    pub(crate) holds: holds::Holds,
    pub(crate) keys: keys::Keys,
    pub(crate) lookups: Lookups,
    pub(crate) resources: BTreeMap<Name, Resource>,
    pub(crate) waits: Waits,
}
