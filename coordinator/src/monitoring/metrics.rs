//! Reports the coordinator's metrics and readiness checks. Each scrape is one consistent snapshot of the loop.

use covenant_monitor::{LogFigures, Monitored, Report};
use covenant_rules::coordinator::{AlarmCode, ParticipantView};

use super::awaited_services::Service;
use super::needs::{self, Needs};
use crate::clock::unix_millis;
use crate::databases::{self, State};
use crate::driver::{Driver, Handle, Phase, TOO_LONG_MS};
use crate::feed::ConsumerView;
use crate::operators::tally::{ABORTS, MESSAGES, REFUSALS, Tally};
use crate::refusal::disk_full_text;

/// How many participants, and how many services, get their own label. The others share one.
const MAX_LABELLED_PARTICIPANTS: usize = 100;

#[derive(Clone)]
pub(crate) struct Monitor {
    handle: Handle,
    store: String,
}

impl Monitor {
    pub(crate) fn new(handle: Handle, store: String) -> Self {
        Self { handle, store }
    }
}

impl Monitored for Monitor {
    async fn report(&self) -> Report {
        let new = || {
            let mut report = Report::new(env!("CARGO_PKG_VERSION"));
            report.store(&self.store);
            if let Some(member) = &self.handle.member {
                cluster(&mut report, member);
            }
            report
        };
        let phase = *self.handle.phase.borrow();
        let report = new();
        let measured = move |driver: &mut Driver| Ok(measure(report, phase, driver));
        // A scrape waits for a slot in the queue, because metrics matter most when the queue is full.
        if !phase.is_starting()
            && let Ok(place) = self.handle.calls.reserve().await
            && let Ok(report) = Handle::call_with(place, measured).await
        {
            return report;
        }
        let (check, why) = match phase {
            Phase::NoRoom => (
                "disk_has_room",
                "the disk is full, and the coordinator cannot start until it has room; free some space",
            ),
            // A standby is ready if it follows the log, because it can then tell clients where the owner is.
            Phase::Standby => return new(),
            Phase::Recovering => ("replayed", "the log is being replayed; wait"),
            _ => (
                "running",
                "the main loop has ended, and the process is about to exit",
            ),
        };
        let mut report = new();
        report.check(check, Err(why.to_owned()));
        report
    }
}

fn cluster(report: &mut Report, member: &covenant_cluster::Member) {
    let (cluster, (can_take_over, behind)) = (member.cluster(), member.progress());
    let catching_up = (!can_take_over).then(|| format!("its replica lacks {behind} bytes of the log; wait"));
    let problem = member.problem().map(|(_, why)| why).or(catching_up);
    report.check("follows_log", problem.map_or(Ok(()), Err));
    for (name, help, value) in [
        (
            "covenant_cluster_owner",
            "1 while this coordinator owns the log.",
            u64::from(member.tenure().is_some()),
        ),
        (
            "covenant_cluster_term",
            "Increases with each takeover.",
            cluster.term,
        ),
        (
            "covenant_cluster_standbys",
            "Other coordinators that can take over.",
            member.standbys().len() as u64,
        ),
        (
            "covenant_cluster_behind_bytes",
            "How far this replica was behind the log when it last checked.",
            behind,
        ),
    ] {
        report.gauge(name, help, value as f64);
    }
    if member.is_on_postgres() {
        let help = "The size of the log's tables in PostgreSQL.";
        let bytes = cluster.database_bytes as f64;
        report.gauge("covenant_cluster_tables_bytes", help, bytes);
    } else {
        etcd(report, member);
    }
}

