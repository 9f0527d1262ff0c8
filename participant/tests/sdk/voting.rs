//! Tests votes, decisions and their order: nothing is sent before it is durable (S5).

use std::sync::Arc;

use covenant_participant::rules::orders::ResolveState;
use covenant_participant::rules::{Decision, Operator};
use covenant_participant::{Error, Handle, Participant, Refusal};

use crate::script::*;
use crate::shelf::{Fault, Shelf};

/// Decides attempt 1 by hand.
async fn resolve(handle: &Handle, what: Decision) -> Result<(), Refusal> {
    let (who, why) = ("ann".into(), "the coordinator is lost".into());
    let resolved = handle.resolve(xid(1), what, Operator { who, why }).await;
    resolved.map_err(|error| match error {
        Error::Refused(refusal) => refusal,
        other => panic!("{other}"),
    })
}

#[tokio::test]
async fn yes_and_ack_leave_after_the_force_and_duplicates_have_no_effect() {
    let (shelf, _handle, mut session, _) = joined(Shelf::slow()).await;
    // READ_ONLY needs no force and arrives first, which shows that the YES was held back.
    session.asks("prepare 1 +5, prepare 2 ?", "READ_ONLY 2").await;
    shelf.let_force(1);
    session.hears("YES 1").await;
    session.asks("prepare 1 +5", "YES 1").await;
    session.asks("commit 1, prepare 3 ?", "READ_ONLY 3").await;
    assert_eq!(shelf.stock(), 0);
    shelf.let_force(1);
    session.hears("ack 1").await;
    session.asks("commit 1", "ack 1").await;
    assert_eq!(shelf.calls(), ["prepare 1", "prepare 2", "commit 1", "prepare 3"]);
    assert_eq!(shelf.stock(), 5);
}

#[tokio::test]
async fn calls_decide_in_the_order_of_their_messages() {
    let (shelf, _handle, mut session, _) = joined(Shelf::slow()).await;
    let calls: Vec<_> = (1..=200).map(|seq| format!("prepare {seq}")).collect();
    session.asks(&(calls.join(" +1, ") + " ?"), "READ_ONLY 200").await;
    assert_eq!(shelf.calls(), calls);
}

#[tokio::test]
async fn a_call_that_is_not_answered_is_made_again_and_is_never_a_vote() {
    let (shelf, handle, mut session, _) = joined(Shelf::with_prepared(2)).await;
    shelf.disk().failures = 2;
    resolve(&handle, Decision::Commit).await.unwrap();
    assert_eq!(shelf.calls(), ["resolve 1"; 3]);
    // ABORT has no reply to wait for, but a retry of its transaction waits until the abort is done (P3).
    for (frame, answer, call) in [
        ("prepare 3 +5", "YES 3", "prepare 3"),
        ("commit 2", "ack 2", "commit 2"),
        ("forget 1", "forgot 1", "forget 1"),
        ("abort 3, prepare 4 +5 T3", "YES 4", "abort 3"),
    ] {
        shelf.disk().failures = 2;
        session.asks(frame, answer).await;
        assert_eq!(shelf.calls()[..3], [call; 3]);
    }
    assert_eq!(shelf.stock(), 10);
}

#[tokio::test]
async fn a_branch_in_doubt_asks_again_while_the_coordinator_is_silent() {
    let (shelf, _handle, mut session, _) = joined(Shelf::default()).await;
    session.asks("prepare 1 +5", "YES 1, inquire 1").await;
    session.asks("pending 1", "inquire 1").await;
    session.asks("unknown 1", "inquire 1").await;
    session.asks("abort 1, prepare 2 ?", "READ_ONLY 2").await;
    assert_eq!(shelf.calls(), ["prepare 1", "abort 1", "prepare 2"]);
}

