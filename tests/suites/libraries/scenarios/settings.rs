//! The sessions' settings, and the statements that frameworks send by themselves.

use covenant_tests::databases::{Kind, ORDERS, PASSWORD, STOCK, USER};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;

use super::Stage;
use crate::script::{Script, only, write};
use crate::service::{Language, Service};
use crate::traps::Trap;

/// The timeouts that a library may set, as one text.
const TIMEOUTS: [(&str, &str); 2] = [
    (
        ORDERS,
        "SELECT concat_ws(' ', current_setting('lock_timeout'), current_setting('statement_timeout'), \
         current_setting('idle_in_transaction_session_timeout'))",
    ),
    (
        STOCK,
        "SELECT concat_ws(' ', @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@wait_timeout)",
    ),
];

fn note_timeouts(script: Script, (database, query): (&str, &str)) -> Script {
    script.sql(database, &format!("INSERT INTO effect {query}"))
}

pub(super) async fn no_setting_outlives_its_transaction(stage: &mut Stage) -> Result<()> {
    let mut own = Vec::new();
    for (database, (_, query)) in stage.shop.databases.both().into_iter().zip(TIMEOUTS) {
        own.push(database.session().await?.value::<String>(query).await?);
    }
    // Each round may get another connection of the pool.
    for _ in 0..3 {
        stage.first.run(&write("sets")).is("committed").await?;
        stage
            .first
            .run(&write("sets and fails").fail())
            .is("failed")
            .await?;
        for (timeouts, own) in TIMEOUTS.into_iter().zip(&own) {
            let script = note_timeouts(Script::default(), timeouts).default_timeout();
            stage.first.run(&script).is("committed").await?;
            stage.shop.expect_in(timeouts.0, own);
        }
        stage.shop.gained(&["sets"]).await?;
    }
    Ok(())
}

pub(super) async fn a_stricter_timeout_of_the_session_stays(stage: &mut Stage) -> Result<()> {
    let (orders, stock) = (
        stage.shop.databases.orders.clone(),
        stage.shop.databases.stock.clone(),
    );
    let role = format!("ALTER ROLE {USER}");
    let strict = format!(
        "{role} SET lock_timeout = '1s'; {role} SET statement_timeout = '12s'; \
         {role} SET idle_in_transaction_session_timeout = '13s'"
    );
    orders.admin(&strict).await?;
    let global = |[rows, metadata, idle]: [&str; 3]| {
        format!(
            "SET GLOBAL innodb_lock_wait_timeout = {rows}, GLOBAL lock_wait_timeout = {metadata}, GLOBAL wait_timeout = {idle}"
        )
    };
    stock.admin(&global(["1", "2", "14"])).await?;
    // Nor does the dialect matter.
    let mode = if stock.kind == Kind::Mariadb {
        "ORACLE"
    } else {
        "ANSI"
    };
    stock
        .admin(&format!("SET GLOBAL sql_mode = '{mode},NO_BACKSLASH_ESCAPES'"))
        .await?;
    // Only new connections get these values.
    let service = Service::start(stage.language, &stage.shop.databases, None).await?;
    for [first, second] in [[0, 1], [1, 0]].map(|order| order.map(|index| TIMEOUTS[index])) {
        let script = note_timeouts(only(first.0, "strict").insert(second.0, "strict"), second);
        service.run(&note_timeouts(script, first)).is("committed").await?;
        stage.shop.expect_in(ORDERS, "1s 12s 13s");
        stage.shop.expect_in(STOCK, "1 2 14");
        stage.shop.gained(&["strict"]).await?;
    }
    orders.admin(&format!("{role} RESET ALL")).await?;
    stock.admin("SET GLOBAL sql_mode = DEFAULT").await?;
    stock.admin(&global(["DEFAULT"; 3])).await
}

