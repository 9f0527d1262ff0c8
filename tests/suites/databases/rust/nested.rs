//! What is special about children in Rust: handles that are dropped, cloned and misused. `tests/suites/libraries` has the rest.

use std::sync::Arc;

use covenant_sql::Client;
use covenant_tests::faults::proxy::{Chunk, Proxy};
use tokio::sync::Notify;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_child_may_be_dropped_at_any_time_and_a_misused_one_commits_nothing() -> Result<()> {
    let databases = shop(Setup::default()).await?;
    let covenant = builder(&databases)?.build()?;
    a_dropped_child_is_undone_before_whatever_follows(&covenant).await?;
    settles(&databases, (4, 4)).await?;
    a_call_belongs_to_whoever_began_it(&covenant).await?;
    settles(&databases, (5, 4)).await?;
    misuse_fails_the_whole_transaction(&covenant).await?;
    a_dropped_statement_fails_the_whole_transaction(&covenant).await?;
    settles(&databases, (5, 4)).await?;
    a_lock_timeout_in_a_child_is_undone_or_run_again(&databases).await?;
    settles(&databases, (7, 5)).await?;
    a_child_does_not_undo_what_may_be_a_deadlock(&databases).await?;
    a_hidden_commit_is_a_partial_effect(&databases).await?;
    settles(&databases, (14, 5)).await?;
    a_run_inside_a_block_commits_only_on_purpose(&covenant).await?;
    settles(&databases, (16, 7)).await
}

async fn a_run_inside_a_block_commits_only_on_purpose(covenant: &Covenant) -> Result<()> {
    let outer = covenant.run_without_key(|tx| async move {
        covenant_sql::outside(covenant.run_without_key(sell)).await?;
        let other = covenant.clone();
        tokio::spawn(async move { other.run_without_key(sell).await }).await??;
        order(&tx).await?;
        fails(covenant.run("inner", sell).await, &["NESTED", "outside"])
    });
    fails(outer.await, &["NESTED"])
}

/// The statement is dropped while the library asks the coordinator why it was cancelled.
async fn a_child_does_not_undo_what_may_be_a_deadlock(databases: &Databases) -> Result<()> {
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let covenant = Covenant::builder(Client::new(&line.url())?).timeout(MAX_TIMEOUT);
    let covenant = covenant.postgres(ORDERS, databases.orders.postgres_pool()?);
    let (tx, asked) = (
        covenant.commit_timeout(WAIT_LIMIT).build()?.begin(),
        Arc::new(Notify::new()),
    );
    let (id, asks) = (tx.id().to_owned(), asked.clone());
    line.tap(Box::new(move |Chunk { bytes, .. }| {
        if bytes.windows(id.len()).any(|text| text == id.as_bytes()) {
            asks.notify_one();
            return Box::pin(std::future::pending());
        }
        Box::pin(async { Some(bytes) })
    }));
    // Only a global transaction can be a victim.
    tx.emit(event("global"))?;
    order(&tx).await?;
    let child = tx.nested("").await?;
    let orders = child.postgres(ORDERS).await?;
    tokio::select! {
        biased;
        () = asked.notified() => {}
        ended = orders.batch_execute("DO 'BEGIN RAISE query_canceled; END'") => bail!("it ended with {ended:?}"),
    }
    fails(child.rollback().await, &["STATEMENT_CANCELLED"])?;
    fails(tx.commit().await, &["STATEMENT_CANCELLED"])
}

/// Each run leaves one order behind.
async fn a_hidden_commit_is_a_partial_effect(databases: &Databases) -> Result<()> {
    for sql in ["COMMIT", "COMMIT AND CHAIN"] {
        let (covenant, commit) = &hiding(databases, sql).await?;
        for ending in ["commit", "rollback", "drop"] {
            let run = covenant.run_without_key(async |tx| {
                let child = tx.nested("").await?;
                sell(child.clone()).await?;
                child.postgres(ORDERS).await?.execute(commit, &[]).await?;
                match ending {
                    "commit" => child.commit().await,
                    "rollback" => child.rollback().await,
                    _ => Err(Error::Misuse("the block's own error".to_owned())),
                }
            });
            fails(run.await, &["NotAtomic", "ran COMMIT"]).context(ending)?;
        }
    }
    let (covenant, commit) = hiding(databases, "COMMIT").await?;
    let tx = selling(&covenant).await?;
    tx.postgres(ORDERS).await?.execute(&commit, &[]).await?;
    fails(order(&*tx.nested("").await?).await, &["NotAtomic"])?;
    fails(tx.commit().await, &["NotAtomic", "ran COMMIT"])
}

