//! Tests holds and refusals across restarts, what readers see and when, and decisions by hand.

use covenant_participant::RecoveredState;
use covenant_proto::ledger::v1 as proto;
use prost::Message;

use super::support::*;
use crate::Held;

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_keeps_holds_and_minimums() {
    let (first, image) = ledger().await;
    run(&first, 1, "alice-200 bob+200").await;
    prepare(&first, 2, "alice-100 bob+100 alice>150").await;
    prepare(&first, 3, "carol+7").await;
    first.abort(xid(3)).await.unwrap();
    let second = restart(first, &image).await;
    let balances = ["alice", "bob", "carol"].map(|name| balance(&second, name));
    assert_eq!(balances, [(300, 100, 0), (200, 0, 100), (100, 0, 0)]);
    // 200 are available, and the assertion of T2 keeps 150 of them.
    refuses(&second, branch(4, "alice-51"), "INSUFFICIENT_FUNDS").await;
    prepare(&second, 5, "alice-50").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_effect_is_refused_after_commit_after_restart_and_from_the_archive() {
    let (ledger, image) = ledger().await;
    run(&ledger, 1, "alice-10 bob+10").await;
    refuses_t1_again(&ledger).await;
    let ledger = restart(ledger, &image).await;
    refuses_t1_again(&ledger).await;
    checkpoint(&ledger).await;
    refuses_t1_again(&restart(ledger, &image).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_calls_answer_the_same_and_hold_once() {
    let (ledger, _) = ledger().await;
    for _ in 0..2 {
        prepare(&ledger, 1, "alice-10 bob+10").await;
    }
    assert_eq!(balance(&ledger, "alice"), (500, 10, 0));
    // The same attempt with another operation is an error (P21).
    assert!(ledger.prepare(branch(1, "bob+1")).await.is_err());
    for _ in 0..2 {
        ledger.commit(xid(1)).await.unwrap();
    }
    assert_eq!(balance(&ledger, "alice"), (490, 0, 0));
    assert!(ledger.abort(xid(1)).await.is_err());
    assert!(ledger.commit(xid(9)).await.is_err());
    ledger.abort(xid(9)).await.unwrap();
    ledger.forget(xid(9)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_payloads_are_no_votes_and_leave_no_trace() {
    let (ledger, _) = ledger().await;
    let before = ledger.journal().next_lsn();
    let raw = |account: &str, direction, currency: &str| {
        let mut operation = proto::Operation::decode(&encode(&op("alice+1"))[..]).unwrap();
        let leg = &mut operation.legs[0];
        (leg.account, leg.direction, leg.currency) = (account.into(), direction, currency.into());
        operation.encode_to_vec()
    };
    let payloads = [
        b"\xff\xff\xff".to_vec(),
        Vec::new(),
        vec![0; 32 * 1024 + 1],
        raw("alice", 0, "THB"),
        raw("alice", 7, "THB"),
        raw("@clearing:THB", 1, "THB"),
        raw("a/b", 1, "THB"),
        raw(&"x".repeat(65), 1, "THB"),
        raw("alice", 1, "baht"),
        encode(&op(&"alice>0 ".repeat(65))),
        encode(&op(&"alice+1 ".repeat(65))),
    ];
    for payload in payloads {
        let mut asked = branch(1, "");
        asked.operation = payload.into();
        refuses(&ledger, asked, "MALFORMED_OPERATION").await;
    }
    refuses(&ledger, branch(99, "alice>501"), "ASSERTION_FAILED").await;
    let looked = ledger.prepare(branch(99, "alice>500")).await;
    assert_eq!(looked.unwrap(), Vote::ReadOnly);
    assert_eq!(ledger.journal().next_lsn(), before);
    assert!(ledger.in_doubt().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn outsiders_and_read_only_votes_wait_for_what_is_durable() {
    let (ledger, image) = ledger().await;
    prepare(&ledger, 1, "alice-100 bob+100").await;
    image.hang();
    let mut commit = pin!(ledger.commit(xid(1)));
    assert!(is_pending(commit.as_mut()));
    // Later branches can use the effect at once, but readers and their votes must wait for the force.
    let mut next = pin!(ledger.prepare(branch(2, "bob-100")));
    assert!(is_pending(next.as_mut()));
    let mut looked = pin!(ledger.prepare(branch(3, "alice>400")));
    assert!(is_pending(looked.as_mut()));
    assert_eq!(balance(&ledger, "bob"), (0, 0, 100));
    assert!(ledger.entries(&name("bob"), None, 10).unwrap().0.is_empty());
    image.resume();
    commit.await.unwrap();
    assert_eq!(next.await.unwrap(), Vote::Yes);
    assert_eq!(looked.await.unwrap(), Vote::ReadOnly);
    assert_eq!(balance(&ledger, "bob"), (100, 100, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_says_how_long_its_hold_was_held() {
    let (ledger, _, set_clock) = ledger_with_clock().await;
    set_clock(2_000);
    prepare(&ledger, 1, "alice-1 bob+1").await;
    let hold = &ledger.holds(None, 10).unwrap().0[0];
    assert_eq!((hold.held, hold.since), (Held::Amount(-1), 2_000));
    set_clock(2_750);
    ledger.commit(xid(1)).await.unwrap();
    let entry = &ledger.entries(&name("alice"), None, 1).unwrap().0[0];
    assert_eq!((entry.held_for_ms(), entry.committed_at), (Some(750), 2_750));
    assert!(ledger.holds(None, 10).unwrap().0.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_of_an_account_form_one_chain_over_checkpoints_and_restarts() {
    let (mut ledger, image) = ledger().await;
    let mut expected = vec![(500, 500)];
    for seq in 1..=9 {
        let amount = i64::try_from(seq).unwrap();
        run(&ledger, seq, &format!("alice-{amount} bob+{amount}")).await;
        let left = expected[0].1 - amount;
        expected.insert(0, (-amount, left));
        match seq % 3 {
            0 => checkpoint(&ledger).await,
            1 => ledger = restart(ledger, &image).await,
            _ => {}
        }
    }
    let mut found = Vec::new();
    let mut from = None;
    loop {
        let (entries, next) = ledger.entries(&name("alice"), from, 4).unwrap();
        assert!(entries.len() <= 4);
        for entry in &entries {
            let line = entry.line("alice").unwrap();
            found.push((line.amount, line.balance_after));
            assert_eq!(entry.lines.iter().map(|line| line.amount).sum::<i64>(), 0);
        }
        from = next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!(found, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decision_by_hand_is_final_and_survives_a_checkpoint() {
    let (mut ledger, image) = ledger().await;
    for seq in 1..=3 {
        prepare(&ledger, seq, "alice-100 bob+100").await;
    }
    ledger.resolve(xid(1), Decision::Commit, by()).await.unwrap();
    ledger.resolve(xid(2), Decision::Abort, by()).await.unwrap();
    assert_eq!(balance(&ledger, "alice"), (400, 100, 0));
    ledger.resolve(xid(1), Decision::Commit, by()).await.unwrap();
    assert!(ledger.resolve(xid(1), Decision::Abort, by()).await.is_err());
    assert!(ledger.commit(xid(1)).await.is_err());
    assert!(ledger.forget(xid(3)).await.is_err());
    checkpoint(&ledger).await;
    ledger = restart(ledger, &image).await;
    let branches = ledger.start().await.unwrap().branches;
    assert_eq!(branches[0].state, RecoveredState::Heuristic(Decision::Commit));
    assert_eq!(branches[1].state, RecoveredState::Heuristic(Decision::Abort));
    refuses_t1_again(&ledger).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_lets_go_at_once_and_waits_for_nothing() {
    let (ledger, image) = ledger().await;
    prepare(&ledger, 1, "alice-500").await;
    image.hang();
    assert!(!is_pending(ledger.abort(xid(1))));
    let mut next = pin!(ledger.prepare(branch(2, "alice-500")));
    assert!(is_pending(next.as_mut()));
    image.resume();
    assert_eq!(next.await.unwrap(), Vote::Yes);
}

#[tokio::test(flavor = "multi_thread")]
async fn branches_whose_calls_are_made_together_are_forced_together() {
    let (ledger, _) = ledger().await;
    let before = ledger.log_stats();
    let log = ledger.logged().unwrap();
    let call = |seq: u64| log.prepare(&branch(seq, "alice-1"));
    let votes: Vec<_> = (1..=3).map(|seq| call(seq).unwrap()).collect();
    assert!(votes.iter().all(|(vote, _)| *vote == Vote::Yes));
    log.hand_over();
    let last = votes[2].1;
    assert_eq!(log.durable(last).await, last);
    let after = ledger.log_stats();
    assert_eq!(
        (after.records - before.records, after.entries - before.entries),
        (3, 1)
    );
}
