//! Steps the saga machine inside the loop, and performs its effects.
//!
//! Sagas run last in each round, so that a step's COMMIT precedes the next step's PREPARE.

mod steps;

use std::time::{Duration, UNIX_EPOCH};

use covenant_codec::trace;
use covenant_journal::Records;
use covenant_rules::TraceContext;
use covenant_saga::{Ask, Effect, Event, Saga, SagaId, SagaRecord, SagaState, has_ended, word};
use covenant_trace::{Kind, Span};
use tokio::time::Instant;

use super::Driver;
use crate::clock::unix_millis;
use crate::operators::Line;
use crate::sagas::{self, Asking};

impl Driver {
    /// Gives a request to the machine at once. `audit` is written with the record that it causes.
    pub(crate) fn ask_saga(
        &mut self,
        id: SagaId,
        ended: Option<SagaRecord>,
        ask: Ask,
        caller: Asking,
        audit: Option<Vec<u8>>,
    ) {
        let request = self.sagas.register(caller);
        self.storage.audit_entry = audit;
        self.step_sagas(Event::Request {
            request,
            id,
            ended,
            ask,
        });
        self.storage.audit_entry = None;
    }

    /// Records the barrier of a service that has joined. If it has changed, the sagas are told first (G13).
    pub(crate) fn note_barrier(&mut self, name: String, barrier: String) {
        match self.sagas.barriers.insert(name.clone(), barrier.clone()) {
            Some(before) if before == barrier => return,
            Some(_) => {
                tracing::warn!(
                    service = name,
                    "the service has reconnected with a different database"
                );
                // The sagas must first learn that the old session's unanswered actions are UNKNOWN.
                self.run_sagas();
                self.step_sagas(Event::BarrierChanged(name.clone()));
            }
            None => {}
        }
        self.sagas.recovered_at = self.appender().reserve_lsn();
        sagas::push_barrier(&mut self.storage.records, name, barrier);
    }

    /// Appends a record of a stored definition, which `push` adds, with its entry for the audit.
    pub(crate) fn append_definition(&mut self, push: impl FnOnce(&mut Records), audit: Vec<u8>) {
        let lsn = self.appender().reserve_lsn();
        (self.sagas.recovered_at, self.sagas.definitions.changed_at) = (lsn, lsn);
        push(&mut self.storage.records);
        self.storage.records.keep(audit);
    }

    /// Gives the round's events to the saga machine. Runs last, so that a step's COMMIT precedes the next PREPARE.
    pub(super) fn run_sagas(&mut self) {
        if !self.machine.is_serving() {
            return;
        }
        if self.cold_start.is_unchecked() {
            self.sagas.pause();
        }
        let recovery = self
            .sagas
            .recover(self.machine.is_suspect(), &self.services.http.services);
        let is_first = recovery.is_some();
        self.perform_for_sagas(recovery.unwrap_or_default());
        self.take_saga_events();
        if is_first {
            // There may be no participant to ask.
            self.cold_start.end_if_asked(&self.machine);
        }
        // Only now, because one of those events may have said that the history is lost.
        if self.sagas.machine.has_paused() && (!self.cold_start.is_unchecked() || self.machine.is_suspect()) {
            let effects = self.sagas.machine.resume(unix_millis());
            self.perform_for_sagas(effects);
            self.take_saga_events();
        }
        if is_first {
            self.sagas.recovered_at = self.sagas.appended.back().copied().unwrap_or(0);
        }
    }

    fn take_saga_events(&mut self) {
        while let Some(event) = self
            .sagas
            .events
            .pop_front()
            .or_else(|| self.services.answers.pop_front())
        {
            self.step_sagas(event);
        }
    }

    /// When the next retry or deadline is due. `None` during a stop, or while the log has no room for new records.
    pub(super) fn sagas_due(&self) -> Option<Instant> {
        let (due, now) = (self.sagas.machine.next_deadline()?, unix_millis());
        let is_set_back = now < self.sagas.machine.now();
        let wait_ms = if is_set_back { 0 } else { due.saturating_sub(now) };
        let may_run = self.lifecycle.stop_at.is_none() && self.check_room().is_ok();
        may_run.then(|| Instant::now() + Duration::from_millis(wait_ms))
    }

    pub(super) fn tick_sagas(&mut self) {
        self.services.time_out();
        if self.sagas_due().is_some_and(|due| due <= Instant::now()) {
            self.sagas.events.push_back(Event::Tick);
        }
    }

    /// Uses the earlier of the wall clock and the monotonic clock, so that a clock jump cannot empty the archive.
    pub(super) fn expire_sagas(&mut self) -> Result<(), crate::Error> {
        let now = unix_millis().min(self.clock.started_at + self.clock.now());
        self.sagas.expiring = self.sagas.ended.expire(now, &self.sagas.config)?;
        Ok(())
    }

    fn step_sagas(&mut self, event: Event) {
        let effects = self.sagas.machine.step(unix_millis(), event);
        self.perform_for_sagas(effects);
    }

    fn perform_for_sagas(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Append { record, force } => {
                    let lsn = self.appender().reserve_lsn();
                    self.lifecycle.crash.before_saga(lsn, &record);
                    self.sagas.appended.push_back(lsn);
                    sagas::push(&mut self.storage.records, &record, force);
                    self.storage.keep_audit_entry();
                }
                Effect::Call(call) => self.call_step(call),
                Effect::Reply(request, reply) => self.sagas.reply(request, reply),
                Effect::Changed(record) => {
                    self.report_saga(&record);
                    self.sagas.changed(record);
                }
            }
        }
    }

    /// Logs a saga that is stuck, and ends the span of one that has ended.
    fn report_saga(&mut self, record: &SagaRecord) {
        if record.state() == SagaState::Stuck
            && let Some(held_back) = self.operators.lines.count(self.clock.now(), Line::SagaStuck)
        {
            let (_, why) = Saga::of(record).problem();
            tracing::error!(code = "SAGA_STUCK", saga_id = record.saga_id, held_back, "{why}");
        }
        let Some(spans) = self.services.spans.as_ref().filter(|_| has_ended(record.state())) else {
            return;
        };
        let saga = Saga::of(record);
        let start = saga.start();
        if let (Some(own), span_id @ 1..) = (trace::from_context(start.trace.as_ref()).0, start.parent_span) {
            let under = TraceContext {
                span_id,
                ..(*own).clone()
            };
            let began = UNIX_EPOCH + Duration::from_millis(start.started_unix_ms);
            let span = Span::new(&under, Kind::Served, "saga", began).with_id(&under, own.span_id);
            spans.add(
                span.with("covenant.saga_id", record.saga_id.clone())
                    .with("covenant.outcome", word(record.state())),
            );
        }
    }
}
