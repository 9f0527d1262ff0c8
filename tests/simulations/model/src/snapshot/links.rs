//! Carries the model's messages, and opens and cuts the sessions that they travel on.

use std::collections::VecDeque;

use covenant_rules::{
    ToCoordinator, ToParticipant,
    coordinator::{Effect, Event},
    participant,
};

use super::{Down, LOG, Late, Link, SESSIONS, Snapshot, session};
use crate::names::name_of;

impl Snapshot {
    /// Queues the coordinator's messages, in one frame per session.
    pub(super) fn send(&mut self, effects: Vec<Effect>) {
        let process = self.server.process;
        let mut frames: Vec<Vec<ToParticipant>> = vec![Vec::new(); self.sites.len()];
        for effect in effects {
            if matches!(effect, Effect::Append { .. }) {
                continue;
            }
            let place = session(&effect).and_then(|session| self.place(session));
            self.truth.coordinator_does(&effect, place, process);
            let Some(place) = place else { continue };
            match effect {
                Effect::Send { message, .. } => frames[place].push(message),
                Effect::Welcome(_) => {
                    let incarnation = self.server.machine.incarnation();
                    self.put(place, Down::Welcome(incarnation));
                }
                Effect::RefuseJoin(..) => self.links[place] = None,
                _ => {}
            }
        }
        let position = if self.positions {
            self.server.machine.position()
        } else {
            0
        };
        for (place, messages) in frames.into_iter().enumerate() {
            if !messages.is_empty() {
                let floor = self.server.machine.floor(&name_of(place));
                self.put(place, Down::Frame(messages, floor, position));
            }
        }
    }

    /// The participant whose live session this is.
    pub(super) fn place(&self, session: u64) -> Option<usize> {
        self.links
            .iter()
            .position(|link| link.as_ref().is_some_and(|link| link.id == session))
    }

    fn put(&mut self, place: usize, down: Down) {
        if let Some(link) = &mut self.links[place] {
            link.down.push_back(down);
        }
    }

    /// Queues a participant's messages on its session.
    pub(super) fn says(&mut self, place: usize, said: Vec<ToCoordinator>) {
        if let Some(link) = &mut self.links[place] {
            link.up.extend(said);
        }
    }

    /// Performs Hello and the coordinator's answer in one step. Returns `false` if a recovering coordinator refused.
    pub(super) fn connect(&mut self, place: usize) -> bool {
        let Some(hello) = self.sites[place].connect() else {
            return false;
        };
        let old = self.links[place].take();
        let old_id = old.as_ref().map(|old| old.id);
        if let Some(Link { id, up, .. }) = old.filter(|old| !old.up.is_empty()) {
            self.late[place] = Late { id, up };
        }
        let session = self.free_session(place, old_id);
        self.links[place] = Some(Link {
            id: session,
            down: VecDeque::new(),
            up: VecDeque::new(),
        });
        self.tell(Event::Joined { session, hello });
        let refused = self.links[place].is_none();
        self.truth.locked_out |= refused && self.server.machine.is_serving();
        !refused || self.truth.locked_out
    }

    /// An id for a new session that differs from the replaced session's, and from one with late messages.
    fn free_session(&self, place: usize, old: Option<u64>) -> u64 {
        let late = &self.late[place];
        let numbers = SESSIONS * place as u64..SESSIONS * (place as u64 + 1);
        let taken = |id: u64| old == Some(id) || (late.id == id && !late.up.is_empty());
        let mut free = numbers.filter(|id| !taken(*id));
        free.next().expect("at most two of three are taken")
    }

    /// The next message of a replaced session arrives.
    pub(super) fn arrives_late(&mut self, place: usize) {
        let Late { id, up } = &mut self.late[place];
        let session = *id;
        let message = up.pop_front();
        if up.is_empty() {
            self.late[place] = Late::default();
        }
        if let Some(message) = message {
            let event = self.server.message(session, message);
            self.tell(event);
        }
    }

    /// Delivers the next Welcome or frame to a participant.
    pub(super) fn down(&mut self, place: usize, refuse: bool) {
        let Some(down) = self.links[place].as_mut().and_then(|link| link.down.pop_front()) else {
            return;
        };
        let event = match down {
            Down::Welcome(incarnation) => participant::Event::Welcomed {
                lineage: LOG,
                incarnation,
            },
            Down::Frame(messages, floor, position) => participant::Event::Frame {
                messages,
                floor: Some(floor),
                position,
            },
        };
        let said = self.sites[place].step(event, refuse, &mut self.truth);
        self.says(place, said);
    }

    /// The next message on its way to the coordinator arrives.
    pub(super) fn up(&mut self, place: usize) {
        let Some(link) = &mut self.links[place] else {
            return;
        };
        let session = link.id;
        if let Some(message) = link.up.pop_front() {
            let unrecorded = self.server.machine.wants_archive(&message);
            self.truth.asked_without_record(unrecorded);
            let event = self.server.message(session, message);
            self.tell(event);
        }
    }

    /// A session ends for both.
    pub(super) fn cut(&mut self, place: usize) {
        self.left.cuts -= 1;
        if let Some(link) = self.links[place].take() {
            self.sites[place].step(participant::Event::SessionEnded, false, &mut self.truth);
            self.tell(Event::Left(link.id));
        }
    }

    /// A participant gives its session up and joins again before the coordinator knows.
    pub(super) fn replace(&mut self, place: usize) {
        self.sites[place].step(participant::Event::SessionEnded, false, &mut self.truth);
        self.connect(place);
    }
}
