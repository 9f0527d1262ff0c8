//! Today's programs continue the barrier, the outbox, the inbox and the notifications that release 75bbcde left, and lose
//! or repeat nothing. `tests/fixtures/write-services` wrote the fixture and shows what is in it.

use std::fs::{File, read_to_string};
use std::path::PathBuf;
use std::sync::Arc;

use covenant_tests::etcd::{Etcd, owner};
use covenant_tests::faults::clock::Clock;
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::released::{clock_after, unpack};
use super::shop;
use crate::events::bank::{Receiver, counts};

/// Each saga of the fixture that can end: its id, its last state, and the version whose result its first step has.
const SAGAS: [(&str, &str, &str); 7] = [
    ("done", "COMPLETED", "release"),
    ("undone", "COMPENSATED", "release"),
    ("reported", "COMPLETED", "release"),
    ("unreported", "COMPLETED", "release"),
    ("withdrawn", "COMPENSATED", "null"),
    ("accepted", "COMPLETED", "today"),
    ("unsent", "COMPLETED", "today"),
];

/// The key of every effect in the end. Today's service adds only `new/1` and `unsent/1/do`.
const EFFECTS: &str = "accepted/1/do done/1/do kept/1 new/1 pruned/1 rejected/1/do reported/1/do reserved/2/do \
                       undone/1/do undone/1/undo unknown/1/do unreported/1/do unsent/1/do withdrawn/1/do";

/// Each transfer with the states of its e-mail and its push, once today's service has sent what it may.
const NOTIFICATIONS: [(&str, &str); 8] = [
    ("sent", "SENT SENT"),
    ("failed", "FAILED FAILED"),
    ("no-recipient", "NO_RECIPIENT NO_RECIPIENT"),
    ("held", "HELD HELD"),
    ("by-hand", "SENT_BY_HAND SETTLED_BY_HAND"),
    ("pending", "SENT SENT"),
    ("sending", "OFF SENT"),
    ("unread", "SENT SENT"),
];

/// One directory of the fixture, with its database loaded.
struct Fixture {
    directory: PathBuf,
    /// A PostgreSQL URL, or the path of an SQLite file.
    database: String,
    clock: Clock,
    postgres: Option<Arc<Postgres>>,
    _unpacked: TempDir,
}

impl Fixture {
    /// With a name, loads the PostgreSQL tables into that new database. Otherwise uses the SQLite file.
    async fn load(name: Option<&str>) -> Result<Self> {
        let unpacked = unpack("75bbcde")?;
        let directory = unpacked.path().join(name.map_or("sqlite", |_| "postgres"));
        let postgres = name.map(|_| Postgres::shared()).transpose()?;
        let mut database = directory.join("database.db").display().to_string();
        if let Some((postgres, name)) = postgres.as_ref().zip(name) {
            database = postgres.database(name).await?;
            let dump = read_to_string(directory.join("database.sql"))?;
            connect(&database).await?.batch_execute(&dump).await?;
        }
        let (clock, _) = clock_after(&directory, 1)?;
        Ok(Self {
            directory,
            database,
            clock,
            postgres,
            _unpacked: unpacked,
        })
    }

    fn coordinator(&self, name: &str) -> Result<Launch> {
        Ok(self
            .clock
            .governs(Launch::coordinator(&self.directory.join(name))?))
    }

    /// The texts that a query selects, sorted and joined by spaces.
    async fn select(&self, query: &str) -> Result<String> {
        let mut texts: Vec<String> = if self.postgres.is_some() {
            let rows = connect(&self.database).await?.query(query, &[]).await?;
            rows.iter().map(|row| row.get(0)).collect()
        } else {
            let db = rusqlite::Connection::open(&self.database)?;
            db.prepare(query)?
                .query_map([], |row| row.get(0))?
                .collect::<Result<_, _>>()?
        };
        texts.sort();
        Ok(texts.join(" "))
    }

    async fn selects(&self, query: &str, expected: &str) -> Result<()> {
        eventually(async || {
            let found = self.select(query).await?;
            ensure!(found == expected, "{query}: {found}, not {expected}");
            Ok(())
        })
        .await
    }

    /// One member of each JSON line of a file.
    fn recorded(&self, file: &str, member: &str) -> Result<Vec<String>> {
        members(read_to_string(self.directory.join(file))?.lines(), member)
    }

