//! Every mistake gets a clear error and leaves nothing behind, and so does every dropped future.

use covenant_tests::databases::{Database, mysql_options};
use mysql_async::prelude::Queryable;
use mysql_async::{PoolConstraints, PoolOpts};

use super::*;

const BAD_ORDER: &str = "INSERT INTO orders (item) VALUES (NULL)";
const BAD_STOCK: &str = "SELECT 1; INSERT INTO stock VALUES ('pen', 1)";

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_gets_a_clear_error_and_leaves_nothing_behind() -> Result<()> {
    let setup = Setup {
        postgres: &["max_prepared_transactions=16"],
        ..Setup::default()
    };
    let databases = shop(setup).await?;
    let covenant = builder(&databases)?.build()?;
    wrong_names_and_arguments(&databases, &covenant).await?;
    pools_at_other_databases(&databases).await?;
    swallowed_errors_and_statements_that_commit(&covenant).await?;
    no_room_for_prepared_transactions(&databases, &covenant).await?;
    use_after_the_end_or_the_deadline(&databases, &covenant).await?;
    dropped_transactions_and_statements(&databases).await?;
    settles(&databases, (0, 0)).await?;

    savepoints_undo_failures(&covenant).await?;
    settles(&databases, (1, 1)).await?;
    partial_effects_are_not_called_aborted(&databases, &covenant).await?;
    settles(&databases, (3, 1)).await
}

async fn wrong_names_and_arguments(databases: &Databases, covenant: &Covenant) -> Result<()> {
    type Mistake = fn(&Transaction) -> Result<(), Error>;
    let mistakes: [(Mistake, &str); 4] = [
        (|tx| tx.operation(STOCK, "x"), "takes no operation"),
        (
            |tx| tx.operation("a", "x").and(tx.operation("a", "y")),
            "second operation",
        ),
        (|tx| tx.emit(event("")), "the subject"),
        (|tx| tx.operation("nobody", "x"), "PARTICIPANT_UNKNOWN"),
    ];
    for (mistake, said) in mistakes {
        let tx = selling(covenant).await?;
        let _ignored = mistake(&tx);
        fails(tx.commit().await, &[said])?;
    }
    let tx = selling(covenant).await?;
    fails(
        tx.postgres("order").await,
        &["Setup", "\"order\"", "\"orders\", \"stock\""],
    )?;
    fails(tx.commit().await, &["no pool"])?;
    fails(covenant.begin().postgres(STOCK).await, &["Transaction::mysql"])?;
    let unknown = builder(databases)?.postgres("billing", databases.orders.postgres_pool()?);
    let tx = selling(&unknown.build()?).await?;
    fails(tx.postgres("billing").await, &["Setup", "DATABASE_UNKNOWN"])?;
    fails(tx.commit().await, &["DATABASE_UNKNOWN"])?;
    for key in ["", "a\0b", &"k".repeat(256)] {
        fails(covenant.run(key, sell).await, &["Misuse", "1 to 255 bytes"])?;
    }
    let keyless = without_pools(databases).remote(ORDERS).build()?;
    fails(keyless.run("k", sell).await, &["keys_in"])?;
    let tx = keyless.begin();
    tx.emit(event("alone"))?;
    fails(tx.commit().await, &["events and nothing else"])?;
    let early = covenant.run_without_key(async |tx| sell(tx.clone()).await.and(tx.commit().await));
    fails(early.await, &["the library ends this transaction"])
}

