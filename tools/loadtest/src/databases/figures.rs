//! Turns the measured turns into rates, ratios and CPU times.

use covenant_kit::object::Object;
use covenant_kit::table::{Column, Table, column};
use serde_json::Value;

use super::sides::Side;
use crate::tally::{Latencies, Tally};

const SIDES: &[Column] = &[
    column("AT A TIME", "concurrency").right(),
    column("SIDE", "side"),
    column("PER SECOND", "per_second").right(),
    column("P50 US", "p50_us").right(),
    column("P99 US", "p99_us").right(),
    column("CPU US/TX: APPLICATION", "application_cpu_us").right(),
    column("COORDINATOR", "coordinator_cpu_us").right(),
    column("POSTGRESQL", "postgres_cpu_us").right(),
    column("ALL", "cpu_us").right(),
    column("MARIADB", "mariadb_cpu_us").right().wide(),
];

const COUNTS: &[Column] = &[
    column("SIDE", "side"),
    column("DATABASE", "database"),
    column("STATEMENTS", "statements").right(),
    column("ROUND TRIPS", "round_trips").right(),
    column("AGENT'S STATEMENTS", "agent_statements").right(),
    column("AGENT'S ROUND TRIPS", "agent_round_trips").right(),
];

const RATIOS: &[Column] = &[
    column("AT A TIME", "concurrency").right(),
    column("COVENANT TO", "to"),
    ratio("RATE", "rate"),
    ratio("LOWEST", "lowest_rate"),
    ratio("HIGHEST", "highest_rate"),
    ratio("P50", "p50"),
    ratio("P99", "p99"),
    column("TARGET", "target"),
    column("MET", "target_met"),
    ratio("DATABASES' CPU", "database_cpu"),
];

const fn ratio(title: &'static str, key: &'static str) -> Column {
    let two_digits = |value: &Value| value.as_f64().map_or(String::new(), |x| format!("{x:.2}"));
    column(title, key).right().format(two_digits)
}

/// What one side did in one round.
pub(super) struct Turn {
    pub(super) tally: Tally,
    /// The CPU time of the application, the coordinator, PostgreSQL and MariaDB.
    pub(super) cpu_us: [u64; 4],
}

impl Turn {
    pub(super) fn rate(&self) -> f64 {
        self.tally.decided() as f64 / self.tally.seconds
    }

    fn database_cpu_us(&self) -> f64 {
        (self.cpu_us[2] + self.cpu_us[3]) as f64 / self.tally.decided() as f64
    }
}

/// All turns at one concurrency.
pub(super) struct Level {
    concurrency: u32,
    /// Indexed by [`Side`], and then by the round.
    turns: [Vec<Turn>; 3],
}

impl Level {
    pub(super) fn new(concurrency: u32) -> Self {
        let turns = Default::default();
        Self { concurrency, turns }
    }

    pub(super) fn add(&mut self, side: Side, turn: Turn) {
        self.turns[side as usize].push(turn);
    }

    /// The figures of all turns of a side together.
    fn side(&self, side: Side) -> Object {
        let (turns, mut latencies) = (&self.turns[side as usize], Latencies::default());
        turns
            .iter()
            .for_each(|turn| latencies.0 += &turn.tally.latencies.0);
        let committed: u64 = turns.iter().map(|turn| turn.tally.decided()).sum();
        let seconds: f64 = turns.iter().map(|turn| turn.tally.seconds).sum();
        let cpu_us =
            [0, 1, 2, 3].map(|at| turns.iter().map(|turn| turn.cpu_us[at]).sum::<u64>() / committed.max(1));
        let rates = Vec::from_iter(turns.iter().map(|turn| turn.rate().round() as u64));
        Object::default()
            .with("concurrency", self.concurrency)
            .with("side", side.name())
            .with("committed", committed)
            .with("per_second", (committed as f64 / seconds).round() as u64)
            .with("per_second_by_round", rates)
            .with("p50_us", latencies.percentiles().p50)
            .with("p99_us", latencies.percentiles().p99)
            .with("application_cpu_us", cpu_us[0])
            .with("coordinator_cpu_us", cpu_us[1])
            .with("postgres_cpu_us", cpu_us[2])
            .with("mariadb_cpu_us", cpu_us[3])
            .with("cpu_us", cpu_us.iter().sum::<u64>())
    }

    /// Covenant's figures divided by those of `other` in the same round, as medians over the rounds.
    fn ratios(&self, other: Side) -> Object {
        let sorted = |figure: fn(&Turn) -> f64| {
            let pairs = (self.turns[Side::Covenant as usize].iter()).zip(&self.turns[other as usize]);
            let mut all = Vec::from_iter(pairs.map(|(own, other)| figure(own) / figure(other)));
            all.sort_by(f64::total_cmp);
            all
        };
        let rates = sorted(Turn::rate);
        let p50 = median(&sorted(|turn| turn.tally.latencies.percentiles().p50 as f64));
        let p99 = median(&sorted(|turn| turn.tally.latencies.percentiles().p99 as f64));
        Object::default()
            .with("concurrency", self.concurrency)
            .with("to", other.name())
            .with("rate", median(&rates))
            .with("lowest_rate", rates.first())
            .with("highest_rate", rates.last())
            .with("p50", p50)
            .with("p99", p99)
            .with("database_cpu", median(&sorted(Turn::database_cpu_us)))
            // Scripts may read these two released fields and their columns, so they stay, without values.
            .with("target", Value::Null)
            .with("target_met", Value::Null)
    }
}

fn median(sorted: &[f64]) -> f64 {
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

/// Adds the figures to `report`, and returns it with its tables.
pub(super) fn report(report: Object, levels: &[Level], has_mariadb: bool) -> (Object, Vec<Table>) {
    let sides = |level: &Level| Side::ALL.map(|side| level.side(side));
    let ratios = |level: &Level| [Side::Bare, Side::OneMessage].map(|other| level.ratios(other));
    let report = report
        .with_list("sides", levels.iter().flat_map(sides))
        .with_list("ratios", levels.iter().flat_map(ratios));
    let tables = vec![
        Table::of(SIDES, report.list("sides"), has_mariadb),
        Table::of(RATIOS, report.list("ratios"), false),
        Table::of(COUNTS, report.list("counts"), false),
    ];
    (report, tables)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_ratio_is_the_median_of_the_rounds_and_not_the_ratio_of_the_sums() {
        let mut level = Level::new(64);
        for round in [[50, 100], [600, 1_000], [9_000, 100], [75, 100]] {
            for (side, committed) in [Side::Covenant, Side::Bare].into_iter().zip(round) {
                let mut tally = Tally::default();
                (tally.outcomes.committed, tally.seconds) = (committed, 1.0);
                let cpu_us = [committed, 0, 2 * committed, 0];
                level.add(side, Turn { tally, cpu_us });
            }
        }
        let (ratios, bare) = (json!(level.ratios(Side::Bare)), json!(level.side(Side::Bare)));
        assert_eq!(ratios["rate"], 0.675);
        assert_eq!(ratios["highest_rate"], 90.0);
        assert_eq!(
            ["target", "target_met"].map(|key| ratios.get(key)),
            [Some(&Value::Null); 2]
        );
        assert_eq!((&bare["per_second"], &bare["cpu_us"]), (&json!(325), &json!(3)));
    }
}
