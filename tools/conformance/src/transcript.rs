//! Classifies the participant's replies for the checks, and records each rule's messages in the words of protocol.md.

use std::time::Instant;

use covenant_rules::{Floor, Hello, Heuristic, Incarnation, ToCoordinator, ToParticipant, Vote, Xid};
use serde::Serialize;

/// The maximum number of lines kept per rule; later ones are dropped.
const MAX_LINES: usize = 2_000;

/// The maximum size of a line's detail.
const MAX_DETAIL_BYTES: usize = 1_024;

/// Who said or did it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Who {
    Coordinator,
    Participant,
    /// An action outside the session, such as a kill or a probe.
    Runner,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    /// Since the rule began, in milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) who: Who,
    pub(crate) says: String,
    /// The attempt that it is about; null if it is about none.
    pub(crate) xid: Option<String>,
    pub(crate) detail: String,
}

/// The lines of one rule.
pub(crate) struct Transcript {
    began: Instant,
    lines: Vec<Line>,
}

impl Transcript {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            lines: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, who: Who, says: &str, xid: Option<Xid>, detail: &str) {
        if self.lines.len() == MAX_LINES {
            return;
        }
        let end = detail.floor_char_boundary(MAX_DETAIL_BYTES);
        self.lines.push(Line {
            at_ms: u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX),
            who,
            says: says.to_owned(),
            xid: xid.map(|xid| xid.to_string()),
            detail: detail[..end].to_owned(),
        });
    }

    /// Returns the lines so far and starts a new transcript.
    pub(crate) fn take(&mut self) -> Vec<Line> {
        std::mem::replace(self, Self::new()).lines
    }
}

/// Returns a message's xid, name and detail.
pub(crate) fn to_participant(message: &ToParticipant) -> (Xid, &'static str, String) {
    match message {
        ToParticipant::Prepare {
            xid, transaction_id, ..
        } => (*xid, "PREPARE", format!("transaction {transaction_id}")),
        ToParticipant::Commit(xid) => (*xid, "COMMIT", String::new()),
        ToParticipant::Abort(xid) => (*xid, "ABORT", String::new()),
        ToParticipant::Pending(xid) => (*xid, "PENDING", String::new()),
        ToParticipant::Unknown(xid) => (*xid, "UNKNOWN", String::new()),
        ToParticipant::ReportRecorded(xid) => (*xid, "REPORT_RECORDED", String::new()),
        ToParticipant::Forget(xid) => (*xid, "FORGET", String::new()),
    }
}

/// A kind of message from the participant.
pub(crate) type Reply = &'static str;
pub(crate) const YES: Reply = "YES";
pub(crate) const NO: Reply = "NO";
pub(crate) const READ_ONLY: Reply = "READ_ONLY";
pub(crate) const ACK: Reply = "ACK";
pub(crate) const LOST_STATE: Reply = "LOST_STATE";
pub(crate) const INQUIRY: Reply = "INQUIRY";
pub(crate) const FORGET_ACK: Reply = "FORGET_ACK";
pub(crate) const HEURISTIC_COMMIT: Reply = "HEURISTIC_COMMIT";
pub(crate) const HEURISTIC_ABORT: Reply = "HEURISTIC_ABORT";
pub(crate) const DUPLICATE: Reply = "NO(DUPLICATE_TRANSACTION)";

/// A message from the participant.
pub(crate) struct Received {
    pub(crate) xid: Xid,
    pub(crate) kind: Reply,
    pub(crate) detail: String,
}

impl Received {
    pub(crate) fn new(xid: Xid, message: Result<ToCoordinator, impl ToString>) -> Self {
        let plain = |kind| (kind, String::new());
        let (kind, detail) = match message {
            Ok(ToCoordinator::Vote(_, Vote::Yes)) => plain(YES),
            Ok(ToCoordinator::Vote(_, Vote::ReadOnly)) => plain(READ_ONLY),
            Ok(ToCoordinator::Vote(_, Vote::No(why))) => (NO, format!("{}: {}", why.code, why.detail)),
            Ok(ToCoordinator::Ack(_)) => plain(ACK),
            Ok(ToCoordinator::LostState(_)) => plain(LOST_STATE),
            Ok(ToCoordinator::Inquire(_)) => plain(INQUIRY),
            Ok(ToCoordinator::Report(_, Heuristic::Commit)) => plain(HEURISTIC_COMMIT),
            Ok(ToCoordinator::Report(_, Heuristic::Abort)) => plain(HEURISTIC_ABORT),
            Ok(ToCoordinator::Report(_, other)) => ("REPORT", format!("{other:?}")),
            Ok(ToCoordinator::ForgetAck(_)) => plain(FORGET_ACK),
            Err(error) => ("not a message of the protocol", error.to_string()),
        };
        Self { xid, kind, detail }
    }

    pub(crate) fn is(&self, expected: Reply) -> bool {
        let is_duplicate = self.kind == NO && self.detail.starts_with("DUPLICATE_TRANSACTION: ");
        self.kind == expected || (expected == DUPLICATE && is_duplicate)
    }

    pub(crate) fn is_report(&self) -> bool {
        self.is(HEURISTIC_COMMIT) || self.is(HEURISTIC_ABORT)
    }
}

impl std::fmt::Display for Received {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &*self.detail {
            "" => f.write_str(self.kind),
            detail => write!(f, "{}({detail})", self.kind),
        }
    }
}

/// Formats a Hello for the transcript.
pub(crate) fn hello(hello: &Hello) -> String {
    let positions = hello.positions.iter().map(|seen| {
        let (position, lineage, Floor { counter, seq }) = (seen.position, seen.lineage, seen.promised);
        format!("{position} of {lineage}, promised below {counter}/{seq}")
    });
    let positions = positions.reduce(|all, next| all + ", " + &next);
    let (Incarnation { counter, bits }, positions) = (hello.incarnation, positions.unwrap_or("none".into()));
    format!(
        "{} of lineage {}, incarnation {counter}.{bits:016x}, connection {}, positions: {positions}",
        hello.name, hello.lineage, hello.connection
    )
}
