//! Decides from a server's other answers whether an ambiguous refusal concerns one message or all.
//!
//! The same reply, such as "554 5.7.1 access denied", can mean either. It counts as an outage, unless the message is
//! refused again while the server accepts others. So a refused sender fails no message, and one refused recipient stops
//! no other.

use crate::attempt::Cause;

/// An accepted message is evidence for this many unexplained refusals after it.
const MAX_REFUSALS_PER_ACCEPTANCE: usize = 16;
/// This many messages in a row may be called invalid. More suggest a wrong secret or URL.
const MAX_INVALID_IN_A_ROW: usize = 3;

/// What one channel's server did since it last accepted a message.
pub(crate) struct Blame {
    /// Ambiguous refusals; `usize::MAX` if there is no evidence that the server accepts anything.
    refusals: usize,
    invalid: usize,
}

impl Blame {
    pub(crate) fn new() -> Self {
        Self {
            refusals: usize::MAX,
            invalid: 0,
        }
    }

    /// Settles the causes of one round. Each comes with whether this was the message's first attempt.
    pub(crate) fn assign(&mut self, has_accepted: bool, mut causes: Vec<(&mut Cause, bool)>) {
        let invalid = causes.iter().filter(|(cause, _)| **cause == Cause::Invalid);
        self.invalid = if has_accepted {
            0
        } else {
            self.invalid + invalid.count()
        };
        for (cause, _) in causes.iter_mut().filter(|(cause, _)| **cause == Cause::Invalid) {
            let is_alone = self.invalid <= MAX_INVALID_IN_A_ROW;
            **cause = if is_alone {
                Cause::Refused
            } else {
                Cause::Unexplained
            };
        }
        causes.retain(|(cause, _)| matches!(cause, Cause::Restricted | Cause::Unexplained));
        let has_just_accepted = has_accepted || self.refusals == 0;
        self.refusals = match has_accepted {
            true => 0,
            // A new message was refused too, so the server may have begun to refuse all.
            false if causes.iter().any(|(_, is_first)| *is_first) => usize::MAX,
            false => self.refusals.saturating_add(causes.len()),
        };
        let has_evidence = self.refusals <= MAX_REFUSALS_PER_ACCEPTANCE;
        for (cause, is_first) in causes {
            *cause = match *cause {
                _ if is_first || !has_evidence => Cause::Outage,
                Cause::Unexplained => Cause::Unexplained,
                _ if has_just_accepted => Cause::Deferred,
                _ => Cause::Outage,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Cause::{Deferred, Invalid, Outage, Refused, Restricted, Unexplained};
    use super::*;

    /// Each round is: whether a message was accepted, a cause, whether it was a first attempt, and the settled cause.
    fn check(rounds: &[(bool, Cause, bool, Cause)]) {
        let mut blame = Blame::new();
        for (number, &(has_accepted, mut cause, is_first, expected)) in rounds.iter().enumerate() {
            blame.assign(has_accepted, vec![(&mut cause, is_first)]);
            assert_eq!(cause, expected, "round {number}");
        }
    }

    #[test]
    fn a_message_is_blamed_only_while_the_server_accepts_others() {
        check(&[(false, Unexplained, false, Outage); 99]);
        check(&[
            (true, Unexplained, true, Outage),
            (false, Unexplained, false, Unexplained),
            (false, Unexplained, true, Outage),
            (false, Unexplained, false, Outage),
        ]);
        check(&[
            (true, Restricted, true, Outage),
            (false, Restricted, false, Deferred),
            (false, Restricted, false, Outage),
        ]);
        let alone = (false, Invalid, true, Refused);
        let run = (false, Invalid, true, Outage);
        check(&[alone, alone, alone, run, (true, Invalid, true, Refused)]);
    }
}
