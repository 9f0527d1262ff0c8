//! Exit codes, and the error type of all commands.
//!
//! Exit code 7 is neither success nor failure: a request may have been sent, and no definite answer came.

use std::collections::BTreeMap;
use std::process::ExitCode;

use covenant_client::{Error, Refusal, RefusalKind};
use tonic::Code;

use crate::object::Object;
use crate::secrets::mask;

/// The failure code for an address where the wrong kind of server answered. The metadata key `endpoint` has the
/// address.
pub const WRONG_SERVER: &str = "WRONG_SERVER";

/// The exit code of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// Done; the answer is on stdout.
    Done = 0,
    /// The answer is negative: aborted, refused because the id has other content, a check of the demo failed.
    Negative = 1,
    /// The command line, the configuration or an argument of the request is wrong.
    Usage = 2,
    /// The item does not exist, or its record has expired.
    NotFound = 3,
    /// Nothing was run: the server was not reached, or does not serve yet.
    NeverSent = 4,
    /// Permission was denied.
    NotAllowed = 5,
    /// The current state forbids the request: a limit is reached, a participant never joined, a directory or port is in
    /// use.
    WrongState = 6,
    /// A request may have been sent, and no definite answer came.
    Unknown = 7,
    /// A coordinator stopped with unfinished transactions; its next start finishes them. Or a saga is STUCK or was
    /// settled manually. Or a restored site lacks objects.
    Unfinished = 8,
    /// A fault in this program, the server or stored data.
    Internal = 70,
}

/// The table for `--help`.
pub const EXIT_CODES: &str = "\
Exit codes:
  0   done (transfer: COMMITTED; tx abort: ABORTED; tx get: COMMITTED, ABORTED or IN_PROGRESS; a server was stopped)
  1   the answer is negative (transfer: ABORTED, or the id has other content; tx abort: it was COMMITTED;
      status: an operator is needed; waits: a branch in doubt blocks a wait; saga: it is compensating or compensated)
  2   usage: a wrong flag, configuration value or argument; another kind of server at the address; a directory that
      belongs to something else or is not on a disk
  3   not found (tx get: NOT_FOUND or EXPIRED)
  4   nothing was run: the server was not reached, or does not serve yet
  5   not allowed: a refused certificate, token or role, an unreadable directory, missing database privileges
  6   wrong state: a participant never joined, a limit is reached, a port or directory is in use, or the
      current state does not allow the admin command
  7   the outcome is UNKNOWN: a request may have been sent and no definite answer came; the safe next step is printed
      (transfer: also EXPIRED)
  8   serve: stopped with unfinished transactions, which are listed; the next start finishes them;
      saga: it is STUCK, or an operator settled a step manually; restore: the site lacks the listed objects
  70  internal: a bug in this program or the server, or bad stored data such as a corrupt log

With -o json, jsonl or yaml, a failure is also printed on stdout as an object `error` with `code`, `message`,
`exit_code`, `next` and `metadata`. An invalid command line is reported only on stderr.";

impl Exit {
    /// `Done` if `yes`, else `Negative`.
    pub fn done_if(yes: bool) -> Self {
        if yes { Self::Done } else { Self::Negative }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The error type of all commands.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// A stable code in upper snake case.
    pub code: String,
    /// A one-line message.
    pub message: String,
    /// Suggested next commands, the safest first. Empty if the next step is not certain.
    pub next: Vec<String>,
    /// Values behind the message, e.g. `bound` and `value`.
    pub metadata: BTreeMap<String, String>,
}

impl Failure {
    /// A failure without suggested commands or metadata.
    pub fn new(exit: Exit, code: &str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            exit,
            code: code.to_owned(),
            message,
            next: Vec::new(),
            metadata: BTreeMap::new(),
        }
    }

    /// A wrong argument or configuration.
    pub fn usage(code: &str, message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, code, message)
    }

    /// A fault of this program.
    pub fn internal(code: &str, message: impl Into<String>) -> Self {
        Self::new(Exit::Internal, code, message)
    }

    /// The failure as `--output json` shows it.
    pub fn view(&self) -> Object {
        let metadata = self.metadata.iter().map(|(key, value)| (key, mask(value)));
        let error = Object::default()
            .with("code", &self.code)
            .with("message", mask(&self.message))
            .with("exit_code", self.exit as u8)
            .with("next", self.next.first().map(|next| mask(next)))
            .with("metadata", BTreeMap::from_iter(metadata));
        Object::default().with_object("error", error)
    }
}

