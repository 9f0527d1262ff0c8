//! Transactions that use one database, and the moment at which they become global.

use covenant_tests::databases::{Database, ORDERS, STOCK};
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use futures_util::future::try_join_all;

use super::Stage;
use crate::script::{Script, only, write};
use crate::service::{Running, Service};
use crate::traps::Trap;

pub(super) async fn only_a_second_database_needs_the_coordinator(stage: &mut Stage) -> Result<()> {
    let databases = &stage.shop.databases;
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    // The coordinator takes connections and never answers, which is slower to notice than a refusal.
    line.cut(Cut::HoldUp);
    let urls = databases.both().map(Database::url);
    let service = Service::start_with(stage.language, line, None, urls).await?;
    let keyed = only(ORDERS, "no coordinator").key("no coordinator");
    for script in [&keyed, &only(STOCK, "no coordinator")] {
        service.run(script).is("committed").await?;
    }
    service.run(&keyed).fails_with("ALREADY_DONE").await?;

    let global = [
        write("global"),
        write("global").swallowed(),
        only(STOCK, "global").insert(ORDERS, "global").swallowed(),
        only(ORDERS, "global").emit("global").swallowed(),
    ];
    let fails = |script| service.run(script).fails_with("COORDINATOR_UNREACHABLE");
    try_join_all(global.iter().map(fails)).await?;

    service.line.heal(Cut::HoldUp);
    let script = only(STOCK, "coordinator is back").insert(ORDERS, "coordinator is back");
    service.run(&script).is("committed").await?;
    stage
        .shop
        .gained(&["no coordinator", "coordinator is back"])
        .await
}

pub(super) async fn only_a_second_database_needs_the_agents_tables(stage: &mut Stage) -> Result<()> {
    let databases = &stage.shop.databases;
    let others = try_join_all(databases.both().map(|database| database.another("bare"))).await?;
    for other in &others {
        other.run("CREATE TABLE effect (label varchar(64))").await?;
    }
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let urls = [others[0].url(), others[1].url()];
    let service = Service::start_with(stage.language, line, None, urls).await?;
    service.run(&write("global")).fails_with("WRONG_DATABASE").await?;
    for (name, other) in [ORDERS, STOCK].into_iter().zip(&others) {
        service.run(&only(name, "bare")).is("committed").await?;
        let labels = other.rows("SELECT label FROM effect").await?.concat();
        ensure!(labels == ["bare"], "{name} has {labels:?}");
    }
    stage.shop.settles().await
}

pub(super) async fn a_caught_error_has_the_databases_own_meaning(stage: &mut Stage) -> Result<()> {
    let caught = |database| only(database, "caught alone").bad_sql(database).swallowed();
    // PostgreSQL has failed the whole transaction, and would answer COMMIT with a silent rollback.
    stage
        .first
        .run(&caught(ORDERS))
        .fails_with("STATEMENT_FAILED")
        .await?;
    stage.first.run(&caught(STOCK)).is("committed").await?;
    stage.shop.expect_in(STOCK, "caught alone");
    let becomes_global = caught(STOCK).insert(ORDERS, "caught alone");
    stage
        .first
        .run(&becomes_global)
        .fails_with("STATEMENT_FAILED")
        .await?;
    stage.shop.settles().await
}

pub(super) async fn a_timeout_that_was_given_applies(stage: &mut Stage) -> Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let late = async |script: Script| {
        let mut trap = Trap::new().await?;
        let script = script.wait(&trap.url).swallowed().within(TIMEOUT);
        let mut running = stage.first.run(&script);
        // On a busy machine the deadline may come before the wait.
        if let Some(held) = running.unless_answered(trap.hold()).await? {
            tokio::time::sleep(TIMEOUT).await;
            let _ = held.release().await;
        }
        running.is("failed").await
    };
    tokio::try_join!(late(only(ORDERS, "late")), late(only(STOCK, "late")))?;
    stage.shop.settles().await
}

pub(super) async fn a_rollback_to_before_the_second_database_keeps_the_transaction(
    stage: &mut Stage,
) -> Result<()> {
    for [first, second] in [[ORDERS, STOCK], [STOCK, ORDERS]] {
        let by_hand = only(first, "kept")
            .sql(first, "SAVEPOINT early")
            .insert(second, "kept");
        let by_hand = by_hand.sql(first, "ROLLBACK TO SAVEPOINT early");
        let child = only(first, "undone").insert(second, "undone").fail();
        let by_child = only(first, "kept").nested("", child).swallowed();
        for script in [by_hand, by_child.insert(second, "kept")] {
            let script = script
                .note_lock_timeout(first)
                .lock_timeout(Duration::from_secs(7));
            stage.first.run(&script).is("committed").await?;
            stage.shop.expect_in(first, "7000");
            stage.shop.gained(&["kept"]).await?;
        }
    }
    Ok(())
}

pub(super) async fn a_cancelled_wait_for_a_standby_is_no_success(stage: &mut Stage) -> Result<()> {
    cancel_the_wait_for_a_standby(stage, async |running| running.fails_with("NOT_REPLICATED").await).await
}

/// Rust's pool drops the server's warning, so the library learns no more than a program without it.
pub(super) async fn without_warnings_a_cancelled_wait_for_a_standby_passes_for_a_success(
    stage: &mut Stage,
) -> Result<()> {
    cancel_the_wait_for_a_standby(stage, async |running| running.is("committed").await).await
}

async fn cancel_the_wait_for_a_standby(
    stage: &mut Stage,
    check: impl AsyncFnOnce(Running) -> Result<Value>,
) -> Result<()> {
    let orders = stage.shop.databases.orders.clone();
    let cancel = async || {
        let waiting =
            "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        while orders.number(waiting).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    wait_for_an_absent_standby(&orders).await?;
    let running = stage.first.run(&only(ORDERS, "unreplicated").key("unreplicated"));
    let answer = tokio::select! {
        answer = check(running) => answer,
        () = cancel() => bail!("PostgreSQL does not answer"),
    };
    name_standbys(&orders, "").await?;
    answer?;
    stage.shop.databases.wait_joined().await?;
    stage.shop.expect_in(ORDERS, "unreplicated");
    stage.shop.settles().await
}

/// While there is one, the server speaks German, so that no library can rely on the text of its warning.
pub(super) async fn name_standbys(orders: &Database, names: &str) -> Result<()> {
    let language = if names.is_empty() { "C" } else { "de_DE.utf8" };
    orders
        .admin(&format!("ALTER SYSTEM SET lc_messages = '{language}'"))
        .await?;
    orders
        .admin(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"))
        .await?;
    orders.admin("SELECT pg_reload_conf()").await
}

/// Makes every later commit wait.
pub(super) async fn wait_for_an_absent_standby(orders: &Database) -> Result<()> {
    name_standbys(orders, "absent").await?;
    // The setting applies once the checkpointer has read it, and a commit then waits.
    let waits = eventually(async || {
        let write = orders.admin("CREATE TABLE probe (); DROP TABLE probe");
        let late = tokio::time::timeout(Duration::from_secs(1), write).await;
        let waiting = orders.number("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
        ensure!(late.is_err() && waiting.await? > 0, "no commit waits");
        Ok(())
    });
    waits.await
}
