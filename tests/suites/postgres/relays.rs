//! Relays on a server that crashes, waits for its standby, freezes or keeps rows: no event is invented, and none repeats
//! without end.

use covenant_outbox::{Event, postgres as outbox};
use covenant_postgres::Purpose;
use covenant_tests::metrics::page;
use covenant_tests::postgres::{Postgres, SETTINGS, connect, installed};
use covenant_tests::prelude::*;
use covenant_tests::process::signal;
use rustix::process::Signal;
use tokio_postgres::Client;

use super::check::fixes;
use super::shop::*;

const RELAY: &str = "relay --to - --metrics-listen 127.0.0.1:0";

fn table_relay(url: &str) -> Result<Process> {
    covenant(RELAY).words("--no-coordinator --from").arg(url).spawn()
}

async fn open(shop: &Shop) -> Result<Client> {
    let db = shop.client().await?;
    outbox::create_tables(&db).await?;
    db.batch_execute("CREATE TABLE sale (id text)").await?;
    Ok(db)
}

/// Commits a sale and its event, without waiting for the disk or a standby.
async fn sell(db: &Client, id: &str, slot: Option<&str>) -> Result<()> {
    let begin = format!("BEGIN; SET LOCAL synchronous_commit = off; INSERT INTO sale VALUES ('{id}')");
    db.batch_execute(&begin).await?;
    let events = [Event {
        r#type: "Sold".into(),
        subject: id.into(),
        ..Event::default()
    }];
    match slot {
        Some(slot) => outbox::emit_to_slot(db, slot, id, &events).await?,
        None => outbox::emit(db, id, &events).await?,
    };
    Ok(db.batch_execute("COMMIT").await?)
}

fn copies(relay: &Process, id: &str) -> usize {
    let id = format!("\"{id}/1\"");
    relay.stdout().iter().filter(|line| line.contains(&id)).count()
}

async fn publishes(relay: &Process, id: &str) -> Result<()> {
    eventually(async || (copies(relay, id) > 0).then_some(()).context(relay.tail())).await
}

