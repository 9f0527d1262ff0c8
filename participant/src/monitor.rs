//! Reports a participant's metrics and readiness: `covenant_monitor::serve(listener, Monitor::new(handle))`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use covenant_monitor::{Monitored, Report};

use crate::handle::{Handle, JoinState};
use crate::tally::Figures;

/// The metrics and the readiness of the participant behind a handle.
#[derive(Clone, Debug)]
pub struct Monitor {
    handle: Handle,
}

impl Monitor {
    /// Creates the monitor of the participant behind `handle`.
    #[must_use]
    pub fn new(handle: Handle) -> Self {
        Self { handle }
    }
}

impl Monitored for Monitor {
    async fn report(&self) -> Report {
        let mut report = Report::new(env!("CARGO_PKG_VERSION"));
        let joined = match &*self.handle.joined.borrow() {
            JoinState::Joined { .. } => Ok(()),
            JoinState::Away { reason } => Err(format!(
                "disconnected from the coordinator ({}); reconnecting",
                reason.as_deref().unwrap_or("not connected yet")
            )),
            JoinState::Ended { reason } => Err(reason.to_string()),
        };
        let is_joined = joined.is_ok();
        report.check("joined", joined);
        match self.handle.figures().await {
            Ok(figures) => {
                report.check("running", Ok(()));
                metrics(&mut report, is_joined, &figures);
            }
            Err(error) => report.check("running", Err(error.to_string())),
        }
        report
    }
}

fn metrics(report: &mut Report, is_joined: bool, figures: &Figures) {
    let help = "1 while the participant is connected to the coordinator, otherwise 0.";
    report.gauge("covenant_joined", help, f64::from(u8::from(is_joined)));
    let help = "Branches that voted YES and do not know the decision.";
    report.gauge("covenant_branches_in_doubt", help, figures.in_doubt as f64);
    let since = |age: Duration| {
        SystemTime::now()
            .checked_sub(age)?
            .duration_since(UNIX_EPOCH)
            .ok()
    };
    let since = figures.oldest_in_doubt.and_then(since);
    let help = "Unix time at which the oldest branch became in doubt, but not before this process started. Absent if no branch is in doubt.";
    let name = "covenant_branches_in_doubt_oldest_start_timestamp_seconds";
    report.gauge(name, help, since.map(|since| since.as_secs_f64()));
    let votes = [
        ("YES", figures.votes_yes),
        ("NO", figures.votes_no),
        ("READ_ONLY", figures.votes_read_only),
    ];
    let help = "Votes sent, including repeats.";
    report.counters("covenant_votes", help, "vote", votes);
    let ended = [
        ("COMMIT", figures.commits),
        ("ABORT", figures.aborts),
        ("BY_HAND", figures.by_hand),
    ];
    let help = "Branches that were decided, by decision.";
    report.counters("covenant_branches", help, "decision", ended);
    if let Some(spans) = &figures.spans {
        let help = covenant_trace::Figures::HELP;
        report.counters("covenant_spans", help, "result", spans.by_result());
    }
    let help = "Inquiries sent to the coordinator about branches in doubt.";
    report.counter("covenant_inquiries", help, figures.inquiries);
    let alarms = figures.alarms.iter().map(|(code, count)| (code.as_str(), *count));
    report.counters("covenant_alarms", "Alarms, by code.", "code", alarms);
    let help = "How long branches kept their holds, from the YES vote to the decision.";
    report.histogram("covenant_hold_duration_seconds", help, 0.001, &figures.held_ms);
}
