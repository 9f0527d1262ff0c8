//! What is special in MySQL and MariaDB. Where the two differ, a scenario expects what its server does.

use covenant_tests::databases::{Kind, ORDERS, STOCK};
use covenant_tests::prelude::*;

use super::Stage;
use crate::script::{Script, only, write};
use crate::traps::Trap;

/// After so many transactions in turn, every pool of the services has used a connection twice.
const POOL_TURNS: usize = 20;

pub(super) async fn a_statement_that_commits_by_itself_is_refused_in_a_block(
    stage: &mut Stage,
) -> Result<()> {
    for sql in [
        "CREATE TABLE ddl (n int)",
        "TRUNCATE hot",
        "LOCK TABLES hot WRITE",
    ] {
        for start in [write("ddl"), only(STOCK, "ddl")] {
            let script = start.sql(STOCK, sql);
            for script in [script.clone(), script.swallowed()] {
                stage
                    .first
                    .run(&script)
                    .fails_with("ENDED_BY_APPLICATION")
                    .await?;
            }
        }
    }
    let stock = &stage.shop.databases.stock;
    ensure!(
        stock.rows("SHOW TABLES LIKE 'ddl'").await?.is_empty(),
        "the table was created"
    );
    ensure!(
        stock.number("SELECT count(*) FROM hot").await? == 1,
        "the table was emptied"
    );
    stage.shop.settles().await
}

pub(super) async fn a_table_without_transactions_is_a_partial_effect(stage: &mut Stage) -> Result<()> {
    let stock = &stage.shop.databases.stock;
    stock.run("CREATE TABLE plain (n int) ENGINE = MyISAM").await?;
    if stock.kind == Kind::Mysql {
        // The newest MySQL would otherwise refuse the statement by itself.
        for mode in ["ON_PERMISSIVE", "OFF_PERMISSIVE", "OFF"] {
            if stock.value::<String>("SELECT @@gtid_mode").await? != "OFF" {
                stock.admin(&format!("SET GLOBAL gtid_mode = {mode}")).await?;
            }
        }
        stock.admin("SET GLOBAL enforce_gtid_consistency = OFF").await?;
    }
    let script = write("partial").sql(STOCK, "INSERT INTO plain VALUES (1)");
    // Neither the block's own error nor a failed statement may hide the change.
    for script in [
        script.clone(),
        script.clone().fail(),
        script.clone().bad_sql(STOCK).swallowed(),
        script.bad_sql(ORDERS).swallowed(),
    ] {
        stage.first.run(&script).fails_with("NOT_TRANSACTIONAL").await?;
    }
    ensure!(stock.number("SELECT count(*) FROM plain").await? == 4);
    stage.shop.settles().await
}

pub(super) async fn a_temporary_table_is_no_partial_effect(stage: &mut Stage) -> Result<()> {
    let stock = stage.shop.databases.stock.clone();
    let with_temporary = |start: Script, engine: &str| {
        let create = format!("CREATE TEMPORARY TABLE IF NOT EXISTS ids (n int) ENGINE = {engine}");
        let filled = start.sql(STOCK, &create).sql(STOCK, "INSERT INTO ids VALUES (1)");
        filled.sql(STOCK, "DROP TEMPORARY TABLE ids")
    };
    let temporary = with_temporary(write("temporary"), "InnoDB");
    if stock.kind == Kind::Mysql {
        // It allows none in a branch.
        stage.first.run(&temporary).is("failed").await?;
        return stage.shop.settles().await;
    }
    let procedure = "CREATE PROCEDURE summarize() CREATE OR REPLACE TEMPORARY TABLE summary SELECT 1";
    stock
        .run(&format!("DROP TABLE IF EXISTS plain; {procedure}"))
        .await?;
    let by_procedure = write("temporary").sql(STOCK, "CALL summarize()");
    stage
        .first
        .run(&by_procedure)
        .fails_with("TEMPORARY_TABLE")
        .await?;
    // One that outlived the commit would be on some connection of the pool, and could not be created again there.
    let kept = write("temporary").sql(STOCK, "create temporary table stock.`kept ids` as select 1");
    for _ in 0..POOL_TURNS {
        stage.first.run(&kept).is("committed").await?;
        stage.shop.gained(&["temporary"]).await?;
    }

    let tables = "CREATE TABLE audit (n int) ENGINE = MyISAM; CREATE TABLE audited (n int); \
        CREATE TRIGGER note AFTER INSERT ON audited FOR EACH ROW INSERT INTO audit VALUES (NEW.n); \
        CREATE PROCEDURE note_and_summarize() BEGIN INSERT INTO audit VALUES (1); CALL summarize(); END";
    stock.run(tables).await?;
    // Otherwise a transaction that begins at once is listed as one that the trigger may have missed (A28).
    covenant("database quiet --database")
        .arg(stock.named_url())
        .exits(0)
        .await?;
    let child = with_temporary(Script::default(), "InnoDB").fail();
    for script in [
        temporary.clone(),
        temporary.clone().sql(STOCK, "SELECT count(*) FROM audit"),
        with_temporary(write("temporary"), "MEMORY"),
        write("temporary").nested("", child).swallowed(),
    ] {
        stage.first.run(&script).is("committed").await?;
        stage.shop.gained(&["temporary"]).await?;
    }
    stage.first.run(&temporary.clone().fail()).is("failed").await?;

    let change = "INSERT INTO `audit` VALUES (1)";
    for script in [
        temporary.sql(STOCK, change),
        with_temporary(write("lasting").sql(STOCK, change), "InnoDB"),
        write("lasting").sql(STOCK, "CALL note_and_summarize()"),
        write("lasting").sql(STOCK, "INSERT INTO audited VALUES (1)"),
    ] {
        stage.first.run(&script).fails_with("NOT_TRANSACTIONAL").await?;
    }
    ensure!(stock.number("SELECT count(*) FROM audit").await? == 4);
    stock.run("DROP TABLE audit").await?;
    stage.shop.settles().await
}