#[tokio::test]
async fn an_operator_resolves_what_is_in_doubt_and_nothing_else() {
    let (shelf, handle, mut session, _) = joined(Shelf::default()).await;
    assert_eq!(resolve(&handle, Decision::Commit).await, Err(Refusal::NotFound));
    session.asks("prepare 1 +5", "YES 1").await;
    let pending = Refusal::Answered(ResolveState::ToldPending);
    for (answer, expected) in [("pending 1", Err(pending)), ("unknown 1", Ok(()))] {
        let answering = async {
            session.hears("inquire 1").await;
            session.send(answer).await
        };
        let (resolved, _) = tokio::join!(resolve(&handle, Decision::Commit), answering);
        assert_eq!(resolved, expected);
    }
    assert_eq!(shelf.stock(), 5);
    session.hears("report 1 Commit").await;
    session.asks("forget 1", "forgot 1").await;
}

#[tokio::test]
async fn with_the_coordinator_gone_for_good_an_operator_resolves_and_the_record_outlives_a_restart() {
    for (what, stock) in [(Decision::Commit, 5), (Decision::Abort, 0)] {
        let (coordinator, shelf) = (Coordinator::start().await, Arc::new(Shelf::with_prepared(1)));
        coordinator.script().refusal = Some("it is gone");
        let mut config = config(&coordinator.url);
        config.limits.answer_silence_ms = 50;
        let handle = Participant::start(config, Arc::clone(&shelf)).await.unwrap();
        resolve(&handle, what).await.unwrap();
        assert_eq!(handle.in_doubt().await.unwrap().total, 0);
        handle.shutdown(TIMEOUT).await.unwrap();
        let (shelf, _handle, mut session, _) = joined(shelf.reopen(Fault::None)).await;
        session.hears(&format!("report 1 {what:?}")).await;
        assert_eq!(shelf.stock(), stock);
    }
}

#[tokio::test]
async fn a_low_water_mark_reaches_the_resource_and_commit_below_it_is_acknowledged() {
    let (shelf, _handle, mut session, _) = joined(Shelf::default()).await;
    session.floor = Some(9);
    session.send("").await;
    session.asks("commit 8, commit 9", "ack 8, lost 9").await;
    assert_eq!(shelf.disk().floors[0].1.seq, 9);
}

#[tokio::test]
async fn a_no_with_a_malformed_code_is_replaced() {
    let (_, _handle, mut session, _) = joined(Shelf::default().reopen(Fault::BadCode)).await;
    session.asks("prepare 1 -1", "INVALID_REASON_CODE 1").await;
}

#[tokio::test]
async fn an_abort_is_confirmed_only_after_the_resource_has_aborted() {
    let (shelf, _handle, mut session, _) = joined(Shelf::default()).await;
    session.asks("prepare 1 +5", "YES 1").await;
    let gate = shelf.abort_gate.lock().await;
    session.asks("abort 1, prepare 2 ?", "READ_ONLY 2").await;
    // An early confirmation would arrive before the answer to a later frame.
    session.asks("prepare 3 ?", "READ_ONLY 3").await;
    assert!(shelf.calls().contains(&"abort 1".into()));
    assert!(session.released.is_empty());
    drop(gate);
    while session.released.is_empty() {
        session.read_frame().await.unwrap();
    }
    assert_eq!(session.released, [1]);
}

#[tokio::test]
async fn e3_a_yes_never_leaves_without_its_events() {
    let (shelf, _handle, mut session, mut coordinator) = joined(Shelf::default()).await;
    // Together, these events exceed one frame.
    let each = |text: fn(u32) -> String| Vec::from_iter((1..=80).map(text)).join(", ");
    session
        .asks(
            &each(|n| format!("prepare {n} +16000")),
            &each(|n| format!("YES {n}")),
        )
        .await;
    session
        .asks("prepare 81 +17000", "INVALID_EVENTS 81, inquire 81")
        .await;
    coordinator.script().spoil = Some(|first| first.welcome.as_mut().unwrap().takes_events = false);
    drop(session);
    let mut old = coordinator.session().await;
    old.asks("prepare 1 +16000, prepare 82 +1", "INVALID_EVENTS 1, YES 82")
        .await;
    assert!(shelf.calls().iter().all(|call| call.starts_with("prepare")));
}
