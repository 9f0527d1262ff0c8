//! Finds what needs an operator's attention, for `covenant status` and the metric `covenant_needs`.

mod database_needs;

use std::collections::BTreeMap;

use covenant_rules::coordinator::ParticipantView;
use covenant_rules::{Coordinator, Heuristic, Millis, Name, TransactionId, UnixMillis, Xid};
use covenant_saga::{Saga, SagaState};

use super::awaited_services::{self, Service};
use crate::clock::unix_millis;
use crate::databases::Outage;
use crate::driver::Driver;
use crate::refusal::disk_full_text;

/// The most needs that are listed; the others are only counted.
const MAX_NEEDS: usize = 100;

/// The most delayed sagas that are listed. One failing service can delay any number.
const MAX_DELAYED_SAGAS: usize = 10;

/// The stable codes; `covenant explain` describes each.
const CODES: &[&str] = &[
    "SUSPECT",
    "SUSPECT_CLEARED",
    "DISK_FULL",
    "DATA_DIRECTORY_LOST",
    "LOG_REPLACED",
    "CLOCK_BEHIND",
    "HEURISTIC_DAMAGE",
    "HAZARD",
    "QUARANTINED",
    "PARTICIPANT_AWAY",
    "PARTICIPANT_EXHAUSTED",
    "IN_DOUBT_TOO_LONG",
    "ABORT_UNCONFIRMED",
    "UNDECIDABLE",
    "STATE_ROLLED_BACK",
    "LINEAGE_CHANGED",
    "DRAINED",
    "RETRIES_PAUSED",
    "CONSUMER_BEHIND",
    "EVENTS_EXPIRED",
    "DEAD_LETTERS",
    "CONSUMER_STALLED",
    "SAGA_STUCK",
    "SAGA_DELAYED",
    "SERVICE_AWAY",
    "SERVICE_FAILING",
    "DATABASE_UNAVAILABLE",
    "CLIENT_FAILING",
    "RESOURCE_NOT_SCANNED",
    "BRANCH_UNDECIDED",
    "BRANCH_STUCK",
    "BRANCH_COMMITTED_MANUALLY",
    "BRANCH_LOST",
    "COMMITS_LOST",
    "CERTIFICATE_EXPIRING",
    "TLS_FILES",
    "NO_STANDBY",
    "STANDBY_LACKS_DATABASE",
    "ETCD_FULL",
    "ETCD_FILLING",
    "ETCD_NOT_COMPACTED",
    "LOG_NOT_VACUUMED",
    "LOG_UNSAFE",
    "LOG_LOGIN_FAILS",
    "FENCES_WAIT",
];

pub(crate) struct Need {
    pub(crate) code: &'static str,
    pub(crate) detail: String,
    pub(crate) participant: Option<Name>,
    pub(crate) transaction_id: Option<TransactionId>,
    pub(crate) saga_id: Option<String>,
    pub(crate) xid: Option<Xid>,
    pub(crate) outage: Outage,
}

pub(crate) struct Needs {
    /// At most [`MAX_NEEDS`].
    pub(crate) listed: Vec<Need>,
    /// How many there are of each code, 0 included.
    pub(crate) by_code: BTreeMap<&'static str, usize>,
    pub(crate) services: Vec<Service>,
}

fn branches(count: impl std::fmt::Display) -> String {
    match &*count.to_string() {
        "1" => "1 branch".to_owned(),
        count => format!("{count} branches"),
    }
}

impl Needs {
    /// A branch or a participant needs attention when it has been waited for longer than `too_long_ms`.
    pub(crate) fn find(driver: &mut Driver, participants: &[ParticipantView], too_long_ms: Millis) -> Self {
        let now = unix_millis();
        driver.update_participants(now);
        let mut needs = Self {
            listed: Vec::new(),
            by_code: CODES.iter().map(|code| (*code, 0)).collect(),
            services: awaited_services::all(driver, too_long_ms),
        };
        needs.of_server(driver);
        needs.of_losses(driver);
        needs.of_manual_changes(&driver.machine);
        for participant in participants {
            needs.of_participant(driver, participant, now, too_long_ms);
        }
        needs.of_consumers(driver, now, too_long_ms);
        needs.of_services();
        needs.of_gate(&driver.operators.gate.overview());
        needs.of_databases(driver, now, too_long_ms);
        needs.of_standbys(driver);
        needs.of_delayed_sagas(driver, now.saturating_sub(too_long_ms));
        // Stuck sagas come last, because they can be so many that they fill the list.
        needs.of_sagas(driver);
        needs
    }

