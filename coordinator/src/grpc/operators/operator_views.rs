//! Builds the answers of OperatorService from the state of the loop.

use std::ops::Bound;
use std::time::Duration;

use covenant_codec::{MAX_REASON_DETAIL_BYTES, ids, words};
use covenant_proto::v1;
use covenant_rules::coordinator::{BranchView, Moment, ParticipantView, State};
use covenant_rules::{BranchState, Name, UnixMillis};
use tonic::Status;

use crate::clock::{timestamp, unix_millis};
use crate::driver::{Driver, TOO_LONG_MS};
use crate::grpc::convert::{self, text};
use crate::grpc::page;
use crate::monitoring::awaited_services;
use crate::monitoring::needs::{self, Needs};
use crate::operators::etag;
use crate::refusal;
use crate::transactions::reply::Reported;

type Result<T> = std::result::Result<T, Status>;

/// The most transactions that one call looks up.
const MAX_FOUND: usize = 256;

const MAX_CERTIFICATES: usize = 1_000;

pub(super) fn status(driver: &mut Driver, request: v1::GetStatusRequest) -> Result<v1::GetStatusResponse> {
    let too_long_ms = convert::millis("in_doubt_after", request.in_doubt_after, TOO_LONG_MS)?;
    let participants: Vec<_> = driver.machine.participants_after(None).collect();
    let needs = Needs::find(driver, &participants, too_long_ms);
    let machine = &driver.machine;
    let state = if machine.is_suspect() {
        v1::ServerState::Suspect
    } else if driver.storage.room.is_full() {
        v1::ServerState::DiskFull
    } else if driver.storage.journal.is_gone() || machine.drained().any(|whom| whom.is_none()) {
        v1::ServerState::Drained
    } else {
        v1::ServerState::Serving
    };
    let overview = machine.overview();
    let counts = overview.states.iter().map(|(state, count)| v1::StateCount {
        state: convert::state(*state).into(),
        count: *count as u64,
    });
    let listed = needs.listed.into_iter().map(|need| v1::Need {
        code: need.code.to_owned(),
        detail: cut(&need.detail),
        participant: text(need.participant),
        transaction_id: text(need.transaction_id),
        saga_id: need.saga_id.unwrap_or_default(),
        xid: need.xid.map(ids::xid),
        outage: need.outage.into(),
    });
    let undecidable = participants
        .iter()
        .map(|one| count_undecidable(driver, &one.name));
    Ok(v1::GetStatusResponse {
        undecidable: Some(undecidable.sum()),
        sagas: Some(awaited_services::summary(driver, needs.services)),
        state: state.into(),
        lineage: Some(ids::lineage(machine.lineage())),
        incarnation: Some(ids::incarnation(machine.incarnation())),
        started: Some(timestamp(unix_millis().saturating_sub(driver.clock.now()))),
        counts: counts.collect(),
        in_doubt: overview.in_doubt as u64,
        oldest_in_doubt: overview.oldest_in_doubt.map(timestamp),
        unconfirmed_aborts: driver.transactions.unconfirmed.total() as u64,
        heuristics: machine.durable_state().heuristics.len() as u64,
        quarantined: needs::quarantined(driver) as u64,
        joined: participants.iter().filter(|one| one.session.is_some()).count() as u64,
        participants: participants.len() as u64,
        needs: listed.collect(),
        consumers: driver.feed.view(unix_millis(), too_long_ms).consumers,
        total_needs: needs.by_code.values().sum::<usize>() as u64,
        etag: etag::of_server(machine),
        recent: recent(driver),
        store: driver.storage.directory.clone(),
        cluster: driver
            .lifecycle
            .leadership
            .as_ref()
            .map(|leadership| leadership.member().cluster()),
        security: Some(security(&driver.operators.gate.overview())),
    })
}

/// The status of a coordinator that has not opened its log, because the disk is full.
pub(super) fn status_without_room(store: &str) -> v1::GetStatusResponse {
    let need = v1::Need {
        code: "DISK_FULL".to_owned(),
        detail: cut(&format!(
            "the disk with {store} is full, and the coordinator cannot start until it has room; free some space"
        )),
        ..v1::Need::default()
    };
    v1::GetStatusResponse {
        state: v1::ServerState::DiskFull.into(),
        store: store.to_owned(),
        needs: vec![need],
        total_needs: 1,
        ..v1::GetStatusResponse::default()
    }
}

