//! Handles participants' sessions inside the loop: joining, messages in both directions, and ending.
//!
//! A session's messages reach the machine in their order. What is sent waits for the end of the round.

use covenant_codec::{MAX_FRAME_BYTES, frame};
use covenant_fault::{CrashPoint, crash};
use covenant_rules::coordinator::{Event, SessionId};
use covenant_rules::{ToCoordinator, ToParticipant, UnixMillis, Xid};
use tokio::time::Instant;
use tonic::Status;

use crate::clock::unix_millis;
use crate::driver::Driver;
use crate::operators::Line;
use crate::refusal::root_cause;
use crate::transactions::sessions::FromSession;

impl Driver {
    pub(in crate::driver) fn session_input(&mut self, session: SessionId, input: FromSession) {
        match input {
            FromSession::Joined(joined) => {
                let (mut hello, state) = *joined;
                let asked =
                    (self.cold_start.is_unchecked() && self.machine.is_serving()).then(|| hello.name.clone());
                if let Some(name) = &asked {
                    self.cold_start.before_hello(name);
                    // What this start has appended must not hide the position of any participant (A13).
                    self.databases
                        .losses
                        .lost_tail
                        .note_participant(&self.machine, name);
                }
                self.databases.losses.lost_tail.expose(&self.machine, &mut hello);
                self.sessions.open.insert(session, state);
                self.step(Event::Joined { session, hello });
                if let Some(name) = &asked {
                    self.databases.losses.lost_tail.forget_unexplained_proof(name);
                    self.cold_start.after_hello(&self.machine, name);
                }
            }
            FromSession::Frame(messages, released) => {
                self.read_clocks();
                self.operators.tally.received += messages.len() as u64;
                for (message, events) in messages {
                    if !events.is_empty() {
                        self.take_events(session, &message, &events);
                    }
                    if self.message(session, message).is_err() {
                        return;
                    }
                }
                if let Some(agent) = self.sessions.open.get(&session) {
                    for xid in &released {
                        self.transactions.note_visible(&self.machine, agent, *xid);
                    }
                }
                self.confirm_aborts(session, released);
            }
            FromSession::Left(error) => {
                match error {
                    Some(status) => self.end_session(session, Line::Broke, status),
                    None => drop(self.sessions.open.remove(&session)),
                }
                self.step(Event::Left(session));
            }
        }
    }

    fn message(&mut self, session: SessionId, message: ToCoordinator) -> Result<(), Status> {
        let mut known = None;
        if let Some(xid) = self.machine.wants_archive(&message) {
            known = self.check_lookup(self.transactions.archive.by_xid(xid))?;
            // The participant asks again.
            if known.is_none()
                && matches!(message, ToCoordinator::Inquire(_))
                && self.cold_start.may_have_lost(&self.machine, xid)
            {
                return Ok(());
            }
            if known.is_none()
                && let Some(inquirer) = self.sessions.open.get(&session)
            {
                self.operators
                    .inquirers
                    .note(&self.machine, inquirer, &message, xid);
            }
        }
        // A participant that asks about an aborted transaction still holds its branch.
        if let (ToCoordinator::Inquire(_), Some(outcome)) = (&message, &known)
            && outcome.aborted.is_some()
            // With a foreign lineage or a SUSPECT log the answer is UNKNOWN, so no confirmation would ever come.
            && outcome.xid.lineage == self.machine.lineage()
            && !self.machine.is_suspect()
            && let Some(inquirer) = self.sessions.open.get(&session)
        {
            self.transactions
                .unconfirmed
                .track(outcome, Some(&inquirer.name), None);
        }
        let acknowledged = match message {
            ToCoordinator::Ack(xid) => Some(xid),
            _ => None,
        };
        self.step(Event::Message {
            session,
            message,
            known,
        });
        if let Some(xid) = acknowledged {
            self.transactions.answer_if_visible(&self.machine, xid);
        }
        Ok(())
    }

    fn confirm_aborts(&mut self, session: SessionId, released: Vec<Xid>) {
        for xid in released {
            if let Some(session) = self.sessions.open.get(&session)
                && self
                    .transactions
                    .unconfirmed
                    .confirm(&session.name, session.lineage, xid)
                && self.is_watched()
                && !self.machine.is_running(xid)
            {
                self.publish(xid);
            }
        }
    }