    fn of_gate(&mut self, gate: &covenant_net::Overview) {
        if let Some(problem) = &gate.problem {
            let what = format!("a changed file is not in use: {problem}");
            self.add("TLS_FILES", &what, None, None);
        }
        for (holder, one) in gate.certificates.iter().filter(|(_, one)| one.expires_soon()) {
            self.add(
                "CERTIFICATE_EXPIRING",
                &format!("{} ({holder}); renew it", one.expiry()),
                None,
                None,
            );
        }
    }

    fn add(&mut self, code: &'static str, detail: &str, name: Option<&Name>, id: Option<&TransactionId>) {
        self.list(code, detail, name, id);
    }

    /// Counts a need, and returns it if the list has room for it.
    fn list(
        &mut self,
        code: &'static str,
        detail: &str,
        name: Option<&Name>,
        id: Option<&TransactionId>,
    ) -> Option<&mut Need> {
        debug_assert!(CODES.contains(&code), "{code}");
        *self.by_code.entry(code).or_default() += 1;
        (self.listed.len() < MAX_NEEDS).then(|| {
            self.listed.push_mut(Need {
                code,
                detail: detail.to_owned(),
                participant: name.cloned(),
                transaction_id: id.cloned(),
                saga_id: None,
                xid: None,
                outage: Outage::Unspecified,
            })
        })
    }

    fn of_server(&mut self, driver: &Driver) {
        let mut add = |code, detail: &str| self.add(code, detail, None, None);
        if let Some(why) = driver.storage.why_gone() {
            add("DATA_DIRECTORY_LOST", &why);
        }
        if driver.machine.is_suspect() {
            let detail = "the end of the log was lost: no new transaction is run, and no transaction is \
                 presumed aborted";
            add("SUSPECT", detail);
        }
        if let Some(detail) = driver.cold_start.why_fences_wait(&driver.machine) {
            add("FENCES_WAIT", &detail);
        }
        if let Err(detail) = runs_new_ids(&driver.machine) {
            add("SUSPECT_CLEARED", &detail);
        }
        if let Err(detail) = clock_has_caught_up(&driver.machine) {
            add("CLOCK_BEHIND", &detail);
        }
        if let Some(leadership) = &driver.lifecycle.leadership {
            if leadership.member().standbys().is_empty() {
                add("NO_STANDBY", "no other coordinator can take over; start one");
            }
            for expiry in leadership.member().expiring_certificates() {
                add("CERTIFICATE_EXPIRING", &format!("{expiry} (a standby); renew it"));
            }
            let full = leadership.why_full().map(|why| ("ETCD_FULL", why));
            let others = leadership.member().store_problems().into_iter();
            for (code, why) in full
                .into_iter()
                .chain(others.filter(|(code, _)| *code != "ETCD_FULL"))
            {
                add(code, &why);
            }
        }
        if driver.storage.room.is_full() {
            add("DISK_FULL", &disk_full_text(driver.storage.room.path()));
        }
        if let count @ 1.. = quarantined(driver) {
            let detail = format!(
                "{count} stored records are corrupt; the transactions that they may belong to are UNKNOWN"
            );
            add("QUARANTINED", &detail);
        }
    }