/// Converts a journal error to a failure with the matching exit code.
pub fn journal_failure(error: &covenant_journal::Error) -> Failure {
    use covenant_journal::Error as Journal;
    let exit = match error {
        Journal::NotADirectory { .. }
        | Journal::NotCovenant { .. }
        | Journal::OtherRole { .. }
        | Journal::CannotTellCached { .. }
        | Journal::NotOnDisk { .. } => Exit::Usage,
        Journal::Locked { .. }
        | Journal::NewerFormat { .. }
        | Journal::Retired { .. }
        | Journal::RestoreUnfinished { .. }
        | Journal::NotEmpty { .. } => Exit::WrongState,
        Journal::Io { source, .. } => match source.kind() {
            std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem => Exit::NotAllowed,
            std::io::ErrorKind::NotADirectory => Exit::Usage,
            _ => Exit::Internal,
        },
        _ => Exit::Internal,
    };
    Failure::new(exit, "DATA_DIRECTORY", error.to_string())
}

impl From<covenant_journal::Error> for Failure {
    fn from(error: covenant_journal::Error) -> Self {
        journal_failure(&error)
    }
}

impl From<covenant_net::FilesError> for Failure {
    fn from(error: covenant_net::FilesError) -> Self {
        Self::usage("TLS_FILES", error.to_string())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::Endpoint { .. } => Self::usage("ENDPOINT_INVALID", message),
            Error::NeverSent { .. } => Self::new(Exit::NeverSent, "NEVER_SENT", message),
            Error::OutOfBounds { name, bound, .. } => Self {
                metadata: BTreeMap::from([
                    ("bound".to_owned(), name.to_owned()),
                    ("value".to_owned(), bound.to_string()),
                ]),
                ..Self::usage("OUT_OF_BOUNDS", message)
            },
            Error::WrongServer { endpoint } => Self {
                metadata: BTreeMap::from([("endpoint".to_owned(), endpoint)]),
                ..Self::usage(WRONG_SERVER, message)
            },
            Error::Unanswered { .. } => Self::new(Exit::Unknown, "UNANSWERED", message),
            Error::Refused(refusal) => Self {
                metadata: refusal.metadata.clone(),
                ..Self::new(refused(&refusal), &refusal.reason, refusal.message)
            },
        }
    }
}

impl From<covenant_shop::Error> for Failure {
    fn from(error: covenant_shop::Error) -> Self {
        Self::internal("SHOP", error.to_string())
    }
}

impl From<covenant_servers::postgres::Error> for Failure {
    fn from(error: covenant_servers::postgres::Error) -> Self {
        if matches!(error, covenant_servers::postgres::Error::NotInstalled(_)) {
            return Failure::new(Exit::WrongState, "NO_POSTGRES", error.to_string());
        }
        Failure::internal("POSTGRES", error.to_string())
    }
}

fn refused(refusal: &Refusal) -> Exit {
    match &refusal.kind {
        RefusalKind::InvalidArgument => Exit::Usage,
        RefusalKind::AlreadyExists => Exit::Negative,
        RefusalKind::FailedPrecondition | RefusalKind::ResourceExhausted { .. } => Exit::WrongState,
        RefusalKind::Unavailable => Exit::NeverSent,
        RefusalKind::NotFound => Exit::NotFound,
        RefusalKind::Other(Code::PermissionDenied | Code::Unauthenticated) => Exit::NotAllowed,
        RefusalKind::Other(Code::OutOfRange | Code::DataLoss) => Exit::WrongState,
        RefusalKind::Other(_) => Exit::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(kind: RefusalKind) -> Failure {
        let metadata = BTreeMap::from([("bound".to_owned(), "max_in_progress".to_owned())]);
        let refusal = Refusal {
            kind,
            reason: "REASON".into(),
            message: "words".into(),
            metadata,
        };
        Failure::from(Error::Refused(refusal))
    }

    #[test]
    fn every_refusal_has_its_exit_code() {
        let full = RefusalKind::ResourceExhausted {
            bound: "b".into(),
            value: "1".into(),
        };
        for (kind, exit) in [
            (RefusalKind::InvalidArgument, 2),
            (RefusalKind::AlreadyExists, 1),
            (RefusalKind::FailedPrecondition, 6),
            (full, 6),
            (RefusalKind::Unavailable, 4),
            (RefusalKind::NotFound, 3),
            (RefusalKind::Other(Code::PermissionDenied), 5),
            (RefusalKind::Other(Code::Internal), 70),
        ] {
            let failure = refusal(kind);
            assert_eq!((failure.exit as u8, failure.code.as_str()), (exit, "REASON"));
            assert!(EXIT_CODES.contains(&format!("\n  {exit:<2}  ")), "{exit}");
        }
    }

    #[test]
    fn an_error_in_json_has_code_message_and_exit_code() {
        let mut failure = refusal(RefusalKind::FailedPrecondition);
        failure.next.push("covenant tx get T1".into());
        let expected = serde_json::json!({"error": {
            "code": "REASON", "message": "words", "exit_code": 6, "next": "covenant tx get T1",
            "metadata": {"bound": "max_in_progress"},
        }});
        assert_eq!(serde_json::to_value(failure.view()).unwrap(), expected);
    }
}
