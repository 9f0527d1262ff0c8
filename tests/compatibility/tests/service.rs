//! Serves actions, and uses the outbox and the inbox, on both databases with the default features.

use std::time::SystemTime;

use anyhow::Result;
use covenant_action::{self as action, Action, Answer, Failure};
use covenant_outbox::{self as outbox, Event, Taken};
use rusqlite::Connection;
use tokio_postgres::Client;

struct Seats;

impl action::sqlite::Handler for Seats {
    fn act(&self, tx: &Connection, _: &Action) -> Result<Answer, Failure> {
        tx.execute_batch("")?;
        Ok(Answer::Done(vec![0_u8]))
    }

    fn withdraw(&self, _: &Connection, _: &Action) -> Result<bool, Failure> {
        Err(Failure::TryAgain(String::new()))
    }
}

impl action::postgres::Handler for Seats {
    async fn act(&self, tx: &Client, _: &Action) -> Result<Answer, Failure> {
        tx.batch_execute("").await?;
        Ok(Answer::Refused(String::new()))
    }

    async fn withdraw(&self, _: &Client, _: &Action) -> Result<bool, Failure> {
        Err(Failure::Impossible(String::new()))
    }
}

async fn serve() -> Result<(), action::Error> {
    action::sqlite::serve("", "", "", Seats).await?;
    action::postgres::serve("", "", "", Seats).await
}

fn on_sqlite(tx: &Connection, events: &[Event], time: SystemTime) -> Result<()> {
    outbox::sqlite::create_tables(tx)?;
    let _: Vec<String> = outbox::sqlite::emit(tx, "", events)?;
    let Taken { result, repeat: _ } = outbox::sqlite::once(tx, "", "", time, || anyhow::Ok(Vec::new()))?;
    let _: u64 = outbox::sqlite::prune(tx, "", time)?;
    let _: bool = action::sqlite::complete(tx, "", Answer::Done(result))?;
    Ok(())
}

async fn on_postgres(tx: &Client, events: &[Event], time: SystemTime) -> Result<()> {
    outbox::postgres::create_tables(tx).await?;
    let _: Vec<String> = outbox::postgres::emit(tx, "", events).await?;
    let _: Vec<String> = outbox::postgres::emit_to_slot(tx, "", "", events).await?;
    let _: Taken = outbox::postgres::once(tx, "", "", time, async { anyhow::Ok(Vec::new()) }).await?;
    let _: u64 = outbox::postgres::prune(tx, "", time).await?;
    let _: bool = action::postgres::complete(tx, "", Answer::Accepted).await?;
    Ok(())
}
