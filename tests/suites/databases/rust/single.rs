//! Single-database transactions and test mode, as far as `tests/suites/libraries` does not cover them.

use covenant_sql::{Client, Effect};
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::Proxy;

use super::*;

const BAD_STOCK: &str = "UPDATE stock SET n = -1";

#[tokio::test(flavor = "multi_thread")]
async fn one_database_behaves_as_it_does_alone_and_tests_need_no_coordinator() -> Result<()> {
    let setup = Setup {
        mysql: &["innodb_rollback_on_timeout=ON"],
        ..Setup::default()
    };
    let databases = shop(setup).await?;
    let covenant = builder(&databases)?.build()?;
    a_caught_error_counts_until_a_rollback_to_an_older_savepoint(&covenant).await?;
    settles(&databases, (2, 1)).await?;
    a_caught_error_that_undid_everything_commits_nothing(&databases).await?;
    a_key_leaves_no_timeout_behind(&databases).await?;
    a_key_is_stored_in_the_pools_database_and_not_in_the_tenants(&databases).await?;
    no_branch_keeps_another_from_announcing_itself(&databases, &covenant).await?;
    settles(&databases, (2, 1)).await?;
    a_branch_that_began_without_the_coordinator_runs_again(&databases).await?;
    settles(&databases, (3, 2)).await?;
    test_mode_needs_no_coordinator_and_no_tables(&databases).await
}

async fn a_caught_error_counts_until_a_rollback_to_an_older_savepoint(covenant: &Covenant) -> Result<()> {
    for (steps, commits) in [
        (
            &[
                "SAVEPOINT a",
                BAD_STOCK,
                "SAVEPOINT b",
                "ROLLBACK TO b",
                "ROLLBACK TO a",
            ][..],
            true,
        ),
        (&[BAD_STOCK, "SAVEPOINT a", "ROLLBACK TO a"], false),
        (
            &["SAVEPOINT a", BAD_STOCK, "DO 0; SAVEPOINT `A`", "ROLLBACK TO a"],
            false,
        ),
        (&["SAVEPOINT a", BAD_STOCK, "RELEASE SAVEPOINT a"], false),
        (&["DO 0; INSERT INTO stock VALUES ('pen', 1)"], false),
    ] {
        let tx = covenant.begin();
        take(&tx).await?;
        for sql in steps {
            let _caught = tx.mysql(STOCK).await?.query_drop(sql).await;
        }
        order(&tx).await?;
        match commits {
            true => drop(tx.commit().await?),
            false => fails(tx.commit().await, &["STATEMENT_FAILED"]).context(steps.join("; "))?,
        }
    }
    let tx = covenant.begin();
    let no_row = tx
        .postgres(ORDERS)
        .await?
        .query_one("SELECT WHERE false", &[])
        .await;
    fails(no_row, &["Statement"])?;
    order(&tx).await?;
    Ok(tx.commit().await.map(drop)?)
}

async fn a_caught_error_that_undid_everything_commits_nothing(databases: &Databases) -> Result<()> {
    let hasty = builder(databases)?
        .lock_timeout(Duration::from_millis(1))
        .build()?;
    let (holder, tx) = (selling(&hasty).await?, hasty.begin());
    let stock = tx.mysql(STOCK).await?;
    stock.query_drop("INSERT INTO stock VALUES ('before', 1)").await?;
    fails(take(&tx).await, &["Conflict"])?;
    let _may_fail = stock.query_drop("INSERT INTO stock VALUES ('after', 1)").await;
    fails(tx.commit().await, &["Conflict"])?;
    assert_eq!(databases.stock.number("SELECT count(*) FROM stock").await?, 1);
    Ok(holder.rollback().await?)
}

/// Nor is there a deadline, and a cancelled statement is only that.
async fn a_key_leaves_no_timeout_behind(databases: &Databases) -> Result<()> {
    let plain = || -> Result<Builder> {
        let builder = Covenant::builder(databases.client().clone());
        let builder = builder.postgres(ORDERS, databases.orders.postgres_pool()?);
        Ok(builder.mysql(STOCK, databases.stock.mysql_pool()?))
    };
    let tx = plain()?.keys_in(STOCK).build()?.begin_with_key("k").await?;
    let shown = "SELECT @@innodb_lock_wait_timeout, @@wait_timeout";
    assert_eq!(
        tx.mysql(STOCK).await?.query_first(shown).await?,
        Some((50, 28_800))
    );
    let shown = "SELECT current_setting('lock_timeout') || ' ' || current_setting('statement_timeout')";
    for (builder, expected) in [
        (plain()?, "0 0"),
        (plain()?.timeout(Duration::from_secs(1 << 40)), "0 2147483647ms"),
    ] {
        let tx = builder.keys_in(ORDERS).build()?.begin_with_key("k").await?;
        let orders = tx.postgres(ORDERS).await?;
        assert_eq!(orders.query_one(shown, &[]).await?.get::<_, &str>(0), expected);
        let slow = orders.batch_execute("SET LOCAL statement_timeout = 1; SELECT pg_sleep(9)");
        fails(slow.await, &["Statement", "57014"])?;
        tx.rollback().await?;
    }
    Ok(())
}

