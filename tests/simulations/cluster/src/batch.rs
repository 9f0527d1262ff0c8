//! Runs a range of seeds on several threads, and reports the totals and violations.

use std::fmt::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::checks::{Violation, invariants};
use crate::sometimes::{ALL, MIXED, Sometimes, TAKE_OVER};
use crate::{Report, TAKE_OVER_SEEDS, run};

/// Seeds between two progress reports.
const STRIDE: u64 = 64;
/// The maximum number of violations that a batch keeps. More would only repeat the same few kinds.
const MAX_VIOLATIONS: usize = 32;

/// How many seeds the tests play from 0 on.
pub const TESTED_SEEDS: u64 = 3_000;
/// How many they play from [`crate::MIXED_SEEDS`] on.
pub const TESTED_MIXED_SEEDS: u64 = 500;

/// The seeds in `seeds.txt`, which the tests play too.
pub fn kept_seeds() -> impl Iterator<Item = u64> {
    let lines = include_str!("../seeds.txt").lines();
    lines.filter_map(|line| line.split('#').next()?.trim().parse().ok())
}

/// The results of a batch of seeds.
#[derive(Default)]
pub struct Batch {
    /// The first seed.
    pub from: u64,
    /// How many seeds ran.
    pub seeds: u64,
    /// The violations, sorted by seed; at most 32.
    pub violations: Vec<Violation>,
    /// The total number of transactions.
    pub transactions: u64,
    /// The total number of faults.
    pub faults: u64,
    /// The total number of simulation steps.
    pub steps: u64,
    /// The smallest number of transactions, and of faults, in any seed without a violation.
    pub fewest: (u64, u64),
    /// How often each coverage condition occurred.
    pub sometimes: Sometimes,
    /// The workers' CPU time, estimated from the elapsed time.
    pub busy: Duration,
}

impl Batch {
    /// Runs `seeds` seeds from `from` on `jobs` threads. Calls `progress` periodically with the number done.
    pub fn run(from: u64, seeds: u64, jobs: u64, progress: &(dyn Fn(u64) + Sync)) -> Self {
        let next = AtomicU64::new(0);
        let sum = Mutex::new(Self {
            from,
            fewest: (u64::MAX, u64::MAX),
            ..Self::default()
        });
        let begun = Instant::now();
        let work = || {
            while let number = next.fetch_add(1, Ordering::Relaxed)
                && number < seeds
            {
                let report = run(from + number);
                let mut sum = sum.lock().expect("adding does not panic");
                sum.add(report);
                if sum.seeds.is_multiple_of(STRIDE) {
                    progress(sum.seeds);
                }
            }
        };
        std::thread::scope(|scope| (0..jobs.max(1)).for_each(|_| drop(scope.spawn(work))));
        let mut batch = sum.into_inner().expect("adding does not panic");
        batch.busy = begun.elapsed().mul_f64(jobs.min(seeds).max(1) as f64);
        batch.violations.sort_by_key(|violation| violation.seed);
        batch
    }

    fn add(&mut self, report: Report) {
        self.seeds += 1;
        self.transactions += report.transactions;
        self.faults += report.faults;
        self.steps += report.steps;
        self.sometimes.add(&report.sometimes);
        match report.violation {
            Some(violation) if self.violations.len() < MAX_VIOLATIONS => self.violations.push(violation),
            Some(_) => {}
            None => {
                self.fewest.0 = self.fewest.0.min(report.transactions);
                self.fewest.1 = self.fewest.1.min(report.faults);
            }
        }
    }

    /// Seeds per minute of one worker.
    pub fn per_minute(&self) -> f64 {
        self.seeds as f64 * 60.0 / self.busy.as_secs_f64().max(f64::EPSILON)
    }

    fn expected(&self) -> &'static [&'static str] {
        if crate::scenario::is_mixed(self.from) {
            &MIXED
        } else if self.from < TAKE_OVER_SEEDS {
            &ALL
        } else {
            &TAKE_OVER
        }
    }

    /// The coverage conditions that never occurred.
    pub fn never(&self) -> Vec<&'static str> {
        let seen = |what: &&&str| self.sometimes.counts.get(**what).copied().unwrap_or(0) > 0;
        self.expected()
            .iter()
            .filter(|what| !seen(what))
            .copied()
            .collect()
    }

    /// The report as text. The last line is the verdict.
    pub fn table(&self) -> String {
        let mut text = String::new();
        let mut line = |name: &str, value: String| {
            // Writing to a string does not fail.
            let _ = writeln!(text, "{name:<58} {value:>14}");
        };
        line("seeds", format!("{} from {}", self.seeds, self.from));
        line("transactions", self.transactions.to_string());
        line("faults", self.faults.to_string());
        line("happenings", self.steps.to_string());
        line(
            "fewest transactions and faults of a seed",
            format!("{} and {}", self.fewest.0, self.fewest.1),
        );
        line("seeds per minute and core", format!("{:.0}", self.per_minute()));
        line("invariants checked", invariants().join(" "));
        for what in self.expected() {
            let count = self.sometimes.counts.get(what).copied().unwrap_or(0);
            line(&format!("sometimes: {what}"), count.to_string());
        }
        for violation in &self.violations {
            let _ = writeln!(text, "{}", sentence(violation));
        }
        let verdict = if self.violations.is_empty() {
            "every invariant held"
        } else {
            "VIOLATED"
        };
        let _ = writeln!(text, "{verdict}");
        text
    }

    /// The report as JSON.
    ///
    /// # Errors
    /// Serialisation failed, which these values cannot cause.
    pub fn json(&self) -> anyhow::Result<String> {
        let violation = |one: &Violation| {
            json!({
                "invariant": one.invariant, "seed": one.seed, "step": one.step,
                "detail": one.detail, "replay": replay(one.seed),
            })
        };
        let violations: Vec<_> = self.violations.iter().map(violation).collect();
        Ok(serde_json::to_string_pretty(&json!({
            "seeds": self.seeds, "from": self.from, "transactions": self.transactions, "faults": self.faults,
            "steps": self.steps, "fewest_transactions": self.fewest.0, "fewest_faults": self.fewest.1,
            "seeds_per_minute_and_core": self.per_minute().round(), "invariants": invariants(),
            "sometimes": self.sometimes.counts, "violations": violations, "holds": self.violations.is_empty(),
        }))?)
    }
}

/// The command that replays a seed with its trace.
pub fn replay(seed: u64) -> String {
    format!("cargo run --release -p covenant-sim -- --seed {seed} --trace")
}

/// Describes a violation, with the command that replays it.
pub fn sentence(violation: &Violation) -> String {
    let Violation {
        invariant,
        seed,
        step,
        detail,
        also,
    } = violation;
    let also = if also.is_empty() {
        String::new()
    } else {
        format!(" (and {})", also.join(" "))
    };
    format!(
        "{invariant}{also} violated in seed {seed} at step {step}: {detail}\n  replay: {}",
        replay(*seed)
    )
}