fn etcd(report: &mut Report, member: &covenant_cluster::Member) {
    let cluster = member.cluster();
    let full = member.tenure().and_then(|leadership| leadership.why_full());
    report.check("etcd_has_room", full.map_or(Ok(()), Err));
    for (name, help, value) in [
        (
            "covenant_etcd_kept_bytes",
            "How much of the log etcd holds.",
            cluster.kept_bytes,
        ),
        (
            "covenant_etcd_max_kept_bytes",
            "When etcd holds more of the log than this, new work is refused.",
            cluster.max_kept_bytes,
        ),
        (
            "covenant_etcd_database_bytes",
            "The size of the database file of etcd's fullest member; 0 if etcd does not report it.",
            cluster.database_bytes,
        ),
        (
            "covenant_etcd_database_used_bytes",
            "The part of etcd's database file that is in use.",
            cluster.database_used_bytes,
        ),
        (
            "covenant_etcd_quota_bytes",
            "When its database file reaches this size, etcd refuses all writes; 0 if there is no quota or the \
             size is unknown.",
            cluster.quota_bytes,
        ),
    ] {
        report.gauge(name, help, value as f64);
    }
}

fn measure(mut report: Report, phase: Phase, driver: &mut Driver) -> Report {
    let views: Vec<_> = driver.machine.participants_after(None).collect();
    let needs = Needs::find(driver, &views, TOO_LONG_MS);
    check(&mut report, phase, driver);
    transactions(&mut report, driver, &needs);
    participants(&mut report, driver, &views);
    databases(&mut report, driver);
    site_backup(&mut report, driver);
    driver.roster().measure_waits(&mut report);
    feed(&mut report, driver);
    sagas(&mut report, &driver.sagas.machine);
    services(&mut report, &needs.services);
    tally(&mut report, &driver.operators.tally);
    if let Some(traced) = &driver.operators.traced {
        let help = covenant_trace::Figures::HELP;
        report.counters("covenant_spans", help, "result", traced.figures().by_result());
    }
    log(&mut report, &driver.storage.journal);
    report
}

fn check(report: &mut Report, phase: Phase, Driver { machine, storage, .. }: &Driver) {
    let unless = |fails: bool, why: &str| if fails { Err(why.to_owned()) } else { Ok(()) };
    report.check("replayed", Ok(()));
    report.check("running", Ok(()));
    let suspect = "SUSPECT: the end of the log was lost, so no new transaction is run. See `covenant status`";
    let is_whole = unless(machine.is_suspect(), suspect);
    report.check("log_whole", is_whole.and(needs::runs_new_ids(machine)));
    let is_drained = machine.drained().any(|whom| whom.is_none());
    let drained = "an operator is draining it; `covenant coordinator undrain` ends the drain";
    report.check("not_drained", unless(is_drained, drained));
    let stopping = "it was asked to stop, and is finishing the decided transactions";
    report.check("not_stopping", unless(phase == Phase::Stopping, stopping));
    let full = disk_full_text(storage.room.path());
    report.check("disk_has_room", unless(storage.room.is_full(), &full));
    report.check("directory_in_place", storage.why_gone().map_or(Ok(()), Err));
    report.check("clock", needs::clock_has_caught_up(machine));
}

fn transactions(report: &mut Report, driver: &Driver, needs: &Needs) {
    let states = driver.machine.overview().states.into_iter();
    let help = "Transactions that are not finished, by state.";
    let states = states.map(|(state, count)| (format!("{state:?}").to_uppercase(), count as f64));
    report.gauges("covenant_transactions_in_progress", help, "state", states);
    let help = "Problems that need an operator, as `covenant status` lists them.";
    let needs = needs.by_code.iter().map(|(code, count)| (*code, *count as f64));
    report.gauges("covenant_needs", help, "code", needs);
    let heuristics = driver.machine.durable_state().heuristics.len();
    let quarantined = needs::quarantined(driver);
    let help = "Branches that were decided manually or lost, and are not yet forgotten.";
    report.gauge("covenant_heuristics", help, heuristics as f64);
    let help = "Aborts under presumed commit that a participant has not acknowledged yet.";
    let aborts = driver.machine.unacknowledged_aborts();
    report.gauge("covenant_unacknowledged_aborts", help, aborts as f64);
    let help = "Corrupt records that are quarantined.";
    report.gauge("covenant_quarantined_records", help, quarantined as f64);
}

