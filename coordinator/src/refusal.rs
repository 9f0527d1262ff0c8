//! Builds the gRPC status of every refusal.
//!
//! Every refusal carries an ErrorInfo of the domain `covenant` with a stable reason; that is how a caller
//! knows that this call ran nothing (section 7). Anything without it means UNKNOWN.

use std::collections::HashMap;
use std::fmt::Display;
use std::path::Path;

use covenant_journal::MIN_ROOM_BYTES;
use covenant_rules::coordinator::{JoinRefusal, Refusal};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::clock::timestamp;

const DOMAIN: &str = "covenant";

pub(crate) fn new(code: Code, reason: &str, message: impl Display) -> Status {
    with_values(code, reason, message, &[])
}

/// A refusal that also carries the values of its message as metadata, for programs.
pub(crate) fn with_values(code: Code, reason: &str, text: impl Display, values: &Values<'_>) -> Status {
    let values = values
        .iter()
        .map(|(key, value)| (key.to_string(), value.to_string()));
    let details = ErrorDetails::with_error_info(reason, DOMAIN, values.collect::<HashMap<_, _>>());
    Status::with_error_details(code, text.to_string(), details)
}

type Values<'a> = [(&'a str, &'a dyn Display)];

pub(crate) fn invalid(field: &str, why: impl Display) -> Status {
    let values: &Values = &[("field", &field)];
    let message = format!("{field}: {why}");
    with_values(Code::InvalidArgument, "INVALID_ARGUMENT", message, values)
}

pub(crate) fn exhausted(bound: &str, value: impl Display, what: &str) -> Status {
    let values: &Values = &[("bound", &bound), ("value", &value)];
    let message = format!("{what}: the bound {bound} is {value}; try again later, or raise the bound");
    with_values(Code::ResourceExhausted, "BOUND_REACHED", message, values)
}

/// The deepest cause is the one that people can act on ("connection reset").
pub(crate) fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    let deepest = causes.last();
    deepest.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

pub(crate) fn stopping() -> Status {
    let message = "the coordinator is shutting down and takes no new work; send the same id again";
    new(Code::Unavailable, "DRAINING", message)
}

/// The loop ended before it had an answer. The call may have run, so there is no ErrorInfo.
pub(crate) fn unanswered() -> Status {
    Status::unavailable(
        "the coordinator stopped before it had an answer; the outcome is unknown, send the same id again",
    )
}

/// The stored state is unknown, so there is no ErrorInfo.
pub(crate) fn unreadable(why: impl Display) -> Status {
    Status::internal(format!("the data directory could not be read: {why}"))
}

pub(crate) fn disk_full(path: &Path) -> Status {
    let values: &Values = &[
        ("bound", &"MIN_ROOM_BYTES"),
        ("value", &MIN_ROOM_BYTES),
        ("data_dir", &path.display()),
    ];
    let message = format!("{}, then send the same id again", disk_full_text(path));
    with_values(Code::ResourceExhausted, "DISK_FULL", message, values)
}

pub(crate) fn disk_full_text(path: &Path) -> String {
    let (path, min_mib) = (path.display(), MIN_ROOM_BYTES >> 20);
    format!("the disk with {path} is full: new work is refused until {min_mib} MiB are free; free some space")
}

pub(crate) fn by_machine(why: Refusal) -> Status {
    match why {
        Refusal::Recovering => {
            let message = "the coordinator is replaying its log, or waiting for room on its disk; \
                           send the same id again";
            new(Code::Unavailable, "RECOVERING", message)
        }
        Refusal::OtherContent => {
            let message = "this transaction id was already used with other branches, operations or events; use \
                 a new id for new content";
            new(Code::AlreadyExists, "OTHER_CONTENT", message)
        }
        Refusal::CreatedAhead {
            created,
            now,
            max_ahead_ms,
        } => with_values(
            Code::InvalidArgument,
            "CREATED_AHEAD",
            format!(
                "created is {}, but the coordinator's clock says {}. That is more than max_created_ahead_ms \
                 {max_ahead_ms} ahead; correct the caller's clock",
                timestamp(created),
                timestamp(now)
            ),
            &[
                ("created_ms", &created),
                ("now_ms", &now),
                ("max_created_ahead_ms", &max_ahead_ms),
            ],
        ),
        Refusal::ParticipantUnknown(name) => with_values(
            Code::FailedPrecondition,
            "PARTICIPANT_UNKNOWN",
            format!("participant {name} never joined this coordinator; start it, or correct the name"),
            &[("participant", &name)],
        ),
        Refusal::Exhausted { bound, value } => exhausted(bound, value, "the coordinator is full"),
        Refusal::Drained(None) => {
            let message = "an operator is draining this coordinator, so it takes no new work; send the same id again \
                 later";
            new(Code::Unavailable, "DRAINED", message)
        }
        Refusal::Drained(Some(name)) => {
            let message = format!("an operator is draining participant {name}; send the same id again later");
            with_values(Code::Unavailable, "DRAINED", message, &[("participant", &name)])
        }
        Refusal::Denied(denial) => new(Code::FailedPrecondition, denial.code, denial),
    }
}

pub(crate) fn of_join(why: JoinRefusal) -> Status {
    let (code, reason, message) = match why {
        JoinRefusal::Recovering => (
            Code::Unavailable,
            "RECOVERING",
            "the coordinator is replaying its log; join again",
        ),
        JoinRefusal::OtherLineageJoined => (
            Code::FailedPrecondition,
            "OTHER_LINEAGE_JOINED",
            "a participant of this name with another data directory is already connected; stop it, or use \
             another name",
        ),
        JoinRefusal::Outdated => (
            Code::Aborted,
            "SESSION_OUTDATED",
            "a newer session of this participant is connected",
        ),
        JoinRefusal::IncarnationConflict => (
            Code::FailedPrecondition,
            "INCARNATION_CONFLICT",
            "this data directory is a copy. Another directory of the same lineage has joined with the same or a \
             higher incarnation, and what it has stored since then is missing here. Stop this participant, do not \
             start it again, and run the one whose data directory was used last",
        ),
        JoinRefusal::RolledBack => (
            Code::FailedPrecondition,
            "STATE_ROLLED_BACK",
            "this participant lacks commits that it acknowledged. Either it was restored from a backup or an \
             older copy of its data, or its version does not report which commits it has. Stop it, and run the \
             one whose data was used last. If that data is lost, `covenant participant retire` lets this one \
             join, and `covenant reconcile` lists what it lacks",
        ),
        JoinRefusal::TooManyParticipants => (
            Code::ResourceExhausted,
            "BOUND_REACHED",
            "the bound sessions.max_participants is reached; raise the bound",
        ),
    };
    new(code, reason, message)
}
