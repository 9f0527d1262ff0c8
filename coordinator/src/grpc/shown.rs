//! Between the rules and the wire, for operators.

use covenant_codec::{MAX_REASON_DETAIL_BYTES, ids, words};
use covenant_proto::v1;
use covenant_rules::coordinator::Moment;
use prost_types::Duration;

use super::convert::{state, timestamp, transaction};
use crate::detail::{BranchWait, Detail, SessionError};
use crate::listing::{HeuristicRow, ParticipantRow, QuarantineRow};
use crate::overview::{Need, ServerStatus};

pub(super) fn participant(row: &ParticipantRow) -> v1::Participant {
    let (view, joined) = (&row.view, row.joined);
    v1::Participant {
        name: view.name.as_str().to_owned(),
        lineage: Some(ids::lineage(view.lineage)),
        joined: view.session.is_some(),
        joined_since: joined.map(|(since, _)| timestamp(since)),
        incarnation: view.session.map(|(_, incarnation)| ids::incarnation(incarnation)),
        protocol_version: joined.map_or(0, |(_, version)| version),
        in_progress: view.in_progress as u64,
        in_doubt: view.in_doubt as u64,
        floor: Some(ids::floor(row.floor)),
        oldest_in_doubt: view.oldest_in_doubt.map(timestamp),
        retries_pending: view.retries as u64,
        round_trip: view.round_trip_ms.map(duration),
        last_error: row.last_error.as_ref().map(session_error),
        drained: row.is_drained,
        etag: row.etag.clone(),
    }
}

pub(super) fn heuristic(row: &HeuristicRow) -> v1::HeuristicStatus {
    let id = row.transaction_id.as_ref();
    v1::HeuristicStatus {
        xid: Some(ids::xid(row.xid)),
        participant: row.participant.as_str().to_owned(),
        transaction_id: id.map_or("", |id| id.as_str()).to_owned(),
        what: words::heuristic(Some(row.entry.what)).into(),
        damage: row.entry.damage,
        forgetting: row.entry.forget.is_some(),
        etag: row.etag.clone(),
    }
}

pub(super) fn quarantined(row: &QuarantineRow) -> v1::QuarantinedRecord {
    let id = row.transaction_id.as_ref();
    let resolved = row.resolved.map_or(v1::Decision::Unspecified, words::decision);
    v1::QuarantinedRecord {
        xid: row.xid.map(ids::xid),
        transaction_id: id.map_or("", |id| id.as_str()).to_owned(),
        waiting: row.is_waiting,
        resolved: resolved.into(),
    }
}

pub(super) fn detail(detail: &Detail) -> v1::DescribeTransactionResponse {
    let moment = |(at, moment): &(u64, Moment)| {
        let (kind, participant) = moment_kind(moment);
        v1::Moment {
            time: Some(timestamp(*at)),
            kind: kind.into(),
            participant: participant.map_or("", |name| name.as_str()).to_owned(),
        }
    };
    let paused = detail.paused.as_ref();
    v1::DescribeTransactionResponse {
        paused_by: paused.map_or_else(String::new, |by| by.who.to_string()),
        paused_why: paused.map_or_else(String::new, |by| by.why.to_string()),
        transaction: Some(transaction(&detail.view)),
        etag: detail.etag.clone(),
        timeline: detail.timeline.moments.iter().map(moment).collect(),
        timeline_is_partial: detail.timeline.is_partial,
        waits: detail.waits.iter().map(wait).collect(),
    }
}

fn moment_kind(moment: &Moment) -> (v1::MomentKind, Option<&covenant_rules::Name>) {
    match moment {
        Moment::Executed => (v1::MomentKind::Executed, None),
        Moment::Asked(name) => (v1::MomentKind::PrepareSent, Some(name)),
        Moment::Voted(name) => (v1::MomentKind::Voted, Some(name)),
        Moment::Decided => (v1::MomentKind::Decided, None),
        Moment::Durable => (v1::MomentKind::Durable, None),
        Moment::Told(name) => (v1::MomentKind::CommitSent, Some(name)),
        Moment::ToldAgain(name) => (v1::MomentKind::CommitSentAgain, Some(name)),
        Moment::Acknowledged(name) => (v1::MomentKind::Acknowledged, Some(name)),
        Moment::Ended => (v1::MomentKind::Ended, None),
    }
}

fn wait(wait: &BranchWait) -> v1::BranchWait {
    v1::BranchWait {
        participant: wait.participant.as_str().to_owned(),
        joined: wait.is_joined,
        held_since: wait.held_since.map(timestamp),
        next_attempt: wait.next_attempt.map(timestamp),
        last_error: wait.last_error.as_ref().map(session_error),
    }
}

fn session_error(error: &SessionError) -> v1::ParticipantError {
    v1::ParticipantError {
        code: error.code.clone(),
        message: cut(&error.message),
        time: Some(timestamp(error.at)),
    }
}

/// What fits into the bound of a detail, whole characters only.
fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_REASON_DETAIL_BYTES)].to_owned()
}

pub(super) fn status(status: &ServerStatus, store: &str) -> v1::GetStatusResponse {
    let server_state = if status.is_suspect {
        v1::ServerState::Suspect
    } else if status.full_disk.is_some() {
        v1::ServerState::DiskFull
    } else if status.is_drained {
        v1::ServerState::Drained
    } else {
        v1::ServerState::Serving
    };
    let counts = status.overview.states.iter();
    let counts = counts.map(|(of, count)| v1::StateCount {
        state: state(*of).into(),
        count: *count as u64,
    });
    v1::GetStatusResponse {
        state: server_state.into(),
        lineage: Some(ids::lineage(status.lineage)),
        incarnation: Some(ids::incarnation(status.incarnation)),
        started: Some(timestamp(status.started)),
        counts: counts.collect(),
        in_doubt: status.overview.in_doubt as u64,
        oldest_in_doubt: status.overview.oldest_in_doubt.map(timestamp),
        heuristics: status.heuristics as u64,
        quarantined: status.quarantined as u64,
        joined: status.joined as u64,
        participants: status.participants as u64,
        needs: status.needs.iter().map(need).collect(),
        total_needs: status.total_needs as u64,
        etag: status.etag.clone(),
        store: store.to_owned(),
    }
}

fn need(need: &Need) -> v1::Need {
    let (participant, id) = (need.participant.as_ref(), need.transaction_id.as_ref());
    v1::Need {
        code: need.code.as_str().to_owned(),
        detail: cut(&need.detail),
        participant: participant.map_or("", |name| name.as_str()).to_owned(),
        transaction_id: id.map_or("", |id| id.as_str()).to_owned(),
    }
}

fn duration(millis: u64) -> Duration {
    Duration {
        seconds: i64::try_from(millis / 1_000).unwrap_or(i64::MAX),
        nanos: i32::try_from(millis % 1_000).unwrap_or(0) * 1_000_000,
    }
}
