//! Runs the main loop, which owns the transaction and saga machines, performs their effects and feeds results back.
//!
//! Its inputs, all in one `select`:
//! * calls of callers and operators, and frames of sessions, each from a bounded queue;
//! * the responses to sagas' HTTP requests;
//! * the journal's durable LSN: `Event::Durable`;
//! * the clock: `Event::Tick` exactly at the machine's next deadline, and once a second;
//! * checkpoints that finished, and slices of expiring outcomes;
//! * the shutdown signal: new work is refused, and the loop ends when nothing is in progress or the time is up.
//!
//! *Architecture invariant:* the loop never awaits a send or a force (except at a crash point), so queues cannot
//! deadlock. Each round takes a bounded number of inputs, steps the machines, hands all appends to the journal as one
//! batch, and releases all sends for one participant together.

mod admin_commands;
mod databases;
mod effects;
mod feed;
mod handle;
mod lifecycle;
mod sagas;
mod transactions;

use std::time::Duration;

use covenant_rules::coordinator::{Effect, Event};
use covenant_rules::{Coordinator, Millis, Name, RepeatedLines, UnixMillis};
use covenant_trace::Spans;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior};

use crate::clock::{Clock, unix_millis};
use crate::databases::{ColdStart, Databases, Roster};
use crate::feed::Feed;
use crate::operators::{Line, Operators};
use crate::sagas::Sagas;
use crate::sagas::actions::Services;
use crate::sagas::http_steps::{HttpServices, HttpSteps};
use crate::storage::Storage;
use crate::storage::appender::Appender;
use crate::storage::crash::Crash;
use crate::storage::recovery::Recovered;
use crate::transactions::Transactions;
use crate::transactions::sessions::Sessions;
use crate::{Config, Error};
pub(crate) use databases::holds::hold_broken;
pub(crate) use databases::scans::{Scanned, name_in_use};
use handle::Call;
pub(crate) use handle::{ExecuteCall, Handle, Inputs, MAX_WATCH_LAG, Pending, Phase, channel};
use lifecycle::Lifecycle;
pub use lifecycle::stopping::Unfinished;

/// By default, a branch in doubt or a disconnected participant needs an operator after this time.
pub(crate) const TOO_LONG_MS: Millis = 60_000;

/// How many inputs of one kind one round of the loop takes.
const MAX_ROUND: usize = 256;

/// How often the loop does its periodic work, such as expiry.
const CLOCK_PERIOD: Duration = Duration::from_secs(1);

/// The loop's whole state: the transaction machine, and one part for each subject.
///
/// Only work that steps a machine needs all of it, because a step's effects can reach every part. Other work is a
/// method of its subject, or gets a narrow view such as [`Driver::roster`] or [`Driver::appender`].
pub(crate) struct Driver {
    /// It also numbers the records of all other parts.
    pub(crate) machine: Coordinator,
    pub(crate) transactions: Transactions,
    pub(crate) sessions: Sessions,
    pub(crate) databases: Databases,
    pub(crate) cold_start: ColdStart,
    pub(crate) sagas: Sagas,
    pub(crate) services: Services,
    pub(crate) feed: Feed,
    pub(crate) operators: Operators,
    pub(crate) storage: Storage,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) clock: Clock,
    inputs: Inputs,
}

impl Driver {
    pub(crate) fn new(
        config: &Config,
        recovered: Recovered,
        crash: Crash,
        inputs: Inputs,
        spans: Option<Spans>,
        http: HttpServices,
        gate: covenant_net::Gate,
    ) -> Self {
        let keep_alive_ms = config.sessions.keep_alive_interval_ms + config.sessions.keep_alive_timeout_ms;
        let mut databases = Databases::default();
        if let Some(doubted) = recovered.end.doubted() {
            databases.losses.lost_tail.begin_at(doubted);
        }
        Self {
            machine: recovered.machine,
            transactions: Transactions::new(recovered.archive, &config.transactions),
            sessions: Sessions::new(Duration::from_millis(keep_alive_ms) + CLOCK_PERIOD),
            databases,
            cold_start: ColdStart::new(recovered.end),
            sagas: recovered.sagas,
            services: Services::new(spans.clone(), HttpSteps::new(http, recovered.leadership.clone())),
            feed: recovered.feed.retaining(config.events.clone()),
            operators: Operators::new(spans, gate),
            storage: Storage::new(recovered.journal, config),
            lifecycle: Lifecycle::new(config, recovered.leadership, crash),
            // The machine counts from the wall clock that it was recovered with.
            clock: Clock::since(recovered.started),
            inputs,
        }
    }

