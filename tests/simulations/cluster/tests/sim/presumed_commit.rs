//! Kills each node at every crash point and after every single step, while a transaction under each presumption runs.

use covenant_fault::CrashPoint;
use covenant_rules::{Limits, Presumption};
use covenant_sim::{Ask, Cluster, Death, Does, Node, Setup};

const NODES: [Node; 3] = [Node::Coordinator, Node::Participant(0), Node::Participant(1)];

/// The branches of the transaction under presumed commit: it commits, aborts, or has a read-only branch.
const MIXES: [[Does; 2]; 3] = [
    [Does::Moves(0, -5), Does::Moves(0, 5)],
    [Does::Moves(0, -5_000), Does::Moves(0, 5_000)],
    [Does::Looks(0, 1), Does::Shifts(0, 1, 5)],
];

/// Longer than the deadline and the retention, so that a participant that comes back finds no outcome.
const LATE_MS: u64 = 9_000;

/// A cluster to which both transactions have just been sent.
fn begun(mix: [Does; 2]) -> Cluster {
    let limits = Limits {
        retention_ms: 1_000,
        retention_check_ms: 1_000,
        ..Limits::DEFAULT
    };
    let mut cluster = Cluster::new(Setup {
        limits,
        ..Setup::default()
    });
    cluster.run_for(100);
    let mut presumed = cluster.transaction("C", &[(0, mix[0]), (1, mix[1])]);
    presumed.presumption = Presumption::Commit;
    let ordinary = cluster.transaction("A", &[(0, Does::Moves(1, -7)), (1, Does::Moves(1, 7))]);
    cluster.ask(Ask::Execute(presumed.execute()));
    cluster.ask(Ask::Execute(ordinary.execute()));
    cluster
}

/// Lets `kill` end a node in every way. Returns in how many runs it did.
fn deaths(what: &str, kill: impl Fn(&mut Cluster, Node, Death) -> bool) -> usize {
    let mut died = 0;
    for (mix, node) in MIXES.into_iter().flat_map(|mix| NODES.map(|node| (mix, node))) {
        for (death, down_ms) in [(Death::Process, 0), (Death::Power, 0), (Death::Power, LATE_MS)] {
            let mut cluster = begun(mix);
            if !kill(&mut cluster, node, death) {
                break;
            }
            died += 1;
            cluster.run_for(down_ms);
            cluster.restart(node);
            let is_clean = cluster.settle();
            assert!(
                is_clean,
                "{what}, {mix:?}, {node}, {death:?}, {down_ms}: {:?}",
                cluster.violation()
            );
        }
    }
    died
}

#[test]
fn a_death_after_any_step_keeps_every_invariant() {
    let mut steps = 0;
    let kill = |steps: usize| {
        move |cluster: &mut Cluster, node, death| {
            (0..steps).for_each(|_| assert!(cluster.step()));
            let is_under_way = cluster.unrest().is_some();
            cluster.kill(node, death);
            is_under_way
        }
    };
    while deaths(&format!("step {steps}"), kill(steps)) > 0 {
        steps += 1;
    }
    assert!(steps > 30, "the transactions ended after {steps} steps");
}

#[test]
fn a_death_at_any_point_within_a_step_keeps_every_invariant() {
    let reached = CrashPoint::ALL.iter().filter(|point| {
        let kill = |cluster: &mut Cluster, node, death| {
            cluster.crash_at(node, **point, death);
            cluster.run_until_crashed(3_000)
        };
        deaths(point.name(), kill) > 0
    });
    // The other ten are points of starts, checkpoints and heuristics. The seeds reach those.
    assert_eq!(reached.count(), CrashPoint::ALL.len() - 10);
}
