//! The faults that a test can cause from outside a process: cut connections, stepped clocks and full disks.

pub mod clock;
pub mod dice;
pub mod disk;
pub mod hosts;
pub mod private;
pub mod proxy;

use serde::Serialize;

/// A process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Who {
    /// The coordinator.
    Coordinator,
    /// The participant of this number, from 0.
    Participant(usize),
    /// The service at which sagas book. It shares the callers' host and their first line.
    Service,
}

/// A connection to the coordinator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    /// The line of the participant with this number.
    Participant(usize),
    /// The callers' line with this number.
    Callers(usize),
    /// The link of the coordinator's host, which carries all lines.
    Coordinator,
}

/// What is done to a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cut {
    /// Every connection is reset; new ones are accepted.
    Reset,
    /// Every connection is reset, new ones too.
    Refuse,
    /// What goes to the coordinator is held: half-open.
    HoldUp,
    /// What comes from the coordinator is held: half-open.
    HoldDown,
    /// Both are held.
    HoldBoth,
    /// As [`Cut::HoldBoth`]; at its end the connections are reset, and what was held is lost.
    Lose,
    /// Both ways are slow.
    Slow,
    /// The host at the far end, or the coordinator's, is cut off from all others.
    Unplug,
    /// What goes to the coordinator's host is lost; what comes from there arrives.
    LoseUp,
    /// What comes from the coordinator's host is lost; what goes there arrives.
    LoseDown,
}

impl Cut {
    /// Those between hosts.
    pub const OF_HOSTS: [Self; 3] = [Self::Unplug, Self::LoseUp, Self::LoseDown];

    /// Those that a proxy makes.
    pub const OF_PROXIES: [Self; 7] = [
        Self::Reset,
        Self::Refuse,
        Self::HoldUp,
        Self::HoldDown,
        Self::HoldBoth,
        Self::Lose,
        Self::Slow,
    ];
}
