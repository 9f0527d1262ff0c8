//! Tests whole transactions through the loop, the log and the sessions, including restarts.

use crate::played::*;

#[tokio::test]
async fn a_transaction_commits_once_and_its_id_keeps_its_answer() {
    let (coordinator, mut a) = start().await;
    let mut b = coordinator.join("bb", 1).await;
    let asked = request("T1", &["bb", "a"]);
    let answer = coordinator.send(asked.clone());
    let xid = a.prepare().await;
    assert_eq!(b.prepare().await, xid);
    a.say(ToCoordinator::Vote(xid, Vote::Yes)).await;
    b.say(ToCoordinator::Vote(xid, Vote::ReadOnly)).await;
    let told = answer.await.unwrap();
    assert_eq!(told.outcome(), Outcome::Committed);
    a.commit(xid).await;

    let again = coordinator.send(asked.clone()).await.unwrap();
    assert_eq!((again.outcome(), again.xid), (Outcome::Committed, told.xid));
    let mut other = asked;
    other.branches[0].operation = bytes::Bytes::from_static(b"other");
    let refused = coordinator.send(other).await.unwrap_err();
    assert_status(&refused, Code::AlreadyExists, Some("OTHER_CONTENT"));
    coordinator.stop().await;
}

#[tokio::test]
async fn a_no_vote_aborts_with_its_reason_and_an_unknown_participant_runs_nothing() {
    let (coordinator, mut a) = start().await;
    let (_, told) = coordinator.decide("T1", &mut a, no()).await;
    assert_eq!(told.outcome(), Outcome::Aborted);
    let reason = told.reason.unwrap();
    assert_eq!(
        (&*reason.code, &*reason.participant, &*reason.detail),
        ("NOT_TODAY", "a", "closed")
    );

    let refused = coordinator
        .send(request("T2", &["a", "never"]))
        .await
        .unwrap_err();
    assert_status(&refused, Code::FailedPrecondition, Some("PARTICIPANT_UNKNOWN"));
    assert_eq!(coordinator.get("T2").await.outcome(), Outcome::NotFound);
    coordinator.stop().await;
}

#[tokio::test]
async fn a_committed_branch_hears_it_after_a_restart_without_any_traffic() {
    let (coordinator, mut a) = start().await;
    let (xid, told) = coordinator.decide("T1", &mut a, Vote::Yes).await;
    assert_eq!(told.outcome(), Outcome::Committed);
    // No ACK: the drain times out, and the transaction continues after the restart.
    let coordinator = coordinator.restart().await;
    assert_eq!(
        (coordinator.ready.incarnation, coordinator.ready.in_progress),
        (2, 1)
    );
    let mut a = coordinator.join("a", 2).await;
    a.commit(xid).await;
    a.say(ToCoordinator::Inquire(xid)).await;
    assert_eq!(a.next().await, ToParticipant::Commit(xid), "Q1");
    let foreign = Xid::from_bytes(&[7; 40]);
    a.say(ToCoordinator::Inquire(foreign)).await;
    assert_eq!(a.next().await, ToParticipant::Unknown(foreign), "Q2");
    coordinator.stop().await;
}

#[tokio::test]
async fn outcomes_are_found_and_listed_through_checkpoints_and_restarts() {
    let (mut coordinator, mut a) = start().await;
    let ids = Vec::from_iter((0..120).map(|number| format!("T{number}")));
    for round in ids.chunks(40) {
        for id in round {
            coordinator.commit(id, &mut a).await;
        }
        coordinator = coordinator.restart().await;
        a = coordinator.join("a", 2).await;
    }
    assert!(coordinator.ready.replayed < 150, "replay starts at a checkpoint");
    for id in &ids {
        assert_eq!(coordinator.get(id).await.outcome(), Outcome::Committed, "{id}");
    }
    let listed = coordinator.list(StateFilter::Committed, 7, "").await;
    let oldest_first = listed.into_iter().rev().map(|one| one.transaction_id);
    assert_eq!(Vec::from_iter(oldest_first), ids);
    coordinator.stop().await;
}

#[tokio::test]
async fn a_session_that_says_no_hello_or_an_unknown_version_is_told_so() {
    let (coordinator, _a) = start().await;
    let with = |change: fn(&mut Hello)| {
        let mut first = coordinator.hello("bb", 1);
        change(first.hello.as_mut().unwrap());
        first
    };
    let version = with(|hello| hello.protocol_versions = vec![99]);
    let lineage = with(|hello| hello.lineage = Some(Lineage::default()));
    let counter = with(|hello| hello.incarnation = Some(Incarnation::default()));
    for (first, code, text) in [
        (JoinRequest::default(), Code::InvalidArgument, "hello"),
        (version, Code::FailedPrecondition, "99"),
        (lineage, Code::InvalidArgument, "hello.lineage"),
        (counter, Code::InvalidArgument, "hello.incarnation.counter"),
    ] {
        let status = coordinator.join_with(first).await.unwrap_err();
        assert_eq!(status.code(), code);
        assert!(status.message().contains(text), "{status:?}");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn a_newer_session_of_a_participant_replaces_the_older_one() {
    let (coordinator, mut old) = start().await;
    let mut new = coordinator.join("a", 2).await;
    let ended = in_time(old.frames.message()).await.unwrap_err();
    assert_eq!(ended.code(), Code::Aborted);
    let xid = Xid::from_bytes(&[0; 40]);
    old.say(ToCoordinator::Ack(xid)).await;
    // Nobody reads the replaced session any more.
    in_time(old.out.closed()).await;
    coordinator.commit("T1", &mut new).await;
    coordinator.stop().await;
}
