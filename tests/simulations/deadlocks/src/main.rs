//! Runs the real wait-for graph against simulated databases, and compares it with their true waits (protocol.md, section 16).
//!
//! Transactions take shared and exclusive locks in several databases, make calls in parallel, give locks back by aborting a
//! child, and are sometimes killed. Other programs lock rows too. Reports and cancels are late, streams break, and the
//! coordinator restarts. There is no lock timeout, so only the graph can end a deadlock.
//!
//! SQL, the SDK's reporting loop, decided transactions and calls that their caller has abandoned are not simulated.
#![allow(clippy::print_stdout, reason = "the report is this program's output")]

mod locks;
mod world;

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

/// From so many seeds on, the rate of needless victims is checked, and each of the situations must have happened.
const ENOUGH_SEEDS: u64 = 200;
const SITUATIONS: [&str; 6] = [
    "cycle of 1",
    "cycle of 2",
    "cycle of 3",
    "cycle of 5 or more",
    "cycle through another program",
    "cancel that came too late",
];

/// A bug in a reporter or in the code around the graph.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Plant {
    /// A reporter goes on reporting waits that have ended, for up to a second.
    StaleEdge,
    /// Each report replaces the edges of all reporters.
    ReplaceOthers,
    /// A reporter cancels whatever the session is running by then.
    CancelNext,
    /// A new run counts as a new transaction, and so is always the youngest.
    ForgetAge,
}

/// Simulates deadlocks across databases. Exits with 1 if a promise is broken.
#[derive(Parser)]
struct Args {
    /// How many random runs
    #[arg(long, default_value_t = ENOUGH_SEEDS, value_parser = clap::value_parser!(u64).range(1..1 << 32))]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u32,
    /// Plant a bug, to see it found
    #[arg(long)]
    plant: Option<Plant>,
    /// The format of the report
    #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
    output: String,
}

type Counts = BTreeMap<&'static str, u64>;

impl Args {
    fn run(&self) -> Result<Counts, String> {
        let mut counts = Counts::from([("victims without a cycle", 0)]);
        for (done, seed) in (1..=self.seeds).zip(u64::from(self.from)..) {
            world::simulate(seed, self.plant, &mut counts).map_err(|why| {
                let plant = self.plant.and_then(|plant| plant.to_possible_value());
                let plant = plant.map_or(String::new(), |plant| format!(" --plant {}", plant.get_name()));
                format!("{why}\nrepeat: cargo run -p covenant-waits-sim -- --from {seed} --seeds 1{plant}")
            })?;
            if done % 10_000 == 0 {
                eprintln!("{done} of {} seeds", self.seeds);
            }
        }
        if self.seeds < ENOUGH_SEEDS {
            return Ok(counts);
        }
        if let Some(what) = SITUATIONS.iter().find(|what| !counts.contains_key(*what)) {
            return Err(format!("no run met the situation {what:?}"));
        }
        let (needless, all) = (counts["victims without a cycle"], counts["victims"]);
        match needless * 1_000 < all {
            true => Ok(counts),
            false => Err(format!("{needless} of {all} victims were on no cycle")),
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = args.run();
    match (&result, args.output == "json") {
        (Ok(counts), true) => println!("{}", serde_json::json!({"ok": true, "counts": counts})),
        (Err(why), true) => println!("{}", serde_json::json!({"ok": false, "failure": why})),
        (Ok(counts), false) => {
            for (what, count) in counts {
                println!("{count:>9}  {what}");
            }
            println!("every check passed");
        }
        (Err(why), false) => println!("failed: {why}"),
    }
    u8::from(result.is_err()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(flags: &str) -> Result<Counts, String> {
        Args::parse_from(format!("waits-sim {flags}").split_whitespace()).run()
    }

    #[test]
    fn every_cycle_is_broken_within_a_second_and_hardly_a_victim_is_needless() {
        let counts = run("").unwrap();
        assert!(counts["victims"] > 2_000, "{counts:?}");
    }

    #[test]
    fn every_planted_bug_is_found() {
        for (plant, expected) in [
            ("stale-edge", "were on no cycle"),
            ("replace-others", "has lasted"),
            ("cancel-next", "was never chosen"),
            ("forget-age", "is older than"),
        ] {
            let found = run(&format!("--plant {plant}")).unwrap_err();
            assert!(found.contains(expected), "{plant}: {found}");
        }
    }
}
