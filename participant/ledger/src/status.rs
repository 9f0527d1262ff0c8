//! Converts errors to gRPC statuses.
//!
//! Every status carries an `ErrorInfo` with the domain `covenant` and a stable reason. The message names the value, the
//! bound and what to do.

use std::collections::HashMap;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::account::NameError;
use crate::books::{CloseRefusal, MAX_ACCOUNTS, OpenRefusal};
use crate::error::Error;
use crate::page::PageError;

fn status(code: Code, reason: &str, error: impl std::error::Error) -> Status {
    let details = ErrorDetails::with_error_info(reason, "covenant", HashMap::new());
    Status::with_error_details(code, error.to_string(), details)
}

impl From<NameError> for Status {
    fn from(error: NameError) -> Self {
        let reason = match error {
            NameError::Currency(_) => "INVALID_CURRENCY",
            NameError::Empty | NameError::TooLong(_) | NameError::BadByte(_) | NameError::System(_) => {
                "INVALID_ACCOUNT_NAME"
            }
        };
        status(Code::InvalidArgument, reason, error)
    }
}

impl From<PageError> for Status {
    fn from(error: PageError) -> Self {
        let reason = match error {
            PageError::Size(_) => "INVALID_PAGE_SIZE",
            PageError::Attempts(_) | PageError::Attempt(_) => "INVALID_ATTEMPTS",
            PageError::Token(_) | PageError::TokenTooLong(_) => "INVALID_PAGE_TOKEN",
        };
        status(Code::InvalidArgument, reason, error)
    }
}

/// Reports a bound that was reached. Its name is the reason; name and value are also in the metadata.
fn exhausted(bound: &str, value: usize, error: Error) -> Status {
    let metadata = [("bound", bound.to_owned()), ("value", value.to_string())];
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value));
    let details = ErrorDetails::with_error_info(bound, "covenant", metadata);
    Status::with_error_details(Code::ResourceExhausted, error.to_string(), details)
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let (code, reason) = match error {
            Error::Open(OpenRefusal::Exists(..)) => (Code::AlreadyExists, "ACCOUNT_EXISTS"),
            Error::Open(OpenRefusal::Negative(..)) => (Code::InvalidArgument, "AMOUNT_NEGATIVE"),
            Error::Open(OpenRefusal::Overflow(..)) => (Code::FailedPrecondition, "OVERFLOW"),
            Error::Open(OpenRefusal::TooMany(_)) => return exhausted("MAX_ACCOUNTS", MAX_ACCOUNTS, error),
            Error::Close(CloseRefusal::NotFound(_)) | Error::NoAccount(_) => {
                (Code::NotFound, "ACCOUNT_NOT_FOUND")
            }
            Error::Close(CloseRefusal::NotEmpty(..)) => (Code::FailedPrecondition, "ACCOUNT_NOT_EMPTY"),
            Error::Close(CloseRefusal::Held(_)) => (Code::FailedPrecondition, "ACCOUNT_HELD"),
            Error::NoSuchPlace { .. } | Error::NoSuchPage => (Code::InvalidArgument, "INVALID_PAGE_TOKEN"),
            Error::Database(_) => (Code::Unavailable, "DATABASE_UNAVAILABLE"),
            Error::Backlogged { bound, .. } => return exhausted("MAX_BACKLOG_BYTES", bound, error),
            _ => (Code::Internal, "INTERNAL"),
        };
        status(code, reason, error)
    }
}
