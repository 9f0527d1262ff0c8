//! Errors, conflicts and foreign prepared transactions: each is a NO with its reason, or stops the start.

use anyhow::Result;
use covenant_participant::Resource;
use covenant_postgres::{CONFLICT, Error, LOCK_TIMEOUT_MS, OPERATION_FAILED, Purpose};
use covenant_rules::Vote;
use covenant_rules::participant::RESOURCE_EXHAUSTED;

use super::check::fixes;
use super::shop::*;

#[tokio::test]
async fn what_cannot_be_prepared_is_a_no_and_like_a_read_leaves_nothing() -> Result<()> {
    let shop = Shop::open().await?;
    let participant = shop.start().await?;
    for (seq, (operation, words)) in (2..).zip([
        // PostgreSQL answers PREPARE on a failed transaction with ROLLBACK and no error.
        ("swallow SELECT 1 / 0", "rolled it back"),
        ("UPDATE shop.stock SET amount = -1", "stock_amount_check"),
        ("NOTIFY sold", "NOTIFY"),
        ("LISTEN sold", "LISTEN"),
        ("CREATE TEMPORARY TABLE t ()", "temporary"),
        ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", "WITH HOLD"),
    ]) {
        refused(&participant, seq, operation, [OPERATION_FAILED, words]).await?;
    }
    let vote = participant
        .prepare(branch(1, "SELECT amount FROM shop.stock"))
        .await?;
    assert_eq!(vote, Vote::ReadOnly);
    assert_eq!(shop.prepared().await?, 0);
    assert_eq!(shop.count("covenant.announced").await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_lock_that_another_branch_holds_is_a_conflict_after_the_timeout() -> Result<()> {
    wait_for_a_lock().await.map(drop)
}

/// Returns how many milliseconds the refused branch waited.
async fn wait_for_a_lock() -> Result<u128> {
    let shop = Shop::open().await?;
    let participant = shop.start().await?;
    assert_eq!(participant.prepare(branch(1, TAKE_PEN)).await?, Vote::Yes);
    let began = std::time::Instant::now();
    refused(&participant, 2, TAKE_PEN, [CONFLICT, "55P03"]).await?;
    let (waited, bound) = (began.elapsed().as_millis(), u128::from(LOCK_TIMEOUT_MS));
    assert!(waited >= bound, "{waited} ms");
    participant.commit(xid(1)).await?;
    // Nothing of the refused one is left: the same operation in a new transaction succeeds.
    assert_eq!(participant.prepare(branch(3, TAKE_PEN)).await?, Vote::Yes);
    participant.abort(xid(3)).await?;
    assert_eq!(shop.count("shop.stock WHERE amount = 99").await?, 1);
    Ok(waited)
}

#[tokio::test]
async fn a_serialization_failure_is_a_conflict() -> Result<()> {
    let shop = Shop::open().await?;
    let options = "-c%20default_transaction_isolation=repeatable%5C%20read%20-c%20lock_timeout=7s";
    let participant = shop.start_at(&format!("{}&options={options}", shop.url)).await?;
    let set = participant
        .lend()
        .await?
        .query_one("SHOW lock_timeout", &[])
        .await?;
    assert_eq!(set.get::<_, &str>(0), "7s", "the address wins over our setting");
    // The branch has its snapshot, somebody else changes the row and commits, then the branch changes it.
    let operation = format!("{SALE}\noutside {TAKE_PEN}\n{TAKE_PEN}");
    refused(&participant, 1, &operation, [CONFLICT, "40001"]).await
}

#[tokio::test]
async fn a_deadlock_is_a_conflict() -> Result<()> {
    let shop = Shop::open().await?;
    let participant = shop.start().await?;
    let other = shop.client().await?;
    // The other one never looks for a deadlock, so the branch is the one that finds it.
    let take_cup = TAKE_PEN.replace("pen", "cup");
    other
        .batch_execute("SET deadlock_timeout TO '1min'; BEGIN")
        .await?;
    other.batch_execute(&take_cup).await?;
    let waits = "pg_stat_activity WHERE datname = current_database() AND wait_event";
    let operation = format!(
        "{TAKE_PEN}\noutside DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM {waits} = 'transactionid') \
         LOOP PERFORM pg_sleep(0.01), pg_stat_clear_snapshot(); END LOOP; END $$\n{take_cup}"
    );
    let wants_a_pen = async {
        shop.wait_for_count(&format!("{waits} = 'PgSleep'"), 1).await?;
        Ok(other.batch_execute(TAKE_PEN).await?)
    };
    tokio::try_join!(
        refused(&participant, 1, &operation, [CONFLICT, "40P01"]),
        wants_a_pen
    )
    .map(drop)
}

#[tokio::test]
async fn a_prepared_transaction_that_nobody_announced_stops_the_start() -> Result<()> {
    let shop = Shop::open().await?;
    let lineage = shop.start().await?.lineage().0;
    let gid = format!("covenant:{lineage:032x}:00");
    shop.run(&format!("BEGIN; {SALE}; PREPARE TRANSACTION '{gid}'"))
        .await?;
    let refused = shop.start().await.err();
    assert!(
        matches!(&refused, Some(Error::Stray { gid: found }) if *found == gid),
        "{refused:?}"
    );
    shop.run(&format!("ROLLBACK PREPARED '{gid}'")).await?;
    shop.start().await?;
    Ok(())
}

#[tokio::test]
async fn prepared_transactions_of_others_and_of_other_databases_are_left_alone() -> Result<()> {
    let (shop, other) = (Shop::open().await?, Shop::open().await?);
    let participant = shop.start().await?;
    assert_eq!(participant.prepare(branch(1, SALE)).await?, Vote::Yes);
    let lineage = participant.lineage().0;
    let somebodys = format!("somebody's {}", shop.name).replace('\'', "''");
    shop.run(&format!("BEGIN; {SALE}; PREPARE TRANSACTION '{somebodys}'"))
        .await?;
    // Even with the name of one of ours: names are the server's, branches are a database's.
    let gid = format!("covenant:{lineage:032x}:00");
    other
        .run(&format!("BEGIN; CREATE TABLE t (); PREPARE TRANSACTION '{gid}'"))
        .await?;
    drop(participant);
    let participant = shop.start().await?;
    assert_eq!(participant.in_doubt().await?.len(), 1);
    participant.commit(xid(1)).await?;
    assert_eq!(shop.prepared().await?, 1);
    shop.run(&format!("ROLLBACK PREPARED '{somebodys}'")).await?;
    other.run(&format!("ROLLBACK PREPARED '{gid}'")).await?;
    Ok(())
}

#[tokio::test]
async fn a_branch_of_an_earlier_login_is_finished_by_a_member_and_else_stops_the_start() -> Result<()> {
    let shop = Shop::open().await?;
    let [app, anne, bert] = ["app", "anne", "bert"].map(|role| format!("{role}_{}", shop.name));
    let url = |user: &str| shop.server.server.url_as(user, &shop.name);
    shop.run(&format!(
        "CREATE ROLE {app}; CREATE ROLE {anne} LOGIN IN ROLE {app}; CREATE ROLE {bert} LOGIN IN ROLE {app}; \
         ALTER DATABASE {} OWNER TO {app}",
        shop.name
    ))
    .await?;
    drop(shop.start_at(&url(&anne)).await?);
    shop.run(&format!("REASSIGN OWNED BY {anne} TO {app}")).await?;
    prepares(&shop.start_at(&url(&anne)).await?, 1..=1, SALE).await?;
    let refused = shop.start_at(&url(&bert)).await.err();
    assert!(
        matches!(&refused, Some(Error::Owner { owner, .. }) if *owner == anne),
        "{refused:?}"
    );
    let (bert_url, anne_url) = (url(&bert), url(&anne));
    fixes(&shop, &bert_url, Purpose::Participant, "login_role branch_owner").await?;
    let participant = shop.start_at(&bert_url).await?;
    participant.commit(xid(1)).await?;

    // With that advice followed, a branch belongs to the common role, and the next login needs no grant.
    prepares(&participant, 2..=2, SALE).await?;
    drop(participant);
    fixes(&shop, &anne_url, Purpose::Participant, "login_role").await?;
    shop.start_at(&anne_url).await?.commit(xid(2)).await?;
    assert_eq!(shop.count("shop.sale").await?, 2);
    Ok(())
}

#[tokio::test]
async fn a_second_process_on_a_database_is_refused() -> Result<()> {
    let shop = Shop::open().await?;
    let participant = shop.start().await?;
    let second = shop.start().await.err();
    assert!(matches!(second, Some(Error::InUse { .. })), "{second:?}");
    // The first one goes on.
    assert_eq!(participant.prepare(branch(1, SALE)).await?, Vote::Yes);
    participant.commit(xid(1)).await?;
    Ok(())
}

#[tokio::test]
async fn more_branches_than_the_server_prepares_are_refused_with_what_to_set() -> Result<()> {
    let shop = Shop::alone(&["max_prepared_transactions=2"]).await?;
    let options = covenant_postgres::Options {
        connections: 2,
        ..Default::default()
    };
    let participant = shop.start_with(&shop.url, options).await?;
    prepares(&participant, 1..=2, SALE).await?;
    let why = [RESOURCE_EXHAUSTED, "max_prepared_transactions"];
    refused(&participant, 3, SALE, why).await?;
    participant.commit(xid(1)).await?;
    assert_eq!(participant.prepare(branch(4, SALE)).await?, Vote::Yes);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_step_that_a_failover_has_undone_is_taken_again() -> Result<()> {
    let shop = Shop::open().await?;
    let participant = shop.start().await?;
    prepares(&participant, 1..=1, &format!("{SHARED} -- lost")).await?;
    assert_eq!(shop.count("covenant.announced").await?, 1);

    // The lock stops the abort after its ROLLBACK PREPARED. The branch then comes back, as on a standby that lacks that.
    let locker = shop.client().await?;
    let prepared = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
    let gid: String = locker.query_one(prepared, &[]).await?.get(0);
    locker
        .batch_execute("BEGIN; LOCK TABLE covenant.announced")
        .await?;
    let comes_back = async {
        shop.wait_for_count("pg_prepared_xacts WHERE database = current_database()", 0)
            .await?;
        shop.run(&format!("BEGIN; {SHARED}; PREPARE TRANSACTION '{gid}'"))
            .await?;
        anyhow::Ok(locker.batch_execute("COMMIT").await?)
    };
    let abort = async {
        // On a slow machine the wait for the lock times out, and the driver would repeat the call.
        while participant.abort(xid(1)).await.is_err() {}
    };
    tokio::join!(comes_back, abort).0?;
    assert_eq!(
        (shop.prepared().await?, shop.count("covenant.announced").await?),
        (0, 0)
    );
    Ok(())
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test]
    async fn a_lock_that_another_branch_holds_is_a_conflict_in_time() -> Result<()> {
        let waited = wait_for_a_lock().await?;
        assert!(waited < 3 * u128::from(LOCK_TIMEOUT_MS), "{waited} ms");
        Ok(())
    }
}
