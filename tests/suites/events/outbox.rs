//! Real relays on a service's own outbox: tables in PostgreSQL and SQLite, and a logical slot.

use covenant_outbox::{Event, postgres, sqlite};
use covenant_participant::{Branch, Config, Participant};
use covenant_postgres::{Answer, Connection, Error, Work};
use covenant_tests::metrics::{Samples, page};
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use covenant_tests::python::python;
use covenant_tests::relay::{SECRET, Webhook, has_letters};
use tokio_postgres::Client;

use super::feed::ORDER;

const LOGICAL: &[&str] = &[
    "wal_level=logical",
    "max_prepared_transactions=8",
    "autovacuum=off",
];
const SLOT_READY: &str = "pg_publication WHERE obj_description(oid, 'pg_publication') IS NOT NULL";

pub(crate) fn sold(subject: &str) -> Event {
    Event {
        r#type: "Sold".into(),
        subject: subject.into(),
        ..Event::default()
    }
}

/// Waits until there are so many of these rows.
pub(crate) async fn count(db: &Client, rows: &str, wanted: i64) -> Result<()> {
    eventually(async || {
        let found: i64 = db
            .query_one(&format!("SELECT count(*) FROM {rows}"), &[])
            .await?
            .get(0);
        ensure!(found == wanted, "{found} of {rows}");
        Ok(())
    })
    .await
}

/// Waits until the relay has published exactly these ids.
async fn published(relay: &Process, wanted: &str) -> Result<()> {
    eventually(async || {
        let events: Vec<Value> = serde_json::from_str(&format!("[{}]", relay.stdout().join(",")))?;
        let ids = Vec::from_iter(events.iter().filter_map(|event| event["id"].as_str())).join(" ");
        ensure!(ids == wanted, "{ids:?}, not {wanted:?}\n{}", relay.tail());
        Ok(())
    })
    .await
}

async fn metric(relay: &Process, name: &str, holds: fn(f64) -> bool) -> Result<()> {
    eventually(async || {
        let mut lines = relay.stderr().into_iter();
        let ready: Value = lines
            .find(|line| line.contains("\"ready\""))
            .context("not ready")?
            .parse()?;
        let page = page(ready["metrics_listen"].as_str().unwrap_or_default(), "/metrics").await?;
        ensure!(holds(Samples::read(&page.text)?.value(name)?), "{}", page.text);
        Ok(())
    })
    .await
}

enum Outbox {
    Sqlite(rusqlite::Connection),
    Table(Client),
    Slot(Client),
}

/// A service with an outbox, and a coordinator for its dead letters.
struct Shop {
    outbox: Outbox,
    from: String,
    cluster: Cluster,
}

impl Shop {
    async fn new(outbox: Outbox, from: &str) -> Result<Self> {
        let slot = match &outbox {
            Outbox::Sqlite(db) => sqlite::create_tables(db).map(|()| "")?,
            Outbox::Table(db) => postgres::create_tables(db).await.map(|()| "")?,
            Outbox::Slot(_) => "--slot shop",
        };
        let (from, cluster) = (format!("--from '{from}' {slot}"), Cluster::start().await?);
        Ok(Self {
            outbox,
            from,
            cluster,
        })
    }

    fn command(&self, flags: &str) -> Cmd {
        self.cluster.covenant(&format!(
            "relay --consumer relay --metrics-listen 127.0.0.1:0 {} {flags}",
            self.from
        ))
    }

    fn relay(&self, flags: &str) -> Result<Process> {
        self.command(flags).words("--to -").spawn()
    }

    async fn run(&self, sql: &str) -> Result<()> {
        match &self.outbox {
            Outbox::Sqlite(db) => Ok(db.execute_batch(sql)?),
            Outbox::Table(db) | Outbox::Slot(db) => Ok(db.batch_execute(sql).await?),
        }
    }

    /// One transaction, which the statement `end` ends, with an event for each business id.
    async fn sell(&self, ids: &str, subject: &str, end: &str) -> Result<()> {
        self.run("BEGIN").await?;
        for id in ids.split(' ') {
            match &self.outbox {
                Outbox::Sqlite(db) => sqlite::emit(db, id, &[sold(subject)])?,
                Outbox::Table(db) => postgres::emit(db, id, &[sold(subject)]).await?,
                Outbox::Slot(db) => postgres::emit_to_slot(db, "shop", id, &[sold(subject)]).await?,
            };
        }
        self.run(end).await
    }

    /// Publishes up to the event `ID/1`, and dies after its acknowledgement.
    async fn drains(&self, id: &str, wanted: &str) -> Result<()> {
        self.dies_at("e.event.acknowledged", id, wanted).await
    }

