//! The library's own statements in PostgreSQL make the same checks whether they are prepared or are text.

use deadpool_postgres::{Manager, ManagerConfig, Pool, RecyclingMethod};

use super::*;

/// At the prepare, after the library's statements, this notes whether the branch will be durable.
const NOTE: &str = "CREATE TABLE notes (durable text); CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS \
    $$ BEGIN INSERT INTO notes VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$; \
    CREATE CONSTRAINT TRIGGER note AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()";

#[tokio::test(flavor = "multi_thread")]
async fn prepared_statements_and_text_make_the_same_checks() -> Result<()> {
    let databases = shop(Setup::default()).await?;
    let (orders, other) = (&databases.orders, databases.orders.another("other").await?);
    orders.run(NOTE).await?;
    other.run(ORDERS_TABLE).await?;
    for is_cached in [true, false] {
        limits_are_lowered_and_durability_is_raised(&databases, is_cached).await?;
        a_hidden_commit_is_found(&databases, is_cached).await?;
        a_deleted_key_is_free_at_once(&databases, is_cached).await?;
        let elsewhere = using(&databases, other.postgres_pool()?)?;
        let sell = |tx| sell_in(tx, is_cached);
        fails(
            elsewhere.run_without_key(sell).await,
            &["Setup", "another database"],
        )?;
        fails(elsewhere.run("k", sell).await, &["Setup", "another database"])?;
    }
    a_pool_that_discards_statements_works(&databases).await?;
    the_ordinary_path_needs_no_function(&databases).await
}

async fn sell_in(tx: Transaction, is_cached: bool) -> Result<i64, Error> {
    match is_cached {
        true => sell(tx).await,
        false => sell_as_text(tx).await,
    }
}

fn using(databases: &Databases, pool: Pool) -> Result<Covenant> {
    pool.resize(1);
    let builder = without_pools(databases).postgres(ORDERS, pool).keys_in(ORDERS);
    Ok(builder.mysql(STOCK, databases.stock.mysql_pool()?).build()?)
}

async fn limits_are_lowered_and_durability_is_raised(databases: &Databases, is_cached: bool) -> Result<()> {
    let pool = databases.orders.postgres_pool()?;
    let own = "SET statement_timeout = '20s'; SET lock_timeout = '1h'; SET synchronous_commit = off";
    pool.get().await?.batch_execute(own).await?;
    let shown = "SELECT concat_ws(' ', current_setting('lock_timeout'), current_setting('statement_timeout'), \
        current_setting('idle_in_transaction_session_timeout')::interval BETWEEN '1ms' AND '61s', \
        current_setting('application_name') LIKE 'covenant %')";
    let covenant = using(databases, pool.clone())?;
    for is_first in [true, false] {
        let tx = covenant.begin();
        if !is_first {
            take(&tx).await?;
        }
        sell_in(tx.clone(), is_cached).await?;
        let row = tx.postgres(ORDERS).await?.query_one(shown, &[]).await?;
        assert_eq!(row.get::<_, &str>(0), "5s 20s t t");
        tx.commit().await?;
    }
    let row = pool.get().await?.query_one(shown, &[]).await?;
    assert_eq!(row.get::<_, &str>(0), "1h 20s f f");
    let notes = databases
        .orders
        .rows("DELETE FROM notes RETURNING durable")
        .await?;
    ensure!(
        notes.len() >= 2 && notes.concat().iter().all(|one| one == "on"),
        "{notes:?}"
    );
    Ok(())
}

async fn a_hidden_commit_is_found(databases: &Databases, is_cached: bool) -> Result<()> {
    let pool = databases.orders.postgres_pool()?;
    let covenant = using(databases, pool.clone())?;
    for sql in ["COMMIT", "COMMIT AND CHAIN"] {
        let hidden = pool.get().await?.prepare(sql).await?;
        let (before, tx) = (counts(databases).await?, covenant.begin());
        sell_in(tx.clone(), is_cached).await?;
        tx.postgres(ORDERS).await?.execute(&hidden, &[]).await?;
        fails(tx.commit().await, &["NotAtomic", "ran COMMIT"])?;
        settles(databases, (before.0 + 1, before.1)).await?;
    }
    Ok(())
}

/// The caller has its answer before the agent has acknowledged the commit. The key must not be taken for a lost one then.
async fn a_deleted_key_is_free_at_once(databases: &Databases, is_cached: bool) -> Result<()> {
    let pool = databases.orders.postgres_pool()?;
    let (covenant, mut session) = (using(databases, pool)?, databases.orders.session().await?);
    for _ in 0..10 {
        covenant.run("again", |tx| sell_in(tx, is_cached)).await?;
        fails(covenant.begin_with_key("again").await, &["AlreadyDone"])?;
        session.run("DELETE FROM covenant_agent.key").await?;
    }
    Ok(())
}

async fn a_pool_that_discards_statements_works(databases: &Databases) -> Result<()> {
    let recycling_method = RecyclingMethod::Custom("DISCARD ALL".into());
    let (url, config) = (databases.orders.url(), ManagerConfig { recycling_method });
    let manager = Manager::from_config(url.parse()?, tokio_postgres::NoTls, config);
    let covenant = using(databases, Pool::builder(manager).build()?)?;
    // Such a program may still use a cached statement once.
    covenant.run("first", sell).await?;
    for key in ["second", "third", "fourth"] {
        covenant.run_without_key(sell_as_text).await?;
        covenant.run(key, sell_as_text).await?;
    }
    Ok(())
}

async fn the_ordinary_path_needs_no_function(databases: &Databases) -> Result<()> {
    let pool = databases.orders.postgres_pool()?;
    let covenant = using(databases, pool.clone())?;
    // The first claim on a connection is text.
    covenant.run("cheap", sell).await?;
    let revoke = "REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA covenant_agent FROM PUBLIC, app";
    databases.orders.run(revoke).await?;
    for number in 0..8 {
        covenant.run(&format!("cheap-{number}"), sell).await?;
    }
    // The application has one. The library has two for the claim, two for the limits, and the proof.
    assert_eq!(pool.get().await?.statement_cache.size(), 6);
    fails(
        covenant.run_without_key(sell_as_text).await,
        &["Setup", "lacks a right"],
    )
}
