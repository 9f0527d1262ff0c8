//! The SDK's conformance suite over a database, and what it does not ask.

use std::sync::Arc;

use anyhow::Result;
use covenant_participant::suite::{self, Samples};
use covenant_participant::{Error, RecoveredState, Resource};
use covenant_postgres::{Options, Postgres};
use covenant_rules::{Decision, Floor, Lineage, Operator, Vote};
use futures_util::FutureExt;

use super::shop::*;

/// What outsiders read.
const STATE: &str = "SELECT count(*) || ' ' || (SELECT string_agg(item || amount, ' ' ORDER BY item) FROM shop.stock) \
                     FROM shop.sale";

#[tokio::test(flavor = "multi_thread")]
async fn the_suite_holds_on_a_database() -> Result<()> {
    let shop = Shop::open().await?;
    let url = shop.url.clone();
    let samples = Samples {
        yes: SALE.as_bytes().into(),
        no: "UPDATE shop.stock SET amount = amount - 1000".as_bytes().into(),
        read_only: Some("SELECT amount FROM shop.stock".as_bytes().into()),
        exclusive: Some(TAKE_PEN.as_bytes().into()),
        state: Box::new(move |_: &Postgres<Script>| read_text(&url, STATE)),
    };
    let open = async || shop.start().await.unwrap();
    suite::run(open, &samples).await;
    assert_eq!(shop.prepared().await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_branches_are_kept_to_the_low_water_mark_and_then_deleted() -> Result<()> {
    let shop = Shop::open().await?;
    let options = Options {
        floor_rows: 3,
        ..Options::default()
    };
    let participant = shop.start_with(&shop.url, options).await?;
    for seq in 1..=3 {
        assert_eq!(participant.prepare(branch(seq, SALE)).await?, Vote::Yes);
        participant.commit(xid(seq)).await?;
    }
    let rows = "covenant.committed";
    assert_eq!(shop.count(rows).await?, 3);
    participant.floor(Lineage(7), Floor { counter: 1, seq: 3 });
    shop.wait_for_count(rows, 1).await?;
    // What took effect is known for ever, and what the low-water mark was.
    assert_eq!(shop.count("covenant.effect").await?, 3);
    drop(participant);
    let recovered = shop.start().await?.start().await?;
    assert_eq!(recovered.floors, [(Lineage(7), Floor { counter: 1, seq: 3 })]);
    assert_eq!(recovered.positions, [(Lineage(7), 1)]);
    assert_eq!(recovered.branches.len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_waits_for_what_was_called_before_it() -> Result<()> {
    let shop = Shop::open().await?;
    let participant = Arc::new(shop.start().await?);
    assert_eq!(participant.prepare(branch(1, SALE)).await?, Vote::Yes);
    // Divides by the number of sales that can be seen, and is refused while that is 0.
    let needs_a_sale = branch(
        2,
        "INSERT INTO shop.sale SELECT (1 / count(*))::text FROM shop.sale",
    );
    let (committed, vote) = tokio::join!(participant.commit(xid(1)), participant.prepare(needs_a_sale));
    committed?;
    assert_eq!(vote?, Vote::Yes);
    participant.commit(xid(2)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rc8_a_refusal_is_tried_again_if_an_earlier_commit_ended_during_its_work() -> Result<()> {
    let shop = Shop::open().await?;
    let (participant, gate) = (shop.start().await?, shop.client().await?);
    assert_eq!(participant.prepare(branch(1, SALE)).await?, Vote::Yes);
    gate.batch_execute("CREATE SEQUENCE tries; SELECT pg_advisory_lock(8)")
        .await?;
    // The commit is called first, and returns while the later branch waits at the gate.
    let mut commit = std::pin::pin!(participant.commit(xid(1)));
    assert!(commit.as_mut().now_or_never().is_none());
    let refused_once = "INSERT INTO shop.sale SELECT (1 / (nextval('tries') - 1))::text \
                        FROM pg_advisory_xact_lock_shared(8)";
    let (vote, ended) = tokio::join!(participant.prepare(branch(2, refused_once)), async {
        shop.wait_for_count("pg_locks WHERE objid = 8 AND NOT granted", 1)
            .await?;
        commit.await?;
        anyhow::Ok(gate.batch_execute("SELECT pg_advisory_unlock(8)").await?)
    });
    ended?;
    assert_eq!(vote?, Vote::Yes);
    Ok(participant.commit(xid(2)).await?)
}

/// What a call is told of a branch that somebody ended otherwise.
fn found(answer: &Result<(), Error>) -> Option<Decision> {
    match answer {
        Err(Error::EndedByHand(what)) => Some(*what),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_committed_by_hand_stays_in_doubt_whatever_is_forgotten_meanwhile() -> Result<()> {
    let shop = Shop::open().await?;
    let options = || Options {
        floor_rows: 1,
        ..Options::default()
    };
    let participant = shop.start_with(&shop.url, options()).await?;
    prepares(&participant, 1..=3, SALE).await?;
    shop.end_by_hand("COMMIT").await?;
    drop(participant);
    let participant = shop.start_with(&shop.url, options()).await?;
    assert_eq!(participant.in_doubt().await?.len(), 3);
    assert_eq!(participant.prepare(branch(1, SALE)).await?, Vote::Yes);
    // The coordinator has decided all three, and expects no answer to an ABORT.
    participant.commit(xid(1)).await?;
    participant.floor(Lineage(7), Floor { counter: 1, seq: 9 });
    shop.wait_for_count("covenant.floor", 1).await?;
    for _again in 0..2 {
        assert_eq!(found(&participant.abort(xid(2)).await), Some(Decision::Commit));
    }
    // Where the coordinator cannot say what it decided an operator does, and finds the same.
    let by = || Operator {
        who: "anne".into(),
        why: "its log is lost".into(),
    };
    for _again in 0..2 {
        let resolved = participant.resolve(xid(3), Decision::Abort, by()).await;
        assert_eq!(found(&resolved), Some(Decision::Commit));
    }
    drop(participant);
    let recovered = shop.start().await?.start().await?;
    let states: Vec<RecoveredState> = recovered.branches.into_iter().map(|one| one.state).collect();
    let by_hand = || RecoveredState::Heuristic(Decision::Commit);
    assert_eq!(states, [by_hand(), by_hand()]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_rolled_back_by_hand_is_told_to_its_commit() -> Result<()> {
    let shop = Shop::open().await?;
    let participant = shop.start().await?;
    prepares(&participant, 1..=2, SALE).await?;
    shop.end_by_hand("ROLLBACK").await?;
    assert_eq!(found(&participant.commit(xid(1)).await), Some(Decision::Abort));
    assert_eq!(found(&participant.commit(xid(1)).await), Some(Decision::Abort));
    // As it was decided: no damage, and nothing is kept.
    participant.abort(xid(2)).await?;
    assert_eq!(shop.count("covenant.heuristic").await?, 1);
    // An operator's order to forget it stands behind the decision, once.
    for _again in 0..2 {
        let by = Operator {
            who: "anne".into(),
            why: "the books agree".into(),
        };
        participant.forget_by_hand(xid(1), by).await?;
    }
    assert_eq!(shop.count("covenant.audit").await?, 2);
    Ok(())
}
