//! Begins and ends the participant's sessions, and takes their frames (section 8).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::event::{AlarmCode, Effect};
use super::{MAX_LINEAGES, Participant};
use crate::{Floor, Hello, Incarnation, Lineage, Lsn, Millis, Seen, ToParticipant, Xid};

impl Participant {
    pub(super) fn connecting(&mut self) {
        assert!(self.session.is_none(), "one session at a time");
        self.connection += 1;
        let hello = Hello {
            name: self.name.clone(),
            lineage: self.identity.lineage,
            incarnation: self.identity.incarnation,
            connection: self.connection,
            positions: self.seen(),
            supports_presumed_commit: false,
        };
        self.effects.push(Effect::Hello(hello));
    }

    /// The position and promised mark of each coordinator log, for Hello.
    pub(super) fn seen(&self) -> Vec<Seen> {
        let known = self.known.iter();
        let mut seen: BTreeMap<Lineage, (Lsn, Floor)> = known
            .map(|(lineage, known)| (*lineage, (known.position, known.floor)))
            .collect();
        for (xid, _) in self.branches.iter() {
            let (_, promised) = seen.entry(xid.lineage).or_default();
            *promised = Floor::above(xid).max(*promised);
        }
        let seen = seen.into_iter().filter(|(_, said)| *said != Default::default());
        seen.map(|(lineage, (position, promised))| Seen {
            lineage,
            position,
            promised,
        })
        .collect()
    }

    /// Section 8, "On joining": inquiries (P13) and reports (P18) go at once.
    pub(super) fn welcomed(&mut self, now: Millis, lineage: Lineage, _incarnation: Incarnation) {
        assert!(self.session.is_none(), "one session at a time");
        self.session = Some(lineage);
        if self.known.contains_key(&lineage) || self.known.len() < MAX_LINEAGES {
            self.known.entry(lineage).or_default();
        } else {
            self.alarm(
                AlarmCode::TooManyLineages,
                None,
                "the low-water mark and log position of this coordinator are not stored",
            );
        }
        let due: Vec<Xid> = self
            .branches
            .iter()
            .filter(|(_, entry)| entry.speaks())
            .map(|(xid, _)| xid)
            .collect();
        for xid in due {
            let entry = self.entry(xid);
            (entry.deliveries, entry.is_recorded) = (0, false);
            self.speak(now, xid);
        }
    }

    /// P3: drops the waiting PREPAREs. The coordinator sends them again on joining (C3).
    pub(super) fn session_ended(&mut self) {
        self.session = None;
        self.asks.clear();
        for xid in core::mem::take(&mut self.waiting) {
            self.remove(xid);
        }
    }

    pub(super) fn frame(
        &mut self,
        now: Millis,
        messages: Vec<ToParticipant>,
        floor: Option<Floor>,
        position: Lsn,
    ) {
        // Low-water mark and position belong to the lineage that this session's Welcome named.
        let Some(lineage) = self.session else { return };
        for message in messages {
            self.message(now, message);
        }
        let Some(known) = self.known.get_mut(&lineage) else {
            return;
        };
        known.position = known.position.max(position);
        if let Some(floor) = floor.filter(|floor| *floor > known.floor) {
            known.floor = floor;
            let kept = known.tombstones.split_off(&(floor.counter, floor.seq, 0));
            for (counter, seq, bits) in core::mem::replace(&mut known.tombstones, kept) {
                self.remove(Xid {
                    lineage,
                    incarnation: Incarnation { counter, bits },
                    seq,
                });
            }
            self.effects.push(Effect::Floor { lineage, floor });
        }
    }
}
