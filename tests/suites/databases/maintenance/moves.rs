//! Upgrades PostgreSQL, and moves a database to another server.

use super::*;

/// A subscription copies its tables at the pace of the writer, which the other tests slow down.
const LOGICAL: &[&str] = &["wal_level=logical", "wal_writer_delay=20ms"];

async fn close(site: &Databases) -> Result<()> {
    let close = follow(site, "CONNECTION LIMIT 0")?.env("OLD", site.orders.admin_url());
    close.exits(0).await?;
    assert_eq!(site.orders.prepared().await?, [""; 0]);
    Ok(())
}

/// Puts the data of a server that has stopped behind the site's address.
async fn switch_to(site: &Databases, data: &Path) -> Result<()> {
    replace_data(&site.orders, data).await?;
    site.orders.start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_without_their_rows_are_found_and_each_advice_gives_a_working_database() -> Result<()> {
    for has_old_rows in [true, false] {
        let site = bank(Setup {
            postgres: LOGICAL,
            ..Setup::default()
        })
        .await?;
        let new = Database::postgres(ORDERS, LOGICAL).await?;
        prepared(&site, "before")
            .await?
            .execute()
            .await?
            .is("COMMITTED")?;
        let run = async |script: &str| {
            let script = on(&site, with_programs(script)).env("OLD", site.orders.admin_url());
            script.env("NEW", new.admin_url()).exits(0).await
        };
        run(&block("CREATE PUBLICATION")?.replace("ALL TABLES", "TABLE account, moves")).await?;
        let found = covenant("database check").arg(new.url()).json(1).await?;
        found.row("problems", "code=partial_subscription severity=warning")?;
        let fix = found
            .row("problems", "code=empty_tables severity=error")?
            .text("fix")?;
        let (copy, drop) = (
            "pg_dump --data-only --schema covenant_agent OLD | psql NEW",
            "DROP SCHEMA covenant_agent CASCADE",
        );
        contains(fix, &[copy, drop])?;
        close(&site).await?;
        new.admin("DROP SUBSCRIPTION move").await?;
        run(&copy.replace("OLD | psql NEW", r#""$OLD" > rows.sql"#)).await?;
        tokio::try_join!(site.orders.stop(), new.stop())?;
        switch_to(&site, &new.data().await?).await?;
        eventually(async || {
            let status = site.json(1, "status").await?;
            contains(
                status
                    .row("needs", "code=DATABASE_UNAVAILABLE participant=orders")?
                    .text("detail")?,
                &[fix],
            )
        })
        .await?;
        if has_old_rows {
            run(r#"psql "$OLD" < rows.sql"#).await?;
            site.wait_joined().await?;
        } else {
            site.orders.admin(drop).await?;
            site.exits(0, "participant retire orders --reason moved --yes")
                .await?;
            site.wait_joined().await?;
            site.exits(0, "reconcile settle --all --completed --reason moved --yes")
                .await?;
        }
        prepared(&site, "after").await?.execute().await?.is("COMMITTED")?;
        assert_eq!(is_whole(&site, &[]).await?, 2);

        let schema = site.stock.another("schema_only").await?;
        (schema.admin("CREATE TABLE covenant_identity LIKE stock.covenant_identity")).await?;
        let found = covenant("database check").arg(schema.url()).json(0).await?;
        found.row("problems", "code=empty_tables severity=warning")?;
    }
    Ok(())
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn pg_upgrade_takes_a_database_that_was_closed_under_load() -> Result<()> {
        let site = bank(Setup::default()).await?;
        let (load, installed) = (
            Load::start(&site, PACE).await?,
            covenant_tests::postgres::installed()?,
        );
        let (old, work) = (
            site.orders.data().await?,
            site.orders.data().await?.with_file_name("upgrade"),
        );
        let make = shell(r#"mkdir "$WORK"; chown --reference="$OLD" "$WORK""#);
        make.env("WORK", &work).env("OLD", &old).exits(0).await?;
        let new = work.join("data");
        installed.initialize(&new)?;
        close(&site).await?;
        site.orders.stop().await?;
        let upgrade = r#"BIN=$(dirname "$(realpath "$(command -v "${PG_BINDIR:+$PG_BINDIR/}pg_upgrade" || ls /usr/lib/postgresql/*/bin/pg_upgrade | tail -1)")")
            [ "$(id -u)" != 0 ] || set -- setpriv --reuid postgres --regid postgres --clear-groups
            "$@" "$BIN/pg_upgrade" --old-bindir "$BIN" --old-datadir "$OLD" --new-datadir "$NEW" --username postgres --socketdir "$SOCKETS""#;
        let sockets = tempfile::tempdir()?;
        program("chmod 777").arg(sockets.path()).exits(0).await?;
        let upgrade = shell(upgrade)
            .env("OLD", &old)
            .env("NEW", &new)
            .env("SOCKETS", sockets.path());
        upgrade.dir(&work).exits(0).await?;
        switch_to(&site, &new).await?;
        let open = follow(&site, "CONNECTION LIMIT -1")?.env("NEW", site.orders.admin_url());
        open.exits(0).await?;
        load.end(&site).await.map(drop)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_database_moves_by_logical_replication_under_load() -> Result<()> {
        let site = bank(Setup {
            postgres: LOGICAL,
            ..Setup::default()
        })
        .await?;
        let (load, new) = (
            Load::start(&site, PACE).await?,
            Database::postgres(ORDERS, LOGICAL).await?,
        );
        let step = async |text| {
            let step = follow(&site, text)?.env("OLD", site.orders.admin_url());
            step.env("NEW", new.admin_url())
                .env("NEW_FOR_AGENT", new.url())
                .exits(0)
                .await
        };
        step("CREATE PUBLICATION").await?;
        load.advances().await?;
        close(&site).await?;
        step("DROP SUBSCRIPTION").await?.prints(&["is ready"])?;
        tokio::try_join!(site.orders.stop(), new.stop())?;
        switch_to(&site, &new.data().await?).await?;
        let used = load.done()[0].0.clone();
        load.end(&site).await?;
        has_rows(
            &site.orders,
            &format!("SELECT 1 FROM covenant_agent.key WHERE key = '{used}'"),
        )
        .await
    }
}
