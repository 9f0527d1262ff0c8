//! Runs the real machines of the agent and the coordinator in a simulated world with faults, and checks protocol.md, sections 15, 17 and 18.
//!
//! A database is only its list of prepared branches and its proofs here. SQL, locks, sessions of a database, operators'
//! commands other than retiring and settling, quarantined records, lasting failures, limits and lists of several branches are not simulated.
//! Odd seeds also have accidents: databases and the coordinator's log go back to earlier states, between any two steps of a
//! join, a sweep or a settlement. In half of those, libraries attest their branches, and in a few the log goes back together with a database. Every third seed has an XA resource too, and two of five have a reader of snapshots.
#![allow(clippy::print_stdout, reason = "the report is this program's output")]

mod accidents;
mod attestations;
mod broker;
mod calls;
mod database;
mod driver;
mod ending;
mod excuses;
mod gone_back;
mod joining;
mod moves;
mod operator;
mod reader;
mod search;
mod server;
mod session;
mod sources;
#[cfg(test)]
mod tests;
mod world;

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use world::{Budget, Checked, Plant, Setup};

/// The search mostly copies and drops states.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// From so many seeds on, each of the situations must have happened: otherwise the checks prove little.
const ENOUGH_SEEDS: u64 = 5_000;
const SITUATIONS: [&str; 37] = [
    "a resource's branch is left to an operator",
    "a resource's mismatch is recorded",
    "a scan commits",
    "a scan rolls back",
    "abandoned id fenced",
    "aborted",
    "attestation accepted after an accident",
    "attestation accepted",
    "attestation doubted",
    "commit waited for a hold",
    "committed again",
    "committed",
    "doubt listed",
    "finished while refused",
    "foreign branch shown",
    "key unconfirmed after an early answer",
    "leftover released",
    "log closed",
    "log that has gone back renewed",
    "log that was put back found",
    "loss listed",
    "loss reported",
    "loss settled",
    "lost key refused",
    "mismatch found",
    "old copy refused",
    "proof deleted",
    "replaced log listed",
    "retired during a join",
    "second claim aborted",
    "session ended by its checks",
    "settlement waits",
    "snapshot refused for a prepared branch",
    "snapshot with a commit",
    "time range listed",
    "two replicas finish one branch",
    "undecided branch shown",
];

/// Simulates transactions over databases, with crashes, restores and slow requests. Exits with 1 if a promise is broken.
#[derive(Parser)]
struct Args {
    /// How many random runs
    #[arg(long, default_value_t = ENOUGH_SEEDS, value_parser = clap::value_parser!(u64).range(1..1 << 32))]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u32,
    /// Try every order of events for one transaction
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    model: bool,
    /// The most faults in one run of the model
    #[arg(long, default_value_t = 1, requires = "model")]
    faults: u8,
    /// How many databases the model has
    #[arg(long, default_value_t = 1, requires = "model", value_parser = clap::value_parser!(u8).range(1..=2))]
    databases: u8,
    /// Give the model an XA resource
    #[arg(long, requires = "model")]
    broker: bool,
    /// Plant a bug, to see it found
    #[arg(long)]
    plant: Option<Plant>,
    /// The format of the report
    #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
    output: String,
}

impl Args {
    /// Turns a broken promise into a report with the moves and the way to repeat them.
    fn report<T>(
        &self,
        flags: &str,
        run: impl FnOnce(&mut Vec<moves::Move>) -> Checked<T>,
    ) -> Result<T, String> {
        let mut path = Vec::new();
        run(&mut path).map_err(|why| {
            let plant = self.plant.and_then(|plant| plant.to_possible_value());
            let plant = plant.map_or(String::new(), |plant| format!(" --plant {}", plant.get_name()));
            format!(
                "{why}\nmoves: {path:?}\nrepeat: cargo run --release -p covenant-agent-sim -- {flags}{plant}"
            )
        })
    }

    /// Counts the states of the model, or the runs that met each situation.
    fn run(&self) -> Result<BTreeMap<&'static str, usize>, String> {
        if self.model {
            let setup = Setup {
                transactions: 1,
                databases: self.databases.into(),
                has_neighbour: false,
                has_accidents: false,
                settles: false,
                shares_a_server: false,
                attests: false,
                has_broker: self.broker,
                plant: self.plant,
            };
            let budget = Budget {
                faults: self.faults,
                waits: 1,
                sweeps: 1,
            };
            let flags = format!("--model --faults {} --databases {}", self.faults, self.databases)
                + if self.broker { " --broker" } else { "" };
            let states = self.report(&flags, |path| search::explore(setup, budget, path))?;
            return Ok([("states", states)].into());
        }
        let mut counts = BTreeMap::new();
        for (done, seed) in (1..=self.seeds).zip(u64::from(self.from)..) {
            let flags = format!("--from {seed} --seeds 1");
            let seen = self.report(&flags, |path| search::simulate(seed, self.plant, path))?;
            for what in seen.into_iter().chain(["runs"]) {
                *counts.entry(what).or_default() += 1;
            }
            if done % 10_000 == 0 {
                eprintln!("{done} of {} seeds", self.seeds);
            }
        }
        match SITUATIONS.iter().find(|what| !counts.contains_key(*what)) {
            Some(what) if self.seeds >= ENOUGH_SEEDS => Err(format!("no run met the situation {what:?}")),
            _ => Ok(counts),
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
            counts
                .iter()
                .for_each(|(what, count)| println!("{count:>9}  {what}"));
            println!("every check passed");
        }
        (Err(why), false) => println!("failed: {why}"),
    }
    u8::from(result.is_err()).into()
}
