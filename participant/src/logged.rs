//! An optional fast path for a resource with a single log: many calls share one wait.
//!
//! A call of [`Resource`](crate::Resource) is a future that waits until its own record is durable. A resource that decides
//! in memory and appends to one log needs none of them: it answers at once, and says from which position of its log on the
//! answer counts. The driver keeps the answers and waits for the log, once for all that one force covers.
//!
//! It is the same contract, but for *when*: RC1 holds for the position, RC8 by itself. Whatever is not answered here is
//! an ordinary call.

use std::future::Future;
use std::pin::Pin;

use covenant_rules::participant::Branch;
use covenant_rules::{Vote, Xid};

/// A place in a resource's log: what stands up to it is durable, or not yet.
pub type Position = u64;

/// A resource that answers at once, with the position of its log that must be durable before the answer is sent.
/// It says by [`Resource::logged`](crate::Resource::logged) that it is one.
pub trait Logged: Send + Sync {
    /// [`Resource::prepare`](crate::Resource::prepare), and the position that must be durable before the vote leaves; 0 for a
    /// NO. `None` falls back to the ordinary call.
    fn prepare(&self, branch: &Branch) -> Option<(Vote, Position)>;

    /// [`Resource::commit`](crate::Resource::commit), and the position of effect and COMMITTED. `None` falls back to the
    /// ordinary call.
    fn commit(&self, xid: Xid) -> Option<Position>;

    /// The driver has made all calls that it had to make for now: what they appended goes to the disk, as one batch.
    fn hand_over(&self);

    /// Completes when the log is durable up to this position, and says how far it is by then: this far or farther. It never
    /// completes if that is not known. It may be asked for what is not handed over yet.
    fn durable(&self, position: Position) -> Pin<Box<dyn Future<Output = Position> + Send>>;
}
