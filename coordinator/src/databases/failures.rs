//! Finds the databases in which transactions keep failing, from the agents' votes and the libraries' reports (A20).
//!
//! Nothing here is stored, and no decision depends on it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use covenant_rules::{AbortReason, Name, Record};
use tokio::time::Instant;

/// Fewer failures than this are never shown. One may be a manual decision, or a broken connection.
const ENOUGH: usize = 3;

/// They are shown if the first and the last of them are younger than this, although other transactions commit.
const FREQUENT: [Duration; 2] = [Duration::from_secs(15), Duration::from_secs(5)];

/// The same if nothing has committed since the first, as in a database with little traffic.
const UNBROKEN: [Duration; 2] = [Duration::from_secs(600), Duration::from_secs(60)];

#[derive(Default)]
pub(crate) struct Failures(BTreeMap<Name, Recent>);

#[derive(Default)]
struct Recent {
    /// The newest first.
    times: VecDeque<Instant>,
    since_commit: usize,
    why: String,
}

impl Failures {
    pub(crate) fn record(&mut self, record: &Record) {
        match record {
            Record::Commit(outcome) if !self.0.is_empty() => {
                for branch in &outcome.branches {
                    if let Some(recent) = self.0.get_mut(&branch.participant) {
                        recent.since_commit = 0;
                    }
                }
            }
            Record::Abort(outcome) => {
                let Some(AbortReason::VoteNo(name, no)) = &outcome.aborted else {
                    return;
                };
                let why = match &*no.code {
                    "BRANCH_MISSING" | "BRANCH_NOT_PREPARED" => {
                        format!("does not find their branches; {ELSEWHERE}")
                    }
                    "BRANCH_NOT_ALLOWED" => {
                        "may not finish their branches; make its login a member of the applications' role"
                            .into()
                    }
                    _ => return,
                };
                self.add(
                    name,
                    format!("transactions abort because the agent {why}"),
                    Instant::now(),
                );
            }
            _ => {}
        }
    }

    /// Takes a library's report. The database must be known, which bounds the list.
    pub(crate) fn report(&mut self, database: &Name, code: &str, now: Instant) {
        let meaning = match code {
            "DATABASE_UNREACHABLE" => "they get no connection, or lose it".into(),
            "WRONG_DATABASE" => "their pools lead to another database than the agent's".into(),
            "SETUP" => "their login lacks a right on the agent's tables, or no branch can be prepared".into(),
            "25006" | "1290" | "1792" | "1836" => format!("it is read-only for them; {ELSEWHERE}"),
            _ => "it lacks a resource, such as disk space or connections".to_owned(),
        };
        self.add(
            database,
            format!("applications report failures ({code}): {meaning}"),
            now,
        );
    }

    fn add(&mut self, database: &Name, why: String, now: Instant) {
        let recent = self.0.entry(database.clone()).or_default();
        recent.times.push_front(now);
        recent.times.truncate(ENOUGH);
        (recent.since_commit, recent.why) = (recent.since_commit.saturating_add(1), why);
    }

    /// Keeps only the failures that the agent does not explain itself, so that they do not outlast an outage.
    pub(crate) fn retain(&mut self, is_unexplained: impl Fn(&Name) -> bool) {
        self.0.retain(|name, _| is_unexplained(name));
    }

    pub(crate) fn of(&self, database: &Name, now: Instant) -> Option<&str> {
        let recent = self.0.get(database)?;
        let ages = [*recent.times.get(ENOUGH - 1)?, recent.times[0]].map(|at| now - at);
        let within = |limits: [Duration; 2]| ages[0] < limits[0] && ages[1] < limits[1];
        (within(FREQUENT) || recent.since_commit >= ENOUGH && within(UNBROKEN)).then_some(&recent.why)
    }
}

const ELSEWHERE: &str = "some may still be connected to another server, such as a former primary";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a20_failures_are_shown_while_they_are_frequent_or_nothing_commits() {
        let (name, start) = (Name::new("orders").unwrap(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        for (seconds, has_committed, now, is_shown) in [
            (&[0, 1][..], false, 1, false),
            (&[0, 1, 2], true, 6, true),
            (&[0, 1, 2], true, 7, false),
            (&[0, 30, 60], true, 60, false),
            (&[0, 30, 60], false, 119, true),
            (&[0, 30, 60], false, 120, false),
            (&[0, 400, 800], false, 800, false),
        ] {
            let mut failures = Failures::default();
            for second in seconds {
                failures.report(&name, "25006", at(*second));
            }
            failures.0.get_mut(&name).unwrap().since_commit *= usize::from(!has_committed);
            assert_eq!(
                failures.of(&name, at(now)).is_some(),
                is_shown,
                "{seconds:?} at {now}"
            );
        }
    }
}
