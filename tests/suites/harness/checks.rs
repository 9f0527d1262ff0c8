//! Tests the harness's module `checks`.

use anyhow::Result;
use covenant_client::View;
use covenant_proto::ledger::v1::{Account, Entry, Hold};
use covenant_proto::v1::BranchStatus;
use covenant_proto::v1::{self, BranchState, TransactionState, Xid};
use covenant_tests::checks::*;
use covenant_tests::offline::Fate;
use covenant_tests::snapshot::LedgerView;
use covenant_tests::snapshot::Snapshot;
use std::collections::BTreeMap;

fn xid(seq: u64) -> Option<Xid> {
    Some(Xid {
        seq,
        ..Xid::default()
    })
}

fn ledger(name: &str, customer: &str, posted: i64, clearing: i64, opening: i64) -> LedgerView {
    let account = |account: &str, posted| Account {
        account: account.into(),
        posted,
        ..Account::default()
    };
    let accounts = vec![
        account("@clearing:THB", clearing),
        account("@opening:THB", opening),
        account(customer, posted),
    ];
    let entry = Entry {
        transaction_id: "T".into(),
        xid: xid(1),
        account: customer.into(),
        ..Entry::default()
    };
    LedgerView {
        name: name.into(),
        accounts,
        entries: vec![entry],
        holds: Vec::new(),
    }
}

/// 100 went from alice, who had 500, to bob.
fn snapshot() -> Snapshot {
    let branch = |participant: &str| BranchStatus {
        participant: participant.into(),
        state: BranchState::Committed.into(),
        ..BranchStatus::default()
    };
    let view = View {
        transaction_id: "T".into(),
        xid: xid(1),
        outcome: v1::Outcome::Committed.into(),
        state: TransactionState::Committed.into(),
        branches: vec![branch("ledger-a"), branch("ledger-b")],
        ..View::default()
    };
    let ledgers = vec![
        ledger("ledger-a", "alice", 400, 100, -500),
        ledger("ledger-b", "bob", 100, -100, 0),
    ];
    Snapshot {
        transactions: vec![view],
        ledgers,
    }
}

fn all(snapshot: &Snapshot) -> Result<()> {
    quiet(snapshot)?;
    s1_agreement(snapshot)?;
    s15_one_commit(snapshot)?;
    s14_conservation(snapshot, 500)
}

#[test]
fn every_check_takes_a_good_snapshot_and_finds_its_own_fault() {
    all(&snapshot()).unwrap();
    type Fault = (&'static str, fn(&mut Snapshot));
    let faults: [Fault; 9] = [
        ("holds", |it| it.ledgers[0].holds.push(Hold::default())),
        ("pending", |it| it.ledgers[1].accounts[2].pending_credit = 5),
        ("is Committing", |it| {
            it.transactions[0].state = TransactionState::Committing.into()
        }),
        ("S1", |it| it.ledgers[1].entries.clear()),
        ("S1", |it| {
            it.transactions[0].outcome = v1::Outcome::Aborted.into()
        }),
        ("S1: effects of attempts", |it| it.transactions.clear()),
        ("S15", |it| it.ledgers[0].entries.extend_from_within(..)),
        ("S14: ledger-b adds up", |it| {
            it.ledgers[1].accounts[2].posted += 1
        }),
        ("S14: the customers", |it| {
            it.ledgers[0].accounts[2].posted += 1;
            it.ledgers[0].accounts[1].posted -= 1;
        }),
    ];
    for (what, fault) in faults {
        let mut snapshot = snapshot();
        fault(&mut snapshot);
        let error = all(&snapshot).unwrap_err().to_string();
        assert!(error.contains(what), "{what}: {error}");
    }
}

#[test]
fn logs_that_disagree_are_found() {
    let fate = |prepared, committed, aborted| Fate {
        prepared,
        committed,
        aborted,
        ended: 0,
    };
    let log = |fate: Fate| BTreeMap::from([(vec![1], fate)]);
    let check = |coordinator, a, b| s1_agreement_in_logs(&log(coordinator), &[log(a), log(b)]);
    check(fate(0, 1, 0), fate(1, 1, 0), fate(1, 1, 0)).unwrap();
    check(fate(0, 0, 1), fate(1, 0, 1), fate(1, 0, 1)).unwrap();
    for (what, coordinator, a, b) in [
        ("S1", fate(0, 1, 0), fate(1, 1, 0), fate(1, 0, 1)),
        ("S2", fate(0, 1, 0), fate(0, 1, 0), fate(1, 1, 0)),
        ("S4", fate(0, 1, 0), fate(1, 0, 1), fate(1, 0, 1)),
        ("S4", fate(0, 1, 1), fate(1, 0, 0), fate(1, 0, 0)),
        ("S5", fate(0, 0, 0), fate(1, 1, 0), fate(1, 1, 0)),
        ("S9", fate(0, 1, 0), fate(1, 2, 0), fate(1, 1, 0)),
    ] {
        let error = check(coordinator, a, b).unwrap_err().to_string();
        assert!(error.starts_with(what), "{what}: {error}");
    }
}
