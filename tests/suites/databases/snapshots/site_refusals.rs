//! A backup of a site that fails leaves nothing, and a restore that is refused changes nothing.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use covenant_tests::databases::{PASSWORD, start_pgbouncer};

use super::*;

#[tokio::test]
async fn a_backup_that_would_lack_something_fails_and_leaves_nothing() -> Result<()> {
    let (site, programs, folder) = (bank(Setup::default()).await?, scratch()?, scratch()?);
    let (programs, path) = (programs.path(), folder.path().join("b"));
    let with = |variable| backup(&site, &path).env(variable, programs).dir(programs);
    with("MYSQL_BINDIR")
        .exits(6)
        .await?
        .says(&["DUMP_PROGRAM", "mariadb-dump", "none was found"])?;
    stand_in(programs, "pg_dump", "")?;
    std::fs::write(
        programs.join("pg_dump"),
        "#!/bin/sh\necho 'pg_dump (PostgreSQL) 12.1'",
    )?;
    with("PG_BINDIR")
        .exits(6)
        .await?
        .says(&["DUMP_PROGRAM", "is that of PostgreSQL 12.1"])?;
    let only_orders = backup(&site, &path)
        .arg("--database")
        .arg(site.orders.named_url());
    only_orders.exits(2).await?.says(&["\"stock\" has no URL"])?;
    let days = "CREATE TABLE day (n int) PARTITION BY LIST (n) (PARTITION a VALUES IN (1), PARTITION b VALUES IN (2))";
    site.stock.run(days).await?;
    for (script, said) in [
        (
            r#"$REAL "$@"; mariadb $1 $2 $3 $4 $5 stock -e 'ALTER TABLE day DROP PARTITION a'"#,
            "\"day a of",
        ),
        (
            r#"$REAL "$@"; mariadb $1 $2 $3 $4 $5 stock -e 'CREATE TABLE seen (n int);
                CREATE TRIGGER late AFTER INSERT ON day FOR EACH ROW INSERT INTO seen VALUES (1)'"#,
            "trigger late",
        ),
        (r#"$REAL "$@"; echo 'disk error' >&2; exit 2"#, "disk error"),
        (
            r#"echo "$@" >arguments; $REAL --no-defaults --no-data $(shift; echo "$@")"#,
            "another moment",
        ),
    ] {
        stand_in(programs, "mariadb-dump", script)?;
        with("MYSQL_BINDIR")
            .exits(6)
            .await?
            .says(&["BACKUP_FAILED", said])?;
    }
    ensure!(!std::fs::read_to_string(programs.join("arguments"))?.contains(PASSWORD));
    stand_in(
        programs,
        "pg_dump",
        r#"psql -qc 'TRUNCATE transfer'; exec $REAL "$@""#,
    )?;
    with("PG_BINDIR")
        .exits(1)
        .await?
        .says(&["the table transfer was truncated"])?;
    missing_rights_are_named(&site, &path).await?;
    a_pooler_is_refused(&site, &path).await?;
    a_tenants_schema_is_not_left_out_in_silence(&site, &path).await?;
    assert_eq!(folder.path().read_dir()?.count(), 0);
    a_refresh_and_a_new_table_do_no_harm(&site, &path, programs).await
}

async fn a_refresh_and_a_new_table_do_no_harm(site: &Databases, path: &Path, programs: &Path) -> Result<()> {
    site.orders
        .run("CREATE MATERIALIZED VIEW sales AS SELECT 1")
        .await?;
    stand_in(
        programs,
        "pg_dump",
        r#"psql -qc 'REFRESH MATERIALIZED VIEW sales' && exec $REAL "$@""#,
    )?;
    stand_in(
        programs,
        "mariadb-dump",
        r#"$REAL "$@" && mariadb $1 $2 $3 $4 $5 stock -e 'CREATE TABLE IF NOT EXISTS report (n int)'"#,
    )?;
    backup(site, path)
        .env("PG_BINDIR", programs)
        .env("MYSQL_BINDIR", programs)
        .exits(0)
        .await
        .map(drop)
}

async fn a_tenants_schema_is_not_left_out_in_silence(site: &Databases, path: &Path) -> Result<()> {
    let tenant = site.stock.another("tenant").await?;
    tenant.run("CREATE TABLE account (balance int)").await?;
    backup(site, path)
        .exits(6)
        .await?
        .says(&["\"tenant\"", "--no-dumps", "--leave-out"])?;
    backup(site, &site.directory().join("without"))
        .words("--leave-out tenant")
        .exits(0)
        .await?;
    tenant.run("DROP TABLE account").await
}

async fn a_pooler_is_refused(site: &Databases, path: &Path) -> Result<()> {
    let (directory, (address, _port)) = (scratch()?, covenant_tests::server::free_port()?);
    let _pooler = start_pgbouncer(&site.orders, directory.path(), address).await?;
    let mut pooled = site.orders.clone();
    pooled.address = address;
    with_urls(backup(site, path), [&pooled, &site.stock])
        .exits(2)
        .await?
        .says(&["a pooler that shares sessions"])
}

async fn missing_rights_are_named(site: &Databases, path: &Path) -> Result<()> {
    site.orders
        .run("ALTER TABLE account ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
        .await?;
    backup(site, path)
        .exits(6)
        .await?
        .says(&["account", "BYPASSRLS"])?;
    site.orders.admin("ALTER ROLE app BYPASSRLS").await?;
    site.stock.admin("REVOKE TRIGGER ON stock.* FROM app").await?;
    backup(site, path)
        .exits(1)
        .await?
        .says(&["GRANT TRIGGER ON `stock`.*"])?;
    site.stock
        .admin("GRANT TRIGGER ON stock.* TO app; CREATE PROCEDURE p() SELECT 1")
        .await?;
    backup(site, path)
        .exits(1)
        .await?
        .says(&["GRANT SELECT ON mysql.proc"])?;
    site.stock.admin("GRANT SELECT ON mysql.proc TO app").await
}

#[tokio::test]
async fn a_backup_that_is_killed_cannot_be_taken_for_a_whole_one() -> Result<()> {
    let (site, programs, folder) = (bank(Setup::default()).await?, scratch()?, scratch()?);
    let (programs, path) = (programs.path(), folder.path().join("b"));
    let with = |variable| backup(&site, &path).env(variable, programs).dir(programs);
    let left = || {
        Ok::<_, std::io::Error>(Vec::from_iter(
            folder.path().read_dir()?.flatten().map(|one| one.path()),
        ))
    };
    // This one waits until the command has ended.
    stand_in(programs, "pg_dump", r#"$REAL "$@"; read -r line"#)?;
    for is_killed in [false, true] {
        let mut running = with("PG_BINDIR").spawn()?;
        eventually(async || {
            left()?
                .iter()
                .any(|one| one.join("1-orders.dump").exists())
                .then_some(())
                .context("no dump")
        })
        .await?;
        prepared(&site).await?.execute().await?.is("COMMITTED")?;
        match is_killed {
            true => running.kill()?,
            false => running
                .interrupt()
                .and(running.finished(WAIT_LIMIT).await?.exits(7).map(drop))?,
        }
        assert_eq!((path.exists(), left()?.len()), (false, is_killed.into()));
    }
    covenant("restore --dry-run --from")
        .args(left()?)
        .exits(2)
        .await?
        .says(&["not a complete backup"])?;

    // The first hold runs out, and the second one serves.
    stand_in(
        programs,
        "mariadb-dump",
        r#"mkdir once 2>/dev/null && read -r line; exec $REAL "$@""#,
    )?;
    with("MYSQL_BINDIR").exits(0).await?;
    assert_eq!(left()?, [&*path]);
    assert_eq!(path.metadata()?.permissions().mode() & 0o077, 0);
    backup(&site, &path).exits(6).await?.says(&["never overwrites"])
}

/// Adds a role, a trigger that names its database, and a table with a history.
async fn add_objects(site: &Databases) -> Result<()> {
    site.orders
        .admin("CREATE ROLE auditor; GRANT SELECT ON account TO auditor")
        .await?;
    let trigger = "CREATE TRIGGER noted AFTER UPDATE ON account FOR EACH ROW INSERT INTO stock.transfer VALUES ('a\r\n😀')";
    site.stock.run(trigger).await?;
    site.stock.run("CREATE TABLE price (n int) WITH SYSTEM VERSIONING; INSERT INTO price VALUES (1); UPDATE price SET n = 2").await
}

#[tokio::test]
async fn a_restore_checks_everything_before_it_writes() -> Result<()> {
    let site = bank(Setup::default()).await?;
    add_objects(&site).await?;
    let (path, (orders, stock)) = (site.directory().join("b"), Setup::default().servers().await?);
    backup(&site, &path).exits(0).await?;
    let data = path.with_extension("data");
    let refused = async |databases, code, said: &str| {
        for flags in ["--dry-run", ""] {
            restore(&path, databases)
                .words(flags)
                .exits(code)
                .await?
                .says(&[said])?;
        }
        ensure!(!data.exists());
        Ok(())
    };
    refused([&orders, &stock], 6, "lacks the roles [\"auditor\"]").await?;
    orders.admin("CREATE ROLE auditor").await?;
    let beside = site.stock.another("copy").await?;
    refused([&site.orders, &stock], 6, "never overwrites").await?;
    refused([&orders, &site.stock], 6, "never overwrites").await?;
    refused([&stock, &orders], 6, "the dump needs PostgreSQL").await?;
    refused([&orders, &beside], 6, "could change the original").await?;
    for (file, said) in [
        ("1-orders.dump", "checksum"),
        ("2-stock.sql", "checksum"),
        ("log.backup", "checksum"),
        ("manifest.json", "EOF"),
    ] {
        let whole = std::fs::read(path.join(file))?;
        std::fs::write(path.join(file), &whole[..whole.len() - 5])?;
        refused([&orders, &stock], 2, said).await?;
        std::fs::write(path.join(file), whole)?;
    }
    let new = [&orders, &stock];
    restore(&path, new)
        .arg("--dry-run")
        .json(0)
        .await?
        .has("dry_run=true lineage=null")?;
    ensure!(!data.exists());

    stand_in(site.directory(), "pg_restore", "echo 'no space' >&2; exit 1")?;
    restore(&path, new)
        .env("PG_BINDIR", site.directory())
        .exits(6)
        .await?
        .says(&["RESTORE_FAILED", "no space"])?;
    Launch::coordinator(&data)?
        .command()?
        .exits(6)
        .await?
        .says(&["restore"])?;
    restore(&path, new).exits(0).await?;
    restore(&path, new)
        .arg("--dry-run")
        .exits(6)
        .await?
        .says(&["DATA_DIRECTORY"])?;
    stock.run("UPDATE account SET balance = 1 WHERE id = 0").await?;
    assert_eq!(
        stock
            .number("SELECT count(*) FROM price FOR SYSTEM_TIME ALL")
            .await?,
        2
    );
    assert_eq!(stock.rows("SELECT name FROM transfer").await?, [["a\r\n😀"]]);
    Ok(())
}

#[tokio::test]
async fn a_database_whose_agent_has_been_away_since_the_start_is_not_left_out() -> Result<()> {
    let mut site = bank(Setup {
        separate_agents: true,
        ..Setup::default()
    })
    .await?;
    prepared(&site).await?.execute().await?.is("COMMITTED")?;
    site.agents = Some(site.agent_command(&[&site.orders]).spawn()?);
    site.coordinator.kill_and_restart().await?;
    let only_orders = backup(&site, &site.directory().join("b"))
        .arg("--database")
        .arg(site.orders.named_url());
    only_orders.exits(4).await?.says(&["stock is not connected"])
}
