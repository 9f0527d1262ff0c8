//! Runs a short form of the simulation and of the model, and shows that they find every planted bug.

use clap::{Parser, ValueEnum};

use crate::Args;
use crate::excuses::Excuse;
use crate::world::Plant;

fn run(flags: &str) -> Result<usize, String> {
    let args = Args::parse_from(format!("agent-sim {flags}").split(' '));
    Ok(args.run()?.values().copied().max().unwrap_or_default())
}

#[test]
fn random_runs_keep_every_promise_and_meet_every_situation() {
    assert_eq!(run("--seeds 5000"), Ok(5_000));
}

/// A seed's history changes with the simulation. The fault of the first two is planted as `EndAtAcknowledged`.
#[test]
fn the_seeds_that_have_failed_pass() {
    for seed in [
        110_121, 279_707, 1_103, 3_245, 10_763, 12_801, 53_809, 70_453, 100_855, 105_101, 132_573, 163_909,
        595_827, 741_969, 37_697, 326_577, 520_305, 556_523, 244_371,
    ] {
        assert_eq!(run(&format!("--from {seed} --seeds 1")), Ok(1));
    }
}

#[test]
fn the_manual_lists_every_case_that_is_excused() {
    let guide = include_str!("../../../../docs/internals/losses.md");
    let (_, list) = guide.split_once("## Losses that may go unnoticed").unwrap();
    for excuse in Excuse::value_variants() {
        assert!(list.contains(&format!("* **{}", excuse.words())), "{excuse:?}");
    }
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
        // Beginning near a seed that finds a rare bug only saves time.
        let from = match plant {
            Plant::KeepSecondClaim | Plant::HoldIgnoresLosses => 2_400,
            Plant::KeepLineage => 2_200,
            Plant::ForgetDoubtedEnd | Plant::TellProgressUnchecked => 8_600,
            Plant::ProofFirst => 3_400,
            Plant::SettleAfterHello | Plant::SettleAfterTakeover => 5_600,
            Plant::TrustAbandon | Plant::NoFence => 6_300,
            Plant::PassLosses | Plant::ScanGuesses => 10_600,
            Plant::FenceAtOnce | Plant::ScanWithoutFence => 13_100,
            Plant::EndAtAcknowledged => 60_500,
            _ => 0,
        };
        let search = match plant {
            // This one needs a restart at one exact moment, which few seeds hit.
            Plant::TrustAbort => "--model".to_owned(),
            _ => format!("--from {from} --seeds 200000"),
        };
        let found = run(&format!("{search} --plant {}", name.get_name()));
        assert!(
            found.as_ref().is_err_and(|report| report.contains("repeat:")),
            "{plant:?}: {found:?}"
        );
    }
}