    async fn shop(&self, command: &str) -> Result<String> {
        shop::run("today", &self.database, command).await
    }

    /// Serves actions until the result is dropped.
    fn serve(&self, coordinator: &Server) -> JoinSet<String> {
        let (database, command) = (self.database.clone(), format!("serve {}", coordinator.url()));
        JoinSet::from_iter([async move { shop::run("today", &database, &command).await.expect("serving") }])
    }
}

fn members(lines: impl IntoIterator<Item: AsRef<str>>, member: &str) -> Result<Vec<String>> {
    let of = |line: &str| Ok(line.parse::<Value>()?.text(member)?.to_owned());
    lines.into_iter().map(|line| of(line.as_ref())).collect()
}

async fn ends(coordinator: &Server, id: &str, state: &str) -> Result<Value> {
    eventually(async || {
        let saga = coordinator
            .json(i32::from(state == "COMPENSATED"), &format!("saga get {id}"))
            .await?;
        saga.has(&format!("state={state}")).map(|()| saga)
    })
    .await
}

async fn sagas_end(fixture: &Fixture, coordinator: &Server) -> Result<()> {
    let ledger = Launch::ledger("bank", &fixture.directory.join("bank"), &coordinator.url())?;
    let ledger = fixture.clock.governs(ledger).start().await?;
    let accounts = async || covenant("accounts --ledger").arg(ledger.url()).json(0).await;
    accounts()
        .await?
        .row("accounts", "account=alice posted=1000 reserved=10")?;

    let _service = fixture.serve(coordinator);
    assert_eq!(fixture.shop("complete accepted/1/do").await?, "true");
    assert_eq!(fixture.shop("complete reserved/2/do").await?, "true");
    for (id, state, result) in SAGAS {
        ends(coordinator, id, state)
            .await?
            .has(&format!("steps.0.do.result={result}"))?;
    }
    ends(coordinator, "reserved", "COMPLETED").await?;
    eventually(async || {
        accounts()
            .await?
            .row("accounts", "account=alice posted=990 reserved=0")
            .map(drop)
    })
    .await?;
    fixture
        .selects(
            "SELECT key FROM covenant_barrier WHERE unreported <> 0",
            "rejected/1/do",
        )
        .await?;

    let history = coordinator
        .json(0, "participant history shop --id-prefix un")
        .await?;
    history.row("records", "id=undone/2/do state=REFUSED")?;
    history.row("records", "id=unknown/1/do state=UNKNOWN").map(drop)
}

/// A coordinator with an empty log sends the same keys again, so only the barrier can prevent a second effect.
async fn repeats_get_the_stored_answers(fixture: &Fixture) -> Result<()> {
    let coordinator = Launch::coordinator(&fixture.directory.join("empty"))?
        .start()
        .await?;
    let _service = fixture.serve(&coordinator);
    for (id, state, result) in SAGAS {
        let start = coordinator.covenant(&format!("saga start {id}.yaml --id {id}"));
        start.dir(&fixture.directory).exits(0).await?;
        let result = if state == "COMPLETED" { result } else { "null" };
        ends(&coordinator, id, state)
            .await?
            .has(&format!("steps.0.do.result={result}"))?;
    }
    Ok(())
}

async fn the_inbox_remembers(fixture: &Fixture) -> Result<()> {
    assert_eq!(fixture.shop("take kept/1 3000").await?, "repeat release");
    assert_eq!(fixture.shop("take new/1 3000").await?, "new today");
    let refused = fixture.shop("take pruned/1 1000").await.err();
    let refused = refused.context("an event before the horizon was taken")?;
    ensure!(
        matches!(
            refused.downcast_ref(),
            Some(covenant_outbox::Error::TooOld { .. })
        ),
        "{refused}"
    );
    Ok(())
}

/// What both releases published together is one event for each effect.
async fn the_outbox_is_published(fixture: &Fixture) -> Result<()> {
    let scheme = if fixture.postgres.is_some() { "" } else { "sqlite:" };
    let relay = covenant("relay --to - --no-coordinator --from").arg(format!("{scheme}{}", fixture.database));
    let mut relay = relay.spawn()?;
    fixture.selects("SELECT id FROM covenant_outbox", "").await?;
    relay.terminate()?;
    let today = relay.finished(WAIT_LIMIT).await?.exits(0)?.stdout;
    assert_eq!(members(today.lines().take(1), "id")?, ["accepted/1/do/1"]);

    let mut ids = [
        fixture.recorded("published", "id")?,
        members(today.lines(), "id")?,
    ]
    .concat();
    ids.sort();
    assert_eq!(
        ids,
        Vec::from_iter(EFFECTS.split(' ').map(|key| format!("{key}/1")))
    );
    Ok(())
}

