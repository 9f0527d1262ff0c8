//! Performs the effects of the machine, and publishes changes to watchers and health checks.
//!
//! Effects are performed in the order that the machine gave. A change is published only when a lookup would show it
//! too.

use std::sync::Arc;

use covenant_rules::coordinator::{Alarm, AlarmCode, BranchView, Effect, JoinRefusal, SessionId};
use covenant_rules::{AbortReason, Lsn, Record, Xid};
use tonic::Status;
use tracing::Level;

use super::{Driver, Phase, name_in_use};
use crate::operators::Line;
use crate::refusal;
use crate::storage::append::push_record;
use crate::transactions::reply::Reported;

/// The log target with one line for each change of a transaction or of a branch.
const CHANGES: &str = "covenant::transaction";

fn log_change(Reported { view, unconfirmed }: &Reported) {
    let branch = |branch: &BranchView| format!("{}={:?}", branch.participant, branch.state);
    let branches: Vec<String> = view.branches.iter().map(branch).collect();
    tracing::debug!(
        target: CHANGES,
        transaction_id = view.transaction_id.as_str(),
        xid = view.xid.map(tracing::field::display),
        state = view.state.map(|state| format!("{state:?}").to_uppercase()),
        reason = view.aborted.as_ref().map(AbortReason::code),
        branches = branches.join(" "),
        unconfirmed_aborts = (!unconfirmed.is_empty()).then_some(unconfirmed.len()),
        "changed"
    );
}

impl Driver {
    /// Performs the effects of one step in order. Appends and sends are buffered until the end of the round.
    pub(super) fn perform(&mut self, mut effects: Vec<Effect>) {
        let mut changed = Vec::new();
        let watched = self.is_watched();
        for effect in effects.drain(..) {
            if self.lifecycle.crashing.is_some() {
                return;
            }
            match effect {
                Effect::Append { lsn, record, force } => self.append(lsn, &record, force),
                Effect::Send { session, message } => self.send(session, message),
                Effect::Reply { request, reply } => self.reply(request, reply),
                Effect::Welcome(session) => self.welcome(session),
                Effect::RefuseJoin(id, why) => self.refuse_join(id, why),
                Effect::Replaced(session) => {
                    let why = "this session was replaced by a newer one of the same participant";
                    self.end_session(session, Line::Replaced, Status::aborted(why));
                }
                Effect::Serving => self.serving(),
                Effect::Archive(outcome) => self.transactions.archive.add(&outcome),
                Effect::Expire(since) => {
                    self.transactions.archive.expire_before(since);
                    self.transactions.expiring = true;
                }
                Effect::Changed(xid) if watched => changed.push(xid),
                Effect::Changed(_) => {}
                Effect::Alarm(alarm) => self.alarm(&alarm),
            }
        }
        // Publish last: transactions that this step finished can only be found once they are in the archive.
        changed.dedup();
        for xid in changed {
            self.publish(xid);
        }
        self.machine.reuse(effects);
    }

    /// Performs the effects of the start, and works out which stored aborts may still be unconfirmed.
    pub(super) fn recover_aborts_and_perform(&mut self, effects: Vec<Effect>) {
        self.transactions.unconfirmed = std::mem::take(&mut self.transactions.archive.aborts_at_start);
        for effect in &effects {
            if let Effect::Archive(outcome) = effect
                && outcome.aborted.is_some()
            {
                self.transactions.unconfirmed.track(outcome, None, None);
            }
        }
        self.perform(effects);
        let decided = |xid| Some(self.transactions.archive.by_xid(xid).ok()?.outcome?.decided);
        self.transactions
            .unconfirmed
            .drop_delivered(&self.machine, decided);
    }

    fn append(&mut self, lsn: Lsn, record: &Record, force: bool) {
        self.lifecycle.crash.before_append(&self.machine, lsn, record);
        self.databases.losses.lost_tail.note_append(lsn);
        match record {
            Record::Abort(outcome) => {
                self.databases.keys.note_abort(outcome, &self.machine);
                self.transactions
                    .unconfirmed
                    .track(outcome, None, Some(&self.machine));
            }
            Record::End(xid) => drop(self.transactions.visible.remove(xid)),
            _ => {}
        }
        let events = self.feed.appended(lsn, record);
        push_record(&mut self.storage.records, record, force, events);
        if record.by().is_some() {
            self.storage.keep_audit_entry();
        }
    }

    /// Publishes the phase, which an operator or the disk may have changed. A stop is never taken back.
    pub(super) fn update_phase(&mut self) {
        let phase = if self.machine.is_suspect() {
            Phase::Suspect
        } else if self.storage.journal.is_gone() || self.machine.drained().any(|whom| whom.is_none()) {
            Phase::Drained
        } else if self.storage.room.is_full() {
            Phase::DiskFull
        } else {
            Phase::Serving
        };
        self.inputs.phase.send_if_modified(|present| {
            let is_other = *present != phase && *present != Phase::Stopping;
            if is_other {
                *present = phase;
            }
            is_other
        });
    }

    fn refuse_join(&mut self, id: SessionId, why: JoinRefusal) {
        let status = match (why, self.sessions.open.get(&id)) {
            (JoinRefusal::OtherLineageJoined, Some(session)) if self.machine.is_resource(&session.name) => {
                name_in_use(&session.name, "an XA resource")
            }
            _ => refusal::of_join(why),
        };
        self.end_session(id, Line::Refused, status);
    }

    fn serving(&mut self) {
        self.recall_resources();
        self.step_losses(|losses, driver| losses.start(driver.facts()));
        self.update_phase();
        tracing::info!(
            lineage = %self.machine.lineage(),
            incarnation = self.machine.incarnation().counter,
            position = self.machine.position(),
            in_progress = self.machine.in_progress(),
            "serving"
        );
    }

    pub(super) fn is_watched(&self) -> bool {
        self.inputs.changes.receiver_count() > 0 || tracing::enabled!(target: CHANGES, Level::DEBUG)
    }

    pub(super) fn publish(&self, xid: Xid) {
        if let Some(reported) = self.attempt(xid) {
            log_change(&reported);
            // It is not an error if the last watcher has left.
            let _ = self.inputs.changes.send(Arc::new(reported));
        }
    }

    fn alarm(&mut self, alarm: &Alarm) {
        let is_whole = |name| self.databases.losses.whole_copy(name).is_some();
        let is_about_name = alarm.code == AlarmCode::LineageChanged && alarm.xid.is_none();
        if is_about_name && let Some(name) = alarm.participant.as_ref().filter(|name| is_whole(name)) {
            return self.lifecycle.retire_database(name);
        }
        *self.operators.tally.alarms.entry(alarm.code).or_default() += 1;
        let lines = &mut self.operators.lines;
        if let Some(held_back) = lines.count(self.clock.now(), Line::Alarm(alarm.code)) {
            let participant = alarm.participant.as_ref().map_or("", |name| name.as_str());
            let xid = alarm.xid.map_or_else(String::new, |xid| xid.to_string());
            tracing::error!(code = alarm.code.as_str(), participant, xid, held_back, "alarm");
        }
        // The phase stays RECOVERING until the machine serves, even if the log is already known to be SUSPECT.
        if alarm.code == AlarmCode::Suspect && self.machine.is_serving() {
            self.sagas.events.push_front(covenant_saga::Event::HistoryLost);
            self.update_phase();
        }
    }
}