    async fn dies_at(&self, point: &str, id: &str, wanted: &str) -> Result<()> {
        let mut relay = self.relay(&format!("--crash-at {point}:{id}/1"))?;
        relay.died_at(point, WAIT_LIMIT).await?;
        published(&relay, wanted).await
    }

    /// What holds for every kind of outbox. The statement `spoil` writes something that is no event.
    async fn survives_kills_and_bad_events(&self, spoil: &str) -> Result<()> {
        self.sell("undone", "pen", "ROLLBACK").await?;
        self.sell("A", "pen", "COMMIT").await?;
        self.dies_at("e.event.read", "A", "").await?;
        self.dies_at("e.event.published", "A", "A/1").await?;
        self.drains("A", "A/1").await?;
        self.keeps_what_the_sink_did_not_confirm().await?;

        // More than a batch in one transaction, and more behind it, while a second relay runs.
        let mut first = self.relay("--crash-at e.event.acknowledged:C/1")?;
        self.sell("B", "pen", "COMMIT").await?;
        published(&first, "B/1").await?;
        let mut second = self.relay("--crash-at e.event.acknowledged:D/1")?;
        second.says(&["standing by"]).await?;
        self.sell(&many(""), "pen", "COMMIT").await?;
        self.sell("C", "pen", "COMMIT").await?;
        first.died_at("e.event.acknowledged", WAIT_LIMIT).await?;
        published(&first, &format!("B/1 {} C/1", many("/1"))).await?;

        self.run(spoil).await?;
        self.sell("D", "pen", "COMMIT").await?;
        second.died_at("e.event.acknowledged", WAIT_LIMIT).await?;
        published(&second, "D/1").await?;
        let letters = self
            .cluster
            .client()
            .feed()
            .dead_letters("relay", WAIT_LIMIT)
            .await?;
        ensure!(letters.len() == 1, "{letters:?}");
        contains(&format!("{letters:?}"), &["is not a valid event", "b\"rubbish\""])
    }

    async fn keeps_what_the_sink_did_not_confirm(&self) -> Result<()> {
        let hook = Webhook::start("http", "*=503").await?;
        let relay = || {
            let relay = self.command(&format!("--to {} --crash-at e.event.acknowledged:H/1", hook.url));
            relay
                .env("COVENANT_WEBHOOK_SECRET", SECRET)
                .env("NO_PROXY", "127.0.0.1")
                .spawn()
        };
        self.sell("F G", "pen", "COMMIT").await?;
        let mut stopped = relay()?;
        hook.requests(1, "status=503").await?;
        stopped.terminate()?;
        stopped.finished(WAIT_LIMIT).await?.exits(0)?;

        hook.answer("F/1=422")?;
        let mut relay = relay()?;
        has_letters(&self.cluster, "relay", "F/1=Dead G/1=Waiting").await?;
        hook.answer("")?;
        self.cluster
            .exits(0, &format!("event dead retry relay F/1 {ORDER}"))
            .await?;
        has_letters(&self.cluster, "relay", "").await?;
        self.sell("H", "pen", "COMMIT").await?;
        relay.died_at("e.event.acknowledged", WAIT_LIMIT).await?;
        hook.accepts("F/1 G/1 H/1").await
    }

    /// A reader of "after the highest number" would lose P/1, and one that waits for open transactions would not get Q/1.
    async fn passes_branches_in_doubt(&self, db: &Client) -> Result<()> {
        self.sell("P", "ink", "PREPARE TRANSACTION 'outbox_yes'").await?;
        self.sell("undone", "nib", "PREPARE TRANSACTION 'outbox_no'")
            .await?;
        self.sell("Q", "pen", "COMMIT").await?;
        tokio::time::timeout(WAIT_LIMIT, postgres::create_tables(db)).await??;
        let mut relay = self.relay("--crash-at e.event.acknowledged:P/1")?;
        published(&relay, "Q/1").await?;
        self.run("ROLLBACK PREPARED 'outbox_no'").await?;
        self.run("COMMIT PREPARED 'outbox_yes'").await?;
        relay.died_at("e.event.acknowledged", WAIT_LIMIT).await?;
        published(&relay, "Q/1 P/1").await
    }