    fn of_delayed_sagas(&mut self, driver: &Driver, before: UnixMillis) {
        let mut delayed = driver.sagas.machine.delayed(before);
        for one in delayed.by_ref().take(MAX_DELAYED_SAGAS) {
            let detail = format!("saga {}: {}", one.saga_id, Saga::of(one).waits());
            if let Some(need) = self.list("SAGA_DELAYED", &format!("{detail:.1000}"), None, None) {
                need.saga_id = Some(one.saga_id.clone());
            }
        }
        *self.by_code.entry("SAGA_DELAYED").or_default() += delayed.count();
    }

    fn of_sagas(&mut self, driver: &Driver) {
        let sagas = driver.sagas.machine.durable_from("");
        let mut stuck = sagas.filter(|one| one.state() == SagaState::Stuck);
        for one in stuck.by_ref().take(MAX_NEEDS) {
            let detail = format!("saga {}: {}", one.saga_id, Saga::of(one).problem().1);
            if let Some(need) = self.list("SAGA_STUCK", &detail, None, None) {
                need.saga_id = Some(one.saga_id.clone());
            }
        }
        *self.by_code.entry("SAGA_STUCK").or_default() += stuck.count();
    }

    fn of_services(&mut self) {
        for (one, code) in self.services.clone() {
            if let Some(code) = code {
                let detail = format!(
                    "service {} (waiting actions: {}): {}",
                    one.name, one.waiting, one.problem
                );
                self.add(code, &detail, None, None);
            }
        }
    }

    fn of_consumers(&mut self, driver: &Driver, now: UnixMillis, too_long_ms: Millis) {
        for one in driver.feed.view(now, too_long_ms).consumers {
            let mut add =
                |code, what: String| self.add(code, &format!("consumer {} {what}", one.name), None, None);
            if one.missed > 0 {
                add(
                    "EVENTS_EXPIRED",
                    format!("missed {} events that are no longer kept", one.missed),
                );
            } else if one.retention_used >= 0.5 {
                let (lag, percent) = (one.lag, 100.0 * one.retention_used);
                let then = if percent >= 100.0 {
                    "; while its events fill the feed, new ones get FEED_FULL"
                } else {
                    ""
                };
                add(
                    "CONSUMER_BEHIND",
                    format!("is {lag} events behind, {percent:.0}% of the retention{then}"),
                );
            }
            if one.dead_letters > 0 {
                add("DEAD_LETTERS", format!("has {} dead letters", one.dead_letters));
            }
            if one.stalled {
                add("CONSUMER_STALLED", one.problem.clone());
            }
        }
    }

    fn of_participant(&mut self, driver: &Driver, view: &ParticipantView, now: UnixMillis, long_ms: Millis) {
        let name = &view.name;
        let mut add = |code, detail: &str| self.add(code, detail, Some(name), None);
        let is_old = |since: UnixMillis| now.saturating_sub(since) > long_ms;
        let presence = view
            .session
            .map_or("disconnected", |_| "connected, but does not answer");
        if view.oldest_in_doubt.is_some_and(is_old) {
            let count = branches(view.in_doubt);
            let detail = format!("it has {count} in doubt; the participant is {presence}");
            add("IN_DOUBT_TOO_LONG", &detail);
        }
        // A restart forgets recent confirmations, so participants get time to repeat them.
        if driver.clock.now() > long_ms && driver.transactions.unconfirmed.oldest(name).is_some_and(is_old) {
            let detail = format!(
                "abort decided, not confirmed: {} may still hold what was reserved; the participant is {presence}",
                branches(driver.transactions.unconfirmed.count(name))
            );
            add("ABORT_UNCONFIRMED", &detail);
        }
        if let Some((_, why)) = driver.operators.tally.exhausted.get(name) {
            let detail = format!("it has no room for new work, and votes NO: {why}");
            add("PARTICIPANT_EXHAUSTED", &detail);
        }
        if view.rolled_back {
            let detail = "it lacks a commit that it acknowledged, so it was restored from an old copy or a \
                 backup; it is not allowed to join";
            add("STATE_ROLLED_BACK", detail);
        }
        let losses = &driver.databases.losses;
        if view.exchanged
            && losses.whole_copy(name) != Some(view.lineage)
            && !losses.is_settled_copy(driver.facts(), name, view.lineage)
        {
            let detail = "another data directory or database took its name, and lacks the earlier \
                 transactions; if that is a mistake, stop the participant now";
            add("LINEAGE_CHANGED", detail);
        }
        if let count @ 1.. = view.undecidable {
            let count = branches(count);
            let detail = format!(
                "it holds {count} that this coordinator's log does not know; decide at the participant with \
                 `covenant branch`"
            );
            add("UNDECIDABLE", &detail);
        }
        let disconnected = driver.sessions.disconnected.get(name);
        if let Some(since) = disconnected.filter(|since| is_old(**since)) {
            // `since` is noted once a second, and an older error is that of an earlier session.
            let error = driver.sessions.errors.get(name);
            let error = error.filter(|(at, _)| at + 2_000 >= *since);
            let cause = error.map_or(String::new(), |(_, status)| {
                format!(" ({:.256})", status.message())
            });
            let detail = format!(
                "disconnected for {} s{cause}: check whether it is stopped, frozen or unreachable. Committed \
                 transactions finish when it reconnects; those that lack its vote abort at their deadline",
                now.saturating_sub(*since) / 1_000
            );
            add("PARTICIPANT_AWAY", &detail);
        }
    }