    pub(crate) fn roster(&self) -> Roster<'_> {
        Roster {
            machine: &self.machine,
            databases: &self.databases,
            failures: &self.operators.tally.failures,
            losses: &self.feed.losses,
            clock: &self.clock,
        }
    }

    pub(crate) fn appender(&mut self) -> Appender<'_> {
        Appender {
            machine: &mut self.machine,
            lost_tail: &mut self.databases.losses.lost_tail,
            feed: &mut self.feed,
            storage: &mut self.storage,
        }
    }

    /// Runs until a drain ends. `effects` are those of the machine's start.
    pub(crate) async fn run(
        mut self,
        effects: Vec<Effect>,
        mut draining: oneshot::Receiver<()>,
    ) -> Result<Vec<Unfinished>, Error> {
        // Subscribe before the first append: a receiver sees only later changes.
        let mut durable = self.storage.journal.durable();
        let mut checkpoints = self.storage.journal.checkpoints();
        self.operators.tally.step(false, &effects, &self.machine);
        self.recover_aborts_and_perform(effects);
        self.flush().await;
        let mut clock = tokio::time::interval(CLOCK_PERIOD);
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut calls = Vec::with_capacity(MAX_ROUND);
        let mut frames = Vec::with_capacity(MAX_ROUND);
        let mut deposed = std::pin::pin!(self.lifecycle.deposed());
        while self
            .lifecycle
            .stop_at
            .is_none_or(|at| self.is_busy() && Instant::now() < at)
        {
            let wake = self.wake_at();
            tokio::select! {
                changed = durable.changed() => {
                    // The journal outlives the loop.
                    if changed.is_err() { break; }
                    let lsn = *durable.borrow_and_update();
                    self.feed.durable(lsn);
                    self.sagas.durable(lsn);
                    self.step(Event::Durable(lsn));
                    self.start_again_if_gone_back();
                }
                taken = self.inputs.frames.recv_many(&mut frames, MAX_ROUND) => {
                    if taken == 0 || self.lifecycle.is_deposed() { break; }
                    for (session, input) in frames.drain(..) { self.session_input(session, input); }
                }
                taken = self.inputs.calls.recv_many(&mut calls, MAX_ROUND) => {
                    if taken == 0 || self.lifecycle.is_deposed() { break; }
                    for call in calls.drain(..) {
                        match call {
                            Call::Execute(call, caller) => self.execute(call, caller),
                            Call::Other(work) => work(&mut self),
                        }
                    }
                }
                answers = self.services.http.answers(MAX_ROUND) => {
                    for (service, sent, answer) in answers { self.services.responded(&service, sent, answer); }
                }
                () = tokio::time::sleep_until(wake) => {
                    if self.lifecycle.is_deposed() { break; }
                    self.step(Event::Tick);
                }
                () = &mut deposed => break,
                _ = clock.tick() => self.every_second(),
                _ = checkpoints.changed() => {
                    self.transactions.archive.checkpointed(checkpoints.borrow().archive_end);
                    self.sagas.ended.checkpointed();
                }
                _ = &mut draining, if self.lifecycle.stop_at.is_none() => self.begin_stop(),
                () = std::future::ready(()), if self.transactions.expiring => self.transactions.expire()?,
                () = std::future::ready(()), if self.sagas.expiring => self.expire_sagas()?,
            }
            self.tend_hold();
            self.tick_sagas();
            self.run_sagas();
            self.lifecycle.failed.take().map_or(Ok(()), Err)?;
            self.flush().await;
            let (status, archive) = (*checkpoints.borrow(), &mut self.transactions.archive);
            let (sagas, feed) = (&mut self.sagas, &mut self.feed);
            (self.storage).checkpoint_if_due(status, &self.machine, archive, sagas, feed)?;
        }
        self.stop().await
    }

    /// Warns, at startup and then periodically, while the log is ahead of the clock. Nothing new runs then, because
    /// `retained_since` may not fall (section 6).
    fn warn_if_clock_is_behind(&mut self, wall: UnixMillis) {
        let retained_since = self.machine.durable_state().retained_since;
        if retained_since > wall && self.clock.now() >= self.operators.clock_line_at {
            self.operators.clock_line_at = self.clock.now() + RepeatedLines::<Line>::PERIOD_MS;
            tracing::warn!(
                ahead_s = (retained_since - wall) / 1_000,
                "the log was created or used while the clock was ahead. Until the clock has caught up, new \
                 transactions are answered EXPIRED or UNKNOWN and are not run. Check the clock. If it is correct, \
                 either wait, or start with a new data directory once nothing is in doubt"
            );
        }
    }

    fn every_second(&mut self) {
        let wall = unix_millis();
        self.warn_if_clock_is_behind(wall);
        self.operators.tally.step_retries = self.sagas.machine.counts().retries;
        self.feed.expire(wall);
        self.sagas.expiring = true;
        self.update_participants(wall);
        self.settle_delivered_aborts(wall);
        self.databases.losses.tick(&self.machine);
        self.databases.lookups.tick();
        self.databases.attempts.tick();
        let mut failures = std::mem::take(&mut self.operators.tally.failures);
        failures.retain(|name| self.roster().is_well(name));
        self.operators.tally.failures = failures;
        if self.machine.is_serving() {
            self.update_phase();
            self.hand_over_if_full();
            self.cold_start.end_if_asked(&self.machine);
            self.tell_agents_once_checked();
        }
        self.step(Event::Tick);
    }

    /// Updates the list of disconnected participants, and drops outdated entries about participants.
    pub(crate) fn update_participants(&mut self, wall: UnixMillis) {
        let known = &self.sessions.disconnected;
        let since = |name: &Name| (name.clone(), known.get(name).copied().unwrap_or(wall));
        self.sessions.disconnected = self.machine.away().map(since).collect();
        self.transactions.unconfirmed.drop_replaced(&self.machine);
        let exhausted = &mut self.operators.tally.exhausted;
        exhausted.retain(|_, (at, _)| wall.saturating_sub(*at) < TOO_LONG_MS);
    }

    fn wake_at(&self) -> Instant {
        let deadline = self.machine.next_deadline();
        let deadline = deadline.map(|at| self.clock.started + Duration::from_millis(at));
        let times = deadline
            .into_iter()
            .chain(self.lifecycle.stop_at)
            .chain(self.sagas_due())
            .chain(self.services.next_timeout());
        times.fold(Instant::now() + CLOCK_PERIOD, Instant::min)
    }

    /// Sets the time of the next step. A wall time that was computed from an older reading could lag, and would then
    /// date a decision before its request.
    fn read_clocks(&mut self) {
        self.clock.step_time = self.clock.now();
        self.machine.set_clock(self.clock.step_time, unix_millis());
    }

    fn step(&mut self, event: Event) {
        let effects = self.decide(event);
        self.perform(effects);
    }

    /// The first half of a step. The caller must perform the effects at once.
    fn decide(&mut self, event: Event) -> Vec<Effect> {
        // The messages of a frame share one reading of the clock.
        if !matches!(event, Event::Message { .. }) {
            self.read_clocks();
        }
        let is_tick = matches!(event, Event::Tick);
        self.operators.tally.executes += u64::from(matches!(event, Event::Execute { .. }));
        if let Some(traced) = &mut self.operators.traced {
            traced.event(&event, &self.sessions.open);
        }
        let effects = self.machine.step(self.clock.step_time, event);
        self.observe_step(is_tick, &effects);
        effects
    }

    fn observe_step(&mut self, is_tick: bool, effects: &[Effect]) {
        self.operators.tally.advance(self.clock.step_time);
        self.operators.tally.step(is_tick, effects, &self.machine);
        if let Some(traced) = &mut self.operators.traced {
            traced.effects(effects, &self.sessions.open, &self.machine);
        }
    }

    /// Hands this round's appends to the journal, then releases its sends, one batch per participant.
    async fn flush(&mut self) {
        // Cutting a session is a step, which may append and send again.
        while !self.storage.records.is_empty() || !self.sessions.touched.is_empty() {
            if let Some((session, point)) = self.lifecycle.crashing {
                self.crash_when_sent(session, point).await;
            }
            self.storage.flush();
            let touched = std::mem::take(&mut self.sessions.touched).into_iter();
            let overflowed = touched.filter_map(|id| Some((id, self.release_sends(id).err()?)));
            for (session, status) in overflowed.collect::<Vec<_>>() {
                self.end_session(session, Line::Broke, status);
                self.step(Event::Left(session));
            }
        }
    }
}
