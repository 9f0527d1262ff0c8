//! A waiter with several blockers, and branches that the agents learn of late or never.

use super::*;

/// Returns how many deadlocks it has made.
pub(super) async fn all_kinds(bank: &Bank, here: &Database, there: &Database) -> Result<usize> {
    let shares: &[&str] = match here.kind {
        Kind::Postgres => &[
            "LOCK seat IN SHARE MODE",
            "SELECT n FROM seat WHERE id = 0 FOR SHARE",
        ],
        _ => &["SELECT n FROM seat WHERE id = 0 LOCK IN SHARE MODE"],
    };
    for share in shares {
        two_blockers(bank, here, there, share).await.context(*share)?;
    }
    through_one_database(bank, here, there)
        .await
        .context("one database")?;
    after_a_rollback(bank, here, there).await.context("a rollback")?;
    while_becoming_global(bank, here, there)
        .await
        .context("becoming global")?;
    if here.kind != Kind::Postgres {
        return Ok(shares.len() + 2);
    }
    behind_a_prepared_sharer(bank, here, there)
        .await
        .context("a prepared sharer")?;
    a_weaker_lock_is_no_blocker(bank, here, there)
        .await
        .context("a weaker lock")?;
    Ok(shares.len() + 3)
}

/// The oldest waits for two readers. The first of them waits for nobody, and takes its time.
async fn two_blockers(bank: &Bank, here: &Database, there: &Database, share: &str) -> Result<()> {
    waiting(&bank.databases, 0).await?;
    let [writer, reader, idle] = bank.begin();
    run(&idle, there, "SELECT 1").await?;
    run(&idle, here, share).await?;
    run(&reader, here, share).await?;
    run(&writer, there, &take(1)).await?;
    let writing = finish(writer, here, &take(0));
    assert_eq!(waiting(&bank.databases, 1).await?.waits[0].blockers.len(), 2);
    only_victim(vec![finish(reader, there, &take(1))], 0, (2, &[])).await?;
    eventually(async || {
        let listed = waiting(&bank.databases, 1).await?;
        let blockers = Vec::from_iter(listed.waits[0].blockers.iter().map(|one| &one.transaction_id));
        ensure!(blockers == [idle.id()], "{listed:?}");
        let waited = Duration::try_from(listed.waits[0].waited.unwrap_or_default())?;
        ensure!(
            waited > Duration::from_millis(1_500),
            "it has not waited for long yet"
        );
        Ok(())
    })
    .await?;
    idle.commit().await?;
    Ok(writing.await??)
}

/// The cycle's waiter queues behind another one, and the second sharer is a called service's branch.
async fn behind_a_prepared_sharer(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    const SHARE: &str = "SELECT n FROM seat WHERE id = 0 FOR KEY SHARE";
    const LOCK: &str = "SELECT n FROM seat WHERE id = 0 FOR UPDATE";
    waiting(&bank.databases, 0).await?;
    let [queued, reader, first, idle] = bank.begin();
    run(&idle, here, SHARE).await?;
    call(bank, &reader, here, SHARE).await?;
    run(&queued, there, &take(1)).await?;
    let first = finish(first, here, LOCK);
    waiting(&bank.databases, 1).await?;
    let queued = finish(queued, here, LOCK);
    only_victim(vec![finish(reader, there, &take(1))], 0, (2, &[])).await?;
    idle.commit().await?;
    first.await??;
    Ok(queued.await??)
}

/// A foreign key's lock is among the row's lockers, and does not keep the row from being changed.
async fn a_weaker_lock_is_no_blocker(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    waiting(&bank.databases, 0).await?;
    let [writer, referrer, idle] = bank.begin();
    run(&referrer, here, "SELECT n FROM seat WHERE id = 0 FOR KEY SHARE").await?;
    run(&idle, here, &take(0)).await?;
    run(&writer, there, &take(1)).await?;
    let ends = [finish(writer, here, &take(0)), finish(referrer, there, &take(1))];
    let listed = waiting(&bank.databases, 2).await?;
    ensure!(
        listed.waits.iter().all(|wait| wait.blockers.len() == 1),
        "{listed:?}"
    );
    idle.commit().await?;
    join_all(ends).await.into_iter().try_for_each(|end| Ok(end??))
}

/// The youngest uses one database, so it is known only as a session, and is no victim.
async fn through_one_database(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    let [older, younger, single] = bank.begin();
    run(&older, there, &take(0)).await?;
    run(&younger, here, &take(1)).await?;
    run(&single, here, &take(2)).await?;
    let ends = vec![
        finish(older, here, &take(2)),
        finish(younger, there, &take(0)),
        finish(single, here, &take(1)),
    ];
    only_victim(ends, 1, (3, &[])).await
}

/// Each first branch is announced after a savepoint, and then rolls back to it: one by its own statement, one with a child.
async fn after_a_rollback(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    let [older, younger] = bank.begin();
    run(&older, here, &format!("{}; SAVEPOINT early", take(0))).await?;
    run(&older, there, "SELECT 1").await?;
    run(&older, here, "ROLLBACK TO SAVEPOINT early").await?;
    run(&younger, there, &take(0)).await?;
    let child = younger.nested("").await?;
    run(&child, there, "SELECT 1").await?;
    run(&child, here, "SELECT 1").await?;
    child.rollback().await?;
    let ends = vec![finish(older, there, &take(0)), finish(younger, here, &take(0))];
    only_victim(ends, 1, (2, &[])).await
}

/// A statement that waits in an unannounced branch would hide a cycle, so the second database waits for it.
async fn while_becoming_global(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    waiting(&bank.databases, 0).await?;
    let ([holder, both], row) = (bank.begin(), take(0));
    run(&holder, here, &row).await?;
    let second = async {
        waiting(&bank.databases, 1).await?;
        let holder = async {
            // Time for the statement below to take the row, if it did not wait.
            tokio::time::sleep(Duration::from_millis(200)).await;
            run(&holder, there, &row).await?;
            holder.clone().commit().await
        };
        Ok(tokio::try_join!(run(&both, there, &row), holder)?)
    };
    let work = async { tokio::try_join!(async { anyhow::Ok(run(&both, here, &row).await?) }, second) };
    tokio::time::timeout(WAIT_LIMIT, work).await??;
    Ok(both.commit().await.map(drop)?)
}
