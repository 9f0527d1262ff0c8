//! Counts what a relay does, and reports it as metrics and readiness.

use std::sync::{Mutex, MutexGuard, PoisonError};

use covenant_client::{UnixMillis, unix_now};
use covenant_monitor::Report;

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
}

impl Counters {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Figures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the metrics and the checks of `/readyz`.
    pub fn report(&self, report: &mut Report) {
        let figures = self.lock();
        report.check("source_advances", figures.stalled.clone().map_or(Ok(()), Err));
        report.check("sink_confirms", figures.failing.clone().map_or(Ok(()), Err));
        let help = "Attempts to deliver an event, failed ones included.";
        report.counter("covenant_relay_attempts", help, figures.attempts);
        let help = "Events that the sink confirmed, repeats included.";
        report.counter("covenant_relay_deliveries", help, figures.deliveries);
        let help = "Dead letters of this consumer, and events that wait behind them.";
        report.gauge("covenant_relay_dead_letters", help, figures.dead_letters as f64);
        let age_ms = figures
            .oldest_unsent
            .map_or(0, |time| unix_now().saturating_sub(time));
        let help = "Age of the oldest event that was read and not acknowledged; 0 without one.";
        report.gauge(
            "covenant_relay_oldest_unsent_age_seconds",
            help,
            age_ms as f64 / 1e3,
        );
    }
}
