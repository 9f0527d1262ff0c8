//! Site backups without dumps, and recoveries from base backups and their logs (N10, N11). `RECOVERIES` says how many.

use std::path::PathBuf;

use super::*;
use crate::databases::agent::has_no_proofs;

/// The original keeps its write-ahead log, and so serves as the archive.
const KEEPS_LOGS: Setup = Setup {
    postgres: &["wal_keep_size=4GB"],
    mysql: BINLOG,
    coordinator: None,
    separate_agents: false,
    init: false,
    ledger: false,
};

/// Where a recovery stops.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Target {
    /// As on the page: the restore point, and the binary log's position.
    Page,
    /// At the beginning of the second, or at its end.
    Time(u64),
    BaseBackup,
    End,
}

/// A directory with the base backups of both servers, and a later point.
struct Backup {
    directory: PathBuf,
    shown: Value,
    /// The transfers that had been told success before the point.
    before: Vec<(String, Duration)>,
}

impl Backup {
    async fn take(site: &Databases, load: &Load, name: &str) -> Result<Self> {
        let directory = site.directory().join(name);
        std::fs::create_dir(&directory)?;
        option_file(&site.stock, &directory.join("primary.cnf"))?;
        let base = r#"pg_basebackup -d "$OLD" -D postgres --no-sync --checkpoint fast
            mariadb-backup --defaults-file=primary.cnf --backup --target-dir mariadb"#;
        let base = with_programs(base).env("OLD", site.orders.admin_url());
        base.dir(&directory).exits(0).await?;
        load.advances().await?;
        let before = load.done();
        follow(site, "--no-dumps")?.dir(&directory).exits(0).await?;
        load.advances().await?;
        let shown = covenant("restore --from noon --dry-run")
            .dir(&directory)
            .json(0)
            .await?;
        Ok(Self {
            directory,
            shown,
            before,
        })
    }

    /// Recovers both databases on new servers.
    async fn recover(&self, site: &Databases, [first, second]: [Target; 2]) -> Result<(Database, Database)> {
        let (orders, stock) = KEEPS_LOGS.servers().await?;
        tokio::try_join!(orders.kill(), stock.kill())?;
        let copy = "cp -a postgres postgres.new; cp -a mariadb mariadb.new; mariadb-backup --no-defaults --prepare --target-dir mariadb.new";
        shell(copy).dir(&self.directory).exits(0).await?;
        tokio::try_join!(
            self.recover_orders(site, &orders, first),
            self.recover_stock(site, &stock, second)
        )?;
        Ok((orders, stock))
    }

    async fn recover_orders(&self, site: &Databases, orders: &Database, target: Target) -> Result<()> {
        let (point, data) = (
            self.shown.row("points", "name=orders")?,
            self.directory.join("postgres.new"),
        );
        let (named, script) = (
            "recovery_target_name = '$RESTORE_POINT'",
            block("recovery.signal")?,
        );
        let wanted = match target {
            Target::Page => named.to_owned(),
            Target::Time(0) => format!("recovery_target_time = '{}'", point.text("time")?),
            Target::Time(_) => format!(
                "recovery_target_time = '{}'",
                point.text("time")?.replace('+', ".999+")
            ),
            Target::BaseBackup => "recovery_target = immediate".into(),
            Target::End => String::new(),
        };
        let archive = site.orders.data().await?.join("pg_wal");
        let fetch = format!(
            "echo \"restore_command = 'cp {}/%f %p'\" >> \"$PGDATA/postgresql.auto.conf\"",
            archive.display()
        );
        let set = shell(format!("{fetch}\n{}", script.replace(named, &wanted))).env("PGDATA", &data);
        (set.env("RESTORE_POINT", point.text("restore_point")?).exits(0)).await?;
        replace_data(orders, &data).await?;
        orders.start().await?;
        let has_ended = async || has_rows(orders, "SELECT 1 WHERE NOT pg_is_in_recovery()").await;
        wait_until("the end of the recovery", 6 * WAIT_LIMIT, has_ended).await
    }

