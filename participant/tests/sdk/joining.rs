//! Tests joining, refusals and joining again (section 8).

use std::sync::Arc;
use std::time::Duration;

use covenant_participant::config::MAX_OUTGOING_MESSAGES;
use covenant_participant::rules::{Floor, Seen};
use covenant_participant::{Error, JoinState, Participant};
use covenant_proto::v1::JoinResponse;
use prost::Message;

use crate::script::*;
use crate::shelf::{Fault, Shelf};

#[tokio::test]
async fn a_cut_session_is_joined_again_with_a_higher_number_and_an_inquiry() {
    let (shelf, handle, mut session, mut coordinator) = joined(Shelf::default()).await;
    assert_eq!(session.hello.name.as_str(), "shelf-1");
    session.asks("prepare 1 +5", "YES 1").await;
    let (lineage, incarnation) = (HOME, START);
    let state = handle.joined().borrow().clone();
    assert_eq!(state, JoinState::Joined { lineage, incarnation });
    drop(session);
    let mut session = coordinator.session().await;
    let seen = Seen {
        lineage,
        position: 5,
        promised: Floor::above(xid(1)),
    };
    assert_eq!(session.hello.positions[..], [seen]);
    assert_eq!(session.hello.connection, 2);
    session.hears("inquire 1").await;
    session.asks("commit 1", "ack 1").await;
    assert_eq!(shelf.stock(), 5);
}

#[tokio::test]
async fn a_restarted_participant_inquires_and_does_not_start_without_its_holds() {
    let (shelf, handle, mut session, coordinator) = joined(Shelf::default()).await;
    session.asks("prepare 1 +5", "YES 1").await;
    handle.shutdown(TIMEOUT).await.unwrap();
    let broken = Participant::start(config(&coordinator.url), shelf.reopen(Fault::HidesDoubt).into());
    assert!(matches!(broken.await, Err(Error::Contract { listed: 0, .. })));
    let (_, handle, mut session, _) = joined(shelf.reopen(Fault::None)).await;
    let hello = &session.hello;
    assert_eq!((hello.incarnation.counter, hello.connection), (3, 1));
    session.hears("inquire 1").await;
    let listed = handle.in_doubt().await.unwrap();
    assert_eq!((listed.total, listed.branches[0].xid), (1, xid(1)));
    session.asks("abort 1, prepare 2 ?", "READ_ONLY 2").await;
    assert_eq!(handle.in_doubt().await.unwrap().total, 0);
}

#[tokio::test]
async fn a_refusal_is_told_once_and_reconnecting_goes_on_with_growing_pauses() {
    let coordinator = Coordinator::start().await;
    coordinator.script().refusal = Some("replaying the log");
    let handle = coordinator.participant(&Arc::default()).await;
    disconnected(&handle, "replaying the log").await;
    let mut joined = handle.joined();
    joined.mark_unchanged();
    let attempts = || coordinator.script().attempts.clone();
    while attempts().len() < 5 {
        assert!(attempts()[0].elapsed() < TIMEOUT, "it stopped reconnecting");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!joined.has_changed().unwrap());
    let attempts = attempts();
    assert!(
        attempts[4] - attempts[3] > 2 * (attempts[1] - attempts[0]),
        "{attempts:?}"
    );
    coordinator.script().refusal = None;
    soon(joined.wait_for(JoinState::is_joined)).await.unwrap();
}

#[tokio::test]
async fn a_bad_address_is_refused_and_an_unreachable_one_is_told_and_does_not_delay_a_shutdown() {
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = reserved.local_addr().unwrap().to_string();
    let start = async |url: &str| Participant::start(config(url), Shelf::default().into()).await;
    for bad in [&address, &format!("ftp://{address}"), "http://bad host", ""] {
        assert!(matches!(start(bad).await, Err(Error::Address { .. })), "{bad}");
    }
    let without_authority = start(&format!("https://{address}")).await;
    assert!(matches!(without_authority, Err(Error::Credentials(_))));
    let handle = start(&format!("http://{address}")).await.unwrap();
    disconnected(&handle, "cannot be reached").await;
    disconnected(&handle, "refused").await;
    soon(handle.shutdown(2 * TIMEOUT)).await.unwrap();
}

#[tokio::test]
async fn another_version_a_missing_welcome_and_garbage_cut_the_session_and_nothing_else() {
    let version_9: fn(&mut JoinResponse) = |first| first.welcome.as_mut().unwrap().protocol_version = 9;
    for (spoil, words) in [
        (version_9, "9"),
        (|first| first.welcome = None, "no Welcome"),
        (
            |first| first.messages.push(Default::default()),
            "cannot be decoded",
        ),
    ] {
        let mut coordinator = Coordinator::start().await;
        coordinator.script().spoil = Some(spoil);
        let handle = coordinator.participant(&Arc::default()).await;
        let mut spoilt = coordinator.session().await;
        coordinator.script().spoil = None;
        disconnected(&handle, words).await;
        spoilt.hears("end").await;
        let mut session = coordinator.session().await;
        session.asks("prepare 1 ?", "READ_ONLY 1").await;
    }
}

#[tokio::test]
async fn a_join_with_much_in_doubt_is_cut_into_frames_below_the_bound() {
    let (_, _handle, mut session, _) = joined(Shelf::with_prepared(20_000)).await;
    let mut inquiries = 0;
    while inquiries < 20_000 {
        let frame = soon(session.inbound.message()).await.unwrap().unwrap();
        assert!(frame.encoded_len() <= covenant_codec::MAX_FRAME_BYTES && frame.messages.len() < 20_000);
        inquiries += frame.messages.len();
    }
}

#[tokio::test]
async fn a_coordinator_that_does_not_take_its_messages_is_cut_and_joined_again() {
    let (_, handle, mut session, mut coordinator) = joined(Shelf::default()).await;
    session.floor = Some(u64::MAX);
    session.send("").await;
    let below: String = (1..=10_000).map(|seq| format!("commit {seq}, ")).collect();
    // Provoke more ACKs than the queue and the connection's flow-control windows hold.
    for _ in 0..MAX_OUTGOING_MESSAGES / 10_000 + 30 {
        session.send(&below).await;
    }
    disconnected(&handle, "MAX_OUTGOING_MESSAGES").await;
    coordinator.session().await;
}
