//! A coordinator with databases creates one log and never a second, and `covenant config check` finds what would stop a start.

use covenant_tests::etcd::Etcd;
use covenant_tests::machine::start;
use covenant_tests::prelude::*;
use covenant_tests::production::Shop;
use tempfile::TempDir;

/// A directory with a configuration file for the two databases.
async fn configured() -> Result<(TempDir, Shop)> {
    let directory = scratch()?;
    let shop = Shop::start(directory.path()).await?;
    let file = r#"
        data_dir = "log"
        listen = "127.0.0.1:0"
        log_format = "json"
        databases.orders = { url = "postgres://shop@db1/orders", password_file = "orders.password" }
        databases.stock = { url_file = "stock.url" }"#;
    std::fs::write(
        directory.path().join("covenant.toml"),
        shop.localize(file, ["db1", "db2"]),
    )?;
    std::fs::write(directory.path().join("stock.url"), shop.stock.url() + "\r\n")?;
    Ok((directory, shop))
}

fn with_file(directory: &TempDir, line: &str) -> Cmd {
    covenant(line)
        .env("COVENANT_CONFIG", "covenant.toml")
        .dir(directory)
}

async fn finds(check: Cmd, subject: &str, text: &str) -> Result<()> {
    let found = check.json(1).await?;
    let errors = found
        .list("checks")?
        .iter()
        .filter(|one| one["result"] == "error");
    let errors = Vec::from_iter(errors.filter(|one| one["subject"] == subject));
    ensure!(errors.len() == 1, "{found}");
    contains(errors[0].text("detail")?, &[text])
}

#[tokio::test]
async fn a_correct_first_start_logs_no_error() -> Result<()> {
    let ((directory, _shop), etcd) = (configured().await?, Etcd::start(1, "").await?);
    let (first, _) = start(with_file(&directory, &format!("serve --log {}", etcd.url()))).await?;
    let log = first.stderr().join("\n");
    ensure!(log.contains("\"INFO\"") && !log.contains("\"ERROR\""), "{log}");
    Ok(())
}

async fn an_empty_etcd_gets_no_log(directory: &TempDir) -> Result<()> {
    let run = |line: &str| with_file(directory, line);
    let etcd = Etcd::start(1, "").await?;
    let on_etcd = format!("--data-dir replica --log {}", etcd.url());
    finds(
        run(&format!("config check {on_etcd}")),
        "etcd",
        "has worked with the log",
    )
    .await?;
    let waiting = run(&format!("serve {on_etcd}")).spawn()?;
    waiting.says(&["NO_LOG", "has worked with the log"]).await?;
    ensure!(
        !etcd
            .ctl("get --prefix --keys-only /")
            .exits(0)
            .await?
            .stdout
            .contains("state:head")
    );
    Ok(())
}

#[tokio::test]
async fn a_log_is_created_only_if_every_database_says_that_it_knows_none() -> Result<()> {
    let (directory, shop) = configured().await?;
    let (run, has) = (
        |line: &str| with_file(&directory, line),
        |name| directory.path().join(name).exists(),
    );
    shop.stock.stop().await?;
    run("serve").exits(4).await?.says(&["stock cannot say"])?;
    shop.stock.start().await?;
    run("config check")
        .exits(0)
        .await?
        .prints(&["log will get a new store"])?;
    ensure!(!has("log"));

    let (first, ready) = start(run("serve")).await?;
    ready.has("databases.orders=joined databases.stock=joined")?;
    first.stderr()[0].parse::<Value>()?;
    run("config check").exits(0).await?.prints(&["log has a store"])?;
    let query = format!(
        "database query 'orders=SELECT 7 n' --endpoint http://{}",
        ready.text("listen")?
    );
    run(&query).json(0).await?.has("results.0.rows.0.0=\"7\"")?;
    drop(first);
    run("serve --data-dir typo")
        .exits(2)
        .await?
        .says(&["NO_STORE", "has worked with the log"])?;
    finds(
        run("config check --data-dir typo"),
        "disk",
        "has worked with the log",
    )
    .await?;
    let renamed = format!("serve --data-dir typo --database renamed={}", shop.stock.url());
    run(&renamed)
        .exits(2)
        .await?
        .says(&["renamed has worked with the log"])?;
    ensure!(!has("typo"));
    // An unmounted volume leaves an empty directory, and a saved `config show` has the word `auto`.
    let unmounted = "mkdir mount; echo 'init = \"auto\"' | cat - covenant.toml >saved.toml
        covenant serve --config saved.toml --data-dir mount";
    shell(unmounted)
        .dir(&directory)
        .exits(2)
        .await?
        .says(&["NO_STORE", "mount the volume"])?;

    an_empty_etcd_gets_no_log(&directory).await?;
    shop.knows_one_log().await?;

    // A restart does not need the databases.
    shop.stock.stop().await?;
    let restarted = start(run("serve")).await?;
    restarted.1.has(&format!("lineage={}", ready.text("lineage")?))?;
    shop.stock.start().await?;
    start(run(&format!(
        "serve --data-dir neighbour --shared-with {}",
        ready.text("lineage")?
    )))
    .await?;
    start(run("serve --data-dir meant --init")).await.map(drop)
}

