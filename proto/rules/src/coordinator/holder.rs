//! Decides which lineage holds a participant's name: the last that joined while no other was connected (section 8).

use alloc::vec::Vec;

use super::member::{Member, SessionId};
use super::{AlarmCode, Coordinator, State, Timer};
use crate::{AbortReason, Floor, Lineage, Name, Record, Xid};

impl Coordinator {
    /// Sets or cancels the timer after which a lineage that joined for decisions only takes the name. The holder gets
    /// the longest backoff to reconnect, counted anew for each absence.
    pub(super) fn wait_for_holder(&mut self, name: &Name) {
        let Some(known) = self.participants.get_mut(name) else {
            return;
        };
        if known.sessions.contains_key(&known.lineage) {
            if let Some(until) = known.holder_awaited.take() {
                self.timers.remove(until, &Timer::Holder(name.clone()));
            }
        } else if known.holder_awaited.is_none() && !known.sessions.is_empty() {
            let until = self.now + self.limits.retry_cap_ms;
            known.holder_awaited = Some(until);
            self.timers.insert(until, Timer::Holder(name.clone()));
        }
    }

    /// The holder did not come back in time: another joined lineage takes the name, as it could by joining now.
    pub(super) fn holder_due(&mut self, name: &Name) {
        let Some(known) = self.participants.get_mut(name) else {
            return;
        };
        // The name may have been retired and joined anew since.
        if known.holder_awaited.take_if(|until| *until <= self.now).is_none() {
            return;
        }
        let first = known.sessions.first_key_value();
        if let Some((lineage, session)) = first.map(|(lineage, session)| (*lineage, *session))
            && !known.sessions.contains_key(&known.lineage)
        {
            self.take_in_full(name, lineage, session);
        }
    }

    /// Gives the name to a lineage that already has a session.
    pub(super) fn take_in_full(&mut self, name: &Name, lineage: Lineage, session: SessionId) {
        self.take_name(name, lineage);
        self.send_due(session, name, false);
    }

    /// A new lineage takes the name. Transactions that asked the old one abort, or get a hazard (C4, C12).
    pub(super) fn take_name(&mut self, name: &Name, lineage: Lineage) {
        let known = self.participants.get(name);
        let of = |lineage| known.map_or(Floor::default(), |known| known.acknowledged.of(lineage));
        let acknowledged = of(lineage);
        let holder = known.map(|known| known.lineage);
        let mistaken = holder.filter(|holder| *holder != lineage && of(*holder) != Floor::default());
        self.append(
            Record::Participant {
                name: name.clone(),
                lineage,
                acknowledged,
            },
            false,
        );
        // The new lineage lacks the old holder's commits, unless they were migrated. It may be a wrong directory or
        // database.
        if mistaken.is_some() {
            self.alarm(AlarmCode::LineageChanged, Some(name), None);
        }
        if let Some(known) = self.participants.get_mut(name) {
            known.exchange.0.taken(lineage, mistaken, self.now);
        }
        self.name_taken(name, lineage);
    }

    /// Makes `lineage`, which may be `NOBODY`, the holder of the name.
    pub(super) fn name_taken(&mut self, name: &Name, lineage: Lineage) {
        let known = self
            .participants
            .entry(name.clone())
            .or_insert_with(|| Member::new(lineage));
        known.lineage = lineage;
        self.forget_the_gone(name);
        let known = self.participants.get(name);
        let owed: Vec<Xid> = known
            .into_iter()
            .flat_map(|known| known.owed.iter().map(|(xid, ())| xid))
            .collect();
        for xid in owed {
            let Some(transaction) = self.transactions.get_mut(&xid) else {
                continue;
            };
            let state = transaction.state;
            let asked = transaction.branch(name).and_then(|branch| branch.lineage);
            match state {
                State::Preparing if asked.is_some_and(|asked| asked != lineage) => {
                    self.abort(xid, AbortReason::LineageChanged(name.clone()));
                }
                State::Committing => self.find_hazards(xid),
                State::Preparing | State::Deciding | State::Committed | State::Aborting | State::Aborted => {}
            }
        }
    }
}