/// One group for each of the first participants, and one for all others under a label that is no valid name.
fn groups<T>(all: &[T], name: impl Fn(&T) -> &str) -> Vec<(&str, &[T])> {
    let (first, others) = all.split_at(all.len().min(MAX_LABELLED_PARTICIPANTS));
    let first = first.chunks(1).map(|one| (name(&one[0]), one));
    let others = (!others.is_empty()).then_some(("all others", others));
    first.chain(others).collect()
}

fn participants(report: &mut Report, driver: &Driver, views: &[ParticipantView]) {
    let groups = groups(views, |view| view.name.as_str());
    let mut gauges = |name, help, value: &dyn Fn(&[ParticipantView]) -> Option<f64>| {
        let values = groups
            .iter()
            .filter_map(|(label, all)| Some((*label, value(all)?)));
        report.gauges(name, help, "participant", values);
    };
    let help = "1 if the participant is connected.";
    gauges("covenant_participant_up", help, &|all| {
        Some(all.iter().all(|one| one.session.is_some()).into())
    });
    let help = "Since when the oldest branch is in doubt, in Unix time; absent if none is.";
    gauges("covenant_in_doubt_oldest_start_timestamp_seconds", help, &|all| {
        Some(all.iter().filter_map(|one| one.oldest_in_doubt).min()? as f64 / 1_000.0)
    });
    let mut sums = |name, help, count: &dyn Fn(&ParticipantView) -> usize| {
        gauges(name, help, &|all| {
            Some(all.iter().map(count).sum::<usize>() as f64)
        });
    };
    let help = "Branches in doubt: voted YES, and not known to have carried out the decision.";
    sums("covenant_in_doubt", help, &|one| one.in_doubt);
    let help = "Branches to which COMMIT was sent more than once and that have not acknowledged it.";
    sums("covenant_retries_pending", help, &|one| one.retries);
    let help = "Branches whose ABORT is decided and not confirmed: they may still hold what they reserved.";
    sums("covenant_unconfirmed_aborts", help, &|one| {
        driver.transactions.unconfirmed.count(&one.name)
    });
    let help = "Prepared branches whose decision this log cannot give.";
    sums("covenant_undecidable", help, &|one| {
        driver.machine.undecidable_after(&one.name, None).count()
    });
}

fn databases(report: &mut Report, driver: &Driver) {
    use State::{Foreign, Lost, Mismatch, Prepared, Stuck, Undecided, Unexplained};
    let (all, now) = (|| driver.databases.agents.reports_from(None), unix_millis());
    let help = "1 if the database's agent is connected, and nothing is known that keeps transactions from committing.";
    let names = std::collections::BTreeSet::from_iter(
        all().map(|(name, _)| name).chain(&driver.databases.agents.used),
    );
    let up = names.into_iter().map(|name| {
        // An application that is stopped says nothing about its resource.
        let is_there = driver.roster().is_connected(name) || driver.machine.is_resource(name);
        let is_up = is_there && driver.roster().database_problem(name).is_none();
        (name.as_str(), is_up.into())
    });
    report.gauges("covenant_database_up", help, "database", up);
    let help =
        "Prepared transactions in the database, and committed branches that need an operator, by state.";
    let counts = all().flat_map(|(name, one)| {
        [Prepared, Undecided, Unexplained, Stuck, Mismatch, Foreign, Lost]
            .map(|state| ([name.as_str(), databases::word(state)], one.count(state) as f64))
    });
    report.gauges_by_two("covenant_database_branches", help, ["database", "state"], counts);
    let help =
        "The age of the oldest transaction that has a prepared branch in the database; 0 if there is none.";
    let ages = all().map(|(name, one)| {
        let age_ms = one.oldest_prepared().map_or(0, |since| now.saturating_sub(since));
        (name.as_str(), age_ms as f64 / 1_000.0)
    });
    report.gauges(
        "covenant_database_oldest_prepared_seconds",
        help,
        "database",
        ages,
    );
    let help = "The time since a replica of the application last listed the XA resource's prepared branches.";
    let scans =
        all().filter_map(|(name, _)| Some((name.as_str(), driver.roster().unscanned(name)?.0.as_secs_f64())));
    report.gauges("covenant_resource_scan_age_seconds", help, "database", scans);
    let help =
        "Transactions that were aborted because an agent found one of their branches past its deadline.";
    let aborts = driver.databases.agents.sweep_aborts;
    report.counter("covenant_database_sweep_aborts", help, aborts);
}