#[tokio::test]
async fn the_check_names_each_fault() -> Result<()> {
    let ((directory, shop), mut etcd) = (configured().await?, Etcd::start(1, "").await?);
    let check = |flags: &str| with_file(&directory, &format!("config check {flags}"));
    let prepare = "covenant pki init; covenant pki issue coordinator c1 --host host1; covenant pki issue caller shop
        covenant pki init --dir other; cp -rL pki/coordinator-c1 foreign; cp other/ca.crt foreign; mkdir used; touch used/notes";
    shell(prepare).dir(&directory).exits(0).await?;
    let cluster = format!(
        "--log {} --tls-dir pki/coordinator-c1 --advertise https://host1:7400",
        etcd.url()
    );
    let usable = check(&cluster).json(0).await?;
    assert_eq!(usable.column("checks", "result")?, ["ok"; 6], "{usable}");
    let (absent, _held) = covenant_tests::server::free_port()?;
    let warned = check(&format!("--log {},{absent}", etcd.url())).json(0).await?;
    contains(
        warned.row("checks", "result=warning")?.text("detail")?,
        &[&absent.to_string()],
    )?;
    for (flags, subject, text) in [
        (&*cluster.replace("host1", "host2"), "certificates", "WRONG_HOST"),
        ("--tls-dir foreign", "certificates", "UNKNOWN_AUTHORITY"),
        ("--tls-dir pki/caller-shop", "certificates", "caller shop"),
        ("--listen 0.0.0.0:0", "certificates", "TLS"),
        (
            "--page 127.0.0.1:1 --listen 127.0.0.1:1",
            "addresses",
            "a port of its own",
        ),
        ("--data-dir /dev/shm/log", "disk", "memory"),
        ("--data-dir used", "disk", "notes"),
        ("--data-dir stock.url/log", "disk", "not a directory"),
        ("--http-services none.toml", "HTTP services", "none.toml"),
        (&format!("{cluster} --no-init"), "etcd", "has no log"),
    ] {
        finds(check(flags), subject, text)
            .await
            .context(flags.to_owned())?;
    }
    etcd.kill(0);
    finds(check(&cluster), "etcd", "etcd cannot be used").await?;
    shop.stock
        .admin("SET GLOBAL innodb_flush_log_at_trx_commit = 0")
        .await?;
    finds(check(""), "database stock", "innodb_flush_log_at_trx_commit").await?;
    std::fs::write(directory.path().join("orders.password"), "wrong")?;
    finds(
        check(""),
        "database orders",
        "correct the password in orders.password",
    )
    .await?;
    for (text, says) in [
        ("\nright", "first line of orders.password is empty"),
        ("right ", "ends with a space"),
    ] {
        std::fs::write(directory.path().join("orders.password"), text)?;
        finds(check(""), "database orders", says).await?;
    }
    std::fs::remove_file(directory.path().join("orders.password"))?;
    finds(
        check(""),
        "database orders",
        "password_file names orders.password",
    )
    .await?;
    ensure!(!directory.path().join("log").exists());
    Ok(())
}

