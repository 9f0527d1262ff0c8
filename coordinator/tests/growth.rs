//! Tests operators' views and their cost while 10,000 transactions are in doubt.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[allow(dead_code, unused_imports, reason = "the program `serve` uses the rest")]
#[path = "serve/played.rs"]
mod played;

use std::time::Instant;

use covenant_proto::v1::operator_service_client::OperatorServiceClient;

use crate::played::*;

/// How often each time is measured. The fastest counts, which removes the noise of other load.
const ROUNDS: usize = 15;

/// How much more it may cost to look at one transaction among 10,000 than among 200.
const MAX_GROWTH: f64 = 3.0;

/// Executes these transactions and leaves them COMMITTING.
async fn in_doubt(coordinator: &Coordinator, played: &mut Played, numbers: std::ops::Range<u64>) {
    let calls = numbers.map(|number| NumberedCall {
        number,
        execute: Some(request(&format!("T{number:05}"), &["a"])),
    });
    for calls in calls.collect::<Vec<_>>().chunks(1_000) {
        let frame = ExecuteManyRequest {
            calls: calls.to_vec(),
            left: Vec::new(),
        };
        let answers = coordinator.caller().execute_many(tokio_stream::once(frame)).await;
        let mut answers = answers.unwrap().into_inner();
        for _ in calls {
            played.vote(Vote::Yes).await;
        }
        while answers.message().await.unwrap().is_some() {}
    }
}

/// The best times to list all that are in doubt, and to find one of them.
async fn fastest(coordinator: &Coordinator, all: usize) -> [Duration; 2] {
    let mut best = [Duration::MAX; 2];
    for (at, prefix, expected) in [(0, "", all), (1, "T00199", 1)].repeat(ROUNDS) {
        let began = Instant::now();
        let listed = coordinator.list(StateFilter::InDoubt, 1_000, prefix).await;
        best[at] = best[at].min(began.elapsed());
        assert_eq!(listed.len(), expected);
    }
    best
}

#[tokio::test]
async fn looking_at_one_transaction_costs_the_same_among_ten_thousand_in_doubt() {
    let (coordinator, mut played) = start().await;
    in_doubt(&coordinator, &mut played, 1..201).await;
    let few = fastest(&coordinator, 200).await;
    in_doubt(&coordinator, &mut played, 201..10_001).await;
    let many = fastest(&coordinator, 10_000).await;
    for (what, few, many) in [("list", few[0], many[0]), ("filter", few[1], many[1])] {
        let growth = (many.as_secs_f64() / 10_000.0) / (few.as_secs_f64() / 200.0);
        assert!(growth <= MAX_GROWTH, "{what}: {few:?} and {many:?}");
    }
    let mut operators = OperatorServiceClient::new(coordinator.channel.clone());
    let status = operators.get_status(GetStatusRequest::default()).await;
    let status = status.unwrap().into_inner();
    assert_eq!((status.in_doubt, status.counts[0].count), (10_000, 10_000));
    assert_eq!(status.total_needs, 0, "{:?}", status.needs);
    let request = DescribeTransactionRequest {
        transaction_id: "T00001".to_owned(),
    };
    let detail = operators.describe_transaction(request).await;
    let detail = detail.unwrap().into_inner();
    let mut kinds = detail.timeline.iter().map(Moment::kind);
    assert!(kinds.any(|kind| kind == MomentKind::CommitSent));
    assert!(detail.waits[0].joined && detail.waits[0].held_since.is_some());
    drop(played);
    coordinator.stop().await;
}
