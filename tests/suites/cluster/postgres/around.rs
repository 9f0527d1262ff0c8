//! The commands around a log in PostgreSQL: its check, its first start, moves and site backups.

use covenant_tests::databases::{PASSWORD, Standby, USER};
use covenant_tests::etcd::Etcd;
use covenant_tests::production::Shop;

use super::*;

#[tokio::test]
async fn one_file_puts_the_log_into_an_applications_database_and_a_site_backup_leaves_it_out() -> Result<()> {
    let directory = scratch()?;
    let (shop, path) = (Shop::start(directory.path()).await?, |name| {
        directory.path().join(name)
    });
    let (orders, passwords) = (&shop.orders, path("orders.password"));
    let login = format!("url = {:?}\npassword_file = {passwords:?}", orders.url());
    // This application has a schema of its own with the log's name.
    let other = orders.another("other").await?;
    let own = "CREATE SCHEMA covenant_log; CREATE TABLE covenant_log.document AS SELECT 7 AS id";
    other.admin(&format!("SET ROLE {USER}; {own}")).await?;
    let file = format!(
        "init = 'once'\n[cluster]\n{login}\n[databases.orders]\n{login}\n\
         [databases.other]\nurl = {:?}\npassword_file = {passwords:?}\n",
        other.url()
    );
    std::fs::write(path("covenant.toml"), file)?;
    let run = |line: &str| {
        covenant(line)
            .dir(&directory)
            .env("COVENANT_CONFIG", "covenant.toml")
    };
    let check =
        async |code, parts: &[&str]| run("config check --data-dir c1").exits(code).await?.prints(parts);
    check(0, &["will get a new log"]).await?;
    let c1 = Launch::coordinator(&path("c1"))?.variable("COVENANT_CONFIG", path("covenant.toml").display());
    let c1 = c1.watched()?.start().await?;
    for name in ["orders", "other"] {
        eventually(async || describe(&Client::new(&c1.url())?, name).await).await?;
    }
    check(0, &["has a log"]).await?;
    eventually(async || {
        let listed = c1.json(0, "cluster list").await?;
        listed.has(&format!("log=postgres://{}/orders", orders.address))?;
        (listed.number("database_bytes")? > 0.0)
            .then_some(())
            .context("no size")
    })
    .await?;

    let backup = run("backup --site --to site").env("COVENANT_ENDPOINT", c1.url());
    backup.exits(0).await?;
    let (copy, other_copy) = (orders.another("copy").await?, orders.another("other_copy").await?);
    let mut restore = covenant("restore --from site --data-dir restored --reason test");
    for (name, url) in [("orders", copy.url()), ("other", other_copy.url())] {
        restore = restore.arg(format!("--database={name}={url}?password_file=orders.password"));
    }
    restore.dir(&directory).exits(0).await?;
    assert_eq!(
        other_copy.number("SELECT id FROM covenant_log.document").await?,
        7
    );
    let schemas = copy
        .rows("SELECT nspname FROM pg_namespace WHERE nspname LIKE 'covenant%'")
        .await?;
    assert_eq!(schemas.concat(), ["covenant_agent"]);

    // A password in the URL is shown nowhere, and `init = "once"` does not replace a lost log.
    drop(c1);
    orders.admin("DROP SCHEMA covenant_log CASCADE").await?;
    let with_password = orders.url().replace('@', &format!(":{PASSWORD}@"));
    for (code, line) in [
        (1, "config check --data-dir c2 --log"),
        (0, "config show --log"),
        (6, "log copy --yes --to out --from"),
    ] {
        let ran = run(line).arg(&with_password).exits(code).await?;
        ensure!(
            !format!("{}{}", ran.stdout, ran.stderr).contains(PASSWORD),
            "{ran}"
        );
    }
    check(1, &["has worked with the log"]).await
}

