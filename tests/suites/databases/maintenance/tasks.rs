//! Changes a table, builds a replica and refreshes staging.

use super::*;

/// Runs a block while a transfer is prepared, and commits that once the block's quiet point waits for it.
async fn follow_past(site: &Databases, text: &str, transaction: Manual) -> Result<()> {
    let line = Proxy::start(site.stock.address).await?;
    let url = format!("stock={}", site.stock.url_at(line.address()));
    let mut tool = with_home(site, follow(site, text)?)?
        .env("COVENANT_DATABASES", url)
        .spawn()?;
    let has_connected = async || (line.passed().0 > 0).then_some(()).with_context(|| tool.tail());
    wait_until("the quiet point", 3 * WAIT_LIMIT, has_connected).await?;
    transaction.execute().await?.is("COMMITTED")?;
    tool.finished(6 * WAIT_LIMIT).await?.exits(0).map(drop)
}

/// Percona's tools would otherwise ask their maker's server for updates.
fn with_home(site: &Databases, command: Cmd) -> Result<Cmd> {
    std::fs::write(
        site.directory().join(".percona-toolkit.conf"),
        "no-version-check\n",
    )?;
    option_file(&site.stock, &site.directory().join("primary.cnf"))?;
    Ok(command.env("HOME", site.directory()))
}

