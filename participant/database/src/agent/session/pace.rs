//! Decides when a session sweeps (A27). It does so every second, but may *rest* while the agent is idle and its last
//! sweep has left nothing to follow up. A rest lasts at most until the next thorough sweep.

use std::time::Duration;

use tokio::time::Instant;

use crate::agent::neighbours::Neighbours;

/// How often the agent looks for branches that are past their deadline, deletes proofs, and reports.
const PERIOD: Duration = Duration::from_secs(1);

/// How often a sweep also checks the database's settings, and reads the proofs however many there are.
const THOROUGH_PERIOD: Duration = Duration::from_secs(10);

/// The same for an idle database whose server has many.
const REST_AMONG_MANY: Duration = Duration::from_secs(30);

/// The longest rest of an agent that accepts attestations. The coordinator remembers that for 5 s.
const ATTESTING_REST: Duration = Duration::from_secs(4);

/// The pause between the end of a rest and its sweep, so that a first vote has the only connection for itself.
const WAKING_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Pace {
    /// When the next sweep begins.
    pub(super) next: Instant,
    /// When the next thorough sweep is due for a busy agent.
    thorough: Instant,
    /// How much later that is for an idle one.
    idle_delay: Duration,
    is_attesting: bool,
    /// How many sweeps must begin before a rest.
    owed: u32,
}

impl Pace {
    pub(super) fn new(idle_period: Duration, is_attesting: bool, neighbours: &Neighbours) -> Self {
        let idle_period = idle_period.max(REST_AMONG_MANY * u32::from(neighbours.are_many()));
        let (now, idle_delay) = (Instant::now(), idle_period.saturating_sub(THOROUGH_PERIOD));
        Self {
            next: now,
            thorough: now + neighbours.spread(THOROUGH_PERIOD + idle_delay) - idle_delay,
            idle_delay,
            is_attesting,
            owed: 0,
        }
    }

    /// Notes that a sweep begins.
    pub(super) fn begin(&mut self) {
        (self.next, self.owed) = (Instant::now() + PERIOD, self.owed.saturating_sub(1));
    }

    /// Whether the sweep that has begun is a thorough one. If so, the next is due a period later.
    pub(super) fn take_thorough(&mut self, is_idle: bool) -> bool {
        let (now, delay) = (Instant::now(), self.idle_delay * u32::from(is_idle));
        let is_due = self.thorough + delay <= now;
        if is_due {
            self.thorough = now + THOROUGH_PERIOD;
        }
        is_due
    }

    /// Puts the next sweep off, unless some are owed.
    pub(super) fn rest(&mut self) {
        let longest = self.is_attesting.then(|| Instant::now() + ATTESTING_REST);
        if self.owed == 0 {
            let due = self.thorough + self.idle_delay;
            self.next = self.next.max(longest.map_or(due, |longest| due.min(longest)));
        }
    }

    /// Ends a rest, and allows none before so many further sweeps have begun.
    pub(super) fn stir(&mut self, sweeps: u32) {
        let now = Instant::now();
        if self.next > now + PERIOD {
            self.next = now + WAKING_PAUSE;
        }
        self.owed = self.owed.max(sweeps);
    }
}
