//! Poolers, lost hosts, frozen servers, passwords and fail-overs.

use std::time::Instant;

use covenant_participant::Resource;
use covenant_postgres::{CONFLICT, Check, Error, Purpose};
use covenant_postgres_login::Connector;
use covenant_tests::postgres::{Postgres, SETTINGS, connect};
use covenant_tests::prelude::*;
use covenant_tests::process::signal;
use covenant_tests::server::free_port;
use rustix::process::Signal;
use socket2::{SockFilter, SockRef};
use tokio::net::{TcpListener, TcpStream};

use super::check::{Idle, refuses_everywhere};
use super::shop::*;
use super::starts::refuses;

#[tokio::test(flavor = "multi_thread")]
async fn pgbouncer_works_in_session_mode_and_is_refused_in_transaction_mode() -> Result<()> {
    let mut shop = Shop::alone(SETTINGS).await?;
    let (directory, (address, _reserved)) = (shop.server.server.host().to_owned(), free_port()?);
    let (at, name, port) = (directory.display(), &shop.name, address.port());
    let ini = format!(
        "[databases]\nsession = host={at} dbname={name}\nshared = host={at} dbname={name} pool_mode=transaction\n\
         [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
         auth_type = md5\nauth_file = {at}/users\nserver_login_retry = 1\n"
    );
    std::fs::write(directory.join("pgbouncer.ini"), ini)?;
    std::fs::write(directory.join("users"), "\"postgres\" \"secret\"\n")?;
    let user = rustix::process::geteuid().is_root().then_some("--user=postgres");
    let pgbouncer = program("/usr/sbin/pgbouncer pgbouncer.ini").args(user);
    let _running = pgbouncer.dir(&directory).spawn()?;
    let url = |database| format!("postgresql://postgres:secret@{address}/{database}");

    let participant = shop.start_at(&url("session")).await?;
    prepares(&participant, 1..=1, TAKE_PEN).await?;
    // This needs the session's lock_timeout.
    refused(&participant, 2, TAKE_PEN, [CONFLICT, "55P03"]).await?;
    shop.server().kill()?;
    shop.server().start()?;
    eventually(async || Ok(participant.commit(xid(1)).await?)).await?;
    prepares(&participant, 3..=3, SALE).await?;
    drop(participant);
    shop.start_at(&url("session")).await?.commit(xid(3)).await?;
    ensure!(shop.count("shop.sale").await? == 1 && shop.prepared().await? == 0);

    refuses(&url("shared"), 6, &["pool_mode", "set it to session"]).await?;
    refuses_everywhere(&url("shared"), "pool_mode = transaction").await?;
    shop.wait_for_count("pg_locks WHERE locktype = 'advisory'", 0)
        .await?;
    // Actions hold no lock of a session, so they only get a warning.
    let (check, shared) = (Check::new(Purpose::Actions), Connector::new(&url("shared"))?);
    ensure!(check.findings(&shared).await?[0].code == "pool_mode");
    let (to, (nobody, _unused)) = (url("shared"), free_port()?);
    let nobody = format!("http://{nobody}");
    tokio::select! {
        ended = covenant_action::postgres::serve("idle", &nobody, &to, Idle) => bail!("{ended:?}"),
        created = shop.wait_for_count("covenant_barrier_id", 1) => created?,
    }
    refuses(
        &url("session").replace("secret", "wrong"),
        5,
        &["correct the password"],
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lock_of_a_lost_host_is_free_in_time_for_the_next_start() -> Result<()> {
    let (address, _reserved) = free_port()?;
    let port = format!("port={}", address.port());
    let shop = Shop::alone(&[SETTINGS, &["listen_addresses=127.0.0.1", &port]].concat()).await?;
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("postgresql://postgres@{}/{}", proxy.local_addr()?, shop.name);
    let (opened, sockets) = std::sync::mpsc::channel();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = proxy.accept().await {
            let mut server = TcpStream::connect(address).await.unwrap();
            opened.send(SockRef::from(&server).try_clone().unwrap()).unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let lost = shop.start_at(&url).await?;
    prepares(&lost, 1..=1, SALE).await?;
    // BPF's "return 0": the kernel drops all that arrives at these sockets and acknowledges nothing, like a dead host.
    for socket in sockets.try_iter() {
        socket.attach_filter(&[SockFilter::new(6, 0, 0, 0)])?;
    }
    shop.start().await?.commit(xid(1)).await?;
    ensure!(shop.count("shop.sale").await? == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_accepts_and_says_nothing_is_skipped_or_ends_the_start() -> Result<()> {
    start_beside_a_silent_host().await.map(drop)
}

/// Returns how long the starts took.
async fn start_beside_a_silent_host() -> Result<Duration> {
    let (shop, silent) = (Shop::open().await?, TcpListener::bind("127.0.0.1:0").await?);
    let alone = format!("postgresql://postgres@{}/", silent.local_addr()?);
    let first_of_two = shop.url.replace("postgresql:///", &alone);
    let began = Instant::now();
    let (alone, first_of_two) = tokio::join!(shop.start_at(&alone), shop.start_at(&first_of_two));
    ensure!(matches!(alone, Err(Error::Silent)), "{:?}", alone.err());
    let took = began.elapsed();
    // The readiness check opens a connection, and has no time to wait for the silent host again.
    let participant = first_of_two?;
    participant.answers().await.map_err(anyhow::Error::msg)?;
    prepares(&participant, 1..=1, SALE).await?;
    Ok(took)
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_fail_over_the_prepared_branch_commits_on_the_new_primary() -> Result<()> {
    let (mut shop, mut standby) = (Shop::alone(SETTINGS).await?, Postgres::new(SETTINGS)?);
    let (name, standby) = (shop.name.clone(), &mut standby.server);
    let both = shop
        .url
        .replace("&port=", &format!(",{}&port=", standby.host().display()));
    let participant = shop.start_at(&both).await?;
    prepares(&participant, 1..=1, SALE).await?;

    // First the old primary turns read-only under the open sessions, as a managed server does.
    shop.run("ALTER SYSTEM SET default_transaction_read_only TO on")
        .await?;
    shop.run("SELECT pg_reload_conf()").await?;
    let why = eventually(async || participant.answers().await.err().context("it is ready")).await?;
    contains(&why, &["read-only", "promote it"])?;

    shop.server().stop();
    standby.stop();
    std::fs::remove_dir_all(standby.data())?;
    program("cp -a")
        .args([shop.server().data(), standby.data()])
        .output()?;
    for file in ["postgresql.auto.conf", "standby.signal"] {
        std::fs::write(standby.data().join(file), "")?;
    }
    shop.server().start()?;
    standby.start()?;
    contains(
        &participant.commit(xid(1)).await.unwrap_err().report(),
        &["read-only"],
    )?;

    shop.url = standby.url(&name);
    shop.run("SELECT pg_promote()").await?;
    participant.commit(xid(1)).await?;
    ensure!(shop.count("shop.sale").await? == 1 && shop.prepared().await? == 0);

    // A copy that lacks this start lacks its branches, too.
    shop.run("DELETE FROM covenant.incarnation").await?;
    contains(
        &tokio::time::timeout(WAIT_LIMIT, participant.ended()).await?,
        &["older copy"],
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_with_odd_characters_works_and_changes_without_a_restart() -> Result<()> {
    let mut shop = Shop::alone(SETTINGS).await?;
    let rules = "local all postgres trust\nlocal all anne md5\n";
    std::fs::write(shop.server().data().join("pg_hba.conf"), rules)?;
    shop.run("SELECT pg_reload_conf(); CREATE ROLE anne SUPERUSER LOGIN PASSWORD 'p@s/s#?%41 ü'")
        .await?;
    let url = shop.server.server.url_as("anne", &shop.name);
    eventually(async || connect(&url).await.err().context("no password is needed yet")).await?;
    let with = |password| url.replace("///", &format!("//anne:{password}@/"));
    shop.start_at(&with("p%40s/s#?%2541 ü")).await?;
    refuses(&with("p%40s/s#?%41 ü"), 5, &["write % as %25"]).await?;
    refuses(&url, 2, &["PGPASSWORD", "PGPASSFILE"]).await?;

    let mut plan = Plan::new()?;
    let file = plan.directory().join("passwords");
    std::fs::write(&file, "\u{feff}*:*:*:anne:p@s/s#?%41 ü\r\n")?;
    shop.run("DROP SCHEMA covenant CASCADE").await?;
    plan.ledger_b = plan
        .ledger_b
        .in_database(&url)
        .variable("PGPASSFILE", file.display());
    let cluster = plan.start().await?;
    shop.run(r"ALTER ROLE anne PASSWORD 'a:b\c'").await?;
    shop.run(END_SESSIONS).await?;
    cluster
        .ledger_b
        .says(&["authentication failed", "it is read again"])
        .await?;
    std::fs::write(&file, "*:*:*:bert:x\n\nlocalhost:5432:*:anne:a\\:b\\\\c\n")?;
    cluster.ledger_b.says(&["connected to PostgreSQL again"]).await?;
    std::fs::write(&file, "")?;
    shop.run(END_SESSIONS).await?;
    cluster.ledger_b.says(&["it is empty", "stays in use"]).await?;
    let accounts = format!("accounts --ledger {}", cluster.ledger_b.url());
    eventually(async || covenant(&accounts).exits(0).await).await?;
    cluster.commits(&Transfer::new("T", 7)).await?;
    cluster.check(&[]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_freezes_after_the_login_ends_the_start() -> Result<()> {
    let mut shop = Shop::alone(SETTINGS).await?;
    let file = std::fs::read_to_string(shop.server().data().join("postmaster.pid"))?;
    let mut frozen: Vec<u32> = vec![file.lines().next().unwrap().parse()?];
    // The second start waits for the lock of the first, which leaves time to freeze its session.
    let (_first, client) = (shop.start().await?, shop.client().await?);
    let freezing = async {
        let waiting = "SELECT pid::oid FROM pg_stat_activity WHERE query LIKE 'SELECT pg_try_advisory%'";
        frozen.push(eventually(async || Ok(client.query_one(waiting, &[]).await?.get(0))).await?);
        frozen.iter().try_for_each(|id| signal(*id, Signal::STOP))
    };
    // The error of a second host, where no server runs, must not hide the silence of the first.
    let empty = scratch()?;
    let both = shop
        .url
        .replace("&port=", &format!(",{}&port=", empty.path().display()));
    let (started, froze) = tokio::join!(tokio::time::timeout(WAIT_LIMIT, shop.start_at(&both)), freezing);
    frozen.iter().try_for_each(|id| signal(*id, Signal::CONT))?;
    ensure!(matches!(started?, Err(Error::Silent)));
    froze
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_silent_host_ends_the_start_in_time() -> Result<()> {
        let took = start_beside_a_silent_host().await?;
        ensure!(
            took < Duration::from_millis(covenant_postgres::START_WAIT_MS + 3_000),
            "{took:?}"
        );
        Ok(())
    }
}
