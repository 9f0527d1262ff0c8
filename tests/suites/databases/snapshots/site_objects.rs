//! A restore brings back what the databases' own programs bring back, and names the rest.

use std::fs::File;

use covenant_tests::databases::Kind;

use super::*;

const LOADED: &str = "--loaded orders --loaded stock";

/// Its body needs the search path, which a restore empties.
const FRAGILE: &str = "CREATE FUNCTION same(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n'; \
    CREATE FUNCTION fragile(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN same(n); END'";

fn as_superuser(command: Cmd, [orders, stock]: [&Database; 2]) -> Cmd {
    command.env(
        "COVENANT_DATABASES",
        format!("{ORDERS}={} {STOCK}={}", orders.admin_url(), stock.admin_url()),
    )
}

async fn empty_ones(site: &Databases, name: &str) -> Result<[Database; 2]> {
    Ok([site.orders.another(name).await?, site.stock.another(name).await?])
}

/// Runs a program of the server as its superuser, and returns the output. `names` are those of PostgreSQL, MariaDB and MySQL.
fn plain(database: &Database, names: [&str; 3], options: &str, input: Option<&Path>) -> Result<Vec<u8>> {
    let name = match database.kind {
        Kind::Postgres => names[0],
        Kind::Mariadb => names[1],
        Kind::Mysql => names[2],
    };
    let mut command = std::process::Command::new(real(name));
    let (address, options) = (
        covenant_database::Database::new(&database.admin_url())?,
        Vec::from_iter(options.split_whitespace()),
    );
    address.address_program(&mut command, database.kind == Kind::Mariadb, &options);
    let output = command
        .stdin(File::open(input.unwrap_or("/dev/null".as_ref()))?)
        .output()?;
    ensure!(
        output.status.success(),
        "{name}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

/// Dumps everything but the identity and the marks, which a restore changes.
fn dump(database: &Database, postgres_format: &str) -> Result<Vec<u8>> {
    let mysql = format!(
        "--routines --events --hex-blob --skip-comments --ignore-table={0}.covenant_identity --ignore-table={0}.covenant_mark",
        database.name
    );
    let options = match database.kind {
        Kind::Postgres => {
            format!("--format={postgres_format} --exclude-table-data=covenant_agent.(identity|mark)")
        }
        Kind::Mariadb => mysql + " --dump-history",
        Kind::Mysql => mysql + " --set-gtid-purged=OFF",
    };
    plain(database, ["pg_dump", "mariadb-dump", "mysqldump"], &options, None)
}

fn load_by_hand(database: &Database, dump: &Path) -> Result<()> {
    let options = if database.kind == Kind::Postgres {
        ""
    } else {
        "--comments"
    };
    plain(database, ["pg_restore", "mariadb", "mysql"], options, Some(dump)).map(drop)
}

/// The weight, the kind and the name of all that a report lists as missing.
fn missing(report: &Value) -> Result<Vec<String>> {
    let words = |one: &Value| {
        ["weight", "kind", "name"]
            .map(|key| one[key].as_str().unwrap_or_default())
            .join(" ")
    };
    let mut all = Vec::from_iter(report.list("missing")?.iter().map(words));
    all.sort();
    Ok(all)
}

async fn no_coordinator_starts(backup: &Path) -> Result<()> {
    let launch = Launch::coordinator(&backup.with_extension("data"))?;
    launch.command()?.exits(6).await?.says(&["did not finish"])
}

async fn with_every_kind() -> Result<Databases> {
    let postgres = &[
        "max_locks_per_transaction=10",
        "max_connections=30",
        "max_prepared_transactions=30",
    ];
    let site = bank(Setup {
        postgres,
        ..Setup::default()
    })
    .await?;
    site.orders
        .admin("ALTER ROLE CURRENT_USER SET synchronous_commit = off")
        .await?;
    site.orders.admin(include_str!("kinds/postgres.sql")).await?;
    site.stock.admin(include_str!("kinds/mysql.sql")).await?;
    if site.stock.kind == Kind::Mariadb {
        site.stock.admin(include_str!("kinds/mariadb.sql")).await?;
    }
    let tenant = |n| {
        format!(
        "CREATE TABLE tenant{n} (n int PRIMARY KEY) SELECT {n} AS n; CREATE VIEW of_tenant{n} AS SELECT n FROM tenant{n};
        CREATE TRIGGER tenant{n} BEFORE INSERT ON tenant{n} FOR EACH ROW BEGIN END;"
    )
    };
    site.stock.admin(&String::from_iter((0..30).map(tenant))).await?;
    Ok(site)
}

#[tokio::test]
async fn basic_every_kind_of_object_comes_back_as_with_the_plain_programs() -> Result<()> {
    let site = with_every_kind().await?;
    let (path, file) = (site.directory().join("b"), site.directory().join("plain"));
    as_superuser(backup(&site, &path), site.both()).exits(0).await?;
    let (ours, theirs) = (
        empty_ones(&site, "ours").await?,
        empty_ones(&site, "theirs").await?,
    );
    let restore_into = |into| as_superuser(restore(&path, into), into);
    restore_into(ours.each_ref())
        .json(0)
        .await?
        .has("missing=[] settings=[]")?;
    for ((original, ours), theirs) in site.both().into_iter().zip(&ours).zip(&theirs) {
        std::fs::write(&file, dump(original, "custom")?)?;
        load_by_hand(theirs, &file)?;
        let [ours, theirs] = [dump(ours, "plain")?, dump(theirs, "plain")?]
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        contains(&ours, &["looks_like_a_dump", "😀"])?;
        // Each dump has another random key.
        let difference = ours
            .lines()
            .zip(theirs.lines())
            .find(|(a, b)| a != b && !a.contains("restrict "));
        assert_eq!((difference, ours.len()), (None, theirs.len()));
    }
    assert_eq!(
        ours[0]
            .number("SELECT count(*) FROM pg_stats WHERE tablename IN ('day', 'day7', 'counted')")
            .await?,
        3
    );

    std::fs::remove_dir_all(path.with_extension("data"))?;
    let by_hand = empty_ones(&site, "by_hand").await?;
    for (database, file) in by_hand.iter().zip(["1-orders.dump", "2-stock.sql"]) {
        load_by_hand(database, &path.join(file))?;
    }
    let [orders, stock] = &by_hand;
    for (into, name) in [
        ([&site.orders, stock], ORDERS),
        ([orders, &site.stock], STOCK),
        ([&ours[0], stock], ORDERS),
        ([orders, &ours[1]], STOCK),
    ] {
        let refused = restore_into(into)
            .words(LOADED)
            .arg("--accept-missing")
            .exits(6)
            .await?;
        refused.says(&[&format!("{name}: the database is not a new copy")])?;
    }
    let compare = || restore_into([orders, stock]).words(LOADED);
    compare().arg("--dry-run").json(0).await?.has("missing=[]")?;
    damage_is_found(compare().arg("--accept-missing"), &by_hand).await
}

async fn damage_is_found(compare: Cmd, [orders, stock]: &[Database; 2]) -> Result<()> {
    let in_orders = r#"DELETE FROM day7; SELECT nextval('ticket'), lo_truncate(lo_open(min(oid), 131072), 1) FROM pg_largeobject_metadata;
        DROP POLICY own ON item; DROP INDEX lower_name; CREATE INDEX lower_name ON item (name); ALTER TABLE item DROP CONSTRAINT "Few";
        ALTER TABLE covenant_agent.key DROP CONSTRAINT key_pkey; REFRESH MATERIALIZED VIEW counted WITH NO DATA;
        ALTER TABLE line DISABLE TRIGGER ALL; ALTER TABLE special DROP note; ALTER VIEW by_key OWNER TO app"#;
    let in_stock = "DELETE FROM day WHERE n = 7; INSERT INTO line VALUES (1); DROP TRIGGER tidy; ALTER VIEW above AS SELECT 1 AS name;
        ALTER TABLE item DROP KEY name, DROP KEY by_n, DROP old; ALTER TABLE line DROP FOREIGN KEY of_item; UPDATE covenant_mark SET low_seq = 99";
    tokio::try_join!(orders.admin(in_orders), stock.admin(in_stock))?;
    let expected = [
        "guard check constraint public.item Few",
        "guard constraint line of_item",
        "guard owner of view public.by_key",
        "guard policy public.item own",
        "guard prerequisite ",
        "guard sequence set public.ticket",
        "guard table data line",
        "guard trigger public.line checked",
        "guard trigger tidy",
        "guard unique index item name",
        "guard unique index public.lower_name",
        "optional index item by_n",
        "optional materialized view data public.counted",
        "optional view above",
        "required constraint covenant_agent.key key_pkey",
        "required table data bytes of large objects",
        "required table data covenant_mark",
        "required table data day",
        "required table data public.day7",
        "required table data public.special",
        "required table item",
    ];
    assert_eq!(missing(&compare.json(6).await?)?, expected);
    Ok(())
}

#[tokio::test]
async fn what_is_missing_decides_whether_the_site_may_serve() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let restored_after = async |name: &str, change: &str| {
        site.orders.run(change).await?;
        let (path, new) = (site.directory().join(name), empty_ones(&site, name).await?);
        new[0].admin("CREATE EXTENSION unaccent").await?;
        backup(&site, &path).exits(0).await?;
        anyhow::Ok((path, new))
    };
    let past_due =
        "SET timestamp = 1e9; CREATE EVENT remind ON SCHEDULE AT '2002-01-01' DO DELETE FROM transfer";
    let by_transaction = "CREATE TABLE exact (n int, a bigint unsigned AS ROW START, b bigint unsigned AS ROW END, \
        PERIOD FOR SYSTEM_TIME (a, b)) WITH SYSTEM VERSIONING; INSERT INTO exact (n) VALUES (7)";
    site.stock.run(&format!("{by_transaction}; {past_due}")).await?;
    let optional = "CREATE EXTENSION unaccent; CREATE INDEX fast ON account (fragile(id)); CREATE MATERIALIZED VIEW sales AS SELECT fragile(1)";
    let (path, new) = restored_after("a", &format!("{FRAGILE}; {optional}")).await?;
    let report = restore(&path, new.each_ref()).json(8).await?;
    let expected = [
        "optional comment EXTENSION unaccent",
        "optional event remind",
        "optional index public.fast",
        "optional materialized view data public.sales",
    ];
    assert_eq!(missing(&report)?, expected);
    assert_eq!(report.column("outside", "name")?, ["stock: exact"]);
    assert_eq!(new[1].number("SELECT n FROM exact").await?, 7);
    serves(&path, &new).await?;

    site.stock.run("DROP EVENT remind").await?;
    let (path, new) = restored_after("b", "CREATE UNIQUE INDEX single ON account (fragile(id))").await?;
    let command = || restore(&path, new.each_ref());
    let refused = command().exits(6).await?;
    refused.says(&["RESTORE_FAILED", "unique index public.single", LOADED])?;
    no_coordinator_starts(&path).await?;
    command()
        .words(LOADED)
        .exits(6)
        .await?
        .says(&["public.single", "--accept-missing"])?;
    command()
        .words(LOADED)
        .words("--accept-missing --dry-run")
        .exits(8)
        .await?;
    no_coordinator_starts(&path).await?;
    new[0].admin(&refused.stdout).await?;
    command().words(LOADED).json(0).await?.has("missing=[]")?;
    contains(&serves(&path, &new).await?, &["loaded before: orders, stock"])?;

    let (path, new) = restored_after("c", "ALTER TABLE account ADD CHECK (fragile(id) >= 0)").await?;
    for flags in ["", LOADED] {
        let refused = restore(&path, new.each_ref())
            .arg("--accept-missing")
            .words(flags)
            .exits(6)
            .await?;
        refused.prints(&["(required) in orders: table data public.account"])?;
        no_coordinator_starts(&path).await?;
    }
    Ok(())
}

/// Returns the audit log.
async fn serves(backup: &Path, databases: &[Database; 2]) -> Result<String> {
    let launch = Launch::coordinator(&backup.with_extension("data"))?;
    let client = Client::with_link(launch.link()?);
    let coordinator = launch
        .variable("COVENANT_DATABASES", urls(databases.each_ref()))
        .start()
        .await?;
    transfer(&library(&client, databases.each_ref())?, "after", 1).await?;
    assert_eq!(databases[0].number(SUM).await?, -1);
    eventually(async || coordinator.exits(0, "status").await).await?;
    coordinator.exits(0, "reconcile").await?;
    Ok(coordinator.json(0, "audit list").await?.to_string())
}

#[tokio::test]
async fn a_load_that_loses_its_connection_after_the_rows_is_not_whole() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let view = "CREATE MATERIALIZED VIEW last AS SELECT pg_terminate_backend(pg_backend_pid()) WHERE current_database() = 'a'";
    site.orders.run(view).await?;
    site.stock.run("CREATE VIEW last AS SELECT 1").await?;
    let path = site.directory().join("backup");
    backup(&site, &path).exits(0).await?;
    stand_in(
        site.directory(),
        "mariadb",
        r#"sed 's/^.*CREATE ALGORITHM/KILL CONNECTION_ID(); &/' | $REAL "$@""#,
    )?;
    for (name, program) in [("a", "pg_restore"), ("b", "mariadb")] {
        let command =
            restore(&path, empty_ones(&site, name).await?.each_ref()).env("MYSQL_BINDIR", site.directory());
        command
            .arg("--accept-missing")
            .exits(6)
            .await?
            .says(&[&format!("{program} did not load the whole dump")])?;
        no_coordinator_starts(&path).await?;
    }
    Ok(())
}

