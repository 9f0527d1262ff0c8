//! Tracks the commits and aborts under way, so that a later prepare can wait for them (RC8).
//!
//! The database orders work by locks, not by calls. What a branch credits or frees is available only when its commit or
//! abort has finished, and a later `prepare` must not be refused just because it overtook that call.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_rules::Xid;
use tokio::sync::watch;

/// How long a refusal waits for calls that came before it, in milliseconds.
pub(crate) const EARLIER_CALLS_MS: u64 = 2_000;

/// A call's position in the order of calls.
type Ticket = u64;

#[derive(Default)]
struct State {
    next: Ticket,
    under_way: BTreeMap<Xid, Ticket>,
}

/// The commits and aborts under way.
pub(crate) struct Endings(watch::Sender<State>);

impl Endings {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(State::default()))
    }

    /// Registers a commit or an abort, and returns whether it is the first call. A repeated call keeps its ticket.
    pub(crate) fn begin(&self, xid: Xid) -> bool {
        let mut is_first = false;
        self.0.send_if_modified(|state| {
            let ticket = state.next;
            is_first = *state.under_way.entry(xid).or_insert(ticket) == ticket;
            state.next += 1;
            false
        });
        is_first
    }

    pub(crate) fn end(&self, xid: Xid) {
        self.0.send_modify(|state| {
            state.under_way.remove(&xid);
        });
    }

    /// The ticket that a call made now would get; `None` if no call is under way that it could overtake.
    pub(crate) fn place(&self) -> Option<Ticket> {
        let state = self.0.borrow();
        (!state.under_way.is_empty()).then_some(state.next)
    }

    /// Waits for the commits and aborts with earlier tickets.
    pub(crate) async fn wait_before(&self, place: Ticket) {
        let mut state = self.0.subscribe();
        let ended = state.wait_for(|state| state.under_way.values().all(|ticket| *ticket >= place));
        // A call that hangs must not delay a refusal for ever.
        let _ = tokio::time::timeout(Duration::from_millis(EARLIER_CALLS_MS), ended).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use covenant_rules::{Incarnation, Lineage};

    use super::*;

    fn xid(seq: u64) -> Xid {
        let incarnation = Incarnation { counter: 1, bits: 1 };
        Xid {
            lineage: Lineage(1),
            incarnation,
            seq,
        }
    }

    #[tokio::test]
    async fn a_call_waits_for_those_before_it_and_no_others() {
        let endings = Endings::new();
        assert_eq!(endings.place(), None);
        endings.begin(xid(1));
        let place = endings.place().unwrap();
        assert!(endings.begin(xid(2)));
        assert!(!endings.begin(xid(1)));
        let mut waiting = pin!(endings.wait_before(place));
        let mut context = Context::from_waker(Waker::noop());
        assert!(waiting.as_mut().poll(&mut context).is_pending());
        endings.end(xid(1));
        assert!(waiting.poll(&mut context).is_ready());
    }
}
