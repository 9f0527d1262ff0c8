//! Tests which W3C Trace Context headers are accepted and which are ignored.

use std::sync::Arc;

use covenant_proto::v1;
use covenant_rules::{Noted, Record, ToParticipant, TraceContext};
use prost::Message;

use super::round_trips::{longest_prepare, usual_outcome};
use crate::trace::{MAX_TRACE_BYTES, MAX_TRACE_STATE_BYTES, context, from_context, parent, parse};
use crate::{frame, outcome, record};

/// The example from the W3C recommendation.
const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

fn example() -> TraceContext {
    TraceContext {
        trace_id: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736,
        span_id: 0x00f0_67aa_0ba9_02b7,
        sampled: true,
        state: "rojo=00f067aa0ba902b7,congo=t61rcWkgMzE".into(),
    }
}

#[test]
fn a_place_in_a_trace_is_read_and_written_as_w3c_says() {
    let read = parse(PARENT, "rojo=00f067aa0ba902b7 , congo=t61rcWkgMzE,").unwrap();
    assert_eq!(read, example());
    assert_eq!(parent(&read), PARENT);
    let unsampled = parse(&PARENT.replace("-01", "-02"), "").unwrap();
    assert!(!unsampled.sampled, "only the lowest bit says so");
    for later in ["cc", "01"] {
        let later = format!("{later}{}", &PARENT[2..]);
        for text in [later.clone(), format!("{later}-what-comes-then")] {
            let read = parse(&text, "").unwrap();
            assert_eq!(parent(&read), PARENT, "a later version goes on as 00");
        }
    }
}

#[test]
fn what_is_no_place_in_a_trace_is_ignored() {
    let broken = [
        String::new(),
        PARENT[..54].to_owned(),
        format!("{PARENT}-"),
        format!("{PARENT}0"),
        format!("cc{}0", &PARENT[2..]),
        format!("ff{}", &PARENT[2..]),
        PARENT.to_uppercase(),
        PARENT.replace("-01", "-0x"),
        PARENT.replace("00-", "+0-"),
        PARENT.replace('-', "_"),
        PARENT.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
        PARENT.replace("00f067aa0ba902b7", &"0".repeat(16)),
        PARENT.replace("00f067aa0ba902b7", "00f067aa0ba902\u{e9}"),
    ];
    for text in broken {
        assert_eq!(parse(&text, "a=1"), None, "{text}");
    }
}

#[test]
fn a_state_that_is_none_costs_only_itself_and_one_too_long_its_last_members() {
    let state = |text: &str| parse(PARENT, text).unwrap().state;
    for broken in [
        "a",
        "a=",
        "=1",
        "A=1",
        "a=1=2",
        "a=\u{e9}",
        "a=1,b",
        &"a=1,".repeat(33),
    ] {
        assert_eq!(&*state(broken), "", "{broken}");
    }
    let members: Vec<String> = (0..30).map(|at| format!("k{at}={}", "v".repeat(40))).collect();
    let cut = state(&members.join(","));
    assert!(
        cut.len() <= MAX_TRACE_STATE_BYTES && cut.len() > 400,
        "{}",
        cut.len()
    );
    assert!(members.join(",").starts_with(&*cut) && cut.ends_with('v'));
}

#[test]
fn a_trace_goes_with_prepare_and_commit_and_not_into_the_archive() {
    let trace = Noted(Some(Arc::new(example())));
    let sent = frame::to_participant(&longest_prepare(trace.clone()));
    let ToParticipant::Prepare { trace: came, .. } = frame::from_coordinator(sent).unwrap() else {
        panic!("PREPARE came back as something else")
    };
    assert_eq!(came.0, trace.0);

    let mut decided = usual_outcome();
    let bare = outcome::encode_outcome(&decided).len();
    decided.trace = trace.clone();
    assert_eq!(outcome::encode_outcome(&decided).len(), bare);
    let (xid, id) = (decided.xid, decided.transaction_id.clone());
    let (kind, payload) = record::encode(&Record::Commit(Arc::new(decided)));
    let Record::Commit(read) = record::decode(kind, Some(xid), Some(id.as_str()), &payload).unwrap() else {
        panic!("COMMIT came back as something else")
    };
    assert_eq!(read.trace.0, trace.0);
}

#[test]
fn no_place_in_a_trace_takes_more_than_it_is_counted_for() {
    let state = format!("a={}", "v".repeat(MAX_TRACE_STATE_BYTES / 2 - 3));
    let state = format!("{state},b{}", &state[1..]);
    let longest = Noted(parse(PARENT, &state).map(Arc::new));
    let bare = frame::to_participant(&longest_prepare(Noted(None))).encoded_len();
    let prepare = longest_prepare(longest.clone());
    let takes = frame::to_participant(&prepare).encoded_len();
    assert!(takes - bare <= MAX_TRACE_BYTES, "{}", takes - bare);
    assert!(takes <= frame::to_participant_bytes(&prepare));
    assert!(takes - bare > MAX_TRACE_STATE_BYTES, "it is the longest");
    let text: v1::TraceContext = context(&longest).unwrap();
    assert_eq!(from_context(Some(&text)).0, longest.0);
}
