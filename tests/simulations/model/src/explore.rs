//! Hands the model to stateright and collects what it finds.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use stateright::{
    Checker, HasDiscoveries, Model, Property,
    report::{ReportData, ReportDiscovery, Reporter},
};

use crate::bounds::Bounds;
use crate::invariants::INVARIANTS;
use crate::sightings::SIGHTINGS;
use crate::snapshot::Snapshot;
use crate::step::Step;

struct TwoPhaseCommit {
    bounds: Bounds,
    /// Which invariants already broke. They count as holding from then on, so that the first path is kept.
    broken: [AtomicBool; INVARIANTS.len()],
}

impl TwoPhaseCommit {
    fn holds(&self, at: usize, state: &Snapshot) -> bool {
        (INVARIANTS[at].1)(state) || self.broken[at].swap(true, Ordering::Relaxed)
    }
}

/// Properties are function pointers and cannot capture a table index, so each gets its index as a literal.
macro_rules! properties {
    ([$($always:literal)*], [$($sometimes:literal)*]) => {
        vec![
            $(Property::always(INVARIANTS[$always].0, |model: &TwoPhaseCommit, state| model.holds($always, state)),)*
            $(Property::sometimes(SIGHTINGS[$sometimes].1, |_, state| (SIGHTINGS[$sometimes].2)(state)),)*
        ]
    };
}

impl Model for TwoPhaseCommit {
    type State = Snapshot;
    type Action = Step;

    fn init_states(&self) -> Vec<Snapshot> {
        let state = |content: &String| Snapshot::new(content, &self.bounds);
        self.bounds.contents.iter().map(state).collect()
    }

    fn actions(&self, state: &Snapshot, steps: &mut Vec<Step>) {
        state.steps(&self.bounds, steps);
    }

    fn next_state(&self, state: &Snapshot, step: Step) -> Option<Snapshot> {
        state.after(&step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let properties = properties!(
            [0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20],
            [0 1 2 3 4 5 6 7 8 9 10 11 12 13]
        );
        assert_eq!(
            properties.len(),
            INVARIANTS.len() + SIGHTINGS.len(),
            "each has its place"
        );
        properties
    }
}

/// What a run found.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// Distinct states.
    pub(crate) states: usize,
    /// Steps taken.
    pub(crate) steps: usize,
    /// The longest run of steps.
    pub(crate) depth: usize,
    /// Invariants that broke, each with the steps that lead there.
    pub(crate) broken: BTreeMap<&'static str, Vec<String>>,
    /// The names of the sightings that occurred.
    pub(crate) seen: Vec<&'static str>,
}

/// Explores all states within the bounds, or up to the first broken invariant. `shortest` finds the shortest path to
/// it, on one thread and with more memory. Progress goes to stderr.
pub(crate) fn explore(mut bounds: Bounds, threads: usize, shortest: bool) -> Result<Findings> {
    bounds.complete()?;
    let model = TwoPhaseCommit {
        bounds,
        broken: Default::default(),
    };
    let builder = model.checker().finish_when(HasDiscoveries::AnyFailures);
    let mut findings = Findings::default();
    if shortest {
        builder.threads(1).spawn_bfs().report(&mut findings);
    } else {
        builder.threads(threads).spawn_dfs().report(&mut findings);
    }
    Ok(findings)
}

impl Reporter<TwoPhaseCommit> for Findings {
    fn report_checking(&mut self, data: ReportData) {
        (self.states, self.steps, self.depth) = (data.unique_states, data.total_states, data.max_depth);
        eprintln!("{} s: {} states", data.duration.as_secs(), self.states);
    }

    fn report_discoveries(
        &mut self,
        model: &TwoPhaseCommit,
        discoveries: BTreeMap<&'static str, ReportDiscovery<TwoPhaseCommit>>,
    ) {
        for (name, discovery) in discoveries {
            if model.property(name).expectation.discovery_is_failure() {
                let steps = discovery.path.into_actions();
                let steps = steps.iter().map(|step| format!("{step:?}")).collect();
                self.broken.insert(name, steps);
            } else {
                self.seen.push(name);
            }
        }
    }
}
