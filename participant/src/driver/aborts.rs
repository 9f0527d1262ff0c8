//! Confirms each ABORT of a session once its branch holds nothing (protocol.md, section 8).

use std::collections::BTreeSet;
use std::task::{Context, Poll};

use covenant_rules::participant::Event;
use covenant_rules::{BranchState, Limits, Participant, ToParticipant, Xid};

use crate::session::Session;

/// The coordinator tracks no more than this.
const MAX_UNCONFIRMED: usize = Limits::DEFAULT.max_participant_branches;

#[derive(Default)]
pub(crate) struct UnconfirmedAborts(BTreeSet<Xid>);

impl UnconfirmedAborts {
    pub(crate) fn note(&mut self, event: &Event) {
        match event {
            Event::Frame { messages, .. } if self.0.len() < MAX_UNCONFIRMED => {
                self.0.extend(messages.iter().filter_map(|message| match message {
                    ToParticipant::Abort(xid) => Some(*xid),
                    _ => None,
                }));
            }
            // The coordinator repeats unconfirmed ABORTs in the next session.
            Event::SessionEnded => self.0.clear(),
            _ => {}
        }
    }

    pub(crate) fn confirm(&mut self, cx: &mut Context<'_>, machine: &Participant, session: &mut Session) {
        use BranchState::{Forgotten, HeuristicAbort, HeuristicCommit, Unknown};
        let is_released = |xid: &Xid| {
            matches!(
                machine.state(*xid),
                Unknown | HeuristicAbort | HeuristicCommit | Forgotten
            )
        };
        while self.0.iter().any(is_released)
            && let Poll::Ready(Ok(())) = session.outbound.poll_reserve(cx)
        {
            // The link notices a session that has ended.
            if session.confirm(self.0.extract_if(.., is_released)).is_err() {
                return;
            }
        }
    }
}