async fn with_prerequisites() -> Result<Databases> {
    let postgres = &["allow_in_place_tablespaces=on"];
    let mysql = &[
        "log_bin=binlog",
        "server_id=1",
        "binlog_format=ROW",
        "sync_binlog=1",
        "log_bin_trust_function_creators=1",
    ];
    let site = bank(Setup {
        postgres,
        mysql,
        ..Setup::default()
    })
    .await?;
    site.orders.admin("CREATE TABLESPACE fast LOCATION ''").await?;
    let in_orders = "CREATE EXTENSION file_fdw; CREATE EXTENSION unaccent; UPDATE pg_extension SET extname = 'rare' WHERE extname = 'unaccent';
        CREATE ROLE deployer; ALTER TABLE account OWNER TO deployer, SET TABLESPACE fast;
        ALTER DATABASE orders SET work_mem = '9MB'; GRANT CREATE ON DATABASE orders TO deployer";
    let in_stock = "CREATE USER deployer; GRANT SELECT, TRIGGER ON stock.* TO deployer; GRANT UPDATE (name) ON transfer TO deployer;
        CREATE DEFINER = app FUNCTION one() RETURNS int RETURN 1; GRANT EXECUTE ON FUNCTION one TO deployer;
        CREATE DEFINER = app EVENT tidy ON SCHEDULE AT '2037-01-01' DO DELETE FROM transfer;
        CREATE DEFINER = deployer TRIGGER tidy BEFORE INSERT ON transfer FOR EACH ROW SET NEW.name = TRIM(NEW.name)";
    tokio::try_join!(site.orders.admin(in_orders), site.stock.admin(in_stock))?;
    Ok(site)
}

