//! Defines the client's errors, such as an unusable address, an unreachable coordinator or a refusal.
//!
//! [`Refusal`] is an error status with Covenant's ErrorInfo. Only such a status proves that the call ran nothing
//! (section 7). A bare gRPC code may come from a proxy, a half-closed connection or the client's own stack.

use std::collections::BTreeMap;

use tonic::{Code, Status};
use tonic_types::StatusExt;

/// The domain of an ErrorInfo that the coordinator or a ledger wrote.
const DOMAIN: &str = "covenant";

/// Why a call has no outcome. From `execute`, `get` and `abort`: this call surely ran nothing.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address cannot be used; nothing was sent.
    #[error("the endpoint '{endpoint}' cannot be used: {why}; give http://HOST:PORT or https://HOST:PORT")]
    Endpoint {
        /// The address as given.
        endpoint: String,
        /// What is wrong with it.
        why: String,
    },
    /// A size of the request is beyond a bound that every coordinator has; nothing was sent.
    #[error("{what} has {value} {unit}; give {least} to {bound} ({name}); nothing was sent")]
    OutOfBounds {
        /// What is too large or too small.
        what: String,
        /// Its size.
        value: usize,
        /// `bytes` or `branches`.
        unit: &'static str,
        /// The smallest size.
        least: usize,
        /// The bound's name, e.g. `MAX_OPERATION_BYTES`.
        name: &'static str,
        /// The largest size.
        bound: usize,
    },
    /// The server does not implement the call: it is another kind of server, or too old. For `execute` and `abort` this
    /// is `Outcome::Unknown` instead (section 7).
    #[error(
        "{endpoint} does not have this call, so it is another kind of server or an older version; correct the address, or upgrade the server; nothing was changed"
    )]
    WrongServer {
        /// The server's address.
        endpoint: String,
    },
    /// No connection could be made within the caller's `timeout`, so nothing was sent.
    #[error(
        "{endpoint} was not reached in {tries} tries: {}; nothing was sent; start the server, or correct the address",
        root(source)
    )]
    NeverSent {
        /// The server's address.
        endpoint: String,
        /// The number of tries.
        tries: u32,
        /// The error of the last try.
        source: Box<Status>,
    },
    /// The server refused the call and ran nothing of it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No answer came; an admin command or a start may have been carried out. `execute`, `get` and `abort` never return
    /// it: for them this is `Outcome::Unknown`.
    #[error(
        "{endpoint} gave no answer: {}; ask again. If the call changes something, that may have been done",
        describe(source)
    )]
    Unanswered {
        /// The server's address.
        endpoint: String,
        /// The error of the last try.
        source: Box<Status>,
    },
}

/// An error with Covenant's ErrorInfo: this call ran nothing.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}: {message}")]
pub struct Refusal {
    /// The class of the refusal.
    pub kind: RefusalKind,
    /// The stable reason in upper snake case, e.g. `PARTICIPANT_UNKNOWN`.
    pub reason: String,
    /// A message for people, with the value, the bound and what to do.
    pub message: String,
    /// The message's values for programs, e.g. `bound` and `value` of [`RefusalKind::ResourceExhausted`].
    pub metadata: BTreeMap<String, String>,
}

/// The class of a refusal, by its gRPC code.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RefusalKind {
    /// A field is out of its bounds; the same call can never run.
    InvalidArgument,
    /// The id is known with other branches or events, so its outcome is not this request's.
    AlreadyExists,
    /// Something that the call needs is missing, e.g. a participant that never joined.
    FailedPrecondition,
    /// A bound is reached; the same call may run later.
    ResourceExhausted {
        /// The bound's name, e.g. `max_in_progress`; empty if the server did not say.
        bound: String,
        /// The bound's value; empty if the server did not say.
        value: String,
    },
    /// The server is not serving at present; the same call may run later.
    Unavailable,
    /// The named item does not exist, e.g. a saga or a ledger's account.
    NotFound,
    /// Another code.
    Other(Code),
}

impl Refusal {
    /// The refusal in a status, if the status is one.
    #[must_use]
    pub fn from_status(status: &Status) -> Option<Self> {
        // The client rejected the server's credentials before anything was sent.
        if let Some(denied) = covenant_net::Denied::among(status) {
            return Self::from_status(&denied.clone().into());
        }
        let info = status
            .get_details_error_info()
            .filter(|info| info.domain == DOMAIN)?;
        let metadata: BTreeMap<String, String> = info.metadata.into_iter().collect();
        let named = |key: &str| metadata.get(key).cloned().unwrap_or_default();
        let kind = match status.code() {
            Code::InvalidArgument => RefusalKind::InvalidArgument,
            Code::AlreadyExists => RefusalKind::AlreadyExists,
            Code::FailedPrecondition => RefusalKind::FailedPrecondition,
            Code::ResourceExhausted => RefusalKind::ResourceExhausted {
                bound: named("bound"),
                value: named("value"),
            },
            Code::Unavailable => RefusalKind::Unavailable,
            Code::NotFound => RefusalKind::NotFound,
            other => RefusalKind::Other(other),
        };
        Some(Self {
            kind,
            reason: info.reason,
            message: status.message().to_owned(),
            metadata,
        })
    }

    /// Whether one side did not accept the other's credentials. New files can change that without a restart.
    #[must_use]
    pub fn is_unauthenticated(&self) -> bool {
        self.kind == RefusalKind::Other(Code::Unauthenticated)
    }

    /// Whether the same call, unchanged, may be accepted a moment later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(
            self.kind,
            RefusalKind::Unavailable | RefusalKind::ResourceExhausted { .. }
        )
    }
}

/// Marks a status whose request was never sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NeverLeft(pub(crate) &'static str);

/// Whether the request was certainly never sent: no connection was made, or it was still queued.
pub(crate) fn never_left(status: &Status) -> bool {
    chain(status).any(|cause| cause.is::<tonic::ConnectError>() || cause.is::<NeverLeft>())
}

/// Whether the server does not implement the call, or does not speak HTTP/2, which shows as a frame size error.
pub(crate) fn is_wrong_server(status: &Status) -> bool {
    let is_no_frame = |cause: &(dyn std::error::Error + 'static)| {
        let error = cause.downcast_ref::<h2::Error>();
        error.and_then(h2::Error::reason) == Some(h2::Reason::FRAME_SIZE_ERROR)
    };
    status.code() == Code::Unimplemented || chain(status).any(is_no_frame)
}

/// Whether the server accepted the connection and then closed it. The libraries expose this only as text.
pub(crate) fn was_closed(status: &Status) -> bool {
    let root = root(status).to_lowercase();
    let signs = ["closed", "broken pipe", "reset by peer", "close_notify"];
    chain(status).next().is_some() && signs.iter().any(|sign| root.contains(sign))
}

/// The status in a few words, with its deepest cause.
pub(crate) fn describe(status: &Status) -> String {
    if is_wrong_server(status) {
        return "the server there does not know this call; it may be another kind of server".to_owned();
    }
    let root = root(status);
    if root.is_empty() {
        format!("{:?}", status.code())
    } else {
        format!("{:?}: {root}", status.code())
    }
}

/// The deepest cause, which is what people can act on ("Connection refused").
pub(crate) fn root(status: &Status) -> String {
    chain(status)
        .last()
        .map_or_else(|| status.message().to_owned(), ToString::to_string)
}

fn chain(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
}
