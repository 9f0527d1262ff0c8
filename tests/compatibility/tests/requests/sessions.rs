//! The frames that a participant sends.

use covenant_proto::v1::*;

use super::common::{event, floor, incarnation, lineage, no_reason, xid};

fn requests() {
    let _ = JoinRequest {
        hello: Some(hello()),
        messages: vec![participant_message()],
        released: vec![xid()],
        confirms_aborts: false,
    };
}

fn seen_position() -> SeenPosition {
    SeenPosition {
        lineage: Some(lineage()),
        position: 0_u64,
        promised: Some(floor()),
    }
}

fn hello() -> Hello {
    Hello {
        protocol_versions: vec![0_u32],
        name: String::new(),
        lineage: Some(lineage()),
        incarnation: Some(incarnation()),
        connection: 0_u64,
        positions: vec![seen_position()],
    }
}

fn vote() -> Vote {
    Vote {
        kind: 0_i32,
        reason: Some(no_reason()),
        events: vec![event()],
    }
}

fn heuristic_report() -> HeuristicReport {
    HeuristicReport { what: 0_i32 }
}

fn participant_message_content(which: usize) -> participant_message::Content {
    match which {
        0 => participant_message::Content::Vote(vote()),
        1 => participant_message::Content::Ack(Ack {}),
        2 => participant_message::Content::LostState(LostState {}),
        3 => participant_message::Content::Inquiry(Inquiry {}),
        4 => participant_message::Content::Report(heuristic_report()),
        _ => participant_message::Content::ForgetAck(ForgetAck {}),
    }
}

fn participant_message() -> ParticipantMessage {
    ParticipantMessage {
        xid: Some(xid()),
        content: Some(participant_message_content(0)),
    }
}