/// First they lack the agent's tables. Then they have copies, which is what a restored dump gives.
async fn pools_at_other_databases(databases: &Databases) -> Result<()> {
    let (orders, stock) = (
        databases.orders.another("other").await?,
        databases.stock.another("other").await?,
    );
    let copy = |table| {
        format!("CREATE TABLE {table} LIKE stock.{table}; INSERT INTO {table} SELECT * FROM stock.{table}")
    };
    orders
        .run("CREATE TABLE orders (id bigint DEFAULT 1, item text)")
        .await?;
    stock.admin(&copy("stock")).await?;
    let check = async |name, orders: &Database, stock: &Database| {
        let covenant = without_pools(databases).keys_in(name);
        let covenant = covenant
            .postgres(ORDERS, orders.postgres_pool()?)
            .mysql(STOCK, stock.mysql_pool()?);
        let (covenant, said) = (
            covenant.build()?,
            format!("the pool for {name} leads to another database"),
        );
        fails(covenant.run_without_key(sell).await, &["Setup", &said])?;
        fails(covenant.run("k", sell).await, &["Setup", &said])?;
        let with_event = covenant.run_without_key(async |tx| {
            match name {
                ORDERS => order(&tx).await.map(drop),
                _ => take(&tx).await.map(drop),
            }?;
            tx.emit(event("elsewhere"))
        });
        fails(with_event.await, &["Setup", &said])
    };
    check(ORDERS, &orders, &databases.stock).await?;
    check(STOCK, &databases.orders, &stock).await?;
    let tables = std::fs::read_to_string(repository().join("participant/database/sql/postgres.sql"))?;
    orders
        .run(&format!("CREATE SCHEMA covenant_agent; {tables}"))
        .await?;
    stock
        .admin(&["covenant_identity", "covenant_key"].map(copy).join("; "))
        .await?;
    stock
        .admin("CREATE TABLE covenant_proof LIKE stock.covenant_proof; CREATE TABLE covenant_session LIKE stock.covenant_session")
        .await?;
    check(ORDERS, &orders, &databases.stock).await?;
    check(STOCK, &databases.orders, &stock).await?;
    assert_eq!(orders.number("SELECT count(*) FROM orders").await?, 0);
    assert_eq!(stock.number("SELECT n FROM stock").await?, 1000);
    orders.nothing_prepared().await
}

async fn swallowed_errors_and_statements_that_commit(covenant: &Covenant) -> Result<()> {
    for (database, sql, first, later) in [
        (ORDERS, BAD_ORDER, "Some(\"23502\")", "STATEMENT_FAILED"),
        (STOCK, BAD_STOCK, "Some(\"1062\")", "STATEMENT_FAILED"),
        (ORDERS, "COMMIT", "was not sent", "Misuse"),
        (ORDERS, "SELECT 1; COMMIT", "was not sent", "ENDED_BY_APPLICATION"),
        (STOCK, "COMMIT", "would commit by itself", "Misuse"),
        (
            STOCK,
            "CREATE TABLE more (n int)",
            "would commit by itself",
            "Misuse",
        ),
    ] {
        let tx = selling(covenant).await?;
        let run = async |sql| match database {
            ORDERS => tx.postgres(ORDERS).await?.batch_execute(sql).await,
            _ => tx.mysql(STOCK).await?.query::<u8>(sql).await.map(drop),
        };
        fails(run(sql).await, &[first])?;
        fails(run("SELECT 1").await, &[later])?;
        fails(tx.commit().await, &[later])?;
    }
    Ok(())
}

async fn no_room_for_prepared_transactions(databases: &Databases, covenant: &Covenant) -> Result<()> {
    let each = async |sql: &str| -> Result<()> {
        let mut session = databases.orders.session().await?;
        for number in 0..16 {
            session.run(&format!("{sql} 'other-{number}'")).await?;
        }
        Ok(())
    };
    each("BEGIN; PREPARE TRANSACTION").await?;
    fails(
        covenant.run_without_key(sell).await,
        &["Setup", "raise max_prepared_transactions"],
    )?;
    // The branch in the other database was prepared, and is gone before the error returns.
    assert_eq!(databases.stock.prepared().await?, [""; 0]);
    each("ROLLBACK PREPARED").await
}