#[tokio::test]
async fn basic_a_dry_run_finds_what_the_server_lacks() -> Result<()> {
    let site = with_prerequisites().await?;
    let (path, new) = (site.directory().join("b"), empty_ones(&site, "copy").await?);
    as_superuser(backup(&site, &path), site.both()).exits(0).await?;
    site.orders.admin("ALTER TABLESPACE fast RENAME TO other").await?;
    site.stock
        .admin("DROP USER deployer; SET GLOBAL log_bin_trust_function_creators = 0")
        .await?;

    let ordinary = || restore(&path, new.each_ref());
    ordinary().arg("--dry-run").exits(6).await?.prints(&[
        "cannot create the extension \"file_fdw\"",
        "lacks the extension \"rare\"",
        "lacks the tablespace \"fast\"",
        "cannot give objects to \"deployer\"",
        "cannot create objects of the definer `deployer`@`%`",
        "only a login with SUPER can create triggers",
        "not declared DETERMINISTIC",
    ])?;
    let privileged = || as_superuser(ordinary(), new.each_ref());
    privileged()
        .exits(6)
        .await?
        .says(&["lacks the definer `deployer`@`%`"])?;
    site.stock.admin("CREATE USER deployer").await?;
    privileged()
        .exits(6)
        .await?
        .says(&["`deployer`@`%` cannot run its triggers"])?;
    ensure!(!path.with_extension("data").exists());

    // What was foretold happens, and the rows come back all the same.
    let report = ordinary().arg("--accept-missing").json(8).await?;
    let expected = [
        "guard trigger tidy",
        "guard function one",
        "optional extension rare",
        "optional extension file_fdw",
        "guard owner public.account",
        "optional storage public.account",
    ];
    let found = missing(&report)?.join(", ");
    contains(&found, &expected)?;
    ensure!(!found.contains("event"), "{found}");
    new[1]
        .admin("CREATE FUNCTION one() RETURNS int DETERMINISTIC RETURN 1")
        .await?;
    for (name, statement) in report
        .column("settings", "database")?
        .into_iter()
        .zip(report.column("settings", "statement")?)
    {
        new[usize::from(name == STOCK)].admin(statement).await?;
    }
    let has = "SELECT count(*), current_setting('work_mem'), has_database_privilege('deployer', 'copy', 'CREATE') FROM account";
    assert_eq!(new[0].rows(has).await?, [["4", "9MB", "t"]]);
    let grants = new[1].rows("SHOW GRANTS FOR deployer").await?.concat().concat();
    contains(
        &grants,
        &[
            "SELECT, TRIGGER ON `copy`.*",
            "(`name`) ON `copy`.`transfer`",
            "FUNCTION `copy`.`one`",
        ],
    )
}

