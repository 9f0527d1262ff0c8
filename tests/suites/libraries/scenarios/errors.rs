//! The rows of the specification's table that no other scenario meets.

use covenant_tests::databases::{ORDERS, STOCK};
use covenant_tests::prelude::*;

use super::Stage;
use crate::contract;
use crate::script::{Script, only, write};
use crate::traps::Trap;

pub(super) async fn each_failure_has_its_reason_and_effect(stage: &mut Stage) -> Result<()> {
    let tables = "CREATE TABLE seat (name text UNIQUE DEFERRABLE INITIALLY DEFERRED); CREATE TABLE fatal (n int); \
        CREATE FUNCTION hang_up() RETURNS trigger LANGUAGE plpgsql AS \
        $$ BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(10); RETURN NULL; END $$; \
        CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON fatal INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hang_up()";
    stage.shop.databases.orders.run(tables).await?;
    let (start, hang_up) = (
        || write("fails"),
        "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(10)",
    );
    let twice = "INSERT INTO seat VALUES ('12A'), ('12A')";
    for (reason, script) in [
        ("DATABASE_UNKNOWN", start().insert("nowhere", "fails")),
        ("ENDED_BY_APPLICATION", start().sql(ORDERS, "COMMIT").swallowed()),
        ("DATABASE_ERROR", start().sql(ORDERS, twice)),
        ("DATABASE_ERROR", only(ORDERS, "fails").sql(ORDERS, twice)),
        ("DATABASE_UNREACHABLE", start().sql(ORDERS, hang_up).swallowed()),
        (
            "CONNECTION_LOST",
            only(ORDERS, "fails").sql(ORDERS, "INSERT INTO fatal VALUES (1)"),
        ),
    ] {
        stage.first.run(&script).fails_with(reason).await?;
    }
    stage.shop.settles().await
}

pub(super) async fn a_conflict_and_a_held_key_use_up_the_runs(stage: &mut Stage) -> Result<()> {
    let mut trap = Trap::new().await?;
    let mut holder = stage.first.run(&write("held").wait(&trap.url).key("held"));
    let held = holder.reaches(trap.hold()).await?;
    let conflict = write("conflict").sql(ORDERS, "DO $$ BEGIN RAISE serialization_failure; END $$");
    let waiter = write("waits").key("held").lock_timeout(Duration::from_millis(20));
    let (answer, _) = tokio::try_join!(
        stage.first.run(&conflict).fails_with("CONFLICT"),
        stage.second.run(&waiter).fails_with("KEY_IN_USE")
    )?;
    answer.has(&format!("runs={}", contract::number("runs")?))?;
    held.release().await?;
    holder.is("committed").await?;
    stage.shop.gained(&["held"]).await
}

pub(super) async fn the_timeouts_have_their_defaults_and_their_limit(stage: &mut Stage) -> Result<()> {
    for (name, script) in [
        ("timeout", Script::default().default_timeout()),
        (
            "longest timeout",
            Script::default().within(Duration::from_secs(120)),
        ),
    ] {
        let mut trap = Trap::new().await?;
        let script = script.call(&trap.url, Script::default()).swallowed();
        let mut running = stage
            .first
            .run(&script.note_lock_timeout(ORDERS).note_lock_timeout(STOCK));
        let duration = running.reaches(trap.hold()).await?.duration_ms()?;
        ensure!(duration == contract::number(name)?, "the {name} is {duration} ms");
        running.is("committed").await?;
        stage
            .shop
            .gained(&[&contract::number("lock timeout")?.to_string()])
            .await?;
    }
    Ok(())
}

pub(super) async fn a_key_has_a_limit(stage: &mut Stage) -> Result<()> {
    let longest = "k".repeat(contract::number("key")?.try_into()?);
    stage
        .first
        .run(&write("long key").key(&longest))
        .is("committed")
        .await?;
    let too_long = write("longer key").key(&format!("{}é", &longest[1..]));
    stage.first.run(&too_long).fails_with("BAD_ARGUMENT").await?;
    stage.shop.gained(&["long key"]).await
}

pub(super) async fn what_only_the_library_sees_is_shown_in_the_status(stage: &mut Stage) -> Result<()> {
    let full = "DO $$ BEGIN RAISE 'full' USING ERRCODE = '53100'; END $$";
    let read_only = "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290";
    let databases = &stage.shop.databases;
    eventually(async || {
        for (database, sql) in [(ORDERS, full), (STOCK, read_only)] {
            stage
                .first
                .run(&Script::default().sql(database, sql))
                .is("failed")
                .await?;
        }
        databases.exits(1, "status").await?.prints(&["(53100)", "(1290)"])
    })
    .await?;
    stage.first.run(&write("works again")).is("committed").await?;
    databases.shows(0, "status", "needs=[]").await?;
    stage.shop.gained(&["works again"]).await
}