fn count_undecidable(driver: &Driver, participant: &Name) -> u64 {
    driver.machine.undecidable_after(participant, None).count() as u64
}

pub(super) fn undecidable(
    driver: &mut Driver,
    request: v1::ListUndecidableRequest,
) -> Result<v1::ListUndecidableResponse> {
    let after = page::decode(&request.page_token, page::parse_branch)?;
    let only = convert::optional_name("participant", &request.participant)?;
    let machine = &driver.machine;
    let names = machine.participants_after(None).map(|view| view.name);
    let names = names.filter(|name| {
        only.as_ref().is_none_or(|only| only == name) && after.as_ref().is_none_or(|(_, last)| last <= name)
    });
    let all = names.flat_map(|name| {
        let from = after
            .as_ref()
            .filter(|(_, last)| *last == name)
            .map(|(xid, _)| *xid);
        machine
            .undecidable_after(&name, from)
            .map(move |one| (name.clone(), one))
    });
    let (found, next_page_token) = page::take(all, request.page_size, |(name, one)| {
        page::branch_token(&(one.xid, name.clone()))
    });
    let started = unix_millis().saturating_sub(driver.clock.now());
    let quarantined_id = |xid| {
        let mut records = machine.durable_state().quarantined.iter();
        records.find(|one| one.xid == Some(xid))?.transaction_id.as_ref()
    };
    let branches = found.into_iter().map(|(name, one)| v1::UndecidableBranch {
        participant: name.to_string(),
        xid: Some(ids::xid(one.xid)),
        transaction_id: text(
            machine
                .transaction_id(one.xid)
                .or_else(|| quarantined_id(one.xid)),
        ),
        since: Some(timestamp(started + one.since)),
        quarantined: one.is_quarantined,
    });
    Ok(v1::ListUndecidableResponse {
        branches: branches.collect(),
        next_page_token,
    })
}

fn recent(driver: &Driver) -> Vec<v1::Activity> {
    let started = unix_millis().saturating_sub(driver.clock.now());
    let periods = driver
        .operators
        .tally
        .recent()
        .map(|(start, [decided, holds, held_ms, retries])| v1::Activity {
            start: Some(timestamp(started + start)),
            decided,
            held_ms: held_ms / holds.max(1),
            retries,
        });
    periods.collect()
}

fn security(gate: &covenant_net::Overview) -> v1::Security {
    let certificates = gate
        .certificates
        .iter()
        .map(|(holder, one)| v1::CertificateInUse {
            holder: holder.to_string(),
            name: cut(&one.to_string()),
            serial: one.serial.clone(),
            expires: Some(timestamp(one.not_after.max(0).unsigned_abs() * 1_000)),
        });
    v1::Security {
        tls: gate.tls,
        insecure: gate.insecure,
        clear_connections: gate.open[0],
        tls_connections: gate.open[1],
        certificates: certificates.take(MAX_CERTIFICATES).collect(),
        identities: Vec::new(),
    }
}

pub(super) fn figures(driver: &mut Driver, _: v1::GetFiguresRequest) -> Result<v1::GetFiguresResponse> {
    let log = driver.storage.journal.stats();
    Ok(v1::GetFiguresResponse {
        log: Some(v1::LogFigures {
            forces: log.forces,
            records: log.records,
            bytes: log.bytes,
        }),
        messages_sent: driver.operators.tally.sent.iter().sum(),
        messages_received: driver.operators.tally.received,
    })
}

pub(super) fn find(driver: &mut Driver, request: v1::FindTransactionsRequest) -> Result<Vec<Reported>> {
    let ids = request.transaction_ids;
    if ids.len() > MAX_FOUND {
        let why = format!("{} ids are asked for; the bound is {MAX_FOUND}", ids.len());
        return Err(refusal::invalid("transaction_ids", why));
    }
    let get = |id: &String| driver.get(convert::transaction_id(id)?, None);
    ids.iter().map(get).collect()
}

