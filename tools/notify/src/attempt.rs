//! Decides what becomes of a notification after one attempt.

use std::time::Duration;

use covenant_client::UnixMillis;
use covenant_rules::Backoff;

use crate::message::one_line;
use crate::store::{Notification, State};

/// After this many failures a message waits for an operator. The pauses between them add up to about eight hours.
pub(crate) const MAX_FAILURES: u32 = 20;
/// The same for refusals without a known reason, while the server accepts other messages.
const MAX_UNEXPLAINED: u32 = 4;
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(3_600);
const BACKOFF: Backoff = Backoff {
    base_ms: 500,
    cap_ms: MAX_PAUSE.as_millis() as u64,
};
const MAX_DETAIL_CHARS: usize = 300;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The server accepts no messages now: it is down, or the login is wrong.
    Outage,
    /// The server's answer points to the sender, a quota or its own trouble. `Blame` makes it an outage or a deferral.
    Restricted,
    /// The server refuses this message, or all. `Blame` makes it an outage unless the server accepts others.
    Unexplained,
    /// The gateway calls the request invalid. `Blame` makes it a refusal unless it says so of all.
    Invalid,
    /// The server does not accept this message now.
    Deferred,
    /// The server will never accept this message.
    Refused,
    /// The server may have accepted the message.
    Unknown,
    NoRecipient,
}

/// An attempt that the server did not confirm.
pub(crate) struct Unsent {
    pub(crate) cause: Cause,
    pub(crate) why: String,
    /// The minimum pause that the server requested.
    pub(crate) after: Duration,
}

impl Cause {
    pub(crate) fn with(self, why: impl ToString) -> Unsent {
        let why = one_line(&why.to_string())
            .chars()
            .take(MAX_DETAIL_CHARS)
            .collect();
        Unsent {
            cause: self,
            why,
            after: Duration::ZERO,
        }
    }
}

/// Puts the result into the row. It is held once `max_unanswered` attempts had an unknown result.
pub(crate) fn conclude(
    row: &mut Notification,
    result: &Result<(), Unsent>,
    max_unanswered: u32,
    now: UnixMillis,
) {
    row.due_ms = now;
    let Err(Unsent { cause, why, after }) = result else {
        row.state = if row.by_hand.is_empty() {
            State::Sent
        } else {
            State::SentByHand
        };
        row.detail.clear();
        return;
    };
    row.detail.clone_from(why);
    row.unanswered += u32::from(*cause == Cause::Unknown);
    row.failures += u32::from(*cause != Cause::Outage);
    let most = match cause {
        Cause::Unknown | Cause::Deferred | Cause::Restricted => MAX_FAILURES,
        Cause::Unexplained => MAX_UNEXPLAINED,
        _ => 0,
    };
    row.state = match cause {
        Cause::Outage => State::Pending,
        Cause::Unknown if row.unanswered >= max_unanswered => State::Held,
        _ if row.failures < most => {
            let pause = Duration::from_millis(BACKOFF.full_pause(row.failures))
                .max(*after)
                .min(MAX_PAUSE);
            row.due_ms += pause.as_millis() as u64;
            State::Pending
        }
        // An earlier attempt may have arrived, so it is not known to have failed.
        _ if row.unanswered > 0 => State::Held,
        Cause::NoRecipient => State::NoRecipient,
        _ => State::Failed,
    };
}

#[cfg(test)]
mod tests {
    use super::Cause::{Deferred, Outage, Refused, Unexplained, Unknown};
    use super::*;

    #[test]
    fn retries_are_bounded_except_in_an_outage_and_unknown_never_becomes_failed() {
        for (causes, state, due_ms) in [
            (&[Outage; 99][..], State::Pending, 0),
            (&[Deferred; 19], State::Pending, 3_600_000),
            (&[Deferred; 20], State::Failed, 0),
            (&[Unexplained; 3], State::Pending, 4_000),
            (&[Unexplained; 4], State::Failed, 0),
            (&[Unknown; 2], State::Pending, 2_000),
            (&[Unknown; 3], State::Held, 0),
            (&[Unknown, Refused], State::Held, 0),
        ] {
            let row = r#"[1, "T/1", "email", 0, "a/b", "", "SENDING", 0, 0, 0, 0, "", ""]"#;
            let mut row: Notification = serde_json::from_str(row).unwrap();
            causes
                .iter()
                .for_each(|cause| conclude(&mut row, &Err(cause.with("")), 3, 0));
            assert_eq!((row.state, row.due_ms), (state, due_ms), "{causes:?}");
        }
    }
}
