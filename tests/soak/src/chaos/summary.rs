//! Counts what a run of chaos injected and sent, and gives its verdict.

use anyhow::Result;
use serde::Serialize;
use serde_json::{Value, json};

use super::checker::{Check, Verdict};
use super::history::{History, Said};
use super::nodes::Nodes;
use super::orders::Stage;
use super::plan::{Fault, Injected, KEEP_ALIVE_MS, Kind};

pub(super) fn count(counter: &mut Value, counts: bool) {
    *counter = json!(counter.as_u64().unwrap_or_default() + u64::from(counts));
}

pub(super) fn key(variant: impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

/// The faults by kind, and how many of them hit anything. A long cut outlasts the keep-alive of a session.
pub(super) async fn injected(faults: &[Fault], met: &[bool], nodes: &Nodes) -> Result<Value> {
    let mut all = nodes.lines.passed()?;
    for (fault, met) in faults.iter().zip(met) {
        let mut tally = |group: &str, key: String| {
            count(&mut all[group][&key]["injected"], true);
            count(&mut all[group][&key]["met"], *met);
        };
        tally("kinds", key(fault.what.kind()));
        if let Injected::Cut { cut, .. } = fault.what {
            tally("cuts", key(cut));
            if fault.for_ms > KEEP_ALIVE_MS {
                tally("long_cuts", key(cut));
            }
        }
    }
    let (mut stepped, mut starved) = (0, 0);
    for node in nodes.all() {
        stepped += node.clock.told()?;
        starved += node.state.lock().await.starved_ends;
    }
    all["stepped_times_told"] = stepped.into();
    all["ends_by_a_full_disk"] = starved.into();
    Ok(all)
}

/// What callers sent and were told.
pub(super) fn load(history: &History) -> Value {
    let mut all = json!({"ids": history.asked.len(), "committed": 0, "aborted": {}});
    all["events_read"] = history.reader.events.len().into();
    all["sagas"] = json!({"ids": history.orders.len(), "completed": 0, "reserving": 0});
    for order in &history.orders {
        let sagas = &mut all["sagas"];
        count(&mut sagas["completed"], order.stage() == Stage::Completed);
        count(&mut sagas["reserving"], order.reserves);
        count(&mut sagas["reservation_gone"], order.missed_its_reservation());
        count(
            &mut sagas["obstacles"][key(order.obstacle)][key(order.stage())],
            true,
        );
    }
    for asked in &history.asked {
        count(&mut all["manners"][key(asked.manner)], true);
        match asked.told() {
            Some(Said::Aborted(reason)) => count(&mut all["aborted"][reason], true),
            told => count(&mut all["committed"], told.is_some()),
        }
        let open = asked.answers.iter().any(|answer| !answer.said.is_final());
        count(&mut all["left_open_once"], open);
        count(&mut all["other_content"], !asked.to_other_content.is_empty());
    }
    all
}

/// The result of a run.
pub struct Summary {
    /// What was checked.
    pub checks: Vec<Check>,
    /// The kinds of faults that were asked for.
    pub kinds: Vec<Kind>,
    /// The plan, and whether each fault hit anything.
    pub faults: Vec<(Fault, bool)>,
    /// Options and counts.
    pub figures: Value,
}

impl Summary {
    /// `Violated` if any claim is; else `NotMet` if anything went untested; else `Holds`.
    pub fn verdict(&self) -> Verdict {
        let claims = self.checks.iter().map(Check::verdict);
        let unmet = (!self.unmet().is_empty()).then_some(Verdict::NotMet);
        claims.chain(unmet).max().unwrap_or(Verdict::NotMet)
    }

    /// The fault kinds and claims that this run did not test.
    fn unmet(&self) -> Vec<&'static str> {
        let hit = |kind: Kind| {
            self.faults
                .iter()
                .any(|(fault, met)| *met && fault.what.kind() == kind)
        };
        let kinds = self.kinds.iter().filter(|kind| !hit(**kind));
        let commits = (self.figures["load"]["committed"] == 0).then_some("commits");
        let unmet = kinds.map(|kind| kind.word()).chain(commits);
        unmet.chain(self.claims(Verdict::NotMet)).collect()
    }

    fn claims(&self, verdict: Verdict) -> Vec<&'static str> {
        let those = self.checks.iter().filter(|check| check.verdict() == verdict);
        those.map(|check| check.name).collect()
    }

    /// The verdict in one line.
    pub fn last_line(&self) -> String {
        let [command, kept] = ["command", "kept"].map(|key| self.figures[key].as_str().unwrap_or_default());
        let [ids, committed] = ["ids", "committed"].map(|key| &self.figures["load"][key]);
        let [sagas, completed] = ["ids", "completed"].map(|key| &self.figures["load"]["sagas"][key]);
        let [unmet, violated] = [self.unmet(), self.claims(Verdict::Violated)].map(|names| names.join(", "));
        match self.verdict() {
            Verdict::Holds if sagas.is_null() => {
                format!("Verdict: every check held: {ids} ids, {committed} committed")
            }
            Verdict::Holds => format!(
                "Verdict: every check held: {ids} ids, {committed} committed; {sagas} sagas, {completed} completed"
            ),
            Verdict::NotMet => format!("Verdict: NOT MET: {unmet}; give it more time: {command}"),
            Verdict::Violated => format!("Verdict: VIOLATED: {violated}; kept in {kept}; again: {command}"),
        }
    }

    /// The whole result as JSON.
    pub fn json(&self) -> Value {
        let mut value = self.figures.clone();
        value["checks"] = json!(self.checks);
        value["plan"] = self.faults.iter().map(|(fault, _)| json!(fault)).collect();
        value["holds"] = (self.verdict() == Verdict::Holds).into();
        value["not_met"] = self.unmet().into();
        value["verdict"] = self.last_line().into();
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_that_tested_everything_and_found_nothing_holds() {
        for (looked_at, violated, committed, kinds, verdict) in [
            (3, 0, 1, vec![], "every check held"),
            (0, 0, 1, vec![], "NOT MET: money"),
            (3, 0, 0, vec![], "NOT MET: commits"),
            (3, 0, 1, vec![Kind::Pause], "NOT MET: pause"),
            (3, 1, 0, vec![], "VIOLATED: money; kept in here; again: chaos"),
        ] {
            let mut check = Check::new("money");
            (check.looked_at, check.violated) = (looked_at, violated);
            let summary = Summary {
                checks: vec![check],
                kinds,
                faults: Vec::new(),
                figures: json!({"load": {"committed": committed}, "kept": "here", "command": "chaos"}),
            };
            assert!(summary.last_line().contains(verdict), "{verdict}");
            assert_eq!(summary.json()["holds"], verdict == "every check held");
        }
    }
}
