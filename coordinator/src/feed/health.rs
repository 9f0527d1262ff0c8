//! Finds the consumers that have stopped delivering, from their own reports and from their acknowledgements.
//!
//! Nothing here is stored. Consumers repeat their reports, so a restart or a takeover loses them only for seconds.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use covenant_proto::v1::{Consumer, ReportDeliveryRequest};
use tokio::time::Instant;

use super::consumers::MAX_CONSUMERS;

/// A report describes the present for this long. Consumers send one every 2 seconds.
const FRESH: Duration = Duration::from_secs(10);
/// A reported problem needs an operator after this time at the latest. It is above a relay's longest pause, so that a
/// problem that is over but not retried yet raises no alert.
const FAILING_TOO_LONG: Duration = Duration::from_secs(15);
/// Leaves room for the consumer's name in the text of a need.
const MAX_PROBLEM_BYTES: usize = 400;

struct Report {
    process: u64,
    heard: Instant,
    has_ended: bool,
    /// Since when the consumer has reported problems without a break, and the latest one.
    problem: Option<(Instant, String)>,
}

impl Report {
    fn is_fresh(&self, now: Instant) -> bool {
        !self.has_ended && now - self.heard < FRESH
    }
}

pub(crate) struct Health {
    started: Instant,
    reports: BTreeMap<String, Report>,
    /// When each consumer's position last changed.
    moved: HashMap<String, Instant>,
}

impl Health {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            reports: BTreeMap::new(),
            moved: HashMap::new(),
        }
    }

    /// Takes a report. Returns false if too many other consumers report already.
    pub(crate) fn report(&mut self, report: ReportDeliveryRequest, now: Instant) -> bool {
        let (name, text) = (report.consumer, report.problem);
        let before = self.reports.get(&name);
        let fresh = before.filter(|one| one.is_fresh(now));
        let failing_since = fresh.and_then(|one| Some(one.problem.as_ref()?.0));
        // Of several processes with one name, an idle standby must not hide the failure of the one that works.
        let is_other = fresh.is_some_and(|one| one.process != report.process);
        if is_other && text.is_empty() && (failing_since.is_some() || report.ended) {
            return true;
        }
        if report.ended && text.is_empty() {
            self.reports.remove(&name);
            return true;
        }
        if before.is_none() && self.reports.len() >= MAX_CONSUMERS {
            return false;
        }
        let text = text[..text.floor_char_boundary(MAX_PROBLEM_BYTES)].replace(char::is_control, " ");
        let report = Report {
            process: report.process,
            heard: now,
            has_ended: report.ended,
            problem: (!text.is_empty()).then(|| (failing_since.unwrap_or(now), text)),
        };
        self.reports.insert(name, report);
        true
    }

    pub(super) fn moved(&mut self, name: &str, now: Instant) {
        self.moved.insert(name.to_owned(), now);
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.reports.remove(name);
        self.moved.remove(name);
    }

    pub(crate) fn reporters(&self) -> impl Iterator<Item = &String> {
        self.reports.keys()
    }

    /// Why a consumer does not deliver, and whether that has lasted too long. `waited` is the age of its oldest
    /// unacknowledged event.
    pub(super) fn problem(
        &self,
        consumer: &Consumer,
        waited: Option<Duration>,
        now: Instant,
        too_long: Duration,
    ) -> Option<(String, bool)> {
        let report = self.reports.get(&consumer.name);
        if let Some(report) = report.filter(|one| one.is_fresh(now)) {
            let (since, why) = report.problem.as_ref()?;
            return Some((
                format!("cannot deliver: {why}"),
                now - *since > too_long.min(FAILING_TOO_LONG),
            ));
        }
        // If something is connected and does not report, an old report is about another program.
        let last = report.filter(|_| !consumer.connected);
        let cause = last.and_then(|one| Some(&one.problem.as_ref()?.1));
        let silent = last.map(|one| now - one.heard);
        if let (Some(why), Some(silent)) = (cause, silent) {
            return Some((
                format!("has stopped; its last problem was: {why}"),
                silent > too_long.min(FAILING_TOO_LONG),
            ));
        }
        if consumer.position.is_none() {
            // Its events wait in an outbox or in Kafka, where the coordinator cannot count them.
            let why = format!("has not reported for {} s; start it", silent?.as_secs());
            return Some((why, silent? > too_long));
        }
        let moved = self.moved.get(&consumer.name).unwrap_or(&self.started);
        let idle = waited?.min(now - *moved);
        let why = match consumer.connected {
            true => format!(
                "is connected, but has acknowledged nothing for {} s",
                idle.as_secs()
            ),
            false => format!(
                "is not connected, and events have waited for {} s; start it",
                idle.as_secs()
            ),
        };
        (idle > too_long || !consumer.connected).then_some((why, idle > too_long))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    struct Bench(Health, Consumer, Option<Duration>);

    impl Bench {
        fn new(position: Option<u64>) -> Self {
            let consumer = Consumer {
                name: "c".into(),
                position,
                ..Consumer::default()
            };
            Self(Health::new(Instant::now()), consumer, None)
        }

        fn hears(&mut self, second: u64, process: u64, problem: &str, ended: bool) {
            let report = ReportDeliveryRequest {
                consumer: "c".into(),
                process,
                problem: problem.into(),
                ended,
            };
            assert!(
                self.0
                    .report(report, self.0.started + Duration::from_secs(second))
            );
        }

        /// The problem, if it needs an operator at this time.
        fn need(&self, second: u64) -> String {
            let now = self.0.started + Duration::from_secs(second);
            let found = self.0.problem(&self.1, self.2, now, MINUTE);
            found.filter(|(_, is_stalled)| *is_stalled).unwrap_or_default().0
        }
    }

    #[test]
    fn a_failure_counts_when_it_lasts_and_a_standby_does_not_hide_it() {
        let mut bench = Bench::new(None);
        for second in (0..=20).step_by(2) {
            bench.hears(second, 1, "HTTP\n410", false);
            bench.hears(second, 2, "", second == 20);
            assert_eq!(bench.need(second).is_empty(), second <= 15, "{second}");
        }
        assert_eq!(bench.need(20), "cannot deliver: HTTP 410");
        bench.hears(22, 1, "", false);
        assert_eq!(bench.need(22), "");
    }

    #[test]
    fn an_outbox_relay_is_missed_unless_it_was_stopped_on_purpose() {
        let mut bench = Bench::new(None);
        bench.hears(0, 1, "", false);
        assert_eq!(bench.need(60), "");
        assert!(bench.need(61).starts_with("has not reported"));
        bench.hears(70, 2, "the slot is lost", true);
        assert!(bench.need(90).ends_with("the slot is lost"));
        bench.hears(91, 3, "", false);
        bench.hears(92, 3, "", true);
        assert_eq!(bench.need(1_000), "");
    }

    #[test]
    fn a_consumer_without_reports_is_missed_only_while_events_wait_and_it_makes_no_progress() {
        let mut bench = Bench::new(Some(0));
        assert_eq!(bench.need(1_000), "");
        bench.2 = Some(10 * MINUTE);
        assert_eq!(bench.need(60), "", "it gets time to connect after a start");
        assert!(bench.need(61).starts_with("is not connected"));
        bench.1.connected = true;
        assert!(bench.need(61).starts_with("is connected"));
        bench.0.moved("c", bench.0.started + MINUTE);
        assert_eq!(bench.need(61), "");
    }
}