    fn of_manual_changes(&mut self, machine: &Coordinator) {
        for ((xid, participant), entry) in &machine.durable_state().heuristics {
            let judged = match (&entry.forget, entry.damage) {
                (None, Some(true)) => "against the decision",
                (None, None) => "and the decision is not known yet",
                _ => continue,
            };
            let manually = |how| format!("its branch was {how} manually, {judged}");
            let lost = "its branch was lost, and it is not known whether it committed or aborted";
            let (code, detail) = match entry.what {
                Heuristic::Commit => ("HEURISTIC_DAMAGE", manually("committed")),
                Heuristic::Abort => ("HEURISTIC_DAMAGE", manually("aborted")),
                Heuristic::Mixed | Heuristic::Hazard => ("HAZARD", lost.to_owned()),
            };
            if let Some(need) = self.list(code, &detail, Some(participant), machine.transaction_id(*xid)) {
                need.xid = Some(*xid);
            }
        }
        // Drains and pauses are listed because operators forget them.
        for whom in machine.drained() {
            let detail = "an operator is draining it: no new transaction is run";
            self.add("DRAINED", detail, whom, None);
        }
        for xid in machine.durable_state().paused.keys() {
            let detail = "an operator paused it: COMMIT is not repeated";
            self.add("RETRIES_PAUSED", detail, None, machine.transaction_id(*xid));
        }
    }
}

/// How many corrupt records, of the log and of the archive, wait for an operator.
pub(crate) fn quarantined(driver: &Driver) -> usize {
    let durable = driver.machine.durable_state();
    let archived = driver.transactions.archive.corrupt_items().shown();
    durable.waiting_quarantined().count() + archived.filter(|one| durable.is_waiting(usize::MAX, one)).count()
}

/// Fails while new ids are still answered UNKNOWN because SUSPECT was cleared recently (R3).
pub(crate) fn runs_new_ids(machine: &Coordinator) -> Result<(), String> {
    let until = machine.new_ids_unknown_until().unwrap_or(0);
    match until.saturating_sub(unix_millis()).div_ceil(1_000) {
        0 => Ok(()),
        seconds => Err(format!(
            "SUSPECT was cleared: for {seconds} s more a new id is answered UNKNOWN and not run; wait"
        )),
    }
}

/// Fails while the log's oldest time is ahead of the clock, so that every new id is too old (R4).
pub(crate) fn clock_has_caught_up(machine: &Coordinator) -> Result<(), String> {
    let ahead_ms = machine
        .durable_state()
        .retained_since
        .saturating_sub(unix_millis());
    match ahead_ms.div_ceil(1_000) {
        0 => Ok(()),
        seconds => Err(format!(
            "the log is {seconds} s ahead of the clock, and no new transaction is run until the clock has caught up; \
             check the clock"
        )),
    }
}
