//! Defines the SDK's errors. An error is never a vote or an outcome.

use std::error::Error as StdError;
use std::fmt::Write;

use covenant_rules::Decision;
use covenant_rules::orders::{Case, judge};
use covenant_rules::participant::{MAX_QUESTIONS, Refusal};

/// Why a call failed, or why there is no session.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The resource does not know the result of a call: the driver calls again (RC4).
    #[error("the resource does not know the result of the call; the same call is safe to repeat")]
    Resource(#[source] Box<dyn StdError + Send + Sync>),
    /// Returned by a [`Resource`](crate::Resource) if somebody else already ended the branch the other way (RC11). The
    /// driver treats it as an answer and does not repeat the call.
    #[error("the branch was already ended manually, with the decision {0:?}")]
    EndedByHand(Decision),
    /// The coordinator's address cannot be used.
    #[error(
        "the coordinator address {value:?} cannot be used; give http://HOST:PORT or https://HOST:PORT, or a list with one scheme"
    )]
    Address {
        /// The address that was given.
        value: String,
        /// The parser's error, if there was one.
        #[source]
        source: Option<tonic::transport::Error>,
    },
    /// The files for TLS cannot be used.
    #[error(transparent)]
    Credentials(#[from] covenant_net::FilesError),
    /// The resource breaks RC5: what it recovered and what it lists as in doubt differ.
    #[error(
        "RC5: start() returned {recovered} prepared branches, in_doubt() lists {listed}; both must be the same \
         branches before the participant may join"
    )]
    Contract {
        /// How many `start` returned.
        recovered: usize,
        /// How many `in_doubt` listed.
        listed: usize,
    },
    /// An operator's decision was refused (P14, P21); nothing changed.
    #[error("the admin command was refused: {}", refusal(.0))]
    Refused(Refusal),
    /// The participant has stopped, so nothing can be asked of it.
    #[error("the participant has stopped; start it again")]
    Stopped,
    /// The participant shut down with calls still running or messages unsent. Nothing that was durable is lost.
    #[error(
        "shut down with {calls} resource calls in progress and {messages} messages unsent, because the timeout of \
         {deadline_ms} ms passed or the session ended; the next start repeats the unfinished work"
    )]
    Leaving {
        /// The number of calls still running.
        calls: usize,
        /// The number of unsent messages.
        messages: usize,
        /// The shutdown deadline.
        deadline_ms: u64,
    },
    /// The coordinator could not be reached.
    #[error("the coordinator cannot be reached")]
    Connect(#[source] tonic::transport::Error),
    /// The coordinator refused or ended the session, the connection broke, or another kind of server answers there.
    #[error("{}", status(.0))]
    Status(#[source] tonic::Status),
    /// Connecting and joining took longer than the bound.
    #[error("the coordinator sent no Welcome within {0} ms (DIAL_TIMEOUT_MS)")]
    Welcome(u64),
    /// The coordinator's first frame has no Welcome.
    #[error("the first frame has no Welcome, so this server is not a coordinator")]
    NoWelcome,
    /// The coordinator sent what this version does not understand.
    #[error("the coordinator sent a frame that cannot be decoded")]
    Frame(#[source] covenant_codec::Error),
    /// The coordinator ended the stream.
    #[error("the coordinator ended the session")]
    Ended,
    /// The coordinator stopped reading messages, so the participant closed the session.
    #[error(
        "the session was closed because the coordinator left {0} messages unread (MAX_OUTGOING_MESSAGES)"
    )]
    NotDraining(usize),
}

impl Error {
    /// Wraps the error of a [`Resource`](crate::Resource) call whose result is unknown (RC4).
    pub fn resource(source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Resource(source.into())
    }

    /// The message with all its causes in one line.
    #[must_use]
    pub fn report(&self) -> String {
        let mut line = self.to_string();
        if matches!(self, Self::Status(_)) {
            // The message already names the root cause.
            return line;
        }
        let mut cause = self.source();
        while let Some(error) = cause {
            let text = error.to_string();
            // Skip causes whose text is already in the line, as a status's always is.
            if error.downcast_ref::<tonic::Status>().is_none() && !line.ends_with(&text) {
                let _ = write!(line, ": {text}");
            }
            cause = error.source();
        }
        line
    }
}

fn refusal(refusal: &Refusal) -> String {
    match refusal {
        Refusal::NotFound => "no such branch is known here".to_owned(),
        Refusal::NotPrepared(state) => {
            format!("it is {state:?}, and only a PREPARED branch can be decided manually")
        }
        Refusal::OtherAttempt(xid) => {
            format!(
                "attempt {xid} of the same transaction is prepared or committed here, so this one can only be aborted"
            )
        }
        Refusal::Answered(at) => match judge(Case::Resolve(*at)) {
            Err(denial) => denial.to_string(),
            Ok(()) => unreachable!("{at:?} refuses nothing"),
        },
        Refusal::Kept(at) => match judge(Case::ForgetBranch(*at)) {
            Err(denial) => denial.to_string(),
            Ok(()) => unreachable!("{at:?} refuses nothing"),
        },
        Refusal::TooManyQuestions => {
            format!(
                "admin commands for {MAX_QUESTIONS} other branches are waiting for the coordinator (MAX_QUESTIONS); try again in a moment"
            )
        }
    }
}

fn status(status: &tonic::Status) -> String {
    use tonic_types::StatusExt;

    if let Some(info) = status.get_details_error_info() {
        return format!("the coordinator says {}: {}", info.reason, status.message());
    }
    if status.code() == tonic::Code::Unimplemented {
        return "the server at the coordinator's address does not have this call, so it is another kind of server: correct \
                the address"
            .to_owned();
    }
    let mut cause = status.source();
    while let Some(deeper) = cause.and_then(StdError::source) {
        cause = Some(deeper);
    }
    match cause {
        Some(cause) => format!("the connection to the coordinator broke: {cause}"),
        None => format!("the coordinator says {:?}: {}", status.code(), status.message()),
    }
}