/// A transaction with the operations that its COMMIT has kept. Callers never get them, because they may be another's.
pub(super) fn with_operations(reported: &Reported) -> v1::Transaction {
    let mut shown = convert::transaction(reported);
    if shown.outcome() == v1::Outcome::Committed {
        for (shown, branch) in shown.branches.iter_mut().zip(&reported.view.branches) {
            shown.operation = branch.operation.0.as_deref().unwrap_or_default().to_vec().into();
        }
    }
    shown
}

pub(super) fn describe(
    driver: &mut Driver,
    request: v1::DescribeTransactionRequest,
) -> Result<v1::DescribeTransactionResponse> {
    let reported = driver.get(convert::transaction_id(&request.transaction_id)?, None)?;
    let (view, machine) = (&reported.view, &driver.machine);
    let timeline = view.xid.map(|xid| machine.timeline(xid)).unwrap_or_default();
    let began = timeline.moments.first().map_or(0, |(at, _)| *at);
    let wait = |branch: &BranchView| {
        let name = &branch.participant;
        let joined = branch.lineage.is_some_and(|asked| machine.is_joined(name, asked))
            || driver.roster().is_scanned(name);
        let is_due = joined && branch.state == BranchState::Committing;
        let may_hold = branch.is_in_doubt() || reported.unconfirmed.contains(name);
        // The time of the vote is lost at a restart. The later time of the decision is used instead.
        let voted = Moment::Voted(name.clone());
        let vote = timeline.moments.iter().find(|(_, moment)| *moment == voted);
        let since = vote.map(|(at, _)| *at).or(view.decided);
        let running_or_aborted = |xid| {
            machine
                .operation(xid, name)
                .or(driver.transactions.unconfirmed.operation(xid, name))
        };
        let operation = view.xid.filter(|_| may_hold).and_then(running_or_aborted);
        v1::BranchWait {
            operation: operation.iter().flat_map(|bytes| bytes.iter().copied()).collect(),
            participant: name.to_string(),
            joined,
            held_since: since.filter(|_| may_hold).map(timestamp),
            next_attempt: timeline.next.filter(|_| is_due).map(timestamp),
            // Hide errors that ended before the transaction began: they would blame the wrong participant.
            last_error: last_error(driver, name, if joined { began } else { 0 }),
        }
    };
    let moments = timeline.moments.iter().map(|(at, moment)| {
        let (kind, participant) = moment_kind(moment);
        v1::Moment {
            time: Some(timestamp(*at)),
            kind: kind.into(),
            participant: text(participant),
        }
    });
    let paused = view.xid.and_then(|xid| machine.durable_state().paused.get(&xid));
    Ok(v1::DescribeTransactionResponse {
        paused_by: text(paused.map(|by| &by.who)),
        paused_why: text(paused.map(|by| &by.why)),
        transaction: Some(convert::with_losses(&reported, None, driver.facts().losses)),
        etag: etag::of_transaction(view),
        deadline: timeline
            .next
            .filter(|_| view.state == Some(State::Preparing))
            .map(timestamp),
        timeline: moments.collect(),
        timeline_is_partial: timeline.is_partial,
        waits: view.branches.iter().map(wait).collect(),
    })
}