fn site_backup(report: &mut Report, driver: &Driver) {
    let Some(last) = driver.feed.site_backup else {
        return;
    };
    let at = last.reported_unix_ms as f64 / 1_000.0;
    let help = "When the last site backup was complete, in Unix time; absent if there was none.";
    report.gauge("covenant_site_backup_timestamp_seconds", help, at);
    if last.next_within_ms > 0 {
        let help = "When the next site backup is due, in Unix time; absent if none is expected.";
        let due = at + last.next_within_ms as f64 / 1_000.0;
        report.gauge("covenant_site_backup_due_timestamp_seconds", help, due);
    }
}

fn feed(report: &mut Report, driver: &Driver) {
    let feed = driver.feed.view(unix_millis(), TOO_LONG_MS);
    let help = "Events of committed transactions since the log was created, each counted once.";
    report.counter("covenant_events", help, feed.newest);
    let about = "The size of the events that are kept.";
    report.gauge("covenant_feed_bytes", about, feed.bytes as f64);
    let mut gauges = |name, help, value: fn(&ConsumerView) -> Option<f64>| {
        let values = feed
            .consumers
            .iter()
            .filter_map(|one| Some((&*one.name, value(one)?)));
        report.gauges(name, help, "consumer", values);
    };
    let help = "Events that the consumer has not acknowledged.";
    gauges("covenant_consumer_lag", help, |one| Some(one.lag as f64));
    let help = "When the oldest unacknowledged event was committed, in Unix time; absent if there is none.";
    gauges("covenant_consumer_oldest_timestamp_seconds", help, |one| {
        Some(one.oldest_unacknowledged?.seconds as f64)
    });
    let help = "The share of the retention that the oldest unacknowledged event has used; at 1 the consumer misses \
         events.";
    gauges("covenant_consumer_retention_used_ratio", help, |one| {
        Some(one.retention_used)
    });
    let help = "Events that the consumer has set aside as dead letters.";
    gauges("covenant_consumer_dead_letters", help, |one| {
        Some(one.dead_letters as f64)
    });
    let help = "1 if the consumer has stopped delivering; `covenant status` says why.";
    gauges("covenant_consumer_stalled", help, |one| Some(one.stalled.into()));
}

fn services(report: &mut Report, services: &[Service]) {
    let groups = groups(services, |(one, _)| &*one.name);
    let mut sums = |name, help, count: fn(&Service) -> u64| {
        let sum = |all: &[Service]| all.iter().map(count).sum::<u64>() as f64;
        let sums = groups.iter().map(|(label, all)| (*label, sum(all)));
        report.gauges(name, help, "service", sums);
    };
    let help = "Processes of an action service that are connected.";
    sums("covenant_service_replicas", help, |(one, _)| one.replicas);
    let help = "Actions of sagas that wait for the service's answer or for their next try.";
    sums("covenant_service_waiting_actions", help, |(one, _)| one.waiting);
    let help =
        "1 if sagas are waiting for a service that is disconnected or failing; `covenant status` says why.";
    sums("covenant_service_stalled", help, |(_, need)| {
        need.is_some().into()
    });
}

