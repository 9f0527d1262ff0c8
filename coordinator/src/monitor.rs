//! What a coordinator says to those who watch it: its metrics, and why it is not ready.
//!
//! Each check names what a ready coordinator needs; what fails says what to do. The numbers are those of one moment of
//! the loop, which answers as it answers a call.

use covenant_monitor::{LogFigures, Monitored, Report, Spread};

use crate::input::{Handle, Phase};
use crate::measured::{Measured, ParticipantFigures};
use crate::tally::{ABORTS, MESSAGES, REFUSALS, Tally};

/// See the module's documentation.
#[derive(Clone)]
pub(crate) struct Monitor {
    pub(crate) handle: Handle,
    pub(crate) store: String,
}

impl Monitored for Monitor {
    async fn report(&self) -> Report {
        let mut report = Report::new(env!("CARGO_PKG_VERSION"));
        report.store(&self.store);
        let phase = *self.handle.phase.borrow();
        if phase == Phase::NoRoom {
            let why = "the disk is full, and the start waits until it has room; make room";
            report.check("disk_has_room", Err(why.to_owned()));
            return report;
        }
        if phase == Phase::Recovering {
            report.check("replayed", Err("the log is being replayed; wait".to_owned()));
            return report;
        }
        report.check("replayed", Ok(()));
        let Some(measured) = self.handle.measure().await else {
            report.check(
                "running",
                Err("the loop has ended; the process is about to".to_owned()),
            );
            return report;
        };
        report.check("running", Ok(()));
        check(&mut report, phase, &measured);
        transactions(&mut report, &measured);
        participants(&mut report, &measured.participants.0);
        tally(&mut report, &measured.tally);
        if let Some(spans) = &measured.spans {
            report.counters(
                "covenant_spans",
                covenant_trace::Figures::HELP,
                "result",
                spans.by_result(),
            );
        }
        log(&mut report, &measured);
        report
    }
}

fn check(report: &mut Report, phase: Phase, measured: &Measured) {
    let holds = |holds: bool, why: &str| if holds { Ok(()) } else { Err(why.to_owned()) };
    let suspect = "SUSPECT: the log lost its tail; nothing new is run. See `covenant status`";
    report.check(
        "log_whole",
        holds(!measured.status.is_suspect, suspect).and(measured.status.runs_new_ids()),
    );
    let drained = "an operator drains it; `covenant coordinator undrain` ends that";
    report.check("not_drained", holds(!measured.status.is_drained, drained));
    let stopping = "it was asked to stop, and finishes what is decided";
    report.check("not_stopping", holds(phase != Phase::Draining, stopping));
    report.check("disk_has_room", measured.status.has_room());
    let ahead_s = measured.ahead_of_clock_ms.div_ceil(1_000);
    let clock = format!(
        "the log is {ahead_s} s ahead of the clock, and nothing new is run until then; check the clock"
    );
    report.check("clock", holds(ahead_s == 0, &clock));
}

fn transactions(report: &mut Report, measured: &Measured) {
    let status = &measured.status;
    let states = status.overview.states.iter();
    let help = "Transactions that are not finished, by state.";
    let states = states.map(|(state, count)| (format!("{state:?}").to_uppercase(), *count as f64));
    report.gauges("covenant_transactions_in_progress", help, "state", states);
    let needs = status.needs_by_code.iter();
    let help = "What needs a person, as `covenant status` says it.";
    let needs = needs.map(|(code, count)| (code.as_str(), *count as f64));
    report.gauges("covenant_needs", help, "code", needs);
    let help = "Branches decided by hand, or lost, that are not forgotten.";
    report.gauge("covenant_heuristics", help, status.heuristics as f64);
    let help = "Stored records that do not decode and are kept aside.";
    report.gauge("covenant_quarantined_records", help, status.quarantined as f64);
}

fn participants(report: &mut Report, participants: &[ParticipantFigures]) {
    let mut gauges = |name, help, value: fn(&ParticipantFigures) -> Option<f64>| {
        let values = participants.iter();
        let values = values.filter_map(|figures| Some((figures.label.as_str(), value(figures)?)));
        report.gauges(name, help, "participant", values);
    };
    gauges(
        "covenant_participant_up",
        "1 if the participant is joined.",
        |figures| Some(f64::from(u8::from(figures.is_joined))),
    );
    let help = "Branches in doubt: voted YES, and not known to have carried out the decision.";
    gauges("covenant_in_doubt", help, |figures| Some(figures.in_doubt as f64));
    let help = "Since when the oldest branch is in doubt, in Unix time; absent if none is.";
    gauges(
        "covenant_in_doubt_oldest_start_timestamp_seconds",
        help,
        |figures| Some(figures.oldest_in_doubt? as f64 / 1_000.0),
    );
    let help = "Branches to which COMMIT was sent more than once and that have not acknowledged it.";
    gauges("covenant_retries_pending", help, |figures| {
        Some(figures.retries as f64)
    });
}

fn tally(report: &mut Report, tally: &Tally) {
    let help = "Transactions that were decided, each once, by outcome.";
    let outcomes = [
        ("COMMITTED", tally.committed),
        ("ABORTED", tally.aborted.iter().sum()),
    ];
    report.counters("covenant_transactions", help, "outcome", outcomes);
    let help = "Transactions that were aborted, by reason.";
    report.counters(
        "covenant_aborts",
        help,
        "reason",
        ABORTS.into_iter().zip(tally.aborted),
    );
    let help = "Calls of Execute; those above the transactions are callers that asked again.";
    report.counter("covenant_execute_calls", help, tally.executes);
    let help = "Calls that ran nothing, by reason.";
    report.counters(
        "covenant_refused_calls",
        help,
        "reason",
        REFUSALS.into_iter().zip(tally.refused),
    );
    let help = "Messages sent to participants, repeated ones included.";
    report.counters(
        "covenant_messages_sent",
        help,
        "message",
        MESSAGES.into_iter().zip(tally.sent),
    );
    let help = "COMMIT and FORGET sent again because no answer came.";
    report.counter("covenant_retries", help, tally.retries);
    let help = "Branches that were found decided by hand, or lost.";
    report.counter("covenant_heuristic_reports", help, tally.heuristics);
    let alarms = tally.alarms.iter().map(|(code, count)| (code.as_str(), *count));
    report.counters("covenant_alarms", "Alarms, by code.", "code", alarms);
    let help = "From a caller's Execute until the decision is durable.";
    report.histogram(
        "covenant_transaction_duration_seconds",
        help,
        0.001,
        &tally.decided_ms,
    );
    let help = "How long a participant held what a committed branch needed.";
    report.histogram("covenant_hold_duration_seconds", help, 0.001, &tally.held_ms);
}

fn log(report: &mut Report, measured: &Measured) {
    let help = "Messages received from participants.";
    report.counter("covenant_messages_received", help, measured.messages_received);
    let spread = |spread: covenant_journal::Spread| Spread {
        counts: spread.counts,
        sum: spread.sum,
    };
    report.log(&LogFigures {
        records: measured.log.records,
        bytes: measured.log.bytes,
        replay_bytes: measured.log.log_bytes,
        under_way: measured.force_under_way,
        is_backlogged: measured.is_backlogged,
        force_us: spread(measured.spreads.force_us),
        batch_records: spread(measured.spreads.batch_records),
    });
}
