//! Formats messages, records and answers for the trace, in the words of the specification.

use covenant_ledger::simulated::{Shown, StoredRecord};
use covenant_rules::coordinator::{JoinRefusal, Refusal, Reply, View};
use covenant_rules::{
    Decision, Heuristic, Outcome, OutcomeKind, Record, ToCoordinator, ToParticipant, TransactionId, Vote, Xid,
};

use crate::history::History;
use crate::requests::Ask;

/// The attempt that a message is about.
pub(crate) fn xid_of(message: &ToParticipant) -> Xid {
    match message {
        ToParticipant::Prepare { xid, .. }
        | ToParticipant::Commit(xid)
        | ToParticipant::Abort(xid)
        | ToParticipant::Pending(xid)
        | ToParticipant::Unknown(xid)
        | ToParticipant::ReportRecorded(xid)
        | ToParticipant::Forget(xid) => *xid,
    }
}

fn heuristic(what: Heuristic) -> &'static str {
    match what {
        Heuristic::Commit => "HEURISTIC_COMMIT",
        Heuristic::Abort => "HEURISTIC_ABORT",
        Heuristic::Mixed => "MIXED",
        Heuristic::Hazard => "HAZARD",
    }
}

fn attempt(xid: Xid, id: Option<&TransactionId>) -> String {
    let id = id.map_or("?", TransactionId::as_str);
    format!("{id}#{}.{}", xid.incarnation.counter, xid.seq)
}

fn outcome(outcome: &Outcome) -> String {
    let about = attempt(outcome.xid, Some(&outcome.transaction_id));
    match &outcome.aborted {
        None => format!("COMMIT {about}"),
        Some(reason) => format!("ABORT {about} ({})", reason.code()),
    }
}

pub(crate) fn outcome_kind(outcome: OutcomeKind) -> &'static str {
    match outcome {
        OutcomeKind::Committed => "COMMITTED",
        OutcomeKind::Aborted => "ABORTED",
        OutcomeKind::InProgress => "IN_PROGRESS",
        OutcomeKind::Unknown => "UNKNOWN",
        OutcomeKind::NotFound => "NOT_FOUND",
        OutcomeKind::Expired => "EXPIRED",
    }
}

/// Formats a transaction's state as reported to a caller.
pub(crate) fn view(view: &View) -> String {
    let outcome = outcome_kind(view.outcome);
    let reason = view
        .aborted
        .as_ref()
        .map_or_else(String::new, |reason| format!("({})", reason.code()));
    let beside = view.heuristic.map_or_else(String::new, |what| {
        format!(", heuristic {}", heuristic(what).trim_start_matches("HEURISTIC_"))
    });
    format!("{} {outcome}{reason}{beside}", view.transaction_id)
}

pub(crate) fn decision(what: Decision) -> &'static str {
    match what {
        Decision::Commit => "COMMIT",
        Decision::Abort => "ABORT",
    }
}

pub(crate) fn reply(reply: &Reply) -> String {
    match reply {
        Reply::Transaction(of) => view(of),
        Reply::Refused(why) => refusal(why),
        Reply::Forgotten => "FORGOTTEN".to_owned(),
        Reply::Done => "DONE".to_owned(),
    }
}

fn refusal(why: &Refusal) -> String {
    match why {
        Refusal::Recovering => "UNAVAILABLE: it does not serve yet".to_owned(),
        Refusal::OtherContent => "ALREADY_EXISTS: the id has other content".to_owned(),
        Refusal::CreatedAhead { .. } => "INVALID_ARGUMENT: created lies ahead".to_owned(),
        Refusal::ParticipantUnknown(name) => format!("FAILED_PRECONDITION: {name} never joined"),
        Refusal::Exhausted { bound, .. } => format!("RESOURCE_EXHAUSTED: {bound}"),
        Refusal::Drained(None) => "UNAVAILABLE: it is drained".to_owned(),
        Refusal::Drained(Some(name)) => format!("UNAVAILABLE: {name} is drained"),
        Refusal::Denied(denial) => format!("FAILED_PRECONDITION: {}", denial.why),
    }
}

/// Why a participant may not join.
pub(crate) fn join_refusal(why: JoinRefusal) -> &'static str {
    match why {
        JoinRefusal::Recovering => "it does not serve yet",
        JoinRefusal::OtherLineageJoined => "another lineage of this name is joined",
        JoinRefusal::Outdated => "a newer one of the same participant is joined",
        JoinRefusal::IncarnationConflict => "another start with the same counter is joined",
        JoinRefusal::RolledBack => "it lacks what it acknowledged",
        JoinRefusal::TooManyParticipants => "there is no room for another participant",
    }
}

impl History {
    /// A message to a participant.
    pub(crate) fn down(&self, message: &ToParticipant) -> String {
        let what = match message {
            // The history may not know the attempt yet, and never learns one of a foreign log.
            ToParticipant::Prepare {
                xid, transaction_id, ..
            } if self.lineage() == Some(xid.lineage) => {
                return format!("PREPARE {}", attempt(*xid, Some(transaction_id)));
            }
            ToParticipant::Prepare { .. } => "PREPARE",
            ToParticipant::Commit(_) => "COMMIT",
            ToParticipant::Abort(_) => "ABORT",
            ToParticipant::Pending(_) => "PENDING",
            ToParticipant::Unknown(_) => "UNKNOWN",
            ToParticipant::ReportRecorded(_) => "REPORT RECORDED",
            ToParticipant::Forget(_) => "FORGET",
        };
        format!("{what} {}", self.shown(xid_of(message)))
    }

