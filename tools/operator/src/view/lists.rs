//! Shows participants, services, heuristics, quarantined records and recent activity.

use covenant_client::v1::{
    Activity, Decision, GetStatusResponse, HeuristicStatus, Participant, QuarantinedRecord, ServiceStatus,
};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use super::{lineage, millis, strip, text, time, xid};

/// The columns of [`participant`].
pub const PARTICIPANTS: &[Column] = &[
    column("PARTICIPANT", "name"),
    column("JOINED", "joined"),
    column("SINCE", "joined_since"),
    column("IN-PROGRESS", "in_progress").right(),
    column("IN-DOUBT", "in_doubt").right(),
    column("UNCONFIRMED-ABORTS", "unconfirmed_aborts").right(),
    column("INCARNATION", "incarnation").wide(),
    column("VERSION", "protocol_version").wide(),
    column("FLOOR", "floor").wide(),
    column("LINEAGE", "lineage").wide(),
    column("UNDECIDABLE", "undecidable").right(),
];

/// The columns of [`service`].
pub const SERVICES: &[Column] = &[
    column("SERVICE", "name"),
    column("CONNECTED", "connected"),
    column("REPLICAS", "replicas").right(),
    column("WAITING-ACTIONS", "waiting_actions").right(),
    column("PROBLEM", "problem"),
    column("KIND", "kind"),
];

/// Extra columns for showing a single participant.
pub const DETAILS: &[Column] = &[
    column("OLDEST-IN-DOUBT", "oldest_in_doubt"),
    column("RETRIES", "retries_pending").right(),
    column("ROUND-TRIP-MS", "round_trip_ms").right(),
    column("DRAINED", "drained"),
    column("LAST-ERROR", "last_error"),
];

/// The columns of [`heuristic`].
pub const HEURISTICS: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("PARTICIPANT", "participant"),
    column("WHAT", "what"),
    column("DAMAGE", "damage"),
    column("FORGETTING", "forgetting"),
    column("XID", "xid"),
    column("ETAG", "etag").wide(),
];

/// The columns of [`quarantined`].
pub const QUARANTINED: &[Column] = &[
    column("XID", "xid"),
    column("TRANSACTION", "transaction_id"),
    column("RESOLVED", "resolved"),
    column("WAITING", "waiting"),
];

/// A participant as the coordinator knows it.
pub fn participant(one: &Participant) -> Object {
    let version = Some(one.protocol_version).filter(|version| *version != 0);
    let error = one.last_error.as_ref();
    let error = error.map(|error| format!("{}: {}", error.code, error.message));
    Object::default()
        .with("name", &one.name)
        .with("joined", one.joined)
        .with("joined_since", time(one.joined_since))
        .with("in_progress", one.in_progress)
        .with("in_doubt", one.in_doubt)
        .with("unconfirmed_aborts", one.unconfirmed_aborts)
        .with("lineage", lineage(one.lineage))
        .with("incarnation", one.incarnation.map(|start| start.counter))
        .with("protocol_version", version)
        .with("floor", one.floor.map(|at| format!("{}/{}", at.counter, at.seq)))
        .with("oldest_in_doubt", time(one.oldest_in_doubt))
        .with("retries_pending", one.retries_pending)
        .with("round_trip_ms", one.round_trip.as_ref().map(millis))
        .with("last_error", error)
        .with("drained", one.drained)
        .with("etag", &one.etag)
        .with("undecidable", one.undecidable)
}

/// The services that run the actions of sagas.
pub fn services(status: &GetStatusResponse) -> Vec<Object> {
    let services = status.sagas.iter().flat_map(|sagas| &sagas.services);
    services.map(service).collect()
}

/// A service that runs the actions of sagas.
pub fn service(one: &ServiceStatus) -> Object {
    Object::default()
        .with("name", &one.name)
        .with("connected", (!one.http).then_some(one.replicas > 0))
        .with("replicas", (!one.http).then_some(one.replicas))
        .with("waiting_actions", one.waiting)
        .with("problem", text(&one.problem))
        .with("kind", if one.http { "http" } else { "action" })
}

/// A branch that was decided manually or lost.
pub fn heuristic(one: &HeuristicStatus) -> Object {
    Object::default()
        .with("participant", &one.participant)
        .with("transaction_id", text(&one.transaction_id))
        .with("what", super::heuristic(one.what))
        .with("damage", one.damage)
        .with("forgetting", one.forgetting)
        .with("xid", xid(one.xid))
        .with("etag", &one.etag)
}

/// A stored record that cannot be decoded.
pub fn quarantined(one: &QuarantinedRecord) -> Object {
    let word = strip(one.resolved().as_str_name(), "DECISION_");
    let is_resolved = one.resolved() != Decision::Unspecified;
    Object::default()
        .with("xid", xid(one.xid))
        .with("transaction_id", text(&one.transaction_id))
        .with("resolved", is_resolved.then_some(word))
        .with("waiting", one.waiting)
}

/// The columns of [`activity`].
pub const ACTIVITY: &[Column] = &[
    column("START", "start"),
    column("DECIDED", "decided").right(),
    column("MEAN-HELD-MS", "held_ms").right(),
    column("RETRIES", "retries").right(),
];

/// What the coordinator did in one period.
pub fn activity(one: &Activity) -> Object {
    Object::default()
        .with("start", time(one.start))
        .with("decided", one.decided)
        .with("held_ms", one.held_ms)
        .with("retries", one.retries)
}