pub(super) async fn a_wait_for_a_metadata_lock_ends(stage: &mut Stage) -> Result<()> {
    let (mut holder, mut trap) = (stage.shop.databases.stock.session().await?, Trap::new().await?);
    holder.run("LOCK TABLES hot WRITE").await?;
    let script = write("metadata")
        .lock(STOCK)
        .swallowed()
        .wait(&trap.url)
        .swallowed();
    let mut running = stage
        .first
        .run(&script.fail().lock_timeout(Duration::from_secs(1)));
    let held = running.reaches(trap.hold()).await?;
    holder.run("UNLOCK TABLES").await?;
    held.release().await?;
    running.is("failed").await?;
    stage.shop.settles().await
}

pub(super) async fn the_first_statement_may_choose_the_isolation_level(stage: &mut Stage) -> Result<()> {
    let note = "INSERT INTO effect SELECT current_setting('transaction_isolation')";
    for start in [Script::default(), only(STOCK, "isolated")] {
        let script = start.sql(ORDERS, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ");
        stage.first.run(&script.sql(ORDERS, note)).is("committed").await?;
        stage.shop.expect_in(ORDERS, "repeatable read");
    }
    stage.shop.expect_in(STOCK, "isolated");
    stage.shop.settles().await
}

pub(super) async fn an_error_that_frameworks_catch_on_purpose_fails_nothing(stage: &mut Stage) -> Result<()> {
    for probe in [
        "INSERT INTO hot VALUES (1, 0)",
        "SELECT 1 FROM no_such_table",
        "DESCRIBE no_such_table",
        "SELECT @@no_such_variable",
        "RELEASE SAVEPOINT no_such_savepoint",
    ] {
        let script = write("probed").sql(STOCK, probe);
        stage.first.run(&script).is("failed").await?;
        stage.first.run(&script.swallowed()).is("committed").await?;
        stage.shop.gained(&["probed"]).await?;
    }
    Ok(())
}

pub(super) async fn no_password_is_shown(stage: &mut Stage) -> Result<()> {
    const WRONG: &str = "Xk3vqZr8wm";
    let databases = &stage.shop.databases;
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let urls = [
        (databases.orders.url()).replace(&format!("{USER}@"), &format!("nobody_here:{WRONG}@")),
        databases.stock.url().replace(PASSWORD, WRONG),
    ];
    let service = Service::start_with(stage.language, line, None, urls).await?;
    let refused = |database| {
        let script = only(database, "refused").within(Duration::from_secs(2));
        service.run(&script).is("failed")
    };
    let answers = tokio::try_join!(refused(ORDERS), refused(STOCK))?;
    let said = format!(
        "{answers:?} {:?} {:?}",
        service.process.stdout(),
        service.process.stderr()
    );
    ensure!(!said.contains(WRONG), "{said}");
    Ok(())
}

pub(super) async fn only_prepared_transactions_add_to_the_statistics(stage: &mut Stage) -> Result<()> {
    let orders = stage.shop.databases.orders.clone();
    orders
        .admin("CREATE EXTENSION IF NOT EXISTS pg_stat_statements; SELECT pg_stat_statements_reset()")
        .await?;
    // Queries are merged whatever their values, so only other statements can add an entry each time.
    let entries =
        r"SELECT query FROM pg_stat_statements WHERE query ~* '^\s*(SET|SAVEPOINT|RELEASE|DO)\M' ORDER BY 1";
    for round in 0..3 {
        let label = format!("counted {round}");
        let called = only(STOCK, &label).call(&stage.second.join_url(), only(ORDERS, &label));
        let late = only(STOCK, &label).insert(ORDERS, &label);
        for script in [write(&label), write(&label).key(&label), late, called] {
            let script = script.within(Duration::from_secs(20 + round));
            stage.first.run(&script).is("committed").await?;
            stage.shop.expect(&[&label]);
        }
        stage.first.run(&only(ORDERS, &label)).is("committed").await?;
        stage.shop.expect_in(ORDERS, &label);
    }
    // This entry shows that such statements are counted. Only Rust has one of its own, for the mark.
    orders.run("SET covenant_test.counted = 1").await?;
    let expected = 1 + usize::from(matches!(stage.language, Language::Rust));
    let mut own = orders.rows(entries).await?.concat();
    own.retain(|query| ["covenant", "LOCAL"].iter().any(|word| query.contains(word)));
    ensure!(own.len() == expected, "pg_stat_statements has {own:?}");
    stage.shop.settles().await
}
