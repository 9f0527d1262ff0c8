//! Counts what a relay does, and reports it as metrics and readiness.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use covenant_client::{UnixMillis, unix_now};
use covenant_monitor::Report;

/// A sink or a source that gives neither an answer nor an error for this long fails its readiness check.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// One relay's counters, shared with the metrics server.
#[derive(Default, Debug)]
pub struct Counters(Mutex<Figures>);

#[derive(Default, Debug)]
pub(crate) struct Figures {
    pub(crate) attempts: u64,
    pub(crate) deliveries: u64,
    pub(crate) dead_letters: usize,
    /// The time of the oldest event that was read and is not done.
    pub(crate) oldest_unsent: Option<UnixMillis>,
    /// Why the source's position does not advance.
    pub(crate) stalled: Option<String>,
    /// Why the last attempt failed, if it is to be repeated.
    pub(crate) failing: Option<String>,
    /// While a batch is delivered: when it began, or when the sink last confirmed an event.
    pub(crate) delivering_since: Option<Instant>,
    /// While the source stores what is done: when that began.
    pub(crate) storing_since: Option<Instant>,
}

impl Figures {
    /// Notes a failed attempt, and returns the failure before it.
    pub(crate) fn fail(&mut self, why: String) -> Option<String> {
        // The source has given events, so its last failure is over. A round that never ends would not clear it.
        self.stalled = None;
        self.failing.replace(why)
    }
}

/// The result of a check: the known failure, or else a silence that has lasted too long.
fn check(failure: Option<&String>, waiting_since: Option<Instant>, what: &str) -> Result<(), String> {
    let silence = waiting_since
        .map(|since| since.elapsed())
        .filter(|took| *took > MAX_SILENCE);
    let silence = silence.map(|took| format!("{what} for {} s", took.as_secs()));
    failure.cloned().or(silence).map_or(Ok(()), Err)
}

impl Counters {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Figures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the metrics and the checks of `/readyz`.
    pub fn report(&self, report: &mut Report) {
        let figures = self.lock();
        let silent = "the source has not answered";
        report.check(
            "source_advances",
            check(figures.stalled.as_ref(), figures.storing_since, silent),
        );
        let silent = "the receiver has confirmed no event";
        report.check(
            "sink_confirms",
            check(figures.failing.as_ref(), figures.delivering_since, silent),
        );
        let help = "Attempts to deliver an event, failed ones included.";
        report.counter("covenant_relay_attempts", help, figures.attempts);
        let help = "Events that the sink confirmed, repeats included.";
        report.counter("covenant_relay_deliveries", help, figures.deliveries);
        let help = "Dead letters of this consumer, and events that wait behind them.";
        report.gauge("covenant_relay_dead_letters", help, figures.dead_letters as f64);
        let age_ms = figures
            .oldest_unsent
            .map_or(0, |time| unix_now().saturating_sub(time));
        let help = "Age of the oldest event that was read and not acknowledged; 0 if there is none.";
        let seconds = age_ms as f64 / 1e3;
        report.gauge("covenant_relay_oldest_unsent_age_seconds", help, seconds);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_that_hangs_without_an_error_fails_its_check() {
        let (counters, now) = (Counters::default(), Instant::now());
        for (since, failures) in [(now, 0), (now - 2 * MAX_SILENCE, 1)] {
            let mut report = Report::default();
            counters.lock().delivering_since = Some(since);
            counters.report(&mut report);
            assert_eq!(report.failures().count(), failures);
        }
    }
}
