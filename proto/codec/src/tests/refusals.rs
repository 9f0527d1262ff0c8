//! Bad input is refused with an error that names the field, the value and the bound.
//!
//! Each case changes one thing in a valid message.

use covenant_proto::log::v1::{self as stored, CoordinatorRecordKind as Kind};
use covenant_proto::v1::{self, coordinator_message, participant_message::Content};
use covenant_rules::{Incarnation, Lineage, Xid};
use prost::Message;

use crate::{Error, frame, ids, outcome, record, words};

const XID: Xid = Xid {
    lineage: Lineage(1),
    incarnation: Incarnation { counter: 1, bits: 2 },
    seq: 3,
};

/// The error must contain each part of `expected` between the `*`.
#[track_caller]
fn says<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(
        expected.split('*').all(|part| message.contains(part)),
        "{message}"
    );
}

fn changed<T>(mut value: T, change: fn(&mut T)) -> T {
    change(&mut value);
    value
}

fn from_participant(content: Option<Content>) -> Result<covenant_rules::ToCoordinator, Error> {
    let xid = Some(ids::xid(XID));
    frame::from_participant(v1::ParticipantMessage { xid, content })
}

fn from_coordinator(content: Option<coordinator_message::Content>) -> Result<(), Error> {
    let xid = Some(ids::xid(XID));
    frame::from_coordinator(v1::CoordinatorMessage { xid, content }).map(drop)
}

fn from_log(kind: Kind, message: impl Message) -> Result<covenant_rules::Record, Error> {
    record::decode(kind as u8, Some(XID), Some("T1"), &message.encode_to_vec())
}

#[test]
fn messages_without_their_parts_are_refused() {
    let (down, up) = Default::default();
    says(frame::from_coordinator(down), "CoordinatorMessage.xid is missing");
    says(frame::from_participant(up), "ParticipantMessage.xid is missing");
    says(from_coordinator(None), "CoordinatorMessage.content is missing");
    says(from_participant(None), "ParticipantMessage.content is missing");
}

#[test]
fn prepare_beyond_its_bounds_is_refused() {
    let prepare = |id: &str, bytes| {
        from_coordinator(Some(coordinator_message::Content::Prepare(v1::Prepare {
            transaction_id: id.to_owned(),
            operation: vec![0; bytes].into(),
            trace: None,
        })))
    };
    says(prepare("", 1), "Prepare.transaction_id*empty");
    says(prepare(&"t".repeat(129), 1), "Prepare.transaction_id*129*128");
    says(prepare("T\n1", 1), "Prepare.transaction_id*offset 1");
    let too_long = "Prepare.operation has 32769 bytes*MAX_OPERATION_BYTES is 32768";
    says(prepare("T1", 32_769), too_long);
    assert!(prepare("T1", 32_768).is_ok());
}

#[test]
fn invalid_votes_and_reports_are_refused() {
    let (yes, no) = (v1::VoteKind::Yes as i32, v1::VoteKind::No as i32);
    let vote = |kind, reason| {
        from_participant(Some(Content::Vote(v1::Vote {
            kind,
            reason,
            events: vec![],
        })))
    };
    let with = |kind, code: &str, detail| {
        let (code, detail) = (code.to_owned(), "d".repeat(detail));
        vote(kind, Some(v1::NoReason { code, detail }))
    };
    says(vote(0, None), "Vote.kind has the value 0");
    says(vote(99, None), "Vote.kind has the value 99");
    says(vote(no, None), "Vote.reason is missing");
    says(with(yes, "C", 1), "Vote.reason must not be set*only NO");
    says(with(no, &"C".repeat(65), 1), "NoReason.code has 65 bytes*64");
    says(with(no, "C", 513), "NoReason.detail has 513 bytes*512");
    assert!(with(no, &"C".repeat(64), 512).is_ok());
    for code in ["", "sold_out", "SOLD OUT", "_SOLD", "1SOLD", "SOLD\u{1b}[2J"] {
        let expected = format!("NoReason.code is {code:?}*begins with a letter*64");
        says(with(no, code, 0), &expected);
    }
    let of_no_branch = [v1::Heuristic::None, v1::Heuristic::Mixed, v1::Heuristic::Hazard];
    for what in of_no_branch.map(i32::from).into_iter().chain([0, 99]) {
        let report = Some(Content::Report(v1::HeuristicReport { what }));
        says(from_participant(report), &format!("HeuristicReport.what*{what}"));
    }
}

