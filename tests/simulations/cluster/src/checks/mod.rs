//! Checks each invariant of protocol.md, section 10.
//!
//! A checker sees observations and the ground truth built from them, never a machine's view of itself. At the end of a
//! run it also sees the ledgers and the nodes' remaining state. *Heuristics apart* exempts attempts affected by an
//! operator or a lost disk. The `sometimes` module checks that the interesting cases occurred at all.

mod books;
mod callers;
mod decisions;
mod durability;
mod forgetting;
mod liveness;
mod retention;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use covenant_ledger::simulated::{Shown, SimulatedLedger};
use covenant_rules::coordinator::{Refusal, State, View};
use covenant_rules::{
    AbortReason, Decision, Floor, Heuristic, Lineage, Millis, Name, Outcome, OutcomeKind, Record,
    ToCoordinator, ToParticipant, TransactionId, UnixMillis, Vote, Xid,
};

use crate::cluster::Cluster;
use crate::history::{Branch, BranchTruth, History, names};
use crate::node::{Micros, Node, name_of};
use crate::seen::Seen;

/// An invariant that did not hold.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The invariant's name, such as `S1`.
    pub invariant: &'static str,
    /// The seed of the run.
    pub seed: u64,
    /// The simulation step, counted from the start of the run.
    pub step: u64,
    /// What was seen.
    pub detail: String,
    /// Other invariants that the same observation breaks.
    pub also: Vec<&'static str>,
}

/// One invariant. An error says how it is broken.
pub(crate) trait Check {
    /// Checks one observation, which is already in the history.
    fn see(&mut self, _: &History, _: &Seen<'_>) -> Result<()> {
        Ok(())
    }

    /// Checks the cluster after all faults have ended, when it should be idle.
    fn quiet(&self, _: &Cluster) -> Result<()> {
        Ok(())
    }
}

impl<F: Fn(&Cluster) -> Result<()>> Check for F {
    fn quiet(&self, cluster: &Cluster) -> Result<()> {
        self(cluster)
    }
}

pub(crate) fn all_checks() -> Vec<(&'static str, Box<dyn Check>)> {
    vec![
        ("S1", Box::new(decisions::Agreement::default())),
        ("S2", Box::new(decisions::CommitValidity)),
        ("S3", Box::new(decisions::NonTriviality::default())),
        ("S4", Box::new(decisions::Stability::default())),
        ("S5", Box::new(durability::SendAfterForce)),
        ("S6", Box::new(forgetting::ForgetRule::default())),
        ("S7", Box::new(decisions::Presumption)),
        ("S8", Box::new(books::Immobility::default())),
        ("S9", Box::new(books::NoResurrection)),
        ("S10", Box::new(forgetting::HeuristicAccounting::default())),
        ("S11", Box::new(callers::CallerTruth::default())),
        ("S12", Box::new(durability::Identity::default())),
        ("S13", Box::new(durability::ForceFailure::default())),
        ("S14", Box::new(books::Conservation)),
        ("S15", Box::new(books::OneCommit::default())),
        ("L1", Box::new(liveness::leaves_preparing)),
        ("L2", Box::new(liveness::doubt_ends)),
        ("L3", Box::new(liveness::reaches_end)),
        ("L4", Box::new(liveness::Bounded::default())),
        ("CONVERGENCE", Box::new(liveness::convergence)),
    ]
}

/// The names of all invariants that have a checker.
pub fn invariants() -> Vec<&'static str> {
    all_checks().iter().map(|(name, _)| *name).collect()
}