async fn readiness(relay: &Process, status: u16, words: &str) -> Result<()> {
    // A relay needs 10 s to give up a statement.
    wait_until("the readiness to say so", 2 * WAIT_LIMIT, async || {
        let line = relay.stderr().into_iter().find(|line| line.contains("\"ready\""));
        let ready: Value = line.context("not started")?.parse()?;
        let page = page(ready.text("metrics_listen")?, "/readyz").await?;
        ensure!(page.status == status && page.text.contains(words), "{page:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_published_sale_outlives_a_crash_although_commits_do_not_wait() -> Result<()> {
    let lazy = [
        "synchronous_commit=off",
        "autovacuum=off",
        "bgwriter_lru_maxpages=0",
    ];
    let mut shop = Shop::alone(&[SETTINGS, &lazy].concat()).await?;
    let db = open(&shop).await?;
    db.batch_execute("CHECKPOINT").await?;
    // Only the relay can flush the WAL now.
    let writer = "SELECT pid::oid FROM pg_stat_activity WHERE backend_type = 'walwriter'";
    signal(db.query_one(writer, &[]).await?.get(0), Signal::STOP)?;
    let published = async {
        sell(&db, "A", None).await?;
        let mut relay = covenant("relay --to - --no-coordinator --crash-at e.event.published --from")
            .arg(&shop.url)
            .spawn()?;
        relay.died_at("e.event.published", WAIT_LIMIT).await?;
        publishes(&relay, "A").await
    };
    let published = published.await;
    shop.server().kill()?;
    published?;
    shop.server().start()?;
    ensure!(shop.count("sale").await? == 1, "the event has no sale");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_relay_publishes_what_the_synchronous_standby_lacks() -> Result<()> {
    let settings = [SETTINGS, &["wal_level=logical", "wal_writer_delay=10ms"]].concat();
    let (mut shop, mut standby) = (Shop::alone(&settings).await?, Postgres::new(&settings)?);
    let standby = &mut standby.server;
    open(&shop).await?;
    shop.server().stop();
    standby.stop();
    std::fs::remove_dir_all(standby.data())?;
    program("cp -a")
        .args([shop.server().data(), standby.data()])
        .output()?;
    let primary = format!(
        "primary_conninfo = 'user=postgres host={}'",
        shop.server().host().display()
    );
    std::fs::write(standby.data().join("postgresql.auto.conf"), primary)?;
    std::fs::write(standby.data().join("standby.signal"), "")?;
    shop.server().start()?;
    standby.start()?;
    fixes(&shop, &shop.url, Purpose::Outbox, "asynchronous_standby").await?;

    // Neither the service nor the relay's role asks to wait for the standby.
    shop.run("ALTER ROLE postgres SET synchronous_commit = local")
        .await?;
    let (db, cluster) = (shop.client().await?, Cluster::start().await?);
    let mut relays = vec![(None, table_relay(&shop.url)?)];
    // Slots carry messages from version 14 on.
    if !installed()?.version.contains(") 13.") {
        let relay = cluster
            .covenant(RELAY)
            .words("--consumer relay --slot shop --from");
        relays.push((Some("shop"), relay.arg(&shop.url).spawn()?));
        let created = "pg_publication WHERE obj_description(oid, 'pg_publication') IS NOT NULL";
        shop.wait_for_count(created, 1).await?;
    }
    for (slot, relay) in &relays {
        sell(&db, "A", *slot).await?;
        publishes(relay, "A").await?;
    }
    shop.wait_for_count("covenant_outbox", 0).await?;
    standby.stop();
    for (slot, _) in &relays {
        sell(&db, "B", *slot).await?;
    }
    for (_, relay) in &relays {
        readiness(relay, 503, "synchronous standby").await?;
        ensure!(copies(relay, "B") == 0);
    }
    standby.start()?;
    for (_, relay) in &relays {
        publishes(relay, "B").await?;
        readiness(relay, 200, "").await?;
    }
    shop.server().kill()?;
    let promoted = connect(&standby.url(&shop.name)).await?;
    promoted.batch_execute("SELECT pg_promote()").await?;
    ensure!(
        promoted
            .query("SELECT FROM sale WHERE id = 'B'", &[])
            .await?
            .len()
            == relays.len()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_gives_up_a_frozen_session_and_does_not_take_it_for_another_relay() -> Result<()> {
    let shop = Shop::alone(SETTINGS).await?;
    let (db, relay) = (open(&shop).await?, table_relay(&shop.url)?);
    sell(&db, "A", None).await?;
    shop.wait_for_count("covenant_outbox", 0).await?;
    let holder = "SELECT pid::oid FROM pg_locks WHERE locktype = 'advisory' LIMIT 1";
    let session: u32 = db.query_one(holder, &[]).await?.get(0);
    signal(session, Signal::STOP)?;
    let noticed = readiness(&relay, 503, &format!("pg_terminate_backend({session})")).await;
    signal(session, Signal::CONT)?;
    noticed?;
    sell(&db, "B", None).await?;
    publishes(&relay, "B").await?;
    readiness(&relay, 200, "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_waits_and_says_why_while_rows_are_hidden_or_cannot_be_deleted() -> Result<()> {
    let shop = Shop::open().await?;
    let (db, role) = (open(&shop).await?, format!("relay_{}", shop.name));
    shop.run(&format!(
        "CREATE ROLE {role} LOGIN; GRANT SELECT, UPDATE, DELETE ON covenant_outbox TO {role}; \
         CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
         CREATE TRIGGER keep BEFORE DELETE ON covenant_outbox FOR EACH ROW EXECUTE FUNCTION keep()"
    ))
    .await?;
    let url = shop.server.server.url_as(&role, &shop.name);
    let relay = table_relay(&url)?;
    sell(&db, "A", None).await?;
    readiness(&relay, 503, "DELETE leaves 1 delivered rows").await?;
    shop.run("DROP TRIGGER keep ON covenant_outbox").await?;
    shop.wait_for_count("covenant_outbox", 0).await?;

    shop.run("ALTER TABLE covenant_outbox ENABLE ROW LEVEL SECURITY")
        .await?;
    sell(&db, "B", None).await?;
    readiness(&relay, 503, "CREATE POLICY").await?;
    let mut second = table_relay(&url)?;
    second
        .finished(WAIT_LIMIT)
        .await?
        .exits(6)?
        .says(&["row-level security"])?;
    fixes(&shop, &url, Purpose::Outbox, "row_security").await?;
    publishes(&relay, "B").await?;
    readiness(&relay, 200, "").await?;
    ensure!(copies(&relay, "A") == 1, "a row that stayed was published again");
    Ok(())
}