#[tokio::test]
async fn the_check_and_the_start_refuse_what_loses_commits() -> Result<()> {
    let (log, standby) = tokio::try_join!(Database::postgres("log", &[]), Standby::new())?;
    let directory = scratch()?;
    let run = |verb: &str| {
        covenant(format!(
            "{verb} --init --data-dir c1 --listen 127.0.0.1:0 --log {}",
            log.url()
        ))
        .dir(&directory)
    };
    let check = async |code, part: &str| {
        eventually(async || run("config check").exits(code).await?.prints(&[part])).await
    };
    let set = async |setting: &str| {
        log.admin(&format!("ALTER SYSTEM SET {setting}")).await?;
        log.admin("SELECT pg_reload_conf()").await
    };
    log.admin(&format!("REVOKE CREATE ON DATABASE log FROM {USER}"))
        .await?;
    check(1, "CREATE SCHEMA covenant_log AUTHORIZATION app").await?;
    log.admin("CREATE SCHEMA covenant_log AUTHORIZATION app").await?;
    standby.follow(&log, false).await?;
    check(1, "only asynchronous standbys").await?;
    run("serve").exits(2).await?.says(&["allow_async_standbys"])?;
    ensure!(
        log.number("SELECT count(*) FROM pg_tables WHERE schemaname = 'covenant_log'")
            .await?
            == 0
    );
    let misplaced = run("config check").env("COVENANT_CLUSTER__TLS_DIR", "pki");
    misplaced.exits(2).await?.says(&["belong in its URL"])?;

    let c1 = Launch::coordinator(&directory.path().join("c2"))?.argument("--init");
    let strict = c1.argument(format!("--log={}", log.url()));
    let accepting = strict
        .clone()
        .variable("COVENANT_CLUSTER__ALLOW_ASYNC_STANDBYS", true);
    accepting.start().await?.stop_cleanly().await?;
    let c1 = strict.start().await?;
    contains(&need(&c1, "LOG_UNSAFE").await?, &["only asynchronous standbys"])?;
    set("fsync = off").await?;
    check(1, "fsync is off").await?;
    run("serve").exits(2).await?.says(&["fsync is off"])?;
    eventually(async || contains(&need(&c1, "LOG_UNSAFE").await?, &["fsync is off"])).await?;
    set("fsync = on").await?;
    log.admin("ALTER TABLE covenant_log.value SET UNLOGGED").await?;
    check(1, "covenant_log.value SET LOGGED").await
}

#[tokio::test]
async fn a_log_moves_from_a_directory_to_postgres_to_etcd_and_back() -> Result<()> {
    let (first, etcd, mut cluster) = tokio::try_join!(
        Database::postgres("log", &[]),
        Etcd::start(1, ""),
        Cluster::with_ledger_b_in_doubt(100)
    )?;
    let second = first.another("second").await?;
    cluster.coordinator.kill()?;
    let (first, second, etcd, folder) = (
        first.url(),
        second.url(),
        etcd.url(),
        cluster.directory().to_owned(),
    );
    let c1 = cluster.coordinator.data_dir().display().to_string();
    let copy = |from: &str, to: &str, via: &str| {
        covenant(format!("log copy --yes --from {from} --to {to} {via}")).dir(&folder)
    };
    copy(&c1, &first, "").exits(0).await?;
    copy(&first, &etcd, "").exits(2).await?.says(&["--via"])?;
    for _ in 0..2 {
        copy(&first, &etcd, "--via middle").exits(0).await?;
    }
    // The new store is looked at before the old log is closed.
    copy(&etcd, &first, "--via middle")
        .exits(6)
        .await?
        .says(&["already has a log"])?;
    copy(&etcd, &second, "--via middle").exits(0).await?;
    let on =
        |url: &str| anyhow::Ok(Launch::coordinator(&folder.join("new"))?.argument(format!("--log={url}")));
    on(&first)?.command()?.exits(6).await?.says(&["was moved"])?;
    let shared = cluster
        .coordinator
        .launch()
        .clone()
        .argument(format!("--log={second}"));
    std::fs::remove_dir_all(&c1)?;
    cluster.coordinator.respawn_as(&shared)?;
    cluster.coordinator.wait_ready().await?;
    let audit = cluster.json(0, "audit list").await?;
    assert_eq!(audit.column("entries", "order")?, ["CopyLog"; 5]);
    copy(&second, "c.backup", "")
        .json(0)
        .await?
        .has("role=coordinator")?;
    cluster.ledger_b.restart().await?;
    ensure!(cluster.check(&[]).await?.account("bob")?.posted == 100);
    Ok(())
}
