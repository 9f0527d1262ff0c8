//! Runs the regression seeds and a fresh batch, and checks determinism and coverage.
//!
//! The crate's documentation says what seeds cannot cover. A failing seed is printed with the command that replays it;
//! add its number to `seeds.txt` with a note on what it found.

use covenant_sim::batch::{Batch, TESTED_MIXED_SEEDS, TESTED_SEEDS, kept_seeds, replay, sentence};
use covenant_sim::{MIXED_SEEDS, Planted, TAKE_OVER_SEEDS, Violation, run, run_planted, run_traced};

/// Threads of a batch.
const JOBS: u64 = 2;
/// The minimum number of transactions and of faults per seed.
const FEWEST: (u64, u64) = (10, 5);

fn all(violations: &[Violation]) -> String {
    violations.iter().map(sentence).collect::<Vec<_>>().join("\n")
}

#[test]
fn seeds_that_found_something_stay_clean() {
    let violations: Vec<Violation> = kept_seeds().filter_map(|seed| run(seed).violation).collect();
    assert!(violations.is_empty(), "{}", all(&violations));
}

#[test]
fn a_fresh_batch_breaks_no_invariant_and_sees_everything_that_must_happen_sometimes() {
    let batch = Batch::run(0, TESTED_SEEDS, JOBS, &|_| ());
    assert!(batch.violations.is_empty(), "{}", all(&batch.violations));
    assert_eq!(
        batch.never(),
        Vec::<&str>::new(),
        "never seen: the batch proves nothing of it"
    );
    let (transactions, faults) = batch.fewest;
    assert!(transactions >= FEWEST.0, "a seed had {transactions} transactions");
    assert!(faults >= FEWEST.1, "a seed had {faults} faults");
}

#[test]
fn take_overs_break_no_invariant() {
    let batch = Batch::run(TAKE_OVER_SEEDS, 1_000, JOBS, &|_| ());
    assert!(batch.violations.is_empty(), "{}", all(&batch.violations));
    assert_eq!(batch.never(), Vec::<&str>::new());
}

#[test]
fn both_presumptions_in_one_log_break_no_invariant_with_or_without_take_overs() {
    for (from, seeds) in [
        (MIXED_SEEDS, TESTED_MIXED_SEEDS),
        (TAKE_OVER_SEEDS + MIXED_SEEDS, 300),
    ] {
        let batch = Batch::run(from, seeds, JOBS, &|_| ());
        assert!(batch.violations.is_empty(), "{}", all(&batch.violations));
        assert_eq!(batch.never(), Vec::<&str>::new());
    }
}

#[test]
fn the_checkers_find_each_fault_planted_in_take_overs() {
    for (planted, invariant) in [
        (Planted::WriteWithoutComparing, "S4"),
        (Planted::TakeWhileBehind, "S11"),
        (Planted::AnswerBeforeRead, "S11"),
    ] {
        let mut found = (0..1_000).filter_map(|at| run_planted(TAKE_OVER_SEEDS + at, planted).violation);
        let found = found.find(|one| one.invariant == invariant);
        eprintln!("{planted:?}: {found:?}");
        assert!(found.is_some(), "{planted:?} is not found");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in (0..50).chain(TAKE_OVER_SEEDS..TAKE_OVER_SEEDS + 10) {
        let once = run_traced(seed).trace;
        assert!(once.len() > 100, "seed {seed} has {} lines", once.len());
        assert!(once == run_traced(seed).trace, "differs: {}", replay(seed));
    }
}

#[test]
fn a_run_that_would_check_nothing_is_a_usage_error() {
    let refuses = |seeds| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_covenant-sim"));
        command.args(["--seeds", seeds]).output().unwrap().status.code() == Some(2)
    };
    assert!(refuses("0") && !refuses("1"));
}