async fn a_key_is_stored_in_the_pools_database_and_not_in_the_tenants(databases: &Databases) -> Result<()> {
    databases.stock.another("tenant").await?;
    let options = mysql_async::Opts::from_url(&databases.stock.url())?;
    let options = mysql_async::OptsBuilder::from_opts(options).setup(vec!["USE tenant"]);
    let builder = Covenant::builder(databases.client().clone()).mysql(STOCK, mysql_async::Pool::new(options));
    let covenant = builder.keys_in(STOCK).build()?;
    let tx = covenant.begin_with_key("of a tenant").await?;
    let shown = "SELECT DATABASE(), @@innodb_lock_wait_timeout";
    assert_eq!(
        tx.mysql(STOCK).await?.query_first(shown).await?,
        Some(("tenant".to_owned(), 50))
    );
    tx.commit().await?;
    fails(covenant.begin_with_key("of a tenant").await, &["AlreadyDone"])
}

/// A gap lock in `covenant_session` would stop every global transaction.
async fn no_branch_keeps_another_from_announcing_itself(
    databases: &Databases,
    covenant: &Covenant,
) -> Result<()> {
    let announce = "SET innodb_lock_wait_timeout = 1; BEGIN; INSERT INTO covenant_session VALUES (0, 'a'), (1 << 40, 'a'); ROLLBACK";
    let tx = covenant.begin();
    let stock = tx.mysql(STOCK).await?;
    stock
        .query_drop("SELECT n FROM stock FOR UPDATE; SAVEPOINT early")
        .await?;
    tx.postgres(ORDERS).await?;
    stock.rollback_to("early").await?;
    databases.stock.run(announce).await?;
    tx.commit().await?;
    let tx = covenant.begin();
    tx.mysql(STOCK).await?.savepoint("alone").await?;
    tx.commit().await?;
    assert_eq!(
        databases
            .stock
            .number("SELECT count(*) FROM covenant_session")
            .await?,
        0
    );

    // This branch becomes global at its commit, and is prepared without ever having had a row.
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let slow = Covenant::builder(Client::new(&line.url())?).commit_timeout(WAIT_LIMIT);
    let slow = slow.mysql(STOCK, databases.stock.mysql_pool()?).build()?;
    drop(slow.begin().call().await?);
    let tx = slow.begin();
    tx.mysql(STOCK).await?;
    tx.emit(event("late"))?;
    line.cut(Cut::HoldUp);
    let meanwhile = async {
        eventually(async || {
            databases
                .stock
                .prepared()
                .await?
                .pop()
                .context("it is not prepared")
        })
        .await?;
        databases
            .stock
            .run(announce)
            .await
            .map(|()| line.heal(Cut::HoldUp))
    };
    tokio::try_join!(async { Ok(tx.commit().await?) }, meanwhile).map(drop)
}

async fn a_branch_that_began_without_the_coordinator_runs_again(databases: &Databases) -> Result<()> {
    let line = &Proxy::start(databases.coordinator.launch().address()).await?;
    line.cut(Cut::HoldUp);
    let covenant = Covenant::builder(Client::new(&line.url())?).commit_timeout(WAIT_LIMIT);
    let covenant = covenant.postgres(ORDERS, databases.orders.postgres_pool()?);
    let (covenant, mut runs) = (covenant.mysql(STOCK, databases.stock.mysql_pool()?).build()?, 0);
    let block = |tx| {
        runs += 1;
        async move {
            take(&tx).await?;
            line.heal(Cut::HoldUp);
            order(&tx).await
        }
    };
    covenant.run_without_key(block).await?;
    assert_eq!(runs, 2);
    Ok(())
}

async fn test_mode_needs_no_coordinator_and_no_tables(databases: &Databases) -> Result<()> {
    let (orders, stock) =
        tokio::try_join!(databases.orders.another("bare"), databases.stock.another("bare"))?;
    tokio::try_join!(orders.run(ORDERS_TABLE), stock.run(STOCK_TABLE))?;
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    line.cut(Cut::HoldUp);
    let recorded = covenant_sql::test_mode!();
    let covenant = Covenant::builder(Client::new(&line.url())?).test_mode(&recorded);
    let covenant = covenant.postgres(ORDERS, orders.postgres_pool()?).keys_in(ORDERS);
    let covenant = covenant.mysql(STOCK, stock.mysql_pool()?).build()?;
    let place = |sql| {
        covenant.run("k", move |tx| async move {
            tx.emit(event("placed"))?;
            tx.operation(LEDGER_A, "pay")?;
            tx.call().await?.accept(None)?;
            sell(tx.clone()).await?;
            let _caught = tx.mysql(STOCK).await?.query_drop(sql).await;
            Ok::<_, Error>(())
        })
    };
    fails(place(BAD_STOCK).await, &["STATEMENT_FAILED"])?;
    place("DO 0").await?;
    assert_eq!(
        place("DO 0").await.err().map(|error| error.effect()),
        Some(Effect::Earlier)
    );
    assert_eq!(recorded.events(), [event("placed")]);
    assert_eq!(recorded.operations(), [(LEDGER_A.to_owned(), "pay".into())]);
    assert_eq!(orders.number("SELECT count(*) FROM orders").await?, 1);
    assert_eq!(stock.number("SELECT n FROM stock").await?, 999);
    assert_eq!(line.met(), 0);
    Ok(())
}
