//! Checks every interleaving of the *shipped* machines ([`covenant_rules::Coordinator`] and
//! [`covenant_rules::Participant`]) within bounds, using stateright.
//!
//! A state holds both machines, the logs, the messages in flight, and what was ever durable, sent or told (`truth.rs`).
//! A step is one event: a frame arrives, one record is forced, a session ends, a process dies and keeps any prefix of
//! its unforced records, time jumps to a deadline, or a caller or an operator acts (`step.rs`). Every invariant of
//! protocol.md section 10 must hold in every state (`invariants.rs`), and that section's `sometimes` cases must occur
//! (`sightings.rs`). Faults, calls and jumps have budgets (`bounds.rs`).
//!
//! The model shows that no order of these steps breaks a rule, within the bounds: a few faults, at most three
//! participants, two ids. L1 to L4 are checked at *quiet* points, where only faults, calls and jumps of time remain.
//!
//! It does not cover bytes, disks, the two drivers or S13 (a failed force is a crash here). Quarantine, checkpoints,
//! retention, restored logs and changed lineages are left to the machines' unit tests. `step.rs` says which events are
//! merged into one step, and why that is safe. States are compared by a 64-bit hash: among a million states, the chance
//! of a collision is 1 in 30 million.

mod bounds;
mod configurations;
mod explore;
mod invariants;
#[cfg(test)]
mod log_database;
mod names;
mod server;
mod sightings;
mod site;
mod snapshot;
mod step;
#[cfg(test)]
mod takeover;
mod truth;

use anyhow::Result;
use clap::Parser;

/// Explores every interleaving of the shipped machines within these bounds; exit code 1 if an invariant breaks.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    bounds: bounds::Bounds,
    /// Explore every configuration of the built-in table instead, and compare the pinned counts.
    #[arg(long, exclusive = true)]
    all: bool,
    /// The number of threads.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: u8,
    /// Search breadth first, on one thread, to find the shortest way to a broken invariant.
    #[arg(long)]
    shortest: bool,
}

#[allow(clippy::print_stdout, reason = "the findings are this command's output")]
fn main() -> Result<()> {
    let args = Args::parse();
    if args.all {
        return configurations::check(usize::MAX).map(drop);
    }
    let found = explore::explore(args.bounds, args.threads.into(), args.shortest)?;
    let (states, steps, depth) = (found.states, found.steps, found.depth);
    println!("states {states} steps {steps} depth {depth}");
    for name in &found.seen {
        println!("seen: {name}");
    }
    for (name, steps) in &found.broken {
        println!("BROKEN: {name}\n    {}", steps.join("\n    "));
    }
    anyhow::ensure!(found.broken.is_empty(), "{} invariants broke", found.broken.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_threads_would_explore_nothing_and_is_a_usage_error() {
        let refused = Args::try_parse_from(["covenant-model", "--threads", "0"]).err();
        assert_eq!(refused.map(|refused| refused.exit_code()), Some(2));
    }
}
