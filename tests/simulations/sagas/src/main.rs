//! Runs the real machine of sagas in a simulated world with faults, and checks protocol.md, section 13.
//!
//! A transaction is just its decision in the log here; `covenant-sim` checks two-phase commit. Damaged records, results
//! and retention are not simulated.
#![allow(clippy::print_stdout, reason = "the report is this program's output")]

mod books;
mod http;
mod loss;
mod moves;
mod plans;
mod search;
#[cfg(test)]
mod tests;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

/// The model's sagas, as `plans::parse` reads them.
const SHAPES: [&str; 10] = [
    "Utt Utt Pt",
    "Uta Uat",
    "Uaa Pa",
    "Uaa Utt+",
    "Pt Ma",
    "Uhh Pt",
    "Uoo Ph",
    "Ng Uhh",
    "Utt Ph",
    "Pg Ma",
];
/// From so many seeds on, each of the situations must have happened: otherwise the checks prove little.
const ENOUGH_SEEDS: u64 = 1_000;
const SITUATIONS: &str = "COMPLETED,COMPENSATED,STUCK,by hand,cancelled,commit recovered,completion before answer,\
    earned retry,late delivery barred,late success undone,log cut,new id,opened again,recovered,restored,retry refused,\
    request repeated,undo held back,refusal asked again,not repeated,resumed with evidence,\
    polled,looked up,paused with a request";

/// Simulates sagas with crashes, repeats and late messages. Exits with 1 if a promise is broken.
#[derive(Parser)]
struct Args {
    /// How many random runs
    #[arg(long, default_value_t = ENOUGH_SEEDS, value_parser = clap::value_parser!(u64).range(1..1 << 32))]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u32,
    /// Try every order of events for a few small sagas
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    model: bool,
    /// The most faults, cancellations and orders in one run of the model
    #[arg(long, default_value_t = 2, requires = "model")]
    faults: u8,
    /// Plant a bug, to see it found
    #[arg(long)]
    plant: Option<world::Plant>,
    /// The format of the report
    #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
    output: String,
}

impl Args {
    /// Turns a broken promise or a panic into a report with the moves and the way to repeat them.
    fn report<T>(
        &self,
        flags: &str,
        run: impl FnOnce(&mut Vec<moves::Move>) -> books::Checked<T>,
    ) -> Result<T, String> {
        let mut path = Vec::new();
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut path)));
        result.unwrap_or(Err("a panic")).map_err(|why| {
            let plant = self.plant.and_then(|plant| plant.to_possible_value());
            let plant = plant.map_or(String::new(), |plant| format!(" --plant {}", plant.get_name()));
            format!(
                "{why}\nmoves: {path:?}\nrepeat: cargo run --release -p covenant-saga-sim -- {flags}{plant}"
            )
        })
    }

    /// Counts the states of each shape, or the runs that met each situation.
    fn run(&self) -> Result<BTreeMap<&'static str, usize>, String> {
        if self.model {
            let flags = format!("--model --faults {}", self.faults);
            let explore = |shape| {
                eprintln!("counting the states of {shape}");
                let states = self.report(&flags, |path| {
                    search::explore(shape, self.faults, self.plant, path)
                });
                Ok((shape, states?))
            };
            return SHAPES.into_iter().map(explore).collect();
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
        match SITUATIONS.split(',').find(|what| !counts.contains_key(what)) {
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
