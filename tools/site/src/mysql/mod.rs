//! Holds what a site's backup and restore do only for MySQL and MariaDB, whose dumps are scripts.

mod load;
mod names;
mod script;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};

use covenant_database::Database;
use covenant_database::snapshot::{Reader, signature};
use covenant_kit::exit::{Exit, Failure};
use memchr::memmem;
use tokio::time::{Instant, timeout_at};

use crate::databases::{MAX_NAMED, failed};
use crate::manifest::unreadable;
use crate::missing::Missing;
use crate::outline::{Object, Outline, ROWS};
use crate::programs::{Product, Running};
use crate::target::{Target, read_output, unsuitable, with_progress};
pub(crate) use load::load;
use script::Script;

const DUMP: &str = "--single-transaction --routines --events --hex-blob --no-tablespaces --skip-add-drop-table \
    --skip-add-locks --default-character-set=utf8mb4 --max-allowed-packet=1G";

/// A dump has opened its snapshot before it prints its first table.
const FIRST_TABLE: &[u8] = b"\nCREATE TABLE ";

/// The options that decide what a dump contains.
pub(crate) fn dump_options(product: Product, with_history: bool) -> String {
    match product {
        Product::MariaDb if with_history => format!("{DUMP} --dump-history"),
        Product::MariaDb => DUMP.into(),
        // To read its GTIDs, MySQL's program would lock the whole server.
        _ => format!("{DUMP} --set-gtid-purged=OFF"),
    }
}

/// Fails if transactions may write to a schema of the server that the backup would lack, unless that is `left_out`.
pub(crate) async fn refuse_schemas_beside(
    reader: &mut Reader,
    own: &str,
    left_out: &[String],
) -> Result<(), Failure> {
    let mut others = reader.schemas_beside().await.map_err(failed)?;
    others.retain(|schema| schema != own && !left_out.contains(schema));
    if others.is_empty() {
        return Ok(());
    }
    let (name, count) = (reader.name(), others.len());
    let why = format!(
        "{name}: its server has other schemas ({count}), such as {:?}, which a dump would lack. If transactions write there, \
         as tenants do, back up with --no-dumps. If none does, give --leave-out for each",
        &others[..count.min(MAX_NAMED)]
    );
    Err(Failure::new(Exit::WrongState, "BACKUP_FAILED", why))
}

/// Waits until a dump has opened its snapshot, and returns its output so far.
pub(crate) async fn await_snapshot(running: &mut Running, until: Instant) -> Result<Vec<u8>, Failure> {
    let mut output = Vec::new();
    while memmem::find(&output, FIRST_TABLE).is_none() {
        let read = timeout_at(until, running.read_more(&mut output)).await;
        (read.unwrap_or(Ok(false))?).ok_or_else(|| running.failed("has printed no table"))?;
    }
    Ok(output)
}

/// What no snapshot covers.
pub(crate) struct Schema {
    tables: Vec<String>,
    definitions: BTreeSet<String>,
}

impl Schema {
    pub(crate) async fn read(reader: &mut Reader) -> Result<Self, Failure> {
        Ok(Self {
            tables: reader.layout().await.map_err(failed)?,
            definitions: BTreeSet::from_iter(reader.definitions().await.map_err(failed)?),
        })
    }

    /// A new table alone does no harm, because nothing in the dump refers to it.
    pub(crate) async fn check_unchanged(&self, name: &str, database: &Database) -> Result<(), Failure> {
        // A server closes a connection that is idle for the hours of a dump.
        let mut reader = Reader::connect(name, database).await.map_err(failed)?;
        let now = Self::read(&mut reader).await?;
        reader.close().await;
        let tables = BTreeSet::from_iter(now.tables);
        let table = self.tables.iter().find(|one| !tables.contains(*one));
        let other = self.definitions.symmetric_difference(&now.definitions).next();
        let change = match (table, other) {
            (Some(table), _) => format!("the table or partition {table:?} was altered, replaced or dropped"),
            (None, Some(other)) => format!("{other:?} was created, altered or dropped"),
            (None, None) => return Ok(()),
        };
        let why = format!("{name}: {change} during the dump; try again");
        Err(Failure::new(Exit::WrongState, "BACKUP_FAILED", why))
    }
}

fn new_script(target: &Target<'_>) -> Script {
    Script::new(Some(&*target.dumped.server.database).filter(|original| *original != target.server.database))
}

fn read_script(target: &Target<'_>) -> Result<Script, Failure> {
    let (mut file, mut script, mut line) = (BufReader::new(target.open()?), new_script(target), Vec::new());
    let mut read = with_progress(|line| script.read(line));
    while let 1.. = (file.read_until(b'\n', &mut line)).map_err(|error| unreadable(&target.path, &error))? {
        read(&mut line);
        line.clear();
    }
    drop(read);
    Ok(script)
}

/// Gives the target its dump's outline. It fails unless a server whose statements have at most `max_bytes` can load it.
pub(crate) fn read_for_load(target: &mut Target<'_>, max_bytes: usize) -> Result<(), Failure> {
    let script = read_script(target)?;
    if let Some(why) = script.obstacle(max_bytes) {
        return Err(unsuitable(&target.dumped.name, &why));
    }
    target.moves_row_ends &= !script.with_old_ends.is_empty();
    target.outline = script.outline;
    Ok(())
}

/// Gives the target its dump's outline, and returns whether the dump ends with its signature.
pub(crate) fn read_for_comparison(target: &mut Target<'_>) -> Result<bool, Failure> {
    let script = read_script(target)?;
    target.outline = script.outline;
    Ok(script.last_statement.trim() == signature(target.stamp))
}

/// The outline of a new dump of the loaded database. What is wrong with that database goes into the target's list.
pub(crate) async fn outline_of_copy(target: &mut Target<'_>, dump: Running) -> Result<Outline, Failure> {
    let mut copy = new_script(target);
    let name = &target.dumped.name;
    let original = &target.dumped.server.database;
    read_output(dump, |line| copy.read(line)).await?;
    if copy.reaches_original().is_some() {
        let why =
            format!("a definition names the database {original:?}, so the copy could change the original");
        target.missing.push(Missing::prerequisite(name, &why));
    }
    for table in copy.with_old_ends.iter().filter(|_| target.moves_row_ends) {
        let why = "its current rows end in 2038, so this server takes them for history; load them with the end 2106-02-07 06:28:15.999999";
        target
            .missing
            .push(Missing::new(name, &Object::new(ROWS, table, ""), why));
    }
    Ok(copy.outline)
}
