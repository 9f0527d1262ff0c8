//! A service that uses the barrier, the outbox and the inbox. Compiled against release 75bbcde it wrote that release's
//! fixture, and compiled against today's libraries it continues it.
//!
//! Each effect is one row of the table `effect` and one event in the outbox, so a lost or repeated effect shows in both.

use std::time::{Duration, SystemTime};

use anyhow::{Error, Result, bail};
use covenant_action::{self as action, Action, Answer, Failure};
use covenant_outbox::{self as outbox, Event, Taken};
use rusqlite::Connection;
use tokio_postgres::{Client, NoTls};

const TABLE: &str = "CREATE TABLE effect (key text)";
const EFFECT: &str = "INSERT INTO effect VALUES ($1)";

fn events() -> [Event; 1] {
    [Event {
        r#type: "Acted".into(),
        subject: "shop".into(),
        data: "an effect".into(),
        ..Event::default()
    }]
}

fn time(seconds: &str) -> Result<SystemTime> {
    Ok(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.parse()?))
}

fn describe(taken: Taken) -> Result<String> {
    let kind = if taken.repeat { "repeat" } else { "new" };
    Ok(format!("{kind} {}", String::from_utf8(taken.result)?))
}

/// Gives the answer that the operation names. The result of an action is the name of the service's version.
struct Shop(String);

impl Shop {
    fn answer(&self, action: &Action) -> Answer {
        match &action.operation[..] {
            b"refuse" => Answer::Refused("sold out".into()),
            b"accept" => Answer::Accepted,
            _ => Answer::Done(self.0.clone().into()),
        }
    }
}

impl action::sqlite::Handler for Shop {
    fn act(&self, tx: &Connection, action: &Action) -> Result<Answer, Failure> {
        tx.execute(EFFECT, [&action.key])?;
        outbox::sqlite::emit(tx, &action.key, &events())?;
        if action.operation == "commit" {
            tx.execute_batch("COMMIT")?;
        }
        Ok(self.answer(action))
    }

    fn withdraw(&self, _: &Connection, _: &Action) -> Result<bool, Failure> {
        Ok(true)
    }
}

impl action::postgres::Handler for Shop {
    async fn act(&self, tx: &Client, action: &Action) -> Result<Answer, Failure> {
        tx.execute(EFFECT, &[&action.key]).await?;
        outbox::postgres::emit(tx, &action.key, &events()).await?;
        if action.operation == "commit" {
            tx.batch_execute("COMMIT").await?;
        }
        Ok(self.answer(action))
    }

    async fn withdraw(&self, _: &Client, _: &Action) -> Result<bool, Failure> {
        Ok(true)
    }
}

/// Runs one command on a PostgreSQL URL or an SQLite file, and returns what came of it. The commands are `create`,
/// `serve COORDINATOR`, `complete KEY`, `take EVENT_ID SECONDS` and `prune SECONDS`.
pub(crate) async fn run(version: &str, database: &str, command: &str) -> Result<String> {
    let words = Vec::from_iter(command.split(' '));
    match (database.contains("://"), &words[..]) {
        (true, ["serve", to]) => action::postgres::serve("shop", to, database, Shop(version.into())).await?,
        (false, ["serve", to]) => action::sqlite::serve("shop", to, database, Shop(version.into())).await?,
        (true, words) => return on_postgres(version, database, words).await,
        (false, words) => return on_sqlite(version, database, words),
    }
    bail!("the service ended")
}

async fn on_postgres(version: &str, url: &str, words: &[&str]) -> Result<String> {
    let (db, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    outbox::postgres::create_tables(&db).await?;
    db.batch_execute("BEGIN").await?;
    let said = match *words {
        ["create"] => db.execute(TABLE, &[]).await?.to_string(),
        ["complete", key] => action::postgres::complete(&db, key, Answer::Done(version.into()))
            .await?
            .to_string(),
        ["prune", before] => outbox::postgres::prune(&db, "shop", time(before)?)
            .await?
            .to_string(),
        ["take", id, at] => {
            let effect = async {
                db.execute(EFFECT, &[&id]).await?;
                outbox::postgres::emit(&db, id, &events()).await?;
                Ok::<_, Error>(version.into())
            };
            describe(outbox::postgres::once(&db, "shop", id, time(at)?, effect).await?)?
        }
        _ => bail!("{words:?} is no command"),
    };
    db.batch_execute("COMMIT").await?;
    Ok(said)
}

fn on_sqlite(version: &str, path: &str, words: &[&str]) -> Result<String> {
    let db = Connection::open(path)?;
    outbox::sqlite::create_tables(&db)?;
    db.execute_batch("BEGIN IMMEDIATE")?;
    let said = match *words {
        ["create"] => db.execute(TABLE, [])?.to_string(),
        ["complete", key] => action::sqlite::complete(&db, key, Answer::Done(version.into()))?.to_string(),
        ["prune", before] => outbox::sqlite::prune(&db, "shop", time(before)?)?.to_string(),
        ["take", id, at] => {
            let effect = || {
                db.execute(EFFECT, [id])?;
                outbox::sqlite::emit(&db, id, &events())?;
                Ok::<_, Error>(version.into())
            };
            describe(outbox::sqlite::once(&db, "shop", id, time(at)?, effect)?)?
        }
        _ => bail!("{words:?} is no command"),
    };
    db.execute_batch("COMMIT")?;
    Ok(said)
}