#[tokio::test]
async fn the_check_warns_of_dump_programs_only_if_they_are_too_old() -> Result<()> {
    let (directory, _shop) = configured().await?;
    let check = || {
        let check = with_file(&directory, "config check");
        check.env("PG_BINDIR", "old").env("MYSQL_BINDIR", "old").json(0)
    };
    assert_eq!(check().await?.column("checks", "result")?, ["ok"; 5]);
    let install = "mkdir old; cd old
        echo '#!/bin/sh\necho mysqldump from 10.6.1-MariaDB' >mysqldump
        echo '#!/bin/sh\necho pg_dump \\(PostgreSQL\\) 12.1' >pg_dump
        chmod +x *";
    shell(install).dir(&directory).exits(0).await?;
    let found = check().await?;
    let warnings = found
        .list("checks")?
        .iter()
        .filter(|one| one["result"] == "warning");
    let warnings: String = warnings.map(|one| one.text("detail")).collect::<Result<_>>()?;
    contains(
        &warnings,
        &[
            "a site backup would fail",
            "is that of PostgreSQL 12.1",
            "is that of MariaDB 10.6.1",
        ],
    )
}

#[tokio::test]
async fn the_address_for_all_interfaces_works_also_if_the_kernel_has_no_ipv6() -> Result<()> {
    let directory = scratch()?;
    let without_ipv6 =
        program("strace -D -o /dev/null -e trace=socket -e inject=socket:error=EAFNOSUPPORT:when=1");
    // The check opens its port as the server does, but only for a moment. It exits with 1 because TLS is off.
    let check = without_ipv6.arg(binary()?).words("config check --listen [::]:0");
    let found = check.dir(&directory).json(1).await?;
    found.row("checks", "subject=addresses")?.has("result=ok")
}

#[tokio::test]
async fn commands_that_ignored_the_variables_still_do() -> Result<()> {
    let restore = covenant("restore --from none --dry-run").env("COVENANT_CONFIG", "");
    ensure!(!restore.exits(2).await?.stderr.contains("--config"));
    for databases in ["orders=postgres://shop:s3cret@db/orders", "malformed"] {
        let shown = covenant("config show")
            .env("COVENANT_DATABASES", databases)
            .exits(0)
            .await?;
        shown.prints(&["COVENANT_DATABASES=***"])?;
        ensure!(!shown.stdout.contains("[databases"), "{shown}");
    }
    Ok(())
}

#[tokio::test]
async fn a_file_past_a_limit_or_with_a_log_in_clear_text_is_refused_in_printable_words() -> Result<()> {
    let directory = scratch()?;
    let databases = |count| {
        String::from_iter((0..count).map(|at| format!("databases.d{at}.url = 'postgres://u@127.0.0.1/d'\n")))
    };
    let remote = "cluster.url = 'etcd://127.0.0.1,etcd.invalid/log'\n";
    // `config show` connects to nothing.
    for (file, refusal) in [
        (databases(2_048), None),
        (databases(2_049), Some("at most 2048")),
        (
            r#""a\u001b[2J\u0007\rb" = 1"#.to_owned(),
            Some("unknown field `a [2J  b`"),
        ),
        (remote.to_owned(), Some("cluster.insecure")),
        (format!("{remote}cluster.insecure = true"), None),
        (format!("{remote}insecure = true"), None),
        (format!("{remote}cluster.tls_dir = 'pki'"), None),
        (
            "cluster.url = 'etcd://localhost,127.0.0.2,[::1]:1/log'".to_owned(),
            None,
        ),
    ] {
        std::fs::write(directory.path().join("covenant.toml"), file)?;
        let Some(why) = refusal else {
            with_file(&directory, "config show").exits(0).await?;
            continue;
        };
        for line in ["config show", "config check", "serve"] {
            with_file(&directory, line).exits(2).await?.says(&[why])?;
        }
    }
    let copy = covenant("log copy --from log --to etcd://etcd.invalid/log --yes").dir(&directory);
    copy.exits(2).await?.says(&["cluster.insecure"])
}