    /// Python emits Y/1 with this call, after the server has crashed under a running relay.
    async fn reconnects(&self, server: &mut Postgres, call: &str) -> Result<Process> {
        let (python, relay) = (python().await?, self.relay("")?);
        self.sell("X", "pen", "COMMIT").await?;
        published(&relay, "X/1").await?;
        server.server.kill()?;
        server.server.start()?;
        let script = format!(
            "import sys, psycopg, covenant_outbox as o
with psycopg.connect(sys.argv[1]) as db: o.{call}, 'Y', [o.Event(type='Sold', subject='ปากกา', attributes={{'till': 'east'}})])"
        );
        Cmd::new(python)
            .args(["-c", &script, &server.server.url("postgres")])
            .exits(0)
            .await?;
        let line = eventually(async || {
            relay
                .stdout()
                .into_iter()
                .find(|line| line.contains("Y/1"))
                .context(relay.tail())
        });
        let event: Value = line.await?.parse()?;
        event.has("subject=ปากกา till=east source=/outbox/postgres")?;
        let time: jiff::Timestamp = event["time"].as_str().unwrap_or_default().parse()?;
        ensure!(jiff::Timestamp::now().duration_since(time).unsigned_abs() < WAIT_LIMIT * 2);
        Ok(relay)
    }
}

fn many(suffix: &str) -> String {
    Vec::from_iter((0..300).map(|n| format!("N{n}{suffix}"))).join(" ")
}

const BAD_ROW: &str = "INSERT INTO covenant_outbox (id, time_ms, event) VALUES ('bad/1', 0, 'rubbish')";

#[tokio::test]
async fn a_table_in_sqlite_is_published_as_its_guide_says() -> Result<()> {
    let directory = scratch()?;
    let guide = std::fs::read_to_string(repository().join("docs/guides/outbox.md"))?;
    let line = guide.lines().find_map(|line| line.strip_prefix("covenant "));
    let line = line.context("the guide has no command")?;
    let relay = || covenant(line).dir(directory.path());
    relay().exits(2).await?.says(&["shop.db\" cannot be opened"])?;
    for answer in ["repeat=False", "repeat=True"] {
        let example = Cmd::new(python().await?).arg(repository().join("examples/python/sale.py"));
        example.dir(directory.path()).exits(0).await?.prints(&[answer])?;
    }
    let mut relay = relay().words("--crash-at e.event.acknowledged").spawn()?;
    relay.died_at("e.event.acknowledged", WAIT_LIMIT).await?;
    published(&relay, "sale-7/1").await?;

    let path = directory.path().join("shop.db");
    let db = rusqlite::Connection::open(&path)?;
    db.pragma_update(None, "journal_mode", "WAL")?;
    let shop = Shop::new(Outbox::Sqlite(db), &format!("sqlite:{}", path.display())).await?;
    shop.survives_kills_and_bad_events(BAD_ROW).await?;

    // Without dead letters, more than a batch of bad rows stays and blocks nothing.
    shop.sell(&many(""), "pen", "UPDATE covenant_outbox SET event = x''; COMMIT")
        .await?;
    shop.sell("E", "pen", "COMMIT").await?;
    let relay = shop.relay("--no-coordinator")?;
    published(&relay, "E/1").await?;
    metric(&relay, "covenant_outbox_waiting_events", |rows| rows == 300.0).await
}

struct Sales;

impl Work for Sales {
    async fn perform(&self, connection: &Connection, branch: &Branch) -> Result<Answer, Error> {
        match postgres::emit(connection, branch.transaction_id.as_str(), &[sold("pen")]).await {
            Ok(_) => Ok(Answer::Done),
            Err(covenant_outbox::Error::Postgres(error)) => Err(error.into()),
            Err(other) => Err(Error::Work(other.into())),
        }
    }
}

#[tokio::test]
async fn a_table_in_postgres_is_published_whole_and_in_order() -> Result<()> {
    let mut server = Postgres::new(&["max_prepared_transactions=16"])?;
    let url = server.server.url("postgres");
    let (db, shop) = (
        connect(&url).await?,
        Shop::new(Outbox::Table(connect(&url).await?), &url).await?,
    );
    let is_old = "SELECT current_setting('server_version_num')::int < 140000";
    let why = match db.query_one(is_old, &[]).await?.get(0) {
        true => "PostgreSQL 14 or later",
        false => "wal_level = replica",
    };
    shop.command("--slot shop --to -").exits(6).await?.says(&[why])?;
    shop.survives_kills_and_bad_events(BAD_ROW).await?;
    shop.passes_branches_in_doubt(&db).await?;

    // A row that somebody has locked delays its own subject, and no other.
    shop.sell("L M", "ink", "COMMIT").await?;
    shop.sell("O", "pen", "COMMIT").await?;
    db.batch_execute("BEGIN; SELECT FROM covenant_outbox WHERE id = 'L/1' FOR UPDATE")
        .await?;
    shop.drains("O", "O/1").await?;
    db.batch_execute("COMMIT").await?;
    shop.drains("M", "L/1 M/1").await?;

    let name = covenant_rules::Name::new("sales")?;
    let sales = covenant_postgres::Postgres::open(&url, &name, Sales, Default::default()).await?;
    let sales = Participant::start(Config::new(name, &shop.cluster.coordinator.url()), sales.into()).await?;
    eventually(async || {
        shop.cluster
            .exits(0, "participant list")
            .await?
            .prints(&["sales"])
    })
    .await?;
    for (id, amount, outcome) in [("T1", OPENING + 1, "ABORTED"), ("T2", 1, "COMMITTED")] {
        let mut transaction = Transfer::new(id, amount)
            .within(WAIT_LIMIT)
            .completed()
            .transaction();
        transaction
            .branches
            .push(covenant_tests::transfer::assert_branch("sales", "any", 0));
        ensure!(shop.cluster.send(transaction).await??.word() == outcome);
    }
    shop.drains("T2", "T2/1").await?;
    drop(sales);
    shop.reconnects(&mut server, "emit(db").await.map(drop)
}

