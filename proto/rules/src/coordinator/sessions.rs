//! Admits, replaces and refuses participants' sessions, and routes their messages (section 8).

use alloc::vec::Vec;
use core::ops::Bound;

use super::attempt::Branch;
use super::member::{Member, SessionId};
use super::undecidable::Cause;
use super::{AlarmCode, Coordinator, Effect, JoinRefusal, State};
use crate::{
    Hello, Incarnation, Lineage, Lsn, Millis, Name, Noted, Outcome, Record, Seen, ToCoordinator, UnixMillis,
    Xid,
};

/// One live session.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Session {
    pub(super) name: Name,
    pub(super) lineage: Lineage,
    pub(super) incarnation: Incarnation,
    connection: u64,
    pub(super) supports_presumed_commit: bool,
}

/// A participant as operators see it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ParticipantView {
    /// Its name.
    pub name: Name,
    /// The lineage that holds the name.
    pub lineage: Lineage,
    /// Its live session and start, if it is joined.
    pub session: Option<(SessionId, Incarnation)>,
    /// The number of unresolved branches.
    pub in_progress: usize,
    /// How many of them the coordinator sees as in doubt.
    pub in_doubt: usize,
    /// The oldest decision time among the branches in doubt; `created` stands in where there is no decision.
    pub oldest_in_doubt: Option<UnixMillis>,
    /// How many branches in doubt were sent COMMIT more than once.
    pub retries: usize,
    /// The moving average of the time from PREPARE to the vote.
    pub round_trip_ms: Option<Millis>,
    /// How many of its branches this coordinator cannot decide: it answered UNKNOWN, or dropped their report. The count
    /// is capped.
    pub undecidable: usize,
    /// The participant is disconnected, and its last Hello was refused because it lacks what it acknowledged.
    pub rolled_back: bool,
    /// Within the last day, another lineage took the name from one that had acknowledged transactions. A restart of the
    /// coordinator clears this.
    pub exchanged: bool,
}