    async fn recover_stock(&self, site: &Databases, stock: &Database, target: Target) -> Result<()> {
        let (point, data) = (
            self.shown.row("points", "name=stock")?,
            self.directory.join("mariadb.new"),
        );
        let info = shell("cat *_binlog_info").dir(&data).exits(0).await?.stdout;
        let start = Vec::from_iter(info.split_whitespace());
        assert_eq!(start[0], point.text("file")?);
        replace_data(stock, &data).await?;
        stock.start().await?;
        option_file(stock, &self.directory.join("new.cnf"))?;
        let (script, stop) = (block("mariadb-binlog")?, r#"--stop-position="$POSITION""#);
        let wanted = match target {
            Target::Page => stop.to_owned(),
            Target::Time(0) => format!("--stop-datetime='{}'", point.text("time")?.replace("+00", "")),
            Target::Time(later) => {
                let end =
                    covenant_kit::parse::time_text(point["time_ms"].as_u64().context("no time")? + later);
                format!("--stop-datetime='{}'", end[..19].replace('T', " "))
            }
            Target::BaseBackup => return Ok(()),
            Target::End => String::new(),
        };
        let replay = shell(script.lines().next().context("no line")?.replace(stop, &wanted)).env("TZ", "UTC");
        let replay = replay
            .env("START", start[1])
            .env("POSITION", point.text("position")?);
        let replay = replay.env("FILES", site.stock.data().await?.join(start[0]));
        replay.dir(&self.directory).exits(0).await.map(drop)
    }

    fn restore(&self, into: [&Database; 2]) -> Result<Cmd> {
        let line = format!(
            "{} -o json",
            block("mariadb-binlog")?.lines().last().context("no line")?
        );
        Ok(shell(line)
            .env("COVENANT_DATABASES", urls(into))
            .dir(&self.directory))
    }
}

async fn bank_with_logs() -> Result<Databases> {
    let site = bank(KEEPS_LOGS).await?;
    let grant = "GRANT EXECUTE ON FUNCTION pg_create_restore_point TO app";
    site.orders.admin(grant).await.map(|()| site)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_recovered_whole_by_its_positions_and_by_its_second() -> Result<()> {
    let site = bank_with_logs().await?;
    let (load, mut backups) = (Load::start(&site, PACE).await?, Vec::new());
    for number in 0..tier::number("RECOVERIES", 1)? {
        backups.push(Backup::take(&site, &load, &format!("b{number}")).await?);
    }
    assert_eq!(load.end(&site).await?, 0, "aborted runs");
    let all = content(&site.orders).await?.0.len();
    for (backup, target) in backups.iter().zip(
        [Target::Page, Target::Time(0), Target::Time(1_000)]
            .iter()
            .cycle(),
    ) {
        let (orders, stock) = backup.recover(&site, [*target; 2]).await?;
        assert_eq!(
            [orders.prepared().await?, stock.prepared().await?].concat(),
            [""; 0]
        );
        (backup.restore([&orders, &stock])?.exits(0).await?.json()?).has("outside=[] missing=[]")?;
        let copy = started(&backup.directory.join("c1"), orders, stock).await?;
        let count = is_whole(&copy, &backup.before).await?;
        eprintln!("{target:?}: {count} of {all} transfers, with equal sums and a green status");
        ensure!(count < all);
        prepared(&copy, "after").await?.execute().await?.is("COMMITTED")?;
        std::fs::remove_dir_all(&backup.directory)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn n11_a_database_that_stopped_early_or_late_or_was_used_is_named() -> Result<()> {
    let site = bank_with_logs().await?;
    let load = Load::start(&site, PACE).await?;
    let backup = Backup::take(&site, &load, "b").await?;
    load.end(&site).await?;
    let refused = async |into: [&Database; 2], expected: &str| {
        let failure = backup.restore(into)?.exits(6).await?.json()?;
        ensure!(!backup.directory.join("c1").exists());
        failure.has(&format!("error.code=WRONG_POINT {expected}"))
    };
    let (early, late) = backup.recover(&site, [Target::BaseBackup, Target::End]).await?;
    refused(
        [&early, &late],
        "error.metadata.orders=early error.metadata.stock=late",
    )
    .await?;
    let (late, early) = backup.recover(&site, [Target::End, Target::BaseBackup]).await?;
    refused(
        [&late, &early],
        "error.metadata.orders=late error.metadata.stock=early",
    )
    .await?;
    refused(
        site.both(),
        "error.metadata.orders=late error.metadata.stock=late",
    )
    .await?;

    // A restore that fails at its last database needs no new recovery.
    let (orders, stock) = backup.recover(&site, [Target::Page; 2]).await?;
    let mut lock = stock.session().await?;
    lock.run("BEGIN; SELECT * FROM covenant_identity FOR UPDATE")
        .await?;
    (backup.restore([&orders, &stock])?.exits(1).await?).says(&["run the command again"])?;
    lock.run("ROLLBACK").await?;
    (backup.restore([&orders, &stock])?.exits(0).await?).says(&["an earlier restore has taken orders"])?;
    let copy = started(&backup.directory.join("c1"), orders, stock).await?;
    prepared(&copy, "after").await?.execute().await?.is("COMMITTED")?;
    for database in copy.both() {
        let prefix = if database.name == ORDERS {
            "covenant_agent."
        } else {
            "covenant_"
        };
        eventually(async || {
            has_rows(
                database,
                &format!("SELECT 1 FROM {prefix}mark WHERE tag LIKE 't%'"),
            )
            .await
        })
        .await?;
    }
    refused(
        copy.both(),
        "error.metadata.orders=used error.metadata.stock=used",
    )
    .await?;
    let too_short = on(
        &site,
        covenant("backup --site --no-dumps --max-hold 1s --to none"),
    );
    too_short.exits(2).await?.says(&["3s or more"])?;
    let plain = Setup::default().start().await?;
    let without_log = on(&plain, covenant("backup --site --no-dumps --to none"));
    (without_log.exits(1).await?).says(&["stock: the server cannot be recovered to a point"])
}

#[tokio::test(flavor = "multi_thread")]
async fn n11_a_replay_that_skipped_a_file_is_refused_in_each_format_of_the_binary_log() -> Result<()> {
    let try_format = async |format, skips_local_commit| {
        let format = format!("binlog-format={format}");
        let setup = Setup {
            mysql: &["log-bin=bin", &format, "server-id=1"],
            ..KEEPS_LOGS
        };
        let (site, stock) = tokio::try_join!(bank(setup), Database::mysql(STOCK, &[]))?;
        // Between two files nothing is under way, so the replay of the others meets no missing transfer.
        for name in ["first", "skipped", "last"] {
            let insert = format!("INSERT INTO moves VALUES ('{name}')");
            if name == "skipped" && skips_local_commit {
                site.stock.run(&insert).await?;
                let chain = "SELECT max(log) + 0 FROM covenant_mark WHERE tag LIKE 'l%'";
                // The first step may still belong to the commit before.
                let wanted = site.stock.number(chain).await? + 2;
                wait_until("two sweeps", 3 * WAIT_LIMIT, async || {
                    ensure!(site.stock.number(chain).await? >= wanted);
                    Ok(())
                })
                .await?;
            } else {
                let mut transaction = site.begin(Duration::from_secs(60))?;
                for database in site.both() {
                    transaction.prepare(database, &insert).await?;
                }
                transaction.execute().await?.is("COMMITTED")?;
                eventually(async || has_no_proofs(&site.stock).await).await?;
            }
            site.stock.admin("FLUSH BINARY LOGS").await?;
        }
        let shown = on(&site, covenant("backup --site --no-dumps --to noon"))
            .json(0)
            .await?;
        option_file(&stock, &site.directory().join("new.cnf"))?;
        let data = site.stock.data().await?;
        for (files, expected) in [("134", Some("gap")), ("1234", None)] {
            stock.admin("DROP DATABASE stock").await?;
            let replay = format!(
                "mariadb-binlog --stop-position={} {}/bin.00000[{files}] | mariadb --defaults-file=new.cnf --force",
                shown.row("points", "name=stock")?.text("position")?,
                data.display()
            );
            shell(replay).dir(site.directory()).await?;
            // Only "stock" matters here, so the original stands for "orders".
            let restore = covenant("restore --from noon --data-dir c2 --dry-run").dir(site.directory());
            let failure = restore
                .env("COVENANT_DATABASES", urls([&site.orders, &stock]))
                .json(6)
                .await?;
            assert_eq!(
                failure.at("error.metadata")?["stock"].as_str(),
                expected,
                "{format}: {failure}"
            );
        }
        Ok(())
    };
    tokio::try_join!(try_format("ROW", true), try_format("MIXED", false)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_a_point_has_every_target_once_the_advised_rights_are_granted() -> Result<()> {
    let site = bank(KEEPS_LOGS).await?;
    let backup = |to| on(&site, covenant(format!("backup --site --no-dumps --to {to}")));
    let warnings = backup("first").exits(0).await?.stderr;
    for database in site.both() {
        let own = warnings
            .lines()
            .find(|line| line.contains(&format!("warning: {}:", database.name)));
        assert_eq!(
            own.is_some(),
            database.kind != covenant_tests::databases::Kind::Mariadb
        );
        if let Some((_, grant)) = own.and_then(|line| line.split_once("fix it with: ")) {
            database.admin(grant).await?;
        }
    }
    let shown = backup("second").json(0).await?;
    contains(
        shown.row("points", "name=orders")?.text("restore_point")?,
        &["covenant-"],
    )?;
    let stock = shown.row("points", "name=stock file=bin.000001")?;
    let next = format!("SHOW BINLOG EVENTS FROM {} LIMIT 1", stock.text("position")?);
    has_rows(&site.stock, &next).await?;
    let failure = on(&site, covenant("restore --from second --data-dir copy"))
        .json(6)
        .await?;
    failure.has("error.metadata.orders=late error.metadata.stock=late")
}

#[tokio::test]
async fn a_backup_in_format_2_opens() -> Result<()> {
    let (directory, fixture) = (
        scratch()?,
        repository().join("tests/fixtures/site-backup-2.tar.gz"),
    );
    program("tar -xzf")
        .arg(fixture)
        .dir(directory.path())
        .exits(0)
        .await?;
    let dry_run = || covenant("restore --from noon --dry-run").dir(directory.path());
    let shown = dry_run().json(0).await?;
    shown.row("points", "name=stock file=bin.000001")?;
    dry_run()
        .exits(0)
        .await?
        .prints(&[shown.row("points", "name=orders")?.text("restore_point")?])
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn n10_a_backup_whose_quiet_point_breaks_leaves_no_file_and_releases_its_hold() -> Result<()> {
        let site = bank_with_logs().await?;
        let mut process = on(
            &site,
            covenant("backup --site --no-dumps --max-hold 5s --to broken"),
        )
        .spawn()?;
        let stamped = "SELECT 1 FROM covenant_agent.mark WHERE tag LIKE 's%' AND bits <> 0";
        eventually(async || has_rows(&site.orders, stamped).await).await?;
        site.stock.run(FOREIGN_PREPARE).await?;
        (process.finished(WAIT_LIMIT).await?.exits(7)?).says(&["another program"])?;
        ensure!(!site.directory().join("broken").exists());
        let began = Instant::now();
        prepared(&site, "after").await?.execute().await?.is("COMMITTED")?;
        ensure!(began.elapsed() < Duration::from_secs(2), "the hold went on");
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_recovered_site_is_backed_up_and_recovered_again() -> Result<()> {
        let mut sites = vec![bank_with_logs().await?];
        for generation in 0..2 {
            let site = &sites[generation];
            let load = Load::start(site, PACE).await?;
            let backup = Backup::take(site, &load, "b").await?;
            load.end(site).await?;
            let (orders, stock) = backup.recover(site, [Target::Page; 2]).await?;
            backup.restore([&orders, &stock])?.exits(0).await?;
            let copy = started(&backup.directory.join("c1"), orders, stock).await?;
            is_whole(&copy, &backup.before).await?;
            sites.push(copy);
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn n11_a_restore_rolls_back_a_branch_that_changed_nothing() -> Result<()> {
        let site = bank_with_logs().await?;
        let load = Load::start(&site, PACE).await?;
        let backup = Backup::take(&site, &load, "b").await?;
        load.end(&site).await?;
        let (orders, stock) = backup.recover(&site, [Target::Page; 2]).await?;
        let reader = site.begin(Duration::from_secs(60))?.open(&orders).await?;
        reader.prepare_without_proof().await?;
        orders.run("BEGIN; PREPARE TRANSACTION 'foreign'").await?;
        backup.restore([&orders, &stock])?.exits(0).await?;
        assert_eq!(orders.prepared().await?, ["foreign"]);
        Ok(())
    }
}
