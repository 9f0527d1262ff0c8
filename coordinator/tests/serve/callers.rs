//! Tests what callers and watchers are told after a shutdown, an ABORT or a participant's silence, and trace headers.

use crate::played::*;

async fn watch(coordinator: &Coordinator, id: &str) -> Streaming<WatchTransactionsResponse> {
    let request = WatchTransactionsRequest {
        transaction_id: id.to_owned(),
    };
    let watching = coordinator.caller().watch_transactions(request).await;
    watching.unwrap().into_inner()
}

async fn next(changes: &mut Streaming<WatchTransactionsResponse>) -> Transaction {
    let change = in_time(changes.message()).await;
    change.unwrap().unwrap().transaction.unwrap()
}

#[tokio::test]
async fn a_call_that_a_stop_leaves_unanswered_is_unknown_and_no_refusal() {
    let (coordinator, mut a) = start().await;
    let answer = coordinator.send(request("T1", &["a"]));
    a.prepare().await;
    // No vote: the drain runs out of time while the transaction is PREPARING.
    coordinator.stop().await;
    let status = answer.await.unwrap_err();
    assert_status(&status, Code::Unavailable, None);
}

#[tokio::test]
async fn each_ending_is_told_once_also_the_one_that_follows_an_outage() {
    let (coordinator, mut a) = start().await;
    let mut changes = watch(&coordinator, "").await;
    let (xid, told) = coordinator.decide("T1", &mut a, no()).await;
    // A repeated vote must not end the transaction twice.
    a.say(ToCoordinator::Vote(xid, no())).await;
    assert_eq!(told.outcome(), Outcome::Aborted);
    let (xid, told) = coordinator.decide("T2", &mut a, Vote::Yes).await;
    assert_eq!(told.outcome(), Outcome::Committed);
    drop(a);
    // The participant missed the decision, and gets it when it joins again.
    let mut a = coordinator.join("a", 2).await;
    a.commit(xid).await;
    a.say(ToCoordinator::Ack(xid)).await;
    coordinator.commit("T3", &mut a).await;
    let mut told = Vec::new();
    while told.last() != Some(&("T3".to_owned(), TransactionState::Committed)) {
        let change = next(&mut changes).await;
        told.push((change.transaction_id.clone(), change.state()));
    }
    let endings = |state| {
        let those = told.iter().filter(move |(_, ending)| *ending == state);
        those.map(|(id, _)| id.as_str()).collect::<Vec<_>>()
    };
    assert_eq!(endings(TransactionState::Aborted), ["T1"], "{told:?}");
    assert_eq!(endings(TransactionState::Committed), ["T2", "T3"], "{told:?}");
    let at = |id: &str, state| told.iter().position(|one| *one == (id.into(), state)).unwrap();
    assert_eq!(at("T1", TransactionState::Preparing), 0);
    assert!(at("T2", TransactionState::Committing) < at("T2", TransactionState::Committed));
    coordinator.stop().await;
}

#[tokio::test]
async fn a_watcher_of_one_id_is_shown_its_present_state_first() {
    let (coordinator, mut a) = start().await;
    coordinator.commit("T1", &mut a).await;
    let mut finished = watch(&coordinator, "T1").await;
    assert_eq!(next(&mut finished).await.outcome(), Outcome::Committed);
    let mut unknown = watch(&coordinator, "T2").await;
    assert_eq!(next(&mut unknown).await.outcome(), Outcome::NotFound);
    coordinator.commit("T2", &mut a).await;
    assert_eq!(next(&mut unknown).await.state(), TransactionState::Preparing);
    coordinator.stop().await;
}

#[tokio::test]
async fn callers_that_disconnected_keep_no_place_from_one_that_is_there() {
    let (coordinator, mut a) = start().await;
    let asked = request("T1", &["a"]);
    let caller = coordinator.caller();
    let call = || {
        let (mut caller, asked) = (caller.clone(), asked.clone());
        async move { caller.execute(asked).await }
    };
    let max = Config::default().transactions.max_attached_callers;
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..max + 8 {
        calls.spawn(call());
    }
    a.prepare().await;
    for _ in 0..8 {
        let refused = calls.join_next().await.unwrap().unwrap().unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted, "{refused:?}");
    }
    calls.shutdown().await;
    let aborted = in_time(coordinator.abort("T1")).await;
    assert_eq!(aborted.reason.unwrap().code, "ABORTED_BY_CALLER");
    coordinator.stop().await;
}

#[tokio::test]
async fn a_callers_place_in_its_trace_goes_with_prepare_from_the_metadata_or_from_the_request() {
    let (coordinator, mut a) = start().await;
    let context = |span: &str, state: &str| TraceContext {
        parent: format!("00-4bf92f3577b34da6a3ce929d0e0e4736-{span}-01"),
        state: state.to_owned(),
    };
    let (first, second) = (
        context("00f067aa0ba902b7", "a=1,b=2"),
        context("b7ad6b7169203331", ""),
    );
    let headers = |parents: &[&str], trace: Option<TraceContext>| {
        let mut request = tonic::Request::new(ExecuteRequest {
            trace,
            ..request("", &["a"])
        });
        let metadata = request.metadata_mut();
        for parent in parents {
            metadata.append("traceparent", parent.parse().unwrap());
        }
        metadata.append("tracestate", "a=1".parse().unwrap());
        metadata.append("tracestate", "b=2".parse().unwrap());
        request
    };
    let cases = [
        (headers(&[], None), None),
        (headers(&[&first.parent], None), Some(&first)),
        (headers(&[&first.parent], Some(second.clone())), Some(&second)),
        (headers(&[&first.parent, &second.parent], None), None),
        (headers(&["00-nothing"], None), None),
    ];
    for (at, (mut request, expected)) in cases.into_iter().enumerate() {
        request.get_mut().transaction_id = format!("T{at}");
        let answer = coordinator.send(request);
        let ToParticipant::Prepare { xid, trace, .. } = a.next().await else {
            panic!("no PREPARE")
        };
        assert_eq!(
            trace.0,
            covenant_codec::trace::from_context(expected).0,
            "case {at}"
        );
        assert_eq!(trace.0.is_some(), expected.is_some());
        a.say(ToCoordinator::Vote(xid, no())).await;
        assert!(answer.await.is_ok(), "a broken trace refuses nothing");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn time_settles_an_abort_only_for_a_participant_that_does_not_confirm() {
    let (coordinator, mut older) = start().await;
    let mut hello = coordinator.hello("bb", 1);
    hello.confirms_aborts = true;
    let mut newer = coordinator.join_with(hello).await.unwrap();
    let _caller = coordinator.send(request("T1", &["a", "bb"]));
    let xid = older.vote(Vote::Yes).await;
    newer.prepare().await;
    let unconfirmed = |told: Transaction| [0, 1].map(|at| told.branches[at].abort_unconfirmed);
    coordinator.abort("T1").await;
    let mut changes = watch(&coordinator, "T1").await;
    assert_eq!(unconfirmed(next(&mut changes).await), [true, true]);
    assert_eq!(unconfirmed(next(&mut changes).await), [false, true]);
    assert_eq!(coordinator.list(StateFilter::InDoubt, 1, "").await.len(), 1);
    let mut confirmation = JoinRequest::default();
    confirmation.released.push(covenant_codec::ids::xid(xid));
    newer.out.send(confirmation).await.unwrap();
    assert_eq!(unconfirmed(next(&mut changes).await), [false, false]);
    coordinator.stop().await;
}