#[tokio::test]
async fn a_slot_is_published_whole_and_in_order() -> Result<()> {
    let mut server = Postgres::new(LOGICAL)?;
    let url = server.server.url("postgres");
    let (db, shop) = (
        connect(&url).await?,
        Shop::new(Outbox::Slot(connect(&url).await?), &url).await?,
    );
    shop.run("BEGIN; SELECT txid_current(); PREPARE TRANSACTION 'early'")
        .await?;
    let mut relay = shop.relay("")?;
    relay.says(&["waits for all open and prepared"]).await?;
    let early = shop.sell("early", "pen", "COMMIT").await.unwrap_err();
    contains(&early.to_string(), &["no usable slot"])?;
    shop.run("ROLLBACK").await?;
    shop.run("COMMIT PREPARED 'early'").await?;
    count(&db, SLOT_READY, 1).await?;
    relay.kill()?;

    let spoil =
        "SELECT pg_logical_emit_message(true, unnest(ARRAY['covenant/shop', 'covenant/shop2']), 'rubbish')";
    shop.survives_kills_and_bad_events(spoil).await?;
    shop.passes_branches_in_doubt(&db).await?;
    shop.reconnects(&mut server, "emit_to_slot(db, 'shop'")
        .await
        .map(drop)
}

#[tokio::test]
async fn a_slot_shows_the_wal_that_it_retains_and_names_the_gap_when_lost() -> Result<()> {
    let server = Postgres::new(&[LOGICAL, &["max_slot_wal_keep_size=1MB"]].concat())?;
    let url = server.server.url("postgres");
    let (db, shop) = (
        connect(&url).await?,
        Shop::new(Outbox::Slot(connect(&url).await?), &url).await?,
    );
    let mut relay = shop.relay("")?;
    count(&db, SLOT_READY, 1).await?;
    shop.sell("P", "pen", "PREPARE TRANSACTION 'doubt'").await?;
    let foreign = "SELECT pg_logical_emit_message(true, 'other', 'x'), pg_switch_wal()";
    for _ in 0..3 {
        shop.run(foreign).await?;
    }
    shop.run("CREATE TABLE other AS SELECT pg_current_wal_insert_lsn() AS lsn")
        .await?;
    count(
        &db,
        "pg_replication_slots, other WHERE confirmed_flush_lsn > lsn",
        1,
    )
    .await?;
    metric(&relay, "covenant_outbox_slot_retained_bytes", |bytes| {
        bytes > 32e6
    })
    .await?;

    shop.run("CHECKPOINT").await?;
    relay
        .finished(WAIT_LIMIT)
        .await?
        .exits(6)?
        .says(&["OUTBOX_SLOT_LOST", "events between 0/"])?;
    shop.run("COMMIT PREPARED 'doubt'").await?;
    ensure!(shop.sell("late", "pen", "COMMIT").await.is_err());
    shop.run("ROLLBACK; SELECT pg_drop_replication_slot('shop')")
        .await?;
    let way_out = "DROP PUBLICATION covenant_shop";
    shop.command("--to -")
        .exits(6)
        .await?
        .says(&["is gone", way_out])?;
    shop.run(way_out).await?;
    let mut relay = shop.relay("")?;
    count(&db, SLOT_READY, 1).await?;
    shop.sell("again", "pen", "COMMIT").await?;
    published(&relay, "again/1").await?;

    relay.kill()?;
    shop.run(way_out).await?;
    shop.command("--to -")
        .exits(6)
        .await?
        .says(&["not created by a relay"])
}
