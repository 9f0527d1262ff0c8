//! Servers, URLs and logins that differ from those of the other tests.

use covenant_tests::databases::{Database, Kind, Setup, USER};
use covenant_tests::prelude::*;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::databases::agent::{LONG, create_tables, has_no_proofs, insert};
use crate::databases::agent_setup::{check, particular};

async fn finds(url: &str, exit: i32, expected: &str) -> Result<Value> {
    let found = check(url).json(exit).await?;
    let codes = particular(&found)?.join(" ");
    ensure!(codes == expected, "expected [{expected}]: {found}");
    Ok(found)
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_urls_work_as_with_libpq_and_side_effects_are_named() -> Result<()> {
    let orders = Database::postgres("orders", &["shared_preload_libraries=pg_stat_statements"]).await?;
    let (url, directory) = (orders.url(), scratch()?);
    let usual = "fallback_application_name=a&target_session_attrs=primary&keepalives_count=5&client_encoding=UTF8&\
                 gssencmode=disable&sslcompression=0&sslsni=1&ssl_min_protocol_version=TLSv1.2&connect_timeout=10";
    let floods = orders.number("SHOW server_version_num").await? < 170_000;
    finds(
        &format!("{url}?{usual}"),
        0,
        if floods { "track_utility" } else { "" },
    )
    .await?;
    for name in [
        "gssencmode=require",
        "target_session_attrs=standby",
        "sslcrl=x",
        "durable_storage=1",
    ] {
        let refused = check(&format!("{url}?{name}")).exits(2).await?;
        refused.says(&[name.split('=').next().unwrap_or_default()])?;
    }
    check(&format!("{url}?ssl=true")).exits(4).await?.says(&["TLS"])?;

    orders.admin("CREATE PUBLICATION reports FOR ALL TABLES").await?;
    orders
        .admin(&format!("ALTER ROLE {USER} PASSWORD 'from-a-file'"))
        .await?;
    std::fs::write(
        orders.data().await?.join("pg_hba.conf"),
        "local all all trust\nhost all all all md5\n",
    )?;
    let passfile = directory.path().join("passwords");
    std::fs::write(&passfile, format!("*:*:*:{USER}:from-a-file\n"))?;
    for change in [
        "SET pg_stat_statements.track_utility = off",
        "SET full_page_writes = off",
    ] {
        orders.admin(&format!("ALTER SYSTEM {change}")).await?;
    }
    orders.admin("SELECT pg_reload_conf()").await?;
    eventually(async || check(&url).exits(4).await).await?;
    let (at_home, without_user) = (
        directory.path().join(".pgpass"),
        url.replace(&format!("{USER}@"), ""),
    );
    std::fs::copy(&passfile, &at_home)?;
    let as_psql = || {
        check(&without_user)
            .env("HOME", directory.path())
            .env("PGUSER", USER)
    };
    program("chmod 644").arg(&at_home).exits(0).await?;
    as_psql().exits(4).await?.says(&["chmod 600"])?;
    program("chmod 600").arg(&at_home).exits(0).await?;
    as_psql().exits(0).await?;
    let unbound = as_psql().env("PGCHANNELBINDING", "require");
    unbound.exits(4).await?.says(&["channel binding"])?;
    let url = format!("{url}?passfile={}", passfile.display());
    finds(&url, 0, "full_page_writes publication").await?;
    finds(&format!("{url}&durable_storage=true"), 0, "publication")
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_each_check_of_mysql_finds_a_server_that_fails_it() -> Result<()> {
    let stock = Database::mysql(
        "stock",
        &[
            "log_bin=bin",
            "server_id=1",
            "binlog_format=ROW",
            "binlog_ignore_db=other",
        ],
    )
    .await?;
    let (url, is_mariadb) = (stock.url(), stock.kind == Kind::Mariadb);
    stock
        .run("CREATE TABLE bare (n INT UNIQUE); CREATE TABLE keyed (n INT NOT NULL UNIQUE)")
        .await?;
    let found = finds(&url, 0, "primary_key binlog_readers").await?;
    stock.run(found.text("problems.0.fix")?).await?;
    let read_only = if is_mariadb {
        "tx_read_only"
    } else {
        "transaction_read_only"
    };
    let mut cases = vec![
        ("sync_binlog", "0", "1", i32::from(!is_mariadb), "sync_binlog"),
        ("binlog_format", "'STATEMENT'", "'ROW'", 1, "binlog_format"),
        ("read_only", "1", "0", 1, "read_only"),
        (read_only, "1", "0", 1, "write"),
        (
            "innodb_flush_log_at_trx_commit",
            "2",
            "1",
            1,
            "innodb_flush_log_at_trx_commit",
        ),
    ];
    cases.push(match is_mariadb {
        true => ("binlog_format", "'MIXED'", "'ROW'", 0, "binlog_format"),
        false => ("xa_detach_on_prepare", "OFF", "ON", 1, "xa_detach_on_prepare"),
    });
    for (setting, wrong, right, exit, code) in cases {
        stock.admin(&format!("SET GLOBAL {setting} = {wrong}")).await?;
        finds(&url, exit, &format!("{code} binlog_readers")).await?;
        if setting.starts_with("innodb") {
            finds(&format!("{url}?durable-storage=true"), 0, "binlog_readers").await?;
        }
        stock.admin(&format!("SET GLOBAL {setting} = {right}")).await?;
    }
    stock
        .admin(&format!("GRANT REPLICATION CLIENT ON *.* TO {USER}"))
        .await?;
    finds(&url, 0, "binlog_filter binlog_readers").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_defaults_of_sessions_do_not_hinder_the_agent() -> Result<()> {
    let (orders, stock) = Setup::default().servers().await?;
    let mode = if stock.kind == Kind::Mariadb {
        "ORACLE"
    } else {
        "ANSI"
    };
    let defaults = format!(
        "SET GLOBAL sql_mode = '{mode},NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH', GLOBAL completion_type = 'CHAIN', \
         GLOBAL sql_safe_updates = 1"
    );
    stock.admin(&defaults).await?;
    let databases = Setup::default().start_on(orders, stock).await?;
    create_tables(&databases).await?;
    let transaction = insert(&databases, 1, LONG).await?;
    let commit = async {
        let wait = async || {
            databases
                .covenant("waits -o jsonl")
                .await?
                .prints(&[r#""table":"item""#])
        };
        eventually(wait).await?;
        transaction.execute().await?.is("COMMITTED")
    };
    tokio::try_join!(
        databases.stock.run("SELECT id FROM item WHERE id = 1 FOR UPDATE"),
        commit
    )?;
    eventually(async || has_no_proofs(&databases.stock).await).await
}

/// Plays a server that asks for this way of logging in, and then refuses. Returns what the client answered.
async fn asks_for(plugin: &str, mut client: impl AsyncRead + AsyncWrite + Unpin) -> Result<Vec<u8>> {
    let (start, capabilities) = (
        b"\x0a10.11.0-MariaDB\0\x01\0\0\0abcdefgh\0",
        b"\x09\x82\x21\0\0\x08\0\x15",
    );
    let greeting = [
        &start[..],
        capabilities,
        &[0; 10],
        b"ijklmnopqrst\0mysql_native_password\0",
    ]
    .concat();
    let switch = [b"\xfe", plugin.as_bytes(), b"\0", &[b'n'; 32]].concat();
    let mut answer = Vec::new();
    for (number, packet) in [
        (0, greeting),
        (2, switch),
        (4, b"\xff\x15\x04#28000denied".to_vec()),
    ] {
        let (head, mut length) = ([u8::try_from(packet.len())?, 0, 0, number], [0; 4]);
        client.write_all(&[&head[..], &packet].concat()).await?;
        if number == 4 {
            return Ok(answer);
        } else if client.read_exact(&mut length).await.is_err() {
            break;
        }
        answer.resize(usize::from(u16::from_le_bytes([length[0], length[1]])), 0);
        client.read_exact(&mut answer).await?;
    }
    Ok(Vec::new())
}

#[tokio::test]
async fn a_login_may_sign_and_sends_its_password_in_clear_only_on_a_safe_way() -> Result<()> {
    let (port, directory) = (tokio::net::TcpListener::bind("127.0.0.1:0").await?, scratch()?);
    let url = format!("mysql://u:t0ken@{}/d?ssl-mode=DISABLED", port.local_addr()?);
    let has_password = |answer: &[u8]| answer.starts_with(b"t0ken");
    for (plugin, said) in [
        ("client_ed25519", "correct the user or the password"),
        ("mysql_clear_password", "give ssl-ca"),
        ("auth_gssapi_client", "auth_gssapi_client"),
    ] {
        let server = async { asks_for(plugin, port.accept().await?.0).await };
        let (answer, ran) = tokio::try_join!(server, check(&url).exits(4))?;
        ran.says(&[said])?;
        ensure!(!has_password(&answer) && (plugin != "client_ed25519" || answer.len() == 64));
    }
    let path = directory.path().join("socket");
    let socket = tokio::net::UnixListener::bind(&path)?;
    let server = async { asks_for("mysql_clear_password", socket.accept().await?.0).await };
    let (answer, _) = tokio::try_join!(
        server,
        check(&format!("{url}&socket={}", path.display())).exits(4)
    )?;
    ensure!(has_password(&answer), "{answer:?}");
    Ok(())
}
