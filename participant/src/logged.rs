//! An optional fast path for a resource with a single log: many calls share one wait.
//!
//! An ordinary [`Resource`](crate::Resource) call is a future that waits until its own record is durable. A resource
//! that decides in memory and appends to one log can instead return its answer at once, with the log position that must
//! be durable before the answer is sent. The driver holds the answers back and waits once per force.
//!
//! The contract is the same, except that RC1 applies when the position is durable. RC8 holds automatically.

use std::future::Future;
use std::pin::Pin;

use covenant_rules::participant::Branch;
use covenant_rules::{Vote, Xid};

/// A position in a resource's log. Later records have higher positions.
pub type Position = u64;

/// A resource that answers at once, with the position of its log that must be durable before the answer is sent.
/// It must return itself from [`Resource::logged`](crate::Resource::logged).
pub trait Logged: Send + Sync {
    /// [`Resource::prepare`](crate::Resource::prepare), and the position that must be durable before the vote leaves; 0 for a
    /// NO. `None` falls back to the ordinary call.
    fn prepare(&self, branch: &Branch) -> Option<(Vote, Position)>;

    /// [`Resource::commit`](crate::Resource::commit), and the position of effect and COMMITTED. `None` falls back to the
    /// ordinary call.
    fn commit(&self, xid: Xid) -> Option<Position>;

    /// Called after each round of calls: write what they appended to disk, as one batch.
    fn hand_over(&self);

    /// Completes when the log is durable up to `position`, and returns the durable position, which may be higher. It
    /// never completes if durability is unknown. It may be called before `hand_over`.
    fn durable(&self, position: Position) -> Pin<Box<dyn Future<Output = Position> + Send>>;
}