#[test]
fn another_version_is_refused_before_anything_else_is_read() {
    let hello = changed(v1::Hello::default(), |m| m.protocol_versions = vec![2, 3]);
    says(frame::from_hello(&hello), "[2, 3]*supports only version 1");
    let welcome = changed(v1::Welcome::default(), |m| m.protocol_version = 2);
    says(frame::from_welcome(&welcome), "version 2*supports only version 1");
}

#[test]
fn hello_beyond_its_bounds_is_refused() {
    let valid = v1::Hello {
        protocol_versions: vec![3, 1],
        name: "ledger-a".to_owned(),
        lineage: Some(v1::Lineage::default()),
        incarnation: Some(v1::Incarnation::default()),
        ..v1::Hello::default()
    };
    assert!(frame::from_hello(&valid).is_ok());
    let hello = |change| frame::from_hello(&changed(valid.clone(), change));
    says(hello(|m| m.name = "a/b".to_owned()), "Hello.name*offset 1");
    says(hello(|m| m.lineage = None), "Hello.lineage is missing");
    says(hello(|m| m.incarnation = None), "Hello.incarnation is missing");
    let many = hello(|m| m.protocol_versions = vec![1; 17]);
    says(many, "Hello.protocol_versions has 17*16");
    let many = hello(|m| m.positions = vec![Default::default(); 1025]);
    says(many, "Hello.positions has 1025*MAX_SEEN_POSITIONS is 1024");
    let bare = hello(|m| m.positions = vec![Default::default()]);
    says(bare, "SeenPosition.lineage");
}

#[test]
fn outcomes_that_contradict_themselves_or_hold_unknown_numbers_are_refused() {
    let valid = stored::OutcomeRecord {
        reason: Some(stored::StoredReason {
            cause: stored::AbortCause::Deadline.into(),
            ..Default::default()
        }),
        branches: vec![changed(stored::StoredBranch::default(), |m| {
            m.participant = "a".into()
        })],
        ..Default::default()
    };
    let abort = |change| from_log(Kind::Abort, changed(valid.clone(), change));
    assert!(abort(|_| ()).is_ok());
    says(
        from_log(Kind::Commit, valid.clone()),
        "reason must not be set*COMMIT",
    );
    says(abort(|m| m.reason = None), "OutcomeRecord.reason is missing");
    says(abort(|m| m.fingerprint_high = Some(1)), "fingerprint is missing");
    says(abort(|m| m.branches[0].vote = 9), "StoredBranch.vote*value 9");
    says(abort(|m| m.heuristic = 77), "OutcomeRecord.heuristic*value 77");
    says(abort(|m| m.reason = Some(Default::default())), "cause*value 0");
    let many = abort(|m| m.branches = vec![Default::default(); 129]);
    says(many, "OutcomeRecord.branches has 129*MAX_BRANCHES is 128");
    says(words::from_heuristic("a.b", 0), "a.b has the value 0");
    says(words::from_decision("a.b", 3), "a.b has the value 3");
}

#[test]
fn records_whose_envelope_lacks_what_they_need_are_refused() {
    use Kind::{Abort, Commit, End, Forget, ForgetDone, Heuristic};
    let bare = |kind: Kind, xid| record::decode(kind as u8, xid, None, &[]);
    for kind in [Commit, Abort, End, Heuristic, Forget, ForgetDone] {
        says(bare(kind, None), "the envelope's xid is missing");
    }
    says(bare(Commit, Some(XID)), "envelope's transaction_id is missing");
    says(outcome::decode_outcome(&[]), "OutcomeRecord.xid is missing");
}

#[test]
fn an_operators_record_with_too_much_or_too_little_is_refused() {
    let valid = stored::SuspectClearedRecord {
        by: Some(Default::default()),
        cleared_unix_ms: 1,
        start: 1,
    };
    let cleared = |change| from_log(Kind::SuspectCleared, changed(valid.clone(), change));
    says(cleared(|m| m.by = None), "SuspectClearedRecord.by is missing");
    says(cleared(|m| m.start = 0), "SuspectClearedRecord.start is missing");
    says(cleared(|m| m.cleared_unix_ms = 0), "cleared_unix_ms is missing");
    let long = cleared(|m| m.by.as_mut().unwrap().who = "w".repeat(257));
    says(long, "StoredOperator.who has 257 bytes");
    let long = cleared(|m| m.by.as_mut().unwrap().why = "y".repeat(1025));
    says(long, "StoredOperator.why has 1025 bytes");
}
