//! Tracks the owner and the members as last read. It times their silence locally, so clocks need not agree.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use covenant_proto::v1::{ClusterMember, MemberRole};

use crate::log::{Owner, Presence, State};

/// How often a member announces that it is alive.
pub(crate) const ANNOUNCE_PERIOD: Duration = Duration::from_millis(500);

/// A member that has been silent for longer is away.
pub(crate) const AWAY_AFTER: Duration = Duration::from_secs(3);

pub(crate) struct Seen {
    pub(crate) presence: Presence,
    revision: i64,
    pub(crate) since: Instant,
    /// False for a key that has not changed since the first read: its member may be dead.
    has_changed: bool,
}

impl Seen {
    pub(crate) fn is_live(&self) -> bool {
        self.has_changed && self.since.elapsed() < AWAY_AFTER
    }
}

#[derive(Default)]
pub(crate) struct View {
    /// The last state read, without its members and batches.
    pub(crate) state: State,
    owner_since: Option<Instant>,
    pub(crate) members: BTreeMap<String, Seen>,
}

impl View {
    pub(crate) fn update(&mut self, state: &State) {
        let (now, has_looked) = (Instant::now(), self.owner_since.is_some());
        if !has_looked
            || (state.owner_revision, &state.owner) != (self.state.owner_revision, &self.state.owner)
        {
            self.owner_since = Some(now);
        }
        let mut before = std::mem::take(&mut self.members);
        for (presence, revision) in state.members.iter().cloned() {
            let same = before
                .remove(&presence.address)
                .filter(|seen| seen.revision == revision);
            self.members.insert(
                presence.address.clone(),
                same.unwrap_or(Seen {
                    presence,
                    revision,
                    since: now,
                    has_changed: has_looked,
                }),
            );
        }
        self.state = State {
            members: Vec::new(),
            batches: Vec::new(),
            ..state.clone()
        };
    }

    pub(crate) fn owner_silence(&self) -> Duration {
        self.owner_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The owner, unless it has released the log or its lease has ended.
    pub(crate) fn owner(&self) -> Option<&Owner> {
        let holds = |owner: &&Owner| {
            owner.released_to.is_none() && self.owner_silence() < Duration::from_millis(owner.lease_ms)
        };
        self.state.owner.as_ref().filter(holds)
    }

    /// The live members, except the one at this address.
    pub(crate) fn live_beside(&self, address: &str) -> impl Iterator<Item = &Seen> {
        let is_other = move |seen: &&Seen| seen.is_live() && seen.presence.address != address;
        self.members.values().filter(is_other)
    }

    /// How much of this log a member has on its disk.
    pub(crate) fn durable(&self, seen: &Seen) -> u64 {
        let of_this_log = seen
            .presence
            .durable
            .filter(|mark| self.state.head.is_some_and(|head| head.log == mark.log));
        of_this_log.map_or(0, |mark| mark.offset)
    }

    pub(crate) fn kept_bytes(&self) -> u64 {
        self.state.end().saturating_sub(self.state.start)
    }

    pub(crate) fn show(&self, seen: &Seen) -> ClusterMember {
        let Presence {
            name,
            address,
            version,
            behind_bytes,
            can_take_over,
            ..
        } = seen.presence.clone();
        let (role, behind_bytes) = match (seen.is_live(), can_take_over) {
            _ if self.owner().is_some_and(|owner| owner.address == address) => (MemberRole::Owner, 0),
            (true, true) => (MemberRole::Standby, behind_bytes),
            (true, false) => (MemberRole::CatchingUp, behind_bytes),
            (false, _) => (
                MemberRole::Away,
                self.state.end().saturating_sub(self.durable(seen)),
            ),
        };
        ClusterMember {
            name,
            address,
            role: role.into(),
            behind_bytes,
            version,
        }
    }
}
