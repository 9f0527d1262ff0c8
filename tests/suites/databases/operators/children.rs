//! Deadlock victims and aborted children, as `covenant reconcile` and a restored coordinator see them.

use covenant_kit::operation;
use covenant_sql::{Covenant, Error, MAX_TIMEOUT, Transaction};
use covenant_tests::databases::UNDECIDED;
use covenant_tests::databases::{Databases, ORDERS, STOCK};
use covenant_tests::prelude::*;

use super::restored::restore;
use super::{SHORT, crashing, items, prepare};

#[tokio::test(flavor = "multi_thread")]
async fn victims_and_aborted_children_are_no_difference_and_a_restore_does_not_revive_them() -> Result<()> {
    let mut databases = crashing(true).await?;
    let ledger = databases.ledger.as_ref().context("a ledger")?.url();
    let reconcile = format!("reconcile --ledger {LEDGER_A}={ledger}");
    let covenant = Covenant::builder(databases.client().clone())
        .timeout(MAX_TIMEOUT)
        .lock_timeout(MAX_TIMEOUT)
        .commit_timeout(WAIT_LIMIT)
        .postgres(ORDERS, databases.orders.postgres_pool()?)
        .mysql(STOCK, databases.stock.mysql_pool()?)
        .build()?;
    let well = "differences=[] skipped.count=0";

    // The root is still running, so nobody can judge the branch whose receipt was lost.
    let tx = covenant.begin();
    let id = tx.id().to_owned();
    work(&covenant, &tx, 10).await?;
    let young = format!(
        "differences=[] skipped.count=1 skipped.branches.0.participant=stock skipped.branches.0.transaction_id=\"{id}\""
    );
    databases.shows(0, &reconcile, &young).await?;
    let table = databases.exits(0, &reconcile).await?;
    table.prints(&["PREPARED-NOT-JUDGED", &id])?;
    table.says(&["too young to judge"])?;
    tx.commit().await?;

    let abandoned = covenant.begin();
    work(&covenant, &abandoned, 20).await?;
    abandoned.rollback().await?;
    a_deadlock(&covenant).await?;
    databases.nothing_prepared().await?;
    databases
        .shows(0, &reconcile, &format!("{well} transactions=2 effects=2"))
        .await?;
    let committed = ["1 10", "1 10"];
    assert_eq!(items(&databases).await?, committed);

    databases
        .covenant("backup --to c1.backup")
        .dir(databases.directory())
        .exits(0)
        .await?;
    a_dropped_call_outlives_the_log(&mut databases, &reconcile).await?;
    databases.shows(0, &reconcile, well).await?;
    databases
        .json(0, &format!("tx show {id}"))
        .await?
        .has("transaction.outcome=COMMITTED")?;
    assert_eq!(items(&databases).await?, ["1 10 50", "1 10"]);
    let accounts = covenant_tests::prelude::covenant("accounts --ledger")
        .arg(ledger)
        .json(0)
        .await?;
    accounts.row("accounts", "account=bob posted=2").map(drop)
}

async fn insert(tx: &Transaction, database: &str, item: u32) -> Result<(), Error> {
    let sql = format!("INSERT INTO item VALUES ({item})");
    match database {
        ORDERS => tx.postgres(ORDERS).await?.batch_execute(&sql).await,
        _ => tx.mysql(STOCK).await?.query_drop(&sql).await.map(drop),
    }
}

fn pay(tx: &Transaction, amount: i64) -> Result<(), Error> {
    tx.operation(
        LEDGER_A,
        operation::post(&[("alice", -amount), ("bob", amount)], "THB"),
    )
}

/// Calls a service that inserts `item` into "stock", and leaves that branch prepared.
async fn call(covenant: &Covenant, tx: &Transaction, item: u32, is_receipt_lost: bool) -> Result<()> {
    let call = tx.call().await?;
    let service = covenant.join(call.context()).await?;
    insert(service.transaction(), STOCK, item).await?;
    let receipt = service.finish().await?;
    match is_receipt_lost {
        true => call.discard(None),
        false => call.accept(Some(&receipt))?,
    }
    Ok(())
}

/// Keeps `item` in both databases and a payment of 1. An aborted child and a lost call use the next three items.
async fn work(covenant: &Covenant, tx: &Transaction, item: u32) -> Result<()> {
    let child = tx.nested("aborted").await?;
    insert(&child, ORDERS, item + 1).await?;
    pay(&child, 100)?;
    call(covenant, &child, item + 2, false).await?;
    child.rollback().await?;
    call(covenant, tx, item + 3, true).await?;
    insert(tx, ORDERS, item).await?;
    insert(tx, STOCK, item).await?;
    Ok(pay(tx, 1)?)
}

/// Two transactions insert item 1 in opposite orders. Each has lost a call's receipt, and one of them commits.
async fn a_deadlock(covenant: &Covenant) -> Result<()> {
    let (one, two) = (covenant.begin(), covenant.begin());
    for (tx, database, lost) in [(&one, ORDERS, 30), (&two, STOCK, 40)] {
        call(covenant, tx, lost, true).await?;
        insert(tx, database, 1).await?;
        pay(tx, 1)?;
    }
    let finish = async |tx: Transaction, database| {
        insert(&tx, database, 1).await?;
        tx.commit().await.map(drop)
    };
    match tokio::join!(finish(one, STOCK), finish(two, ORDERS)) {
        (Ok(()), Err(Error::Deadlock { .. })) | (Err(Error::Deadlock { .. }), Ok(())) => Ok(()),
        ends => bail!("there was not exactly one victim: {ends:?}"),
    }
}

/// The root committed in "orders" after the backup. Its branch in "stock" is that of a call which it had dropped.
async fn a_dropped_call_outlives_the_log(databases: &mut Databases, reconcile: &str) -> Result<()> {
    let (mut root, mut branches) = (databases.begin(SHORT)?, Vec::new());
    for database in databases.both() {
        root.is_root = branches.is_empty();
        let branch = branches.push_mut(root.open(database).await?);
        branch.session.run("INSERT INTO item VALUES (50)").await?;
    }
    databases.coordinator.kill()?;
    let root = prepare((root, branches)).await?;
    databases.orders.commit_manually(&root.branches[0].1).await?;
    restore(databases).await?;
    eventually(async || {
        let report = databases.json(1, reconcile).await?;
        ensure!(
            report.column("differences", "kind")? == ["BRANCH_UNDECIDED"; 2],
            "{report}"
        );
        report.has("skipped.count=0")
    })
    .await?;

    // All evidence says that the transaction committed, but not whether it kept the call.
    let commit = format!("branch resolve {} --commit --reason test --yes", root.id);
    databases
        .exits(6, &commit)
        .await?
        .says(&["MAY_BE_DROPPED", "aborted child", "XA id"])?;
    let abort = format!(
        "branch resolve {} --abort --reason dropped --yes",
        root.branches[1].1
    );
    databases.exits(0, &abort).await?;
    databases.nothing_prepared().await?;
    eventually(async || {
        databases
            .follow(UNDECIDED, "branch forget")?
            .exits(0)
            .await
            .map(drop)
    })
    .await
}