fn sagas(report: &mut Report, machine: &covenant_saga::Machine) {
    use covenant_saga::SagaState::{Compensating, ForwardOnly, Running, Stuck};
    let mut open = [Running, ForwardOnly, Compensating, Stuck].map(|state| (state, 0, u64::MAX));
    for one in machine.durable_from("") {
        for (_, count, oldest) in open.iter_mut().filter(|(state, ..)| *state == one.state()) {
            (*count, *oldest) = (*count + 1, one.time_unix_ms.min(*oldest));
        }
    }
    let open = open.map(|(state, count, oldest)| {
        let seconds = oldest as f64 / 1_000.0;
        (covenant_saga::word(state), f64::from(count), seconds)
    });
    let help = "Sagas that have not ended, by state.";
    let counts = open.map(|(state, count, _)| (state, count));
    report.gauges("covenant_sagas_open", help, "state", counts);
    let help = "When the oldest open saga started, in Unix time; absent if there is none.";
    let oldest = open
        .into_iter()
        .filter_map(|(state, count, oldest)| (count > 0.0).then_some((state, oldest)));
    report.gauges(
        "covenant_saga_oldest_start_timestamp_seconds",
        help,
        "state",
        oldest,
    );
    let counts = machine.counts();
    let help = "Sagas that started, each counted once.";
    report.counter("covenant_sagas_started", help, counts.started);
    let ends = [
        ("COMPLETED", counts.completed),
        ("COMPENSATED", counts.compensated),
        ("BY_HAND", counts.by_hand),
    ];
    let help = "Sagas that ended; those that an operator settled are counted separately.";
    report.counters("covenant_sagas_ended", help, "outcome", ends);
    let help = "Saga steps that were retried.";
    report.counter("covenant_saga_retries", help, counts.retries);
    let help = "Compensations that got stuck.";
    report.counter(
        "covenant_saga_failed_compensations",
        help,
        counts.failed_compensations,
    );
}

fn tally(report: &mut Report, tally: &Tally) {
    let help = "Transactions that were decided, by outcome, each counted once.";
    let outcomes = [
        ("COMMITTED", tally.committed),
        ("ABORTED", tally.aborted.iter().sum()),
    ];
    report.counters("covenant_transactions", help, "outcome", outcomes);
    let help = "Transactions that were aborted, by reason.";
    let aborted = ABORTS.into_iter().zip(tally.aborted);
    report.counters("covenant_aborts", help, "reason", aborted);
    let help = "Calls of Execute, including repeated calls for the same transaction.";
    report.counter("covenant_execute_calls", help, tally.executes);
    let help = "Calls that ran nothing, by reason.";
    let refused = REFUSALS.into_iter().zip(tally.refused);
    report.counters("covenant_refused_calls", help, "reason", refused);
    let help = "Messages sent to participants, repeated ones included.";
    let sent = MESSAGES.into_iter().zip(tally.sent);
    report.counters("covenant_messages_sent", help, "message", sent);
    let help = "COMMIT and FORGET sent again because no answer came.";
    report.counter("covenant_retries", help, tally.retries);
    let help = "Branches that were found to be decided manually or lost.";
    report.counter("covenant_heuristic_reports", help, tally.heuristics);
    // Report every code from the start, even at 0: monitoring would miss the first rise of a new series.
    let alarms = AlarmCode::ALL.map(|code| (code.as_str(), tally.alarms.get(&code).copied().unwrap_or(0)));
    report.counters("covenant_alarms", "Alarms, by code.", "code", alarms);
    let help = "The time from a caller's Execute until the decision is durable.";
    report.histogram(
        "covenant_transaction_duration_seconds",
        help,
        0.001,
        &tally.decided_ms,
    );
    let help = "How long a participant kept the holds of a committed branch.";
    report.histogram("covenant_hold_duration_seconds", help, 0.001, &tally.held_ms);
    let help = "Messages received from participants.";
    report.counter("covenant_messages_received", help, tally.received);
}

fn log(report: &mut Report, journal: &covenant_journal::Journal) {
    let (log, histograms) = (journal.stats(), journal.histograms());
    report.log(&LogFigures {
        records: log.records,
        bytes: log.bytes,
        replay_bytes: log.log_bytes,
        under_way: journal.round_under_way(),
        is_backlogged: journal.is_backlogged(),
        force_us: histograms.force_us,
        batch_records: histograms.batch_records,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn participants_beyond_the_bound_share_one_label() {
        let names = ["p"; MAX_LABELLED_PARTICIPANTS + 3];
        let last = [("p", &names[..1]), ("all others", &names[..3])];
        assert_eq!(groups(&names, |name| name)[MAX_LABELLED_PARTICIPANTS - 1..], last);
    }
}
