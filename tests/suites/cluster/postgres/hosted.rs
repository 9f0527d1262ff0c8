//! Imitates what Aurora, Neon and Patroni do differently, as their documentation describes it.

use covenant_tests::databases::{Databases, Setup, Standby};
use covenant_tests::etcd::owner;

use super::*;

/// Aurora refuses these, and has no function in its catalog by which it could be known.
const REFUSE_WAL: &str = "DO $do$ DECLARE name text; BEGIN
    FOREACH name IN ARRAY ARRAY['pg_current_wal_lsn', 'pg_current_wal_insert_lsn'] LOOP
        EXECUTE format('ALTER FUNCTION pg_catalog.%I() RENAME TO %I', name, 'former_' || name);
        EXECUTE format($f$CREATE FUNCTION pg_catalog.%I() RETURNS pg_lsn LANGUAGE plpgsql AS
            $b$ BEGIN RAISE 'wal_level must be logical' USING ERRCODE = '55000'; END $b$ $f$, name);
    END LOOP; END $do$";

#[tokio::test]
async fn without_a_wal_or_a_binary_log_the_log_works_and_a_point_is_a_time() -> Result<()> {
    let (orders, stock) = Setup::default().servers().await?;
    orders.admin(REFUSE_WAL).await?;
    let log = format!("--log={}", orders.url());
    let shared = |launch: Launch| launch.argument("--init").argument(&log);
    let setup = Setup {
        coordinator: Some(&shared),
        ..Setup::default()
    };
    let site: Databases = setup.start_on(orders, stock).await?;
    let run = |line: &str, option: &str| {
        let [orders, stock] = site.both().map(Database::named_url);
        covenant(format!("{line} --database {orders} --database {stock}{option}"))
            .env("COVENANT_ENDPOINT", site.coordinator.url())
            .dir(site.directory())
    };
    let quiet = run("database quiet", "").json(0).await?;
    for row in quiet.list("databases")? {
        ensure!(
            row["position"].is_null() && row.text("time")?.ends_with('Z'),
            "{quiet}"
        );
    }
    let backup = "backup --site --no-dumps --to noon";
    run(backup, "").exits(1).await?.says(&["durable-storage=true"])?;
    run(backup, "?durable-storage=true")
        .exits(0)
        .await?
        .prints(&["+00"])
}

fn alone(log: &Database, directory: &TempDir) -> Result<Launch> {
    let launch = Launch::coordinator(&directory.path().join("c1"))?.argument("--init");
    Ok((launch.argument(format!("--log={}", log.url()))).variable("COVENANT_CLUSTER__LEASE_MS", LEASE_MS))
}

#[tokio::test]
async fn h12_a_restore_on_neon_moves_a_log_that_the_release_created() -> Result<()> {
    let (log, directory) = (Database::postgres("log", &[]).await?, scratch()?);
    let mut c1 = alone(&log, &directory)?.start().await?;
    c1.stop_cleanly().await?;
    let read = "SELECT pg_get_functiondef('covenant_log.server'::regproc)";
    let function: String = log.value(read).await?;
    log.admin(&function.replace("neon.timeline_id", "unknown.setting"))
        .await?;
    log.admin("ALTER DATABASE log SET neon.timeline_id = 'a1'")
        .await?;
    c1.restart().await?;
    owner(&[c1.launch()]).await?;
    assert_eq!(log.value::<String>(read).await?, function);
    c1.kill()?;
    log.admin("ALTER DATABASE log SET neon.timeline_id = 'b2'")
        .await?;
    c1.restart().await?;
    command_for(&c1, "LOG_MOVED").await.map(drop)
}

#[tokio::test]
async fn h12_a_log_that_was_released_needs_no_person_on_a_new_timeline_if_a_replica_equals_it() -> Result<()>
{
    let (log, standby, directory) = (
        Database::postgres("log", &[]).await?,
        Standby::new().await?,
        scratch()?,
    );
    let mut c1 = alone(&log, &directory)?.start().await?;
    c1.stop_cleanly().await?;
    standby.follow(&log, false).await?;
    standby.fall_behind(&log).await?;
    log.stop().await?;
    standby.take_over(&log).await?;

    // A replica that was only loaded from that log proves nothing, even after a restart.
    let mut new = c1.launch().sibling("c2")?.start().await?;
    command_for(&new, "LOG_MOVED").await.map(drop)?;
    new.kill_and_restart().await?;
    command_for(&new, "LOG_MOVED").await.map(drop)?;
    c1.restart().await?;
    owner(&[c1.launch()]).await?;
    ensure!(c1.json(0, "audit list").await?.list("entries")?.is_empty());
    Ok(())
}