async fn is_waiting(site: &Databases, statement: &str) -> Result<()> {
    let query = format!(
        "SELECT 1 FROM information_schema.processlist WHERE info RLIKE '^({statement})' AND time_ms > 300"
    );
    wait_until(statement, 3 * WAIT_LIMIT, async || {
        has_rows(&site.stock, &query).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a28_a_table_is_changed_without_a_loss_and_a_row_that_is_lost_without_the_plugin_is_listed()
-> Result<()> {
    let mut site = bank(Setup::default()).await?;
    let warned = covenant("database check").arg(site.stock.url()).json(0).await?;
    warned.row("problems", "code=metadata_locks severity=warning")?;
    // The tool copies a large table up to its last visible row. The prepared rows come after that.
    let fill = "INSERT INTO moves SELECT CONCAT('old', seq) FROM seq_1_to_10000; ANALYZE TABLE moves";
    site.stock.admin(fill).await?;
    let load = Load::start(&site, PACE).await?;
    follow_past(&site, "pt-online-schema-change", prepared(&site, "x").await?).await?;
    load.end(&site).await?;

    let transaction = prepared(&site, "y").await?;
    let commit = async {
        is_waiting(&site, "ALTER TABLE").await?;
        transaction.execute().await?.is("COMMITTED")
    };
    tokio::try_join!(site.stock.admin("ALTER TABLE moves DROP COLUMN note"), commit)?;
    is_whole(&site, &[]).await?;

    let waited_until = "SELECT bits FROM covenant_mark WHERE tag LIKE 'q%'";
    assert_eq!(site.stock.number(waited_until).await?, i64::MAX);

    let mut transaction = prepared(&site, "z").await?;
    transaction.key = Some("order-z".into());
    let plain = block("pt-online-schema-change")?.replace("--plugin ./quiet.pm", "");
    let mut tool = with_home(&site, on(&site, shell(plain)))?.spawn()?;
    // The row is missed once the tool has taken "y" for the last one. An earlier chunk may just be slow.
    is_waiting(&site, "INSERT LOW_PRIORITY.*<= ''y''|RENAME TABLE")
        .await
        .with_context(|| tool.tail())?;
    transaction.execute().await?.is("COMMITTED")?;
    tool.finished(6 * WAIT_LIMIT).await?.exits(0)?;
    let (paid, got) = (content(&site.orders).await?.0, content(&site.stock).await?.0);
    assert_eq!(Vec::from_iter(paid.difference(&got)), ["z"]);
    // The agent judges in order, so it would have listed a transfer of the first change by now.
    let is_listed = async || site.json(1, "reconcile").await;
    let report = wait_until("the entry", 3 * WAIT_LIMIT, is_listed).await?;
    ensure!(report.list("affected")?.len() == 1, "{report}");
    let entry = format!(
        r#"transaction_id={} key=order-z has=["orders"] lacks=["stock"]"#,
        transaction.id
    );
    contains(report.row("affected", &entry)?.text("detail")?, &["trigger"])?;
    site.coordinator.kill_and_restart().await?;
    site.wait_joined().await?;
    (site.json(1, "status").await?).has("total_needs=1 needs.0.code=COMMITS_LOST")?;
    site.stock.run("INSERT INTO moves (name) VALUES ('z')").await?;
    (site.exits(0, "reconcile settle --all --completed --reason inserted --yes")).await?;
    is_whole(&site, &[]).await.map(drop)
}

#[cfg(feature = "long")]
mod long {
    use covenant_tests::databases::{Dump, SchemaCopy};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_replica_from_a_dump_follows_its_primary() -> Result<()> {
        let site = bank(Setup {
            mysql: BINLOG,
            ..Setup::default()
        })
        .await?;
        let replica = Database::mysql(STOCK, &["server-id=2", "relay-log=relay"]).await?;
        option_file(&replica, &site.directory().join("replica.cnf"))?;
        (site
            .stock
            .admin("CREATE USER follower; GRANT REPLICATION SLAVE ON *.* TO follower"))
        .await?;
        let port = site.stock.address.port();
        let point = format!(
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'follower'"
        );
        replica.admin(&point).await?;
        let load = Load::start(&site, PACE / 10).await?;
        follow_past(&site, "--master-data", prepared(&site, "x").await?).await?;
        load.end(&site).await?;
        let expected = content(&site.stock).await?;
        let is_equal = async || {
            let state = replica.rows("SHOW SLAVE STATUS").await?;
            ensure!(content(&replica).await? == expected, "{state:?}");
            Ok(())
        };
        wait_until("the replica", 6 * WAIT_LIMIT, is_equal).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn staging_is_whole_after_a_site_backup_and_green_after_dumps_are_settled() -> Result<()> {
        let site = bank(Setup::default()).await?;
        let (load, (orders, stock)) = (Load::start(&site, PACE).await?, Setup::default().servers().await?);
        let before = load.done();
        let refresh = follow(&site, "$STAGING")?.env("STAGING", urls([&orders, &stock]));
        refresh.exits(0).await?;
        load.end(&site).await?;
        let staging = started(&site.directory().join("staging"), orders, stock).await?;
        is_whole(&staging, &before).await?;

        // Another site on the servers of production gets its tables, with those of the agents.
        let (dump, copy) = (
            Dump::of(&site.orders).await?,
            SchemaCopy::of(&site.stock, "copied").await?,
        );
        let Databases {
            orders,
            stock,
            coordinator,
            ..
        } = site;
        drop(coordinator);
        Dump::recreate(&orders).await?;
        stock.admin("DROP DATABASE stock; CREATE DATABASE stock").await?;
        let other = Setup::default().start_on(orders, stock).await?;
        let mut trial = other.begin(Duration::from_secs(60))?;
        for database in other.both() {
            (database.run("CREATE TABLE account (id int); CREATE TABLE moves (name text)")).await?;
            trial
                .prepare(database, "INSERT INTO moves VALUES ('trial')")
                .await?;
        }
        trial.execute().await?.is("COMMITTED")?;
        dump.restore(&other.orders).await?;
        copy.load(&other.stock, &copy.tables).await?;
        let has_alarms = async || {
            let status = other.json(1, "status").await?;
            status.row("needs", "code=LINEAGE_CHANGED participant=orders")?;
            status.row("needs", "code=LINEAGE_CHANGED participant=stock")?;
            status.has("joined=2")
        };
        wait_until("the alarms", 3 * WAIT_LIMIT, has_alarms).await?;
        (other.exits(0, "reconcile settle --all --reversed --reason refreshed --yes")).await?;
        is_whole(&other, &before).await.map(drop)
    }
}