async fn use_after_the_end_or_the_deadline(databases: &Databases, covenant: &Covenant) -> Result<()> {
    let tx = covenant.begin();
    let (orders, stock) = (tx.postgres(ORDERS).await?, tx.mysql(STOCK).await?);
    tx.clone().commit().await?;
    fails(
        orders
            .batch_execute("INSERT INTO orders (item) VALUES ('late')")
            .await,
        &["Ended"],
    )?;
    fails(stock.query_drop(TAKE_PEN).await, &["Ended"])?;
    fails(tx.emit(event("late")), &["Ended"])?;
    fails(tx.clone().rollback().await, &["Ended"])?;
    fails(tx.commit().await, &["Ended"])?;
    let tx = selling(covenant).await?;
    tx.clone().rollback().await?;
    fails(tx.commit().await, &["ROLLED_BACK"])?;

    let brief = builder(databases)?.timeout(Duration::from_millis(500)).build()?;
    let slow = brief.run_without_key(async |tx| {
        order(&tx).await?;
        tx.mysql(STOCK).await?.query_drop("DO SLEEP(2)").await
    });
    // The server itself ends a branch that a hung application leaves open.
    let hung = brief.begin();
    let _may_be_late = sell(hung.clone()).await;
    fails(slow.await, &["DEADLINE_EXCEEDED"])?;
    settles(databases, (0, 0)).await?;
    fails(hung.commit().await, &["DEADLINE_EXCEEDED"])
}

/// Each pool has one connection and does not reset it, so its next user would get whatever was left open.
async fn dropped_transactions_and_statements(databases: &Databases) -> Result<()> {
    let orders = databases.orders.postgres_pool()?;
    orders.resize(1);
    let one = PoolOpts::new().with_constraints(PoolConstraints::new(1, 1).context("constraints")?);
    let options = mysql_options(&databases.stock.url())?.pool_opts(one.with_reset_connection(false));
    let stock = mysql_async::Pool::new(options);
    let covenant = without_pools(databases).postgres(ORDERS, orders.clone());
    let covenant = covenant.mysql(STOCK, stock.clone()).build()?;
    let is_clean = async || {
        let shown = orders.get().await?.query_one("SHOW lock_timeout", &[]).await?;
        assert_eq!(shown.get::<_, &str>(0), "0");
        let mut conn = stock.get_conn().await?;
        // This fails inside an XA transaction.
        conn.query_drop("BEGIN; ROLLBACK").await?;
        let timeouts = conn
            .query_first("SELECT @@innodb_lock_wait_timeout, @@wait_timeout")
            .await?;
        assert_eq!(timeouts, Some((50, 28_800)));
        settles(databases, (0, 0)).await
    };
    let kept = selling(&covenant).await?.postgres(ORDERS).await?;
    is_clean().await?;
    fails(kept.batch_execute("SELECT 1").await, &["Ended"])?;

    let tx = selling(&covenant).await?;
    let (in_orders, in_stock) = (tx.postgres(ORDERS).await?, tx.mysql(STOCK).await?);
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    tokio::select! {
        ended = in_orders.batch_execute("SELECT pg_sleep(59)") => bail!("{ended:?}"),
        seen = eventually(async || (databases.orders.number(sleeping).await? == 1).then_some(()).context("awake")) => seen?,
    }
    fails(tx.commit().await, &["STATEMENT_CANCELLED"])?;
    fails(in_stock.query_drop("DO 0").await, &["Ended"])?;
    is_clean().await?;

    // This drops the same work at one await after the other, until it gets to its end.
    for polls in 1.. {
        let work = covenant.run_without_key(async |tx| {
            sell(tx.clone()).await?;
            tx.mysql(STOCK).await?.query_drop(BAD_STOCK).await
        });
        let ended = poll_at_most(polls, work).await;
        is_clean().await?;
        if let Some(result) = ended {
            return fails(result, &["1062"]);
        }
    }
    Ok(())
}

async fn poll_at_most<T>(mut polls: u32, future: impl Future<Output = T>) -> Option<T> {
    let mut future = Box::pin(future);
    std::future::poll_fn(|context| {
        polls -= 1;
        match future.as_mut().poll(context) {
            std::task::Poll::Pending if polls == 0 => None.into(),
            other => other.map(Some),
        }
    })
    .await
}

