//! Turns each rule's outcome into a verdict, and formats the results as tables.

use covenant_kit::table::{Column, Table, cell, column};
use serde::Serialize;
use serde_json::{Value, json};

use crate::rules::Rule;
use crate::runner::{Checked, Halt, Runner};
use crate::transcript::Line;

const OVERVIEW: &[Column] = &[
    column("RULE", "rule"),
    column("VERDICT", "verdict").format(|word| cell(word).replace('_', " ")),
    column("ASKS", "asks"),
    column("WHY", "why"),
];

const TRANSCRIPT: &[Column] = &[
    column("RULE", "rule"),
    column("MS", "at_ms").right(),
    column("WHO", "who"),
    column("SAYS", "says"),
    column("ATTEMPT", "xid").format(without_lineage),
    column("DETAIL", "detail"),
];

/// The verdict on a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Verdict {
    /// The participant keeps the rule.
    Pass,
    /// It keeps the part that could be observed; `why` names the rest.
    Partly,
    /// It breaks the rule.
    Fail,
    /// The rule could not be tested.
    NotTested,
}

/// The result of one rule.
#[derive(Serialize)]
pub struct RuleResult {
    #[serde(skip)]
    pub(crate) place: (u32, u32),
    pub(crate) rule: &'static str,
    /// Whether the participant keeps the rule.
    pub verdict: Verdict,
    pub(crate) asks: &'static str,
    /// Why it failed or was not tested, or what could not be observed. For a pass, an optional remark.
    pub(crate) why: Option<String>,
    /// Every message sent and received.
    pub(crate) trace: Vec<Line>,
}

impl RuleResult {
    /// Takes the runner's notes on the rule that has just ended.
    pub(crate) fn of(runner: &mut Runner, rule: &Rule, ended: Checked) -> Self {
        let unseen = Vec::from_iter(std::mem::take(&mut runner.unseen)).join("; ");
        let (verdict, why) = match (ended, runner.noted.take()) {
            (Ok(()), note) if unseen.is_empty() => (Verdict::Pass, note),
            (Ok(()), Some(note)) => (Verdict::Partly, Some(format!("{note}; not seen: {unseen}"))),
            (Ok(()), None) => (Verdict::Partly, Some(format!("not seen: {unseen}"))),
            (Err(Halt::Broken(why)), _) => (Verdict::Fail, Some(why)),
            (Err(Halt::NotTested(why)), _) => (Verdict::NotTested, Some(why)),
        };
        Self {
            place: rule.place(),
            rule: rule.name,
            verdict,
            asks: rule.asks,
            why,
            trace: runner.transcript.take(),
        }
    }
}

/// One row per rule, then the transcript of each failed rule, or of all if `wide`.
pub fn tables(results: &[RuleResult], wide: bool) -> Vec<Table> {
    let mut tables = vec![Table::of(OVERVIEW, results, wide)];
    for result in results.iter().filter(|one| wide || one.verdict == Verdict::Fail) {
        let mut lines: Vec<_> = result.trace.iter().map(|line| json!(line)).collect();
        lines
            .iter_mut()
            .for_each(|line| line["rule"] = result.rule.into());
        tables.push(Table::of(TRANSCRIPT, lines, wide));
    }
    tables.retain(|table| !table.is_empty());
    tables
}

fn without_lineage(xid: &Value) -> String {
    cell(xid).split_once('/').unwrap_or_default().1.to_owned()
}