    /// If a participant does not confirm aborts, an ABORT counts as received once the session outlives the keep-alive.
    pub(in crate::driver) fn settle_delivered_aborts(&mut self, wall: UnixMillis) {
        let Some(long_ago) = Instant::now().checked_sub(self.sessions.keep_alive) else {
            return;
        };
        let mut delivered = Vec::new();
        for (id, session) in &self.sessions.open {
            let joined_ms = u128::from(wall.saturating_sub(session.joined_at));
            if !session.confirms_aborts && joined_ms > self.sessions.keep_alive.as_millis() {
                delivered.push((
                    *id,
                    self.transactions.unconfirmed.sent_before(&session.name, long_ago),
                ));
            }
        }
        for (id, attempts) in delivered {
            self.confirm_aborts(id, attempts);
        }
    }

    pub(in crate::driver) fn welcome(&mut self, id: SessionId) {
        let Some(session) = self.sessions.open.get(&id) else {
            return;
        };
        if let Some(held_back) = self.operators.lines.count(self.clock.now(), Line::Joined) {
            tracing::info!(participant = %session.name, session = id, held_back, "joined");
        }
        self.databases.losses.lost_tail.note_welcome(&session.name);
        self.operators.tally.failures.note_session(&session.name);
        session.send_queue.welcome(frame::welcome(&frame::Welcome {
            version: session.version,
            lineage: self.machine.lineage(),
            incarnation: self.machine.incarnation(),
            max_frame_bytes: MAX_FRAME_BYTES as u32,
        }));
        // The ABORT, or its confirmation, may have been lost with the last session.
        let unconfirmed = self
            .transactions
            .unconfirmed
            .joined(&session.name, session.lineage);
        if session.confirms_aborts {
            for message in unconfirmed.into_iter().map(ToParticipant::Abort) {
                self.operators.tally.message(false, &message);
                self.send(id, message);
            }
        }
    }

    /// Ends a session with this status, logs it, and keeps the reason for operators.
    pub(in crate::driver) fn end_session(&mut self, session: SessionId, line: Line, status: Status) {
        let Some(ended) = self.sessions.open.remove(&session) else {
            return;
        };
        let participant = ended.name;
        if let Some(held_back) = self.operators.lines.count(self.clock.now(), line) {
            let why = root_cause(&status);
            match line {
                Line::Refused => {
                    tracing::info!(%participant, session, held_back, "a session was refused: {why}")
                }
                Line::Replaced => {
                    tracing::info!(%participant, session, held_back, "replaced by a newer session")
                }
                _ => tracing::warn!(%participant, session, held_back, "the session broke: {why}"),
            }
        }
        if line != Line::Replaced && self.machine.participant(&participant).is_some() {
            let error = (unix_millis(), Status::new(status.code(), root_cause(&status)));
            self.sessions.errors.insert(participant, error);
        }
        ended.send_queue.end(status);
    }

    pub(in crate::driver) fn send(&mut self, id: SessionId, message: ToParticipant) {
        let Some(session) = self.sessions.open.get_mut(&id) else {
            return;
        };
        if let Some(point) = self.lifecycle.crash.sent_point(&self.machine, &message) {
            self.lifecycle.crashing = Some((id, point));
        }
        if session.sends.is_empty() {
            self.sessions.touched.push(id);
        }
        session.sends.push(message);
    }

    /// Moves the messages of this round into the session's send queue. Fails if the send queue overflows.
    pub(in crate::driver) fn release_sends(&mut self, id: SessionId) -> Result<(), Status> {
        let progress = (self.sessions.open.get(&id)).map(|session| self.progress_for(&session.name));
        let Some((session, (low_water_mark, position))) = self.sessions.open.get_mut(&id).zip(progress)
        else {
            return Ok(());
        };
        session
            .send_queue
            .push(&mut session.sends, low_water_mark, position)
    }

    /// Lets the agents store the log's position, also those of idle databases. It shows that a copy has a settlement.
    pub(crate) fn tell_agents_the_position(&mut self) {
        let sessions = self.sessions.open.iter();
        let agents = sessions.filter(|(_, one)| self.databases.agents.report(&one.name).is_some());
        for id in Vec::from_iter(agents.map(|(id, _)| *id)) {
            // A queue that overflows ends its session at the next message.
            if self.release_sends(id).is_ok()
                && let Some(session) = self.sessions.open.get(&id)
            {
                session.send_queue.announce();
            }
        }
    }

    /// Ends the process once the session's messages have left through its socket.
    pub(in crate::driver) async fn crash_when_sent(&mut self, id: SessionId, point: CrashPoint) {
        if self.release_sends(id).is_ok()
            && let Some(session) = self.sessions.open.get(&id)
            && let (Ok(handed_over), Some(meter)) = (session.send_queue.drained().await, &session.meter)
        {
            meter.wait_data_written(handed_over).await;
        }
        crash(point);
    }
}
