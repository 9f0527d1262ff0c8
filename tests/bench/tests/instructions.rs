//! Counts the state machines' instructions with valgrind, which gives the same result on a busy and an idle machine.
//!
//! Each figure is the difference of two runs, which excludes process start-up. The ratios hold on every processor; the
//! pinned count holds only for x86-64.

use anyhow::{Context, Result, ensure};
use covenant_tests::program;

/// Measured instructions for both sides of one committed transaction of two branches (x86-64, test profile).
///
/// A commit that changes the count by more than [`TOLERANCE`] must update this number.
const PINNED: f64 = 32_783.0;

/// The allowed relative deviation from the pinned count: compilers and C libraries differ a little.
const TOLERANCE: f64 = 0.10;

/// How much more a branch may cost among 64 than among 2.
const MAX_BRANCH_GROWTH: f64 = 1.15;

/// How much more a transaction may cost while 2,000 others are in doubt. Attempts are looked up by number, so nothing
/// may scan the others.
const MAX_IN_DOUBT_GROWTH: f64 = 1.15;

/// Counts the instructions of one run.
fn run(transactions: u64, branches: u64, in_doubt: u64) -> Result<f64> {
    let valgrind = program("valgrind --tool=callgrind --callgrind-out-file=/dev/null");
    let flags = format!("--transactions {transactions} --branches {branches} --in-doubt {in_doubt}");
    let steps = valgrind.arg(env!("CARGO_BIN_EXE_machine-steps")).words(flags);
    let said = steps.output()?.stderr;
    let collected = said.lines().find_map(|line| line.split_once("Collected : "));
    let (_, collected) = collected.with_context(|| format!("valgrind counted nothing: {said}"))?;
    Ok(collected.trim().parse()?)
}

/// The instructions per transaction, excluding process start-up.
fn per_transaction(transactions: u64, branches: u64, in_doubt: u64) -> Result<f64> {
    let many = std::thread::spawn(move || run(3 * transactions, branches, in_doubt));
    let few = run(transactions, branches, in_doubt)?;
    Ok((many.join().expect("it does not panic")? - few) / (2 * transactions) as f64)
}

#[test]
fn a_transaction_costs_what_it_did_and_grows_neither_with_branches_nor_with_doubts() -> Result<()> {
    let two = per_transaction(500, 2, 0)?;
    let sixty_four = per_transaction(50, 64, 0)?;
    let in_doubt = per_transaction(500, 2, 2_000)?;
    let of_branches = (sixty_four / 64.0) / (two / 2.0);
    let of_doubts = in_doubt / two;
    println!(
        "{two:.0} instructions with 2 branches; a branch among 64 costs {of_branches:.3} times one among 2; \
         with 2,000 in doubt {of_doubts:.3} times"
    );
    ensure!(
        of_branches <= MAX_BRANCH_GROWTH,
        "a branch among 64 costs {of_branches:.3} times one among 2 ({sixty_four:.0} and {two:.0} instructions); the \
         bound is {MAX_BRANCH_GROWTH}"
    );
    ensure!(
        of_doubts <= MAX_IN_DOUBT_GROWTH,
        "with 2,000 in doubt a transaction costs {of_doubts:.3} times as much ({in_doubt:.0} and {two:.0} \
         instructions); the bound is {MAX_IN_DOUBT_GROWTH}"
    );
    if cfg!(target_arch = "x86_64") {
        ensure!(
            (two / PINNED - 1.0).abs() <= TOLERANCE,
            "a transaction costs {two:.0} instructions; {PINNED:.0} are pinned: find out why, or pin the new count"
        );
    }
    Ok(())
}
