//! Encodes and decodes the payload of a CONTROL record, which holds an admin command.

use covenant_proto::log::v1::{self as stored, ControlKind};
use covenant_rules::{Control, Name, Record, RetentionLimits, Xid};

use crate::error::required;
use crate::payload::{from_operator, operator, text};
use crate::{Error, ids};

pub(crate) fn payload(what: &Control, by: &covenant_rules::Operator) -> stored::ControlRecord {
    let (kind, participant) = match what {
        Control::Abort(_) => (ControlKind::Abort, None),
        Control::Retry(_) => (ControlKind::Retry, None),
        Control::Pause(_) => (ControlKind::Pause, None),
        Control::Resume(_) => (ControlKind::Resume, None),
        Control::Drain(whom) => (ControlKind::Drain, whom.as_ref()),
        Control::Undrain(whom) => (ControlKind::Undrain, whom.as_ref()),
        Control::Retire(name) => (ControlKind::Retire, Some(name)),
        Control::Retain(_) => (ControlKind::Retain, None),
        Control::Dismiss => (ControlKind::Dismiss, None),
    };
    let retention = match what {
        Control::Retain(limits) => Some(stored::StoredRetention {
            retention_ms: limits.retention_ms,
            max_outcomes: limits.max_outcomes,
            max_fences: limits.max_fences,
        }),
        _ => None,
    };
    stored::ControlRecord {
        kind: kind.into(),
        participant: participant.map(text).unwrap_or_default(),
        by: Some(operator(by)),
        retention,
    }
}

pub(crate) fn from_payload(xid: Option<Xid>, message: &stored::ControlRecord) -> Result<Record, Error> {
    const KIND: &str = "ControlRecord.kind";
    let attempt = || required("the envelope's xid", xid);
    let name = || ids::name("ControlRecord.participant", &message.participant);
    let whom = || -> Result<Option<Name>, Error> { (!message.participant.is_empty()).then(name).transpose() };
    let unknown = || Error::Enumeration {
        field: KIND,
        value: message.kind,
    };
    let what = match ControlKind::try_from(message.kind).map_err(|_| unknown())? {
        ControlKind::Unspecified => return Err(unknown()),
        ControlKind::Abort => Control::Abort(attempt()?),
        ControlKind::Retry => Control::Retry(attempt()?),
        ControlKind::Pause => Control::Pause(attempt()?),
        ControlKind::Resume => Control::Resume(attempt()?),
        ControlKind::Drain => Control::Drain(whom()?),
        ControlKind::Undrain => Control::Undrain(whom()?),
        ControlKind::Retire => Control::Retire(name()?),
        ControlKind::Retain => {
            let stored = required("ControlRecord.retention", message.retention)?;
            Control::Retain(RetentionLimits {
                retention_ms: stored.retention_ms,
                max_outcomes: stored.max_outcomes,
                max_fences: stored.max_fences,
            })
        }
        ControlKind::Dismiss => Control::Dismiss,
    };
    let by = from_operator(required("ControlRecord.by", message.by.as_ref())?)?;
    Ok(Record::Control { what, by })
}
