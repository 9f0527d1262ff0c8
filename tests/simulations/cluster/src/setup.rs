//! The settings of a cluster: its size, its delays, and the ways in which a node can die.

use covenant_rules::Limits;

use crate::node::{Clock, Micros};

/// The cluster's delays in microseconds. A pair is a minimum and a maximum.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The transit time of a frame or call.
    pub network_us: (Micros, Micros),
    /// The duration of a force.
    pub force_us: (Micros, Micros),
    /// The time from a lazy append to its force, if nothing else forces sooner.
    pub lazy_us: Micros,
    /// The time until a peer notices that a silent connection is dead.
    pub keep_alive_us: Micros,
    /// The pause before a participant dials again.
    pub dial_us: (Micros, Micros),
}

impl Timing {
    /// Fixed delays, which make transcripts easy to read.
    pub const STEADY: Self = Self {
        network_us: (1_000, 1_000),
        force_us: (1_000, 1_000),
        lazy_us: 5_000,
        keep_alive_us: 3_000_000,
        dial_us: (50_000, 50_000),
    };
}

/// The settings of a cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// How many participants, at least 1.
    pub participants: usize,
    /// Bounds and times of all machines.
    pub limits: Limits,
    /// How long things take.
    pub timing: Timing,
    /// Seeds delays, losses and new identities.
    pub seed: u64,
    /// Clocks: the coordinator's, then the participants'; those that are missing are exact.
    pub clocks: Vec<Clock>,
    /// Accounts of each participant: `a0`, `a1`, ... with this many minor units each.
    pub accounts: Vec<i64>,
    /// The number of tombstones at which a participant writes a FLOOR record.
    pub floor_tombstones: usize,
    /// Whether a start forces the log before it reads it, as the journal does. Otherwise the log becomes durable only
    /// with the start's own record, which is the minimum that section 2 requires.
    pub sync_at_start: bool,
    /// Whether to keep a line for everything that happens.
    pub trace: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            participants: 2,
            limits: Limits::DEFAULT,
            timing: Timing::STEADY,
            seed: 0,
            clocks: Vec::new(),
            accounts: vec![1_000, 1_000],
            floor_tombstones: 4,
            sync_at_start: true,
            trace: false,
        }
    }
}

/// How a node dies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Death {
    /// The process ends; all that it appended stays in the page cache.
    Process,
    /// The process ends; at most this many unforced records stay in the page cache.
    ProcessTorn(usize),
    /// The power fails; only forced records survive.
    Power,
    /// The power fails; at most this many unforced records survive.
    PowerTorn(usize),
}
