//! The exhaustive model: every interleaving of the *shipped* machines ([`covenant_rules::Coordinator`] and
//! [`covenant_rules::Participant`]) within bounds, by stateright.
//!
//! A state holds both machines as they are, the logs, what is on its way, and what was ever durable, sent or told
//! (`truth.rs`). A step is one event: a frame arrives, one record is forced, a session ends, a process dies and
//! keeps any prefix of what it had not forced, time jumps to a deadline, a caller or an operator acts (`step.rs`).
//! In every state every invariant of PROTOCOL.md section 10 must hold (`invariants.rs`), and what that section
//! wants to be seen sometimes is counted (`sightings.rs`). Faults, calls and jumps are budgets (`bounds.rs`).
//!
//! It shows that no order of these steps breaks a rule, up to the bounds: a few faults, at most three participants,
//! two ids. L1 to L4 are looked at where nothing is left to do but faults, calls and jumps of time.
//!
//! It does not show bytes, disks or the two drivers; S13 (a force that fails ends the process: here it is a crash);
//! quarantine, checkpoints, retention, restored logs and changed lineages, which the unit tests of the machines look
//! at. What is merged into one step, and why nothing is lost by it, stands in `step.rs`. States are told apart by 64
//! bits of hash: that one of a million states is taken for another has a chance of 1 in 30 million.

mod bounds;
mod configurations;
mod explore;
mod invariants;
mod names;
mod server;
mod sightings;
mod site;
mod snapshot;
mod step;
#[cfg(test)]
mod take_over;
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
    /// Threads.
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