async fn a_dropped_child_is_undone_before_whatever_follows(covenant: &Covenant) -> Result<()> {
    let tx = selling(covenant).await?;
    let child = tx.nested("before a statement").await?;
    let (clone, connection) = (child.clone(), child.mysql(STOCK).await?);
    sell(child.clone()).await?;
    drop(child);
    sell(tx.clone()).await?;
    fails(clone.emit(event("late")), &["ROLLED_BACK"])?;
    fails(connection.query_drop(TAKE_PEN).await, &["ROLLED_BACK"])?;

    let child = tx.nested("with an open child").await?;
    let grandchild = child.nested("").await?;
    sell(grandchild.clone()).await?;
    fails(child.commit().await, &["a child was still open"])?;
    fails(grandchild.commit().await, &["ROLLED_BACK"])?;

    let child = tx.nested("committed").await?;
    sell(child.clone()).await?;
    child.commit().await?;
    let child = tx.nested("its commit is dropped").await?;
    sell(child.clone()).await?;
    drop(child.commit());
    sell(tx.clone()).await?;

    let child = tx.nested("before the commit").await?;
    sell(child.clone()).await?;
    fails(
        child.postgres(ORDERS).await?.batch_execute("SELECT 1 / 0").await,
        &["22012"],
    )?;
    drop(child);
    tx.commit().await?;
    Ok(())
}

async fn a_call_belongs_to_whoever_began_it(covenant: &Covenant) -> Result<()> {
    let serve = async |context: &str| -> Result<String> {
        let joined = covenant.join(context).await?;
        order(joined.transaction()).await?;
        Ok(joined.finish().await?)
    };
    let tx = covenant.begin();
    let child = tx.nested("").await?;
    let (of_parent, of_child) = (tx.call().await?, child.call().await?);
    let receipts = [
        serve(of_parent.context()).await?,
        serve(of_child.context()).await?,
    ];
    of_parent.accept(Some(&receipts[0]))?;
    fails(child.commit().await, &["a call to another service"])?;
    fails(of_child.accept(Some(&receipts[1])), &["ROLLED_BACK"])?;
    tx.commit().await?;
    Ok(())
}

async fn misuse_fails_the_whole_transaction(covenant: &Covenant) -> Result<()> {
    for (case, expected) in [
        "ran a statement while its child was open",
        "began a second child",
        "used after its commit",
        "clone of a child",
        "a child was still open",
        "second operation",
        "do not begin with covenant_",
        "covenant_1",
    ]
    .into_iter()
    .enumerate()
    {
        let tx = selling(covenant).await?;
        tx.postgres(ORDERS).await?.savepoint("older").await?;
        let child = tx.nested("").await?;
        let (clone, orders) = (child.clone(), child.postgres(ORDERS).await?);
        let result = match case {
            0 => take(&tx).await.map(drop),
            1 => tx.nested("").await.map(drop),
            2 => child.commit().await.and(take(&clone).await).map(drop),
            3 => clone.commit().await.map(drop),
            4 => tx.clone().commit().await.map(drop),
            5 => child.operation("ledger", "").and(tx.operation("ledger", "")),
            6 => orders.savepoint("COVENANT_1").await.or(child.rollback().await),
            // This destroys the child's savepoint.
            _ => orders.rollback_to("older").await.and(child.rollback().await),
        };
        fails(result, &[expected])?;
        fails(
            tx.commit().await,
            &[if case == 4 { "ROLLED_BACK" } else { expected }],
        )?;
    }
    Ok(())
}

async fn a_dropped_statement_fails_the_whole_transaction(covenant: &Covenant) -> Result<()> {
    let tx = selling(covenant).await?;
    let slow = async {
        let child = tx.nested("").await?;
        order(&child).await?;
        let orders = child.postgres(ORDERS).await?;
        // One poll sends the statement.
        let polled = futures_util::FutureExt::now_or_never(orders.batch_execute("SELECT pg_sleep(1)"));
        ensure!(polled.is_none());
        Ok(())
    };
    slow.await?;
    fails(tx.commit().await, &["STATEMENT_CANCELLED"])
}

async fn a_lock_timeout_in_a_child_is_undone_or_run_again(databases: &Databases) -> Result<()> {
    let hasty = builder(databases)?
        .lock_timeout(Duration::from_millis(50))
        .runs(2)
        .build()?;
    let holder = selling(&builder(databases)?.build()?).await?;
    let lock = async |tx: &Transaction| {
        tx.postgres(ORDERS)
            .await?
            .batch_execute("LOCK TABLE orders")
            .await
    };

    let tx = hasty.begin();
    let child = tx.nested("").await?;
    fails(lock(&child).await, &["Conflict"])?;
    child.rollback().await?;
    order(&tx).await?;
    let child = tx.nested("").await?;
    fails(take(&child).await, &["Conflict"])?;
    child.rollback().await?;
    tx.commit().await?;

    let mut runs = 0;
    let passed_on = hasty.run_without_key(|tx| {
        runs += 1;
        async move {
            let child = tx.nested("").await?;
            let locked = lock(&child).await;
            child.rollback().await.and(locked)
        }
    });
    fails(passed_on.await, &["Conflict"])?;
    assert_eq!(runs, 2);
    holder.commit().await?;
    Ok(())
}
