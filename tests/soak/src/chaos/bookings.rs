//! The service at which sagas book: a handler on the action library, with its barrier in SQLite.
//!
//! Every booking and cancellation adds a row, and no constraint refuses a second one. So an action that ran twice shows.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Parser;
use covenant_action::{Action, Answer, Failure, sqlite};
use rusqlite::Connection;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use covenant_tests::faults::clock::now_ns;

/// The name under which the service joins, and the first argument that makes the `chaos` program run it.
pub const SERVICE: &str = "bookings";

/// The name of its database file.
pub const DATABASE: &str = "bookings.db";

/// The operation that books.
pub const BOOK: &str = "book";

/// The operation that takes a booking back.
pub const CANCEL: &str = "cancel";

/// The operation that the service refuses, after it has written its row.
pub const SOLD_OUT: &str = "sold out";

/// One action that took effect.
#[derive(Clone, Debug, Serialize)]
pub struct Booking {
    /// The id of its saga.
    pub saga: String,
    /// 1 for a booking, -1 for a cancellation.
    pub change: i64,
    /// When it ran, on the machine's monotonic clock.
    pub time_ns: u64,
}

struct Bookings;

impl sqlite::Handler for Bookings {
    fn act(&self, tx: &Connection, action: &Action) -> Result<Answer, Failure> {
        let change = if action.operation == CANCEL { -1 } else { 1 };
        let row = (&action.saga_id, change, now_ns().cast_signed());
        tx.execute("INSERT INTO bookings VALUES (?1, ?2, ?3)", row)?;
        if action.operation == SOLD_OUT {
            return Ok(Answer::Refused(SOLD_OUT.into()));
        }
        Ok(Answer::Done(Vec::new()))
    }
}

fn open(database: &Path) -> Result<Connection> {
    let connection = Connection::open(database)?;
    connection.execute_batch("CREATE TABLE IF NOT EXISTS bookings (saga TEXT, change INT, time_ns INT)")?;
    Ok(connection)
}

/// Serves actions until the future is dropped.
pub async fn serve(coordinator: String, database: PathBuf) -> Result<()> {
    open(&database)?;
    Ok(sqlite::serve(SERVICE, &coordinator, database, Bookings).await?)
}

/// All actions that took effect, oldest first.
pub fn read(database: &Path) -> Result<Vec<Booking>> {
    let connection = open(database)?;
    let mut query = connection.prepare("SELECT saga, change, time_ns FROM bookings ORDER BY rowid")?;
    let rows = query.query_map([], |row| {
        Ok(Booking {
            saga: row.get(0)?,
            change: row.get(1)?,
            time_ns: row.get::<_, i64>(2)?.cast_unsigned(),
        })
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Copies a database, with its barrier, to a new file.
pub fn copy(database: &Path, to: &Path) -> Result<()> {
    open(database)?.execute("VACUUM INTO ?1", [to.to_string_lossy()])?;
    Ok(())
}

/// The flags of a ledger, so that the harness can start and kill the service like one.
#[derive(Parser)]
pub struct Flags {
    #[arg(long, value_parser = [SERVICE])]
    name: String,
    #[arg(long)]
    coordinator: String,
    #[arg(long)]
    data_dir: PathBuf,
    /// It is only repeated in the line that says "ready", because a service listens on no port.
    #[arg(long)]
    listen: String,
}

/// Runs the service as a process, until SIGTERM.
#[allow(clippy::print_stdout, reason = "the harness waits for this line")]
#[tokio::main(flavor = "current_thread")]
pub async fn run(flags: Flags) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    std::fs::create_dir_all(&flags.data_dir)?;
    let ready = serde_json::json!({"ready": true, "name": flags.name, "listen": flags.listen});
    println!("{ready}");
    tokio::select! {
        failed = serve(flags.coordinator, flags.data_dir.join(DATABASE)) => failed,
        _ = terminate.recv() => Ok(()),
    }
}
