//! Decides which lineage holds a participant's name: the last that joined while no other was connected (section 8).

use alloc::vec::Vec;

use super::sessions::{Member, SessionId};
use super::{AlarmCode, Coordinator, State, Timer};
use crate::{AbortReason, Floor, Lineage, Millis, Name, Record, Xid};

/// How long operators are shown that a name was taken from one that had acknowledged transactions, in milliseconds: a day.
const EXCHANGE_SHOWN_MS: Millis = 24 * 60 * 60 * 1_000;

/// From whom a name was taken although he had acknowledged transactions under it, and when.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Exchange(Option<(Lineage, Millis)>);

impl Exchange {
    /// Whether that is still shown.
    pub(super) fn is_shown(self, now: Millis) -> bool {
        self.0.is_some_and(|(_, since)| now < since + EXCHANGE_SHOWN_MS)
    }

    /// `lineage` takes the name, from `mistaken` if that one had acknowledged transactions. Whoever was the first to lose it
    /// is the one to wait for, also when several wrong ones follow.
    fn taken(&mut self, lineage: Lineage, mistaken: Option<Lineage>, now: Millis) {
        if self.0.is_some_and(|(former, _)| former == lineage) {
            self.0 = None;
        } else if !self.is_shown(now) {
            self.0 = mistaken.map(|former| (former, now));
        }
    }
}

impl Coordinator {
    /// Whoever is here for decisions only waits for the holder of the name as long as that may take to dial again. Each time
    /// that the holder is away counts by itself.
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

    /// The holder of a name did not come back: somebody else who is here takes the name, as he could by joining now.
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

    /// Somebody who is here already takes the name.
    pub(super) fn take_in_full(&mut self, name: &Name, lineage: Lineage, session: SessionId) {
        self.take_name(name, lineage);
        self.send_due(session, name, false);
    }

    /// A new lineage takes the name: branches that asked the old one abort, or are hazards (C4, C12).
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
        // What the holder did is missing here, unless somebody brought it over: a wrong directory or database looks the same.
        if mistaken.is_some() {
            self.alarm(AlarmCode::LineageChanged, Some(name), None);
        }
        if let Some(known) = self.participants.get_mut(name) {
            known.exchange.0.taken(lineage, mistaken, self.now);
        }
        self.name_taken(name, lineage);
    }

    /// This lineage holds the name now, or nobody does.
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