/// MariaDB's error 1020 takes the savepoints with it, so nothing that the application does can save the run.
pub(super) async fn a_snapshot_conflict_is_repeated_although_it_was_caught(stage: &mut Stage) -> Result<()> {
    const CHANGE: &str =
        "/*M! SET STATEMENT innodb_snapshot_isolation = ON FOR */ UPDATE hot SET n = n + 1 WHERE id = 1";
    let stock = stage.shop.databases.stock.clone();
    let endings: [fn(Script) -> Script; 5] = [
        |script| script.sql(STOCK, CHANGE),
        |script| script.sql(STOCK, CHANGE).swallowed(),
        |script| {
            script
                .sql(STOCK, CHANGE)
                .swallowed()
                .sql(STOCK, "DELETE FROM hot WHERE id = 2")
        },
        |script| {
            script
                .nested("", Script::default().sql(STOCK, CHANGE))
                .swallowed()
        },
        |script| {
            let failed = script.sql(STOCK, "SAVEPOINT own").sql(STOCK, CHANGE).swallowed();
            failed.sql(STOCK, "ROLLBACK TO SAVEPOINT own").sql(STOCK, CHANGE)
        },
    ];
    for ending in endings {
        for databases in [&[STOCK][..], &[STOCK, ORDERS]] {
            let mut trap = Trap::new().await?;
            let start =
                (databases.iter()).fold(Script::default(), |script, name| script.insert(name, "snapshot"));
            let start = start.sql(STOCK, "SELECT n FROM hot").wait(&trap.url).swallowed();
            let mut running = stage.first.run(&ending(start));
            let held = running.reaches(trap.hold()).await?;
            stock.run("UPDATE hot SET n = 10").await?;
            held.release().await?;
            let runs = if stock.kind == Kind::Mysql { 1 } else { 2 };
            running.is("committed").await?.has(&format!("runs={runs}"))?;
            ensure!(stock.number("SELECT n FROM hot").await? == 11);
            stock.run("UPDATE hot SET n = 0").await?;
            for name in databases {
                stage.shop.expect_in(name, "snapshot");
            }
        }
    }
    stage.shop.settles().await
}

pub(super) async fn error_4031_ends_a_connection_only_in_mysql(stage: &mut Stage) -> Result<()> {
    let stock = &stage.shop.databases.stock;
    if stock.kind == Kind::Mysql {
        // It sends that error to a session that was idle for too long.
        let mut trap = Trap::new().await?;
        let script = only(STOCK, "idle").sql(STOCK, "SET SESSION wait_timeout = 1");
        let script = script.wait(&trap.url).insert(STOCK, "idle").swallowed();
        let mut running = stage.first.run(&script);
        let held = running.reaches(trap.hold()).await?;
        stage.shop.settles().await?;
        held.release().await?;
        running.is("failed").await?;
    } else {
        let script = only(STOCK, "4031").sql(STOCK, "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 4031");
        stage.first.run(&script.swallowed()).is("committed").await?;
        stage.shop.expect_in(STOCK, "4031");
    }
    stage.shop.settles().await
}