fn moment_kind(moment: &Moment) -> (v1::MomentKind, Option<&Name>) {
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

pub(super) fn participants(
    driver: &mut Driver,
    request: v1::ListParticipantsRequest,
) -> Result<v1::ListParticipantsResponse> {
    let after = page::decode(&request.page_token, |token| Name::new(token).ok())?;
    let all = driver.machine.participants_after(after.as_ref());
    let (views, next_page_token) = match convert::optional_name("name", &request.name)? {
        Some(name) => (Vec::from_iter(driver.machine.participant(&name)), String::new()),
        None => page::take(all, request.page_size, |last| last.name.to_string()),
    };
    Ok(v1::ListParticipantsResponse {
        participants: views.iter().map(|view| participant(driver, view)).collect(),
        next_page_token,
    })
}

fn participant(driver: &Driver, view: &ParticipantView) -> v1::Participant {
    let session = view.session.and_then(|(id, _)| driver.sessions.open.get(&id));
    let round_trip = view.round_trip_ms.map(Duration::from_millis);
    v1::Participant {
        name: view.name.to_string(),
        lineage: Some(ids::lineage(view.lineage)),
        joined: view.session.is_some() || driver.roster().is_scanned(&view.name),
        joined_since: session.map(|session| timestamp(session.joined_at)),
        incarnation: view.session.map(|(_, incarnation)| ids::incarnation(incarnation)),
        protocol_version: session.map_or(0, |session| session.version),
        in_progress: view.in_progress as u64,
        in_doubt: view.in_doubt as u64,
        unconfirmed_aborts: driver.transactions.unconfirmed.count(&view.name) as u64,
        undecidable: Some(count_undecidable(driver, &view.name)),
        floor: Some(ids::floor(driver.machine.floor(&view.name))),
        oldest_in_doubt: view.oldest_in_doubt.map(timestamp),
        retries_pending: view.retries as u64,
        round_trip: round_trip.and_then(|time| time.try_into().ok()),
        last_error: last_error(driver, &view.name, 0),
        drained: driver.machine.drained().any(|whom| whom == Some(&view.name)),
        etag: etag::of_participant(&driver.machine, view),
    }
}

pub(super) fn heuristics(
    driver: &mut Driver,
    request: v1::ListHeuristicsRequest,
) -> Result<v1::ListHeuristicsResponse> {
    let after = page::decode(&request.page_token, page::parse_branch)?;
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let durable = driver.machine.durable_state();
    let all = durable.heuristics.range((from, Bound::Unbounded));
    let (found, next_page_token) = page::take(all, request.page_size, |(key, _)| page::branch_token(key));
    let rows = found.iter().map(|((xid, name), entry)| v1::HeuristicStatus {
        xid: Some(ids::xid(*xid)),
        participant: name.to_string(),
        transaction_id: text(driver.machine.transaction_id(*xid)),
        what: words::heuristic(Some(entry.what)).into(),
        damage: entry.damage,
        forgetting: entry.forget.is_some(),
        etag: etag::of_heuristic(*xid, name, entry),
    });
    Ok(v1::ListHeuristicsResponse {
        heuristics: rows.collect(),
        next_page_token,
    })
}

/// The corrupt records of the log, then those of the archive.
pub(super) fn quarantined(
    driver: &mut Driver,
    request: v1::ListQuarantinedRequest,
) -> Result<v1::ListQuarantinedResponse> {
    let skip = page::decode(&request.page_token, |token| token.parse().ok())?.unwrap_or(0);
    let durable = driver.machine.durable_state();
    // Corruption in the archive expires by itself and is never dismissed, so it needs no index among the log's records.
    let corrupt = driver.transactions.archive.corrupt_items();
    let archived = corrupt.shown().map(|one| (usize::MAX, one));
    let all = durable.quarantined.iter().enumerate().chain(archived).skip(skip);
    let token = |_: &_| (skip + page::size(request.page_size)).to_string();
    let (found, next_page_token) = page::take(all, request.page_size, token);
    let rows = found.into_iter().map(|(at, record)| {
        let resolved = record.xid.and_then(|xid| durable.resolved.get(&xid));
        let decision = resolved.map(|resolved| words::decision(resolved.decision));
        v1::QuarantinedRecord {
            xid: record.xid.map(ids::xid),
            transaction_id: text(record.transaction_id.as_ref()),
            waiting: durable.is_waiting(at, record),
            resolved: decision.unwrap_or_default().into(),
        }
    });
    Ok(v1::ListQuarantinedResponse {
        records: rows.collect(),
        next_page_token,
    })
}

fn last_error(driver: &Driver, participant: &Name, since: UnixMillis) -> Option<v1::ParticipantError> {
    let error = driver.sessions.errors.get(participant);
    let (at, status) = error.filter(|(at, _)| *at >= since)?;
    Some(v1::ParticipantError {
        code: format!("{:?}", status.code()),
        message: cut(status.message()),
        time: Some(timestamp(*at)),
    })
}

/// Truncates to `MAX_REASON_DETAIL_BYTES`, at a character boundary.
fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_REASON_DETAIL_BYTES)].to_owned()
}
