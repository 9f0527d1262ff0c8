//! Runs a short form of the simulation and of the model, and shows that they find every planted bug.

use clap::{Parser, ValueEnum};

use crate::Args;
use crate::world::Plant;

fn run(flags: &str) -> Result<usize, String> {
    let args = Args::parse_from(format!("agent-sim {flags}").split(' '));
    Ok(args.run()?.values().copied().max().unwrap_or_default())
}

#[test]
fn random_runs_keep_every_promise_and_meet_every_situation() {
    assert_eq!(run("--seeds 5000"), Ok(5_000));
}

/// If the count changes, find out why before you change it here.
#[test]
fn every_interleaving_with_one_fault_keeps_every_promise() {
    assert_eq!(run("--model"), Ok(204_740));
}

#[test]
fn every_planted_bug_is_found() {
    for plant in Plant::value_variants() {
        let name = plant.to_possible_value().unwrap();
        // This one needs a restart at one exact moment, which few seeds hit.
        let search = if *plant == Plant::TrustAbort {
            "--model"
        } else {
            "--seeds 20000"
        };
        let found = run(&format!("{search} --plant {}", name.get_name()));
        assert!(
            found.as_ref().is_err_and(|report| report.contains("repeat:")),
            "{plant:?}: {found:?}"
        );
    }
}