#[tokio::test]
async fn basic_the_end_of_a_body_takes_no_table_with_it() -> Result<()> {
    let site = bank(Setup::default()).await?;
    site.stock
        .admin("SET GLOBAL log_bin_trust_function_creators = 1")
        .await?;
    for statement in [
        "CREATE TABLE note (n int); CREATE TRIGGER a BEFORE INSERT ON account FOR EACH ROW DO 1; DO 2",
        "CREATE TRIGGER b BEFORE INSERT ON note FOR EACH ROW DO 3 -- why",
        "CREATE EVENT c ON SCHEDULE AT '2037-01-01' DO DO 1 # why",
        "CREATE PROCEDURE d() DO 1 -- why",
        "CREATE PROCEDURE e() DO 1",
    ] {
        site.stock.run(statement).await?;
    }
    let path = site.directory().join("backup");
    backup(&site, &path).exits(0).await?;
    // This client does not see where the trigger of "note" ends.
    let client = if site.stock.kind == Kind::Mysql {
        "mysql"
    } else {
        "mariadb"
    };
    stand_in(
        site.directory(),
        client,
        r#"sed '/DO 3/,/Dumping events/{s/;;$/?/; s/^DELIMITER.*/?/}' | $REAL "$@""#,
    )?;
    let command =
        restore(&path, empty_ones(&site, "a").await?.each_ref()).env("MYSQL_BINDIR", site.directory());
    command
        .arg("--accept-missing")
        .exits(6)
        .await?
        .says(&["table transfer: the client has skipped it"])?;
    let new = empty_ones(&site, "b").await?;
    restore(&path, new.each_ref()).json(0).await?.has("missing=[]")?;
    new[1]
        .run("SELECT * FROM transfer; DROP TRIGGER a; DROP TRIGGER b; DROP EVENT c; CALL d(); CALL e()")
        .await
}
