//! Tracks the owner and the members as last read. It times their silence locally, so clocks need not agree.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use covenant_proto::v1::{ClusterMember, LackedDatabase, MemberRole};

use crate::log::{Owner, Presence, State};
use crate::{Databases, lacks};

/// How often a member announces that it is alive.
pub(crate) const ANNOUNCE_PERIOD: Duration = Duration::from_millis(500);

/// A member that has been silent for longer counts as disconnected.
pub(crate) const DISCONNECTED_AFTER: Duration = Duration::from_secs(3);

/// When the log has not grown for this long, heartbeats become pulses.
const IDLE_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Seen {
    pub(crate) presence: Presence,
    revision: i64,
    since: Instant,
    /// The latest time at which an idle member may have renewed its pulse.
    pub(crate) pulsed: Option<Instant>,
    /// False for a key that has not changed since the first read: its member may be dead.
    has_changed: bool,
    /// It has lost the log without releasing it, and has not rewritten its key since.
    is_deposed: bool,
}

impl Seen {
    pub(crate) fn is_live(&self) -> bool {
        !self.is_deposed && (self.has_changed || self.pulsed.is_some()) && self.silence() < DISCONNECTED_AFTER
    }

    /// Whether its key was rewritten just now. A recent pulse could also be that of a process that has just ended.
    pub(crate) fn is_written(&self) -> bool {
        self.has_changed && self.since.elapsed() < DISCONNECTED_AFTER
    }

    pub(crate) fn silence(&self) -> Duration {
        let written = self.has_changed.then_some(self.since);
        written.max(self.pulsed).unwrap_or(self.since).elapsed()
    }
}

#[derive(Default)]
pub(crate) struct View {
    /// The last state read, without its members and batches.
    pub(crate) state: State,
    updated: Option<Instant>,
    owner_since: Option<Instant>,
    /// The latest time at which the owner may have renewed its pulse.
    owner_pulsed: Option<Instant>,
    end_since: Option<Instant>,
    doubted_since: Option<Instant>,
    pub(crate) members: BTreeMap<String, Seen>,
}

impl View {
    /// Takes in a state, and the silence of the owner's pulse if that is known.
    pub(crate) fn update(&mut self, state: &State, pulse_silence: Option<Duration>) {
        let now = Instant::now();
        let has_looked = self.updated.replace(now).is_some();
        let revisions = |state: &State| (state.owner_revision, state.idle_revision);
        if !has_looked || revisions(state) != revisions(&self.state) || state.owner != self.state.owner {
            self.owner_since = Some(now);
        }
        let is_same = state.owner_revision == self.state.owner_revision;
        let since = self.doubted_since.filter(|_| is_same).unwrap_or(now);
        self.doubted_since = state.is_doubted().then_some(since);
        if let Some(silence) = pulse_silence {
            self.owner_pulsed = now.checked_sub(silence);
        }
        if state.head != self.state.head {
            self.end_since = Some(now);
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
                    pulsed: None,
                    has_changed: has_looked,
                    is_deposed: false,
                }),
            );
        }
        if let Some((last, next)) = self.state.owner.as_ref().zip(state.owner.as_ref())
            && last.address != next.address
            && last.released_to.is_none()
            && let Some(seen) = self.members.get_mut(&last.address)
        {
            seen.is_deposed = true;
        }
        self.state = State {
            members: Vec::new(),
            batches: Vec::new(),
            ..state.clone()
        };
    }

    fn owner_heard(&self) -> Option<Instant> {
        self.owner_since.max(self.owner_pulsed)
    }

    /// How long the owner had been silent at the last update. The time since then does not count: a pulse leaves the
    /// owner's key unchanged, so etcd would not refuse a takeover that rests on an old read.
    pub(crate) fn owner_silence(&self) -> Duration {
        let times = self.updated.zip(self.owner_heard());
        times.map_or(Duration::ZERO, |(updated, heard)| {
            updated.saturating_duration_since(heard)
        })
    }

    /// How long a doubt had been unanswered at the last update.
    pub(crate) fn doubted_for(&self) -> Duration {
        let times = self.updated.zip(self.doubted_since);
        times.map_or(Duration::ZERO, |(updated, since)| updated - since)
    }

    /// The databases that a member lacks, compared with the last owner.
    pub(crate) fn lacked_by(&self, address: &str) -> Vec<LackedDatabase> {
        let tested = |address: &str| self.members.get(address)?.presence.databases.as_ref();
        let of_owner = self.state.owner.as_ref().and_then(|owner| tested(&owner.address));
        let compare = |own| lacks::compare(own, of_owner.unwrap_or(&Databases::new()));
        tested(address).map(compare).unwrap_or_default()
    }

    /// H10: how many of the owner's databases a member lacks, and how many in all. The lowest goes first.
    pub(crate) fn rank(&self, address: &str) -> (usize, usize) {
        let lacked = self.lacked_by(address);
        (
            lacked.iter().filter(|one| one.owner_reaches).count(),
            lacked.len(),
        )
    }

    /// Whether pulses may replace writes, because the log does not grow.
    pub(crate) fn is_idle(&self) -> bool {
        self.end_since.is_some_and(|since| since.elapsed() > IDLE_AFTER)
    }

    /// The owner, unless it has released the log, its lease has ended, or PostgreSQL has had an accident.
    pub(crate) fn owner(&self) -> Option<&Owner> {
        let holds = |owner: &&Owner| {
            let lease = Duration::from_millis(owner.lease_ms);
            owner.released_to.is_none() && self.owner_heard().is_none_or(|heard| heard.elapsed() < lease)
        };
        let holder = self.state.owner.as_ref().filter(holds);
        holder.filter(|owner| self.state.place.is_none() || self.state.is_owned_by(owner))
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
            .filter(|cursor| self.state.head.is_some_and(|head| head.log == cursor.log));
        of_this_log.map_or(0, |cursor| cursor.offset)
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
