//! Says what an agent is doing.

/// What an agent is doing.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum State {
    /// It has not reached the coordinator yet, or has lost it.
    Waiting,
    /// Another agent has the name. This one takes over when that one stops.
    Standby,
    /// It has a session, and votes.
    Joined,
    /// Its database is unavailable or unsuitable, or the coordinator refuses it. It keeps trying.
    Failing(String),
}
