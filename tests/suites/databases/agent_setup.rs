//! `covenant database check`, wrong addresses, poolers, and TLS to the databases and to the coordinator.

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use covenant_tests::databases::{Database, Kind, PASSWORD, Setup};
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use covenant_tests::tls::Pki;

use crate::databases::agent::{LONG, create_tables, hold, insert};

pub(crate) fn check(url: &str) -> Cmd {
    covenant("database check").arg(url)
}

/// The codes of a check. Every MariaDB, and no other server, must have a warning of its metadata locks.
pub(crate) fn particular(found: &Value) -> Result<Vec<String>> {
    let codes = found.column("problems", "code")?.into_iter().map(String::from);
    let (general, particular): (Vec<_>, _) = codes.partition(|code| code == "metadata_locks");
    ensure!(
        general.len() == usize::from(found.text("server")?.starts_with("MariaDB")),
        "{found}"
    );
    Ok(particular)
}

/// Runs the check, which must find exactly these codes, and then the SQL that it proposes.
async fn finds_and_fixes(database: &Database, url: &str, codes: &[&str]) -> Result<()> {
    let found = check(url).json(1).await?;
    let mut distinct = particular(&found)?;
    distinct.dedup();
    assert_eq!(distinct, codes, "{found}");
    for fix in found.column("problems", "fix")? {
        for statement in fix.split("; ").filter(|statement| !statement.starts_with("/*")) {
            database.admin(statement).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_check_names_what_is_missing_with_sql_that_fixes_it() -> Result<()> {
    let setup = Setup {
        // MySQL keeps a binary log by default, whose checks have their own test.
        mysql: &["innodb_flush_log_at_trx_commit=2", "skip-log-bin"],
        ..Setup::default()
    };
    let (orders, stock) = setup.servers().await?;
    orders.admin("CREATE ROLE newcomer LOGIN").await?;
    let url = orders.url().replace("app@", "newcomer@");
    finds_and_fixes(&orders, &url, &["privilege", "lock_waits"]).await?;
    check(&url)
        .exits(0)
        .await?
        .prints(&[&orders.version, "is ready"])?;
    assert_eq!(
        orders
            .number("SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'covenant%'")
            .await?,
        0
    );

    let user =
        format!("CREATE USER newcomer IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON stock.* TO newcomer");
    stock.admin(&user).await?;
    stock
        .run("CREATE TABLE `old``one` (id INT) ENGINE = MyISAM")
        .await?;
    let url = stock.url().replace("app:", "newcomer:");
    finds_and_fixes(
        &stock,
        &url,
        &[
            "innodb_flush_log_at_trx_commit",
            "privilege",
            "lock_waits",
            "cancel",
            "engine",
        ],
    )
    .await?;
    let found = check(&url).json(0).await?;
    found.has("usable=true")?;
    assert_eq!(particular(&found)?, [""; 0]);
    assert_eq!(stock.rows("SHOW TABLES").await?.len(), 1);

    // What the check has granted is enough for the agents.
    let directory = scratch()?;
    let launch = Launch::coordinator(directory.path())?;
    let named = format!(
        "orders={}\n stock={url}",
        orders.url().replace("app@", "newcomer@")
    );
    let coordinator = launch.variable("COVENANT_DATABASES", named).start().await?;
    coordinator
        .ready()
        .has("databases.orders=joined databases.stock=joined")?;

    let secret = directory.path().join("secret");
    std::fs::write(&secret, format!("\u{feff}{PASSWORD}\r\n"))?;
    let without_password = url.replace(&format!(":{PASSWORD}"), "");
    check(&format!("{without_password}?password-file={}", secret.display()))
        .exits(0)
        .await?;
    let refused = check(&url.replace(PASSWORD, "wrong-one")).exits(4).await?;
    refused.says(&["correct the user or the password"])?;
    ensure!(!refused.stderr.contains("wrong-one"));
    let refused = check(&format!("{}?password=a&wrong-one=b", orders.url()))
        .exits(2)
        .await?;
    refused.says(&["%26"])?;
    ensure!(!refused.stderr.contains("wrong-one"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn default_settings_and_a_pooler_are_refused_and_shown_in_the_status() -> Result<()> {
    let orders = Database::postgres("orders", &["max_prepared_transactions=0"]).await?;
    let said = [
        "max_prepared_transactions = 0",
        "ALTER SYSTEM SET max_prepared_transactions",
    ];
    check(&orders.url()).exits(1).await?.prints(&said)?;

    let (directory, (address, _reserved)) = (scratch()?, free_port()?);
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755))?;
    let ini = format!(
        "[databases]\norders = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
         unix_socket_dir =\npool_mode = transaction\nauth_type = trust\nauth_file = users\n",
        orders.address.port(),
        address.port()
    );
    std::fs::write(directory.path().join("pgbouncer.ini"), ini)?;
    std::fs::write(directory.path().join("users"), "\"app\" \"\"\n")?;
    let user = rustix::process::geteuid().is_root().then_some("--user=postgres");
    let _pooler = program("/usr/sbin/pgbouncer pgbouncer.ini")
        .args(user)
        .dir(directory.path())
        .spawn()?;
    eventually(async || {
        check(&orders.url_at(address))
            .exits(1)
            .await?
            .prints(&["pool_mode = transaction"])
    })
    .await?;

    let launch = Launch::coordinator(&directory.path().join("c1"))?.with_database(&orders);
    let launch = launch.argument(format!("--database=pooled={}", orders.url_at(address)));
    launch.command()?.exits(4).await?.says(&["pool_mode", "--init"])?;
    let coordinator = launch.argument("--init").start().await?;
    coordinator
        .ready()
        .has("databases.orders=failing databases.pooled=failing")?;
    eventually(async || {
        coordinator
            .exits(1, "status")
            .await?
            .prints(&[said[1], "pool_mode"])
    })
    .await
}

#[tokio::test]
async fn a_wrong_argument_is_refused_before_anything_starts() -> Result<()> {
    let directory = scratch()?;
    for (arguments, said) in [
        ("postgres://u:s3cret@h/d?sslmode=require", "give NAME=URL"),
        ("=postgres://h/d", "it is empty"),
        ("a=oracle://u:s3cret@h/d", "must begin with postgres://"),
        ("a=mysql://u:s3cret@h", "lacks the user, the host or the database"),
        ("a=postgres://u:s3@cret@h/d", "%40"),
        (
            "a=postgres://h/d --database a=postgres://h/e",
            "two databases have the name a",
        ),
    ] {
        let serve = covenant(format!(
            "serve --listen 127.0.0.1:0 --database {arguments} --data-dir"
        ));
        let refused = serve.arg(directory.path().join("c1")).exits(2).await?;
        refused.says(&[said])?;
        ensure!(!refused.stderr.contains("cret@"), "{}", refused.stderr);
    }
    ensure!(!directory.path().join("c1").exists());
    covenant("database run")
        .exits(2)
        .await?
        .says(&["no database is named"])
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_tls_to_the_databases_and_between_agent_and_coordinator() -> Result<()> {
    let directory = scratch()?;
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755))?;
    let script = r"set -e
        new() { n=$1; shift; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $n.key -out $n.crt $@; }
        new ca -subj /CN=ca; new other -subj /CN=other
        new db -CA ca.crt -CAkey ca.key -subj /CN=db -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
        chmod 644 db.key";
    shell(script).dir(directory.path()).output()?;
    let at = directory.path().display();
    let mysql = [format!("ssl_cert={at}/db.crt"), format!("ssl_key={at}/db.key")];
    let setup = Setup {
        mysql: &[&mysql[0], &mysql[1]],
        ..Setup::default()
    };
    let (orders, stock) = setup.servers().await?;
    let data = orders.data().await?;
    let install = format!(
        "install -m 600 -o {} {at}/db.key server.key; cp {at}/db.crt server.crt",
        data.metadata()?.uid()
    );
    shell(install).dir(&data).output()?;
    orders.admin("ALTER SYSTEM SET ssl = on").await?;
    orders.admin("SELECT pg_reload_conf()").await?;
    stock
        .admin(&format!(
            "CREATE USER secure IDENTIFIED BY '{PASSWORD}' REQUIRE SSL; GRANT ALL ON stock.* TO secure"
        ))
        .await?;
    if stock.kind == Kind::Mysql {
        stock.admin("GRANT XA_RECOVER_ADMIN ON *.* TO secure").await?;
    }
    let secure = stock.url().replace("app:", "secure:");
    let by_name = secure.replace("127.0.0.1", "localhost");
    check(&secure).exits(0).await?;
    check(&format!("{secure}?ssl-mode=DISABLED")).exits(4).await?;
    check(&format!("{secure}?ssl-ca={at}/other.crt"))
        .exits(4)
        .await?
        .says(&["certificate"])?;
    check(&format!("{by_name}?ssl-ca={at}/ca.crt"))
        .exits(4)
        .await?
        .says(&["not valid for name"])?;
    for (authority, exit) in [("ca", 0), ("other", 4)] {
        check(&format!(
            "{by_name}?ssl-mode=VERIFY_CA&ssl-ca={at}/{authority}.crt"
        ))
        .exits(exit)
        .await?;
    }

    commits_over_tls(directory.path(), &orders, (&stock, &secure)).await
}

/// The agent inside the coordinator needs no certificate. The other one joins as a participant.
async fn commits_over_tls(
    directory: &std::path::Path,
    orders: &Database,
    (stock, secure): (&Database, &str),
) -> Result<()> {
    let (at, pki) = (directory.display(), Pki(directory.join("pki")));
    pki.run("init")?;
    let (own, operator) = (
        pki.issue("coordinator c1 --host 127.0.0.1")?,
        pki.issue("operator ann")?,
    );
    let inside = format!(
        "--database={}?sslmode=verify-full&sslrootcert={at}/ca.crt",
        orders.named_url()
    );
    let launch = Launch::coordinator(&directory.join("c1"))?.tls(&own, &operator);
    let coordinator = launch.clone().argument(inside).start().await?;
    let agent = covenant("database run --coordinator")
        .arg(coordinator.url())
        .arg(format!("stock={secure}?ssl-ca={at}/ca.crt"));
    let _agent = agent.tls(&pki.issue("participant stock")?).spawn()?;
    let client = covenant_client::Client::with_link(launch.link()?);
    let mut transaction = covenant_tests::databases::Manual::begin(&client, LONG)?;
    for database in [orders, stock] {
        eventually(async || covenant_tests::databases::describe(&client, &database.name).await).await?;
        database.run("CREATE TABLE item (id INT)").await?;
        transaction
            .prepare(database, "INSERT INTO item VALUES (1)")
            .await?;
    }
    transaction.execute().await?.is("COMMITTED")?;
    assert_eq!(
        stock.number("SELECT count(*) FROM item").await? + orders.number("SELECT count(*) FROM item").await?,
        2
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_of_a_newer_format_are_left_alone() -> Result<()> {
    let mut databases = Setup::default().start().await?;
    create_tables(&databases).await?;
    insert(&databases, 1, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    databases.coordinator.kill()?;
    databases
        .orders
        .admin("INSERT INTO covenant_agent.format VALUES (2)")
        .await?;
    databases
        .stock
        .admin("UPDATE covenant_identity SET format = 2")
        .await?;
    databases.coordinator.restart().await?;
    databases
        .coordinator
        .ready()
        .has("databases.orders=failing databases.stock=failing")?;
    databases
        .coordinator
        .says(&["format 2", "use the newer one"])
        .await?;
    hold(&databases, "1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_host_is_named_once_by_a_command_and_by_a_server() -> Result<()> {
    let (orders, directory) = (Database::postgres("orders", &[]).await?, scratch()?);
    let url = format!("{}?host=/first&host=127.0.0.1", orders.url());
    let warnings = |said: &str| said.matches(r#"host "/first" is not used"#).count();
    assert_eq!(warnings(&check(&url).exits(0).await?.stderr), 1);
    let launch = Launch::coordinator(&directory.path().join("c1"))?;
    let mut server = launch
        .argument(format!("--database=orders={url}"))
        .start()
        .await?;
    eventually(async || server.json(0, "status").await?.has("joined=1")).await?;
    server.stop().await?;
    assert_eq!(
        warnings(&server.process().stderr().join("\n").replace('\\', "")),
        1
    );
    Ok(())
}