    /// A message to the coordinator.
    pub(crate) fn up(&self, message: &ToCoordinator) -> String {
        let (what, xid) = match message {
            ToCoordinator::Vote(xid, Vote::Yes) => ("YES".to_owned(), xid),
            ToCoordinator::Vote(xid, Vote::No(reason)) => (format!("NO({})", reason.code), xid),
            ToCoordinator::Vote(xid, Vote::ReadOnly) => ("READ_ONLY".to_owned(), xid),
            ToCoordinator::Ack(xid) => ("ACK".to_owned(), xid),
            ToCoordinator::LostState(xid) => ("LOST_STATE".to_owned(), xid),
            ToCoordinator::Inquire(xid) => ("INQUIRE".to_owned(), xid),
            ToCoordinator::Report(xid, what) => (format!("REPORT {}", heuristic(*what)), xid),
            ToCoordinator::ForgetAck(xid) => ("FORGET ACK".to_owned(), xid),
        };
        format!("{what} {}", self.shown(*xid))
    }

    /// A record of the coordinator.
    pub(crate) fn record(&self, record: &Record) -> String {
        match record {
            Record::Lineage { .. } => "LINEAGE".to_owned(),
            Record::Incarnation(start) => format!("INCARNATION {}", start.counter),
            Record::Participant { name, .. } => format!("PARTICIPANT {name}"),
            Record::Commit(of) | Record::Abort(of) => outcome(of),
            Record::Collecting(list) => {
                format!("COLLECTING {}", attempt(list.xid, Some(&list.transaction_id)))
            }
            Record::Settled(xid) => format!("SETTLED {}", self.shown(*xid)),
            Record::Presumable { first, last } => format!("PRESUMABLE {first} to {}", self.shown(*last)),
            Record::End(xid) => format!("END {}", self.shown(*xid)),
            Record::Heuristic {
                xid,
                participant,
                what,
                damage,
                ..
            } => {
                let judged = match damage {
                    Some(true) => ", damage",
                    Some(false) => ", no damage",
                    None => "",
                };
                let kind = heuristic(*what);
                format!("HEURISTIC {} {participant} {kind}{judged}", self.shown(*xid))
            }
            Record::Forget { xid, participant, .. } => format!("FORGET {} {participant}", self.shown(*xid)),
            Record::ForgetDone { xid, participant } => {
                format!("FORGET_DONE {} {participant}", self.shown(*xid))
            }
            Record::Resolved { xid, decision, .. } => {
                format!("RESOLVED({}) {}", self::decision(*decision), self.shown(*xid))
            }
            Record::Retained(since) => format!("RETAINED {since}"),
            Record::Suspect {
                participant,
                position,
            } => {
                let who = participant.as_ref().map_or("the log", |name| name.as_str());
                format!("SUSPECT {who} knows {position}")
            }
            Record::SuspectCleared { .. } => "SUSPECT cleared".to_owned(),
            Record::Control { what, .. } => format!("CONTROL {what:?}"),
            Record::Quarantined(_) => "bytes that do not decode".to_owned(),
        }
    }

    /// A record of a participant.
    pub(crate) fn stored(&self, record: &StoredRecord) -> String {
        let named = |what: &str, xid: Xid, id: &TransactionId| format!("{what} {}", attempt(xid, Some(id)));
        match record.shown() {
            Shown::Lineage(_) => "LINEAGE".to_owned(),
            Shown::Incarnation(start) => format!("INCARNATION {}", start.counter),
            Shown::Prepared(xid, id, _) => named("PREPARED", xid, id),
            Shown::Committed(xid, id) => named("COMMITTED", xid, id),
            Shown::Aborted(xid) => format!("ABORTED {}", self.shown(xid)),
            Shown::ByHand(xid, id, Decision::Commit) => named("HEURISTIC_COMMIT", xid, id),
            Shown::ByHand(xid, id, Decision::Abort) => named("HEURISTIC_ABORT", xid, id),
            Shown::Forgotten(xid) => format!("FORGOTTEN {}", self.shown(xid)),
            Shown::Floor(_, floor) => format!("FLOOR {}.{}", floor.counter, floor.seq),
            Shown::Other => "an account".to_owned(),
            Shown::Damaged => "bytes that do not decode".to_owned(),
        }
    }

    pub(crate) fn ask(&self, ask: &Ask) -> String {
        match ask {
            Ask::Execute(execute) => format!("Execute {}", execute.transaction_id),
            Ask::Get(id, _) => format!("GetTransaction {id}"),
            Ask::Abort(id, _) => format!("AbortTransaction {id}"),
            Ask::Forget(xid, participant) => format!("FORGET {} {participant}", self.shown(*xid)),
        }
    }
}