async fn the_service_continues(fixture: &Fixture, coordinator: &Server) -> Result<()> {
    sagas_end(fixture, coordinator).await?;
    repeats_get_the_stored_answers(fixture).await?;
    the_inbox_remembers(fixture).await?;
    assert_eq!(fixture.select("SELECT key FROM effect").await?, EFFECTS);
    the_outbox_is_published(fixture).await
}

#[tokio::test]
async fn barrier_outbox_and_inbox_continue_on_postgres() -> Result<()> {
    let fixture = Fixture::load(Some("released_service")).await?;
    the_service_continues(&fixture, &fixture.coordinator("sagas")?.start().await?).await
}

#[tokio::test]
async fn barrier_outbox_and_inbox_continue_on_sqlite_with_the_log_on_etcd() -> Result<()> {
    let (fixture, etcd) = (
        Fixture::load(None).await?,
        Etcd::start(1, "--max-txn-ops 1000").await?,
    );
    etcd.ctl("txn")
        .stdin(File::open(fixture.directory.join("keys"))?)
        .output()?;
    let launch = fixture
        .coordinator("sagas")?
        .argument("--log")
        .argument(etcd.url());
    let coordinator = launch.start().await?;
    owner(&[coordinator.launch()]).await?;
    the_service_continues(&fixture, &coordinator).await
}

/// For each message that arrived today: its recipient, and whether the release had sent a message with the same id.
fn arrivals(fixture: &Fixture, file: &str, receiver: &Receiver) -> Result<String> {
    let earlier = fixture.recorded(file, "key")?;
    let mut arrivals = Vec::new();
    for message in receiver.messages()? {
        let is_repeat = earlier.contains(&message.text("key")?.to_owned());
        let to = message.text("to")?.trim_end_matches("@example.com");
        arrivals.push(format!("{to}:{}", if is_repeat { "again" } else { "new" }));
    }
    arrivals.sort();
    Ok(arrivals.join(" "))
}

#[tokio::test]
async fn notifications_continue_from_every_state_on_both_databases() -> Result<()> {
    for name in [None, Some("released_notifications")] {
        let fixture = Fixture::load(name).await?;
        let coordinator = fixture.coordinator("transfers")?.start().await?;
        let mail = Receiver::start("plain", &fixture.directory).await?;
        let push = Receiver::start("http", &fixture.directory).await?;
        // The service runs on the real clock, and with this retention it keeps the fixture's rows in any year.
        let line = format!(
            "notify --recipients people.csv --smtp smtp+plain://{} --mail-from bank@example.com --push http://{} \
             --database '{}' --retention 876000h --metrics-listen 127.0.0.1:0",
            mail.address, push.address, fixture.database
        );
        let mut notify = coordinator.covenant(&line).dir(&fixture.directory).spawn()?;
        notify.first_line(WAIT_LIMIT).await?;
        let reaches = async |id: &str, states: &str| {
            let query = format!("SELECT state FROM covenant_notifications WHERE event_id = '{id}/1'");
            fixture.selects(&query, states).await
        };
        for (id, states) in NOTIFICATIONS {
            reaches(id, states).await?;
        }

        // The whole feed arrives again, and the release's inbox stops every event of it.
        let reset = "event consumer reset notify --to 2020-01-01T00:00:00Z --reason test --yes";
        coordinator.exits(0, reset).await?;
        counts(&notify, "deliveries_total=9 effects_total=1", WAIT_LIMIT).await?;
        let resend = covenant("notification resend held/1 --channel push --reason test --yes --database");
        resend.arg(&fixture.database).exits(0).await?;
        reaches("held", "HELD SENT_BY_HAND").await?;

        // `pending` and `unread` are new. A message whose result was unknown is repeated under its old id, and the
        // silent recipient confirms only the second copy.
        assert_eq!(arrivals(&fixture, "mail", &mail)?, "alice:new alice:new");
        assert_eq!(
            arrivals(&fixture, "push", &push)?,
            "alice:again alice:new silent:again silent:again"
        );
    }
    Ok(())
}