async fn savepoints_undo_failures(covenant: &Covenant) -> Result<()> {
    let tx = selling(covenant).await?;
    let (orders, stock) = (tx.postgres(ORDERS).await?, tx.mysql(STOCK).await?);
    tokio::try_join!(orders.savepoint("before"), stock.savepoint("before"))?;
    sell(tx.clone()).await?;
    fails(orders.batch_execute(BAD_ORDER).await, &["23502"])?;
    fails(stock.query_drop(BAD_STOCK).await, &["1062"])?;
    // A savepoint after the failure would not undo it.
    fails(stock.savepoint("after").await, &["STATEMENT_FAILED"])?;
    fails(stock.rollback_to("a`b").await, &["cannot be named"])?;
    tokio::try_join!(orders.rollback_to("before"), stock.rollback_to("before"))?;
    assert_eq!(orders.simple_query("SELECT 1; SELECT 2").await?.len(), 6);
    Ok(tx.commit().await.map(drop)?)
}

async fn partial_effects_are_not_called_aborted(databases: &Databases, covenant: &Covenant) -> Result<()> {
    a_branch_that_was_committed_manually_is_a_heuristic(databases, covenant).await?;
    let tx = selling(covenant).await?;
    let orders = tx.postgres(ORDERS).await?;
    // With this setting the quote after the backslash does not end the string, so the library misses the COMMIT.
    let (escapes, hidden) = ("SET standard_conforming_strings = off", r"SELECT '\''; COMMIT");
    orders.batch_execute(escapes).await?;
    fails(orders.batch_execute(hidden).await, &["NotAtomic"])?;
    fails(order(&tx).await, &["NotAtomic"])?;
    fails(tx.commit().await, &["NotAtomic", "ran COMMIT"])?;
    let orders = covenant.begin();
    let failing = orders.postgres(ORDERS).await?;
    failing.batch_execute(escapes).await?;
    fails(
        failing.batch_execute(&format!("{hidden}; SELECT 1 / 0")).await,
        &["NotAtomic"],
    )?;
    let tx = selling(covenant).await?;
    let commented = tx.postgres(ORDERS).await?.execute("/* now */ COMMIT", &[]).await;
    fails(commented, &["Misuse", "was not sent"])?;
    tx.rollback().await?;
    let (unaware, commit) = hiding(databases, "COMMIT").await?;
    for is_global in [true, false] {
        let tx = if is_global {
            selling(&unaware).await?
        } else {
            unaware.begin()
        };
        tx.postgres(ORDERS).await?.execute(&commit, &[]).await?;
        fails(tx.commit().await, &["NotAtomic", "ran COMMIT"])?;
    }

    databases
        .stock
        .run("CREATE TABLE notes (n int) ENGINE = MyISAM")
        .await?;
    // It is global, but has only one branch to commit.
    let alone = covenant.begin();
    alone.postgres(ORDERS).await?;
    for tx in [selling(covenant).await?, alone] {
        tx.mysql(STOCK)
            .await?
            .query_drop("INSERT INTO notes VALUES (1)")
            .await?;
        let error = tx.commit().await.err().context("it committed")?;
        ensure!(!error.had_no_effect());
        fails(Err::<(), _>(error), &["NotAtomic", "MyISAM"])?;
    }
    Ok(())
}

async fn a_branch_that_was_committed_manually_is_a_heuristic(
    databases: &Databases,
    covenant: &Covenant,
) -> Result<()> {
    let tx = covenant.begin();
    let call = tx.call().await?;
    let service = covenant.join(call.context()).await?;
    let stock = service.transaction().mysql(STOCK).await?;
    stock.query_drop("DO 0").await?;
    call.accept(Some(&service.finish().await?))?;
    let prepared = databases.stock.prepared().await?;
    let own = prepared.iter().find(|id| id.starts_with(tx.id()));
    let id = own.and_then(|id| covenant_agent::xa::XaId::parse(id));
    databases.stock.commit_manually(&id.context("no branch")?).await?;
    fails(tx.commit().await, &["Heuristic", "BRANCH_NOT_PREPARED"])
}