impl Coordinator {
    /// The participants whose names sort after `after`, or all of them, in order. XA resources are left out.
    pub fn participants_after(&self, after: Option<&Name>) -> impl Iterator<Item = ParticipantView> + '_ {
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.clone()));
        let range = self.participants.range((from, Bound::Unbounded));
        let range = range.filter(|(_, known)| !known.is_resource());
        range.map(|(name, known)| self.participant_view(name, known))
    }

    /// The highest start with which the holder of this name has joined since the coordinator started.
    #[must_use]
    pub fn highest_start(&self, name: &Name) -> Option<Incarnation> {
        let known = self.participants.get(name)?;
        known.starts.of(known.lineage)
    }

    /// The participants whose holder has no session, sorted.
    pub fn away(&self) -> impl Iterator<Item = &Name> {
        let is_disconnected = |known: &Member| {
            !known.is_retired() && !known.is_resource() && !known.sessions.contains_key(&known.lineage)
        };
        let participants = self.participants.iter();
        participants.filter_map(move |(name, known)| is_disconnected(known).then_some(name))
    }

    #[cfg(test)]
    pub(super) fn remembered_starts(&self, participant: &Name) -> usize {
        let known = self.participants.get(participant);
        known.map_or(0, |known| known.starts.0.len())
    }

    /// The participant with this name.
    #[must_use]
    pub fn participant(&self, name: &Name) -> Option<ParticipantView> {
        let known = self.participants.get(name)?;
        Some(self.participant_view(name, known))
    }

    fn participant_view(&self, name: &Name, known: &Member) -> ParticipantView {
        let session = known.sessions.get(&known.lineage);
        let session = session.and_then(|id| self.sessions.get(id).map(|session| (*id, session.incarnation)));
        let mut view = ParticipantView {
            name: name.clone(),
            lineage: known.lineage,
            session,
            in_progress: known.owed.len(),
            in_doubt: 0,
            oldest_in_doubt: None,
            retries: 0,
            round_trip_ms: known.round_trip.0.map(|sixteenths| sixteenths / 16),
            rolled_back: known.rolled_back.0 && known.sessions.is_empty(),
            exchanged: known.exchange.0.is_shown(self.now),
            undecidable: known.undecidable.0.count(self.now, !known.sessions.is_empty()),
        };
        let owed = known.owed.iter();
        for (xid, transaction) in owed.filter_map(|(xid, ())| Some((xid, self.transactions.get(&xid)?))) {
            let state = transaction.state;
            let in_doubt = |b: &&Branch| b.participant == *name && self.is_in_doubt(xid, b, state);
            if let Some(branch) = transaction.branches.iter().find(in_doubt) {
                let since = transaction.since();
                view.in_doubt += 1;
                view.oldest_in_doubt = Some(view.oldest_in_doubt.map_or(since, |oldest| oldest.min(since)));
                view.retries += usize::from(branch.deliveries > 1);
            }
        }
        view
    }

    /// Whether this lineage has a session under this name.
    #[must_use]
    pub fn is_joined(&self, participant: &Name, lineage: Lineage) -> bool {
        self.session_of(participant, lineage).is_some()
    }

    /// The session of the lineage that holds the name.
    pub(super) fn full_session(&self, participant: &Name) -> Option<(SessionId, Lineage)> {
        self.participants.get(participant)?.full_session()
    }

    /// The session of this lineage under this name, full or for decisions only.
    pub(super) fn session_of(&self, participant: &Name, lineage: Lineage) -> Option<SessionId> {
        self.participants
            .get(participant)?
            .sessions
            .get(&lineage)
            .copied()
    }

    pub(super) fn no_longer_owed(&mut self, participant: &Name, xid: Xid) {
        if let Some(known) = self.participants.get_mut(participant) {
            known.owed.remove(&xid);
        }
    }

    /// A participant said Hello.
    pub(super) fn join(&mut self, session: SessionId, hello: Hello) {
        if !self.serving {
            return self
                .effects
                .push(Effect::RefuseJoin(session, JoinRefusal::Recovering));
        }
        self.look_at_positions(&hello);
        if let Some(refusal) = self.join_refusal(&hello) {
            return self.effects.push(Effect::RefuseJoin(session, refusal));
        }
        let Hello {
            name,
            lineage,
            incarnation,
            connection,
            supports_presumed_commit,
            ..
        } = hello;
        let holder = self.participants.get(&name).map(|known| known.lineage);
        let is_others = |holder| holder != lineage && holder != Lineage::NOBODY;
        let decisions_only = holder.is_some_and(is_others) && self.has_unresolved(&name, lineage);
        if holder != Some(lineage) && !decisions_only {
            self.take_name(&name, lineage);
        }
        let joined = Session {
            name: name.clone(),
            lineage,
            incarnation,
            connection,
            supports_presumed_commit,
        };
        self.sessions.insert(session, joined);
        let known = self
            .participants
            .entry(name.clone())
            .or_insert_with(|| Member::new(lineage));
        known.starts.remember(lineage, incarnation, known.lineage);
        // The participant repeats its inquiries and reports right after joining.
        known.undecidable = Noted::default();
        known.rolled_back = Noted::default();
        if let Some(replaced) = known.sessions.insert(lineage, session) {
            self.sessions.remove(&replaced);
            self.effects.push(Effect::Replaced(replaced));
        }
        self.effects.push(Effect::Welcome(session));
        self.send_due(session, &name, decisions_only);
        self.wait_for_holder(&name);
    }

    /// Becomes SUSPECT if the participant has seen a position beyond this log's end (section 5).
    fn look_at_positions(&mut self, hello: &Hello) {
        let said = hello.positions.iter().find(|seen| seen.lineage == self.lineage);
        if let Some(Seen { position, .. }) = said
            && *position > self.appended.max(self.durable.known_lost())
            && !self.suspecting
        {
            self.suspect(Some(hello.name.clone()), *position);
        }
    }

    /// Appends SUSPECT. Presumption stops at once, before the record is durable.
    pub(super) fn suspect(&mut self, participant: Option<Name>, position: Lsn) {
        self.alarm(AlarmCode::Suspect, participant.as_ref(), None);
        self.suspecting = true;
        self.append(
            Record::Suspect {
                participant,
                position,
            },
            true,
        );
    }

    fn join_refusal(&mut self, hello: &Hello) -> Option<JoinRefusal> {
        let Some(known) = self.participants.get(&hello.name) else {
            let full = self.participants.len() >= self.limits.max_participants;
            return full.then_some(JoinRefusal::TooManyParticipants);
        };
        if known.is_resource() {
            return Some(JoinRefusal::OtherLineageJoined);
        }
        let same = known
            .sessions
            .get(&hello.lineage)
            .and_then(|id| self.sessions.get(id));
        let said = hello.incarnation;
        if let Some(session) = same
            && (said.counter < session.incarnation.counter
                || (said == session.incarnation && hello.connection <= session.connection))
        {
            return Some(JoinRefusal::Outdated);
        }
        if self.is_rolled_back(hello) {
            self.alarm(AlarmCode::RolledBack, Some(&hello.name), None);
            if let Some(known) = self.participants.get_mut(&hello.name) {
                known.rolled_back = Noted(true);
            }
            return Some(JoinRefusal::RolledBack);
        }
        if known.starts.show_a_copy(hello.lineage, said) {
            self.alarm(AlarmCode::IncarnationConflict, Some(&hello.name), None);
            return Some(JoinRefusal::IncarnationConflict);
        }
        let is_other_joined = known.lineage != hello.lineage && known.sessions.contains_key(&known.lineage);
        (is_other_joined && !self.has_unresolved(&hello.name, hello.lineage))
            .then_some(JoinRefusal::OtherLineageJoined)
    }

    /// Whether this lineage voted YES and is not resolved, or waits for a FORGET, under this name.
    fn has_unresolved(&self, name: &Name, lineage: Lineage) -> bool {
        let owed = self
            .participants
            .get(name)
            .into_iter()
            .flat_map(|known| known.owed.iter());
        let voted = owed
            .filter_map(|(xid, ())| self.transactions.get(&xid))
            .any(|transaction| {
                transaction.state == State::Committing
                    && transaction.branches.iter().any(|branch| {
                        branch.participant == *name && branch.lineage == Some(lineage) && branch.voted_yes()
                    })
            });
        voted || self.durable.reporters.has(name, lineage)
    }

    /// On joining: COMMITs, ABORTs and FORGETs due, then PREPAREs (section 8).
    pub(super) fn send_due(&mut self, session: SessionId, name: &Name, decisions_only: bool) {
        let owed: Vec<Xid> = self
            .participants
            .get(name)
            .into_iter()
            .flat_map(|known| known.owed.iter().map(|(xid, ())| xid))
            .collect();
        let state = |machine: &Self, xid: &Xid| machine.transactions.get(xid).map(|t| t.state);
        for xid in &owed {
            if state(self, xid) == Some(State::Committing) {
                self.send_commits(*xid, Some(name));
            }
        }
        self.aborts_due(session, ..);
        self.forgets_due(session);
        for xid in owed.iter().filter(|_| !decisions_only) {
            if state(self, xid) == Some(State::Preparing) {
                self.send_prepare(*xid, name);
            }
        }
    }

    /// The stream ended.
    pub(super) fn leave(&mut self, session: SessionId) {
        let Some(left) = self.sessions.remove(&session) else {
            return;
        };
        if let Some(known) = self.participants.get_mut(&left.name)
            && known.sessions.get(&left.lineage) == Some(&session)
        {
            known.sessions.remove(&left.lineage);
            known.undecidable.0.drop_stale(self.now);
            self.wait_for_holder(&left.name);
            self.drop_retired(&left.name);
        }
    }

    /// A message of a session; those of a replaced one are dropped (section 8).
    pub(super) fn message(&mut self, session: SessionId, message: ToCoordinator, known: Option<&Outcome>) {
        let Some(from) = self.sessions.get(&session) else {
            return;
        };
        let (name, lineage) = (from.name.clone(), from.lineage);
        match message {
            ToCoordinator::Inquire(xid) => self.answer_inquiry(session, &name, lineage, xid, known),
            ToCoordinator::Vote(xid, _)
            | ToCoordinator::Ack(xid)
            | ToCoordinator::LostState(xid)
            | ToCoordinator::Report(xid, _)
            | ToCoordinator::ForgetAck(xid)
                if xid.lineage != self.lineage && !self.durable.former.contains(&xid.lineage) =>
            {
                self.alarm(AlarmCode::ForeignLineage, Some(&name), Some(xid));
                let is_report = matches!(message, ToCoordinator::Report(..));
                self.note_undecidable(&name, xid, is_report.then_some(Cause::ForeignReport));
            }
            ToCoordinator::Vote(xid, vote) => self.vote(session, &name, lineage, xid, vote, known),
            ToCoordinator::Ack(xid) => self.ack(&name, lineage, xid),
            ToCoordinator::LostState(xid) => self.lost_state(&name, lineage, xid, known),
            ToCoordinator::Report(xid, what) => {
                self.note_undecidable(&name, xid, None);
                self.report(&name, lineage, xid, what, known);
            }
            ToCoordinator::ForgetAck(xid) => {
                self.forget_acked(&name, lineage, xid);
                // A branch that was decided by hand acknowledges ABORT only once it is forgotten (P23).
                self.aborts_due(session, xid..=xid);
            }
        }
    }
}
