//! Writes a [`Request`] as one simple query, and reads its answer.
//!
//! The server runs such a query only when all of it has arrived, and sends little before its commit. So a client that
//! vanishes holds no lock. Nothing is left in the session, so any pooler may stand in between.

use std::collections::BTreeMap;
use std::fmt::Write;

use data_encoding::HEXLOWER;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio_postgres::SimpleQueryMessage;

use crate::Error;
use crate::store::{Answer, Place, Request};

/// These end a statement no later than its call, so that no session works or waits for a client that has given up.
pub(super) const LIMITS: &str = "SET LOCAL lock_timeout = '4s'; SET LOCAL statement_timeout = '5s'";

/// A cancelled wait for a standby shows only as a warning, which the login's settings could suppress.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL synchronous_commit = on; \
    SET LOCAL client_min_messages = warning";

pub(super) fn query(request: &Request) -> String {
    let batches = request.read_batches.clone().unwrap_or_default();
    let read = format!(
        "SELECT * FROM covenant_log.read('state', {}, {})",
        batches.start, batches.end
    );
    let members = "SELECT * FROM covenant_log.read('members') WHERE kind = 'keys'";
    if !request.confirms && request.changes.is_empty() {
        return format!(
            "{LIMITS}; {read}; {}",
            if request.read_members { members } else { "" }
        );
    }
    let (arguments, clear) = (arguments(request), clear(request).unwrap_or_default());
    let mut query =
        format!("{BEGIN}; {LIMITS}; SELECT covenant_log.write({arguments}); {clear}{read}; COMMIT");
    if request.read_members {
        query += &format!("; {LIMITS}; {members}");
    }
    query
}

/// Deletes the folded values if the log has the request's start. A repeat does no harm, because a fold moves the start.
fn clear(request: &Request) -> Option<String> {
    let mut changes = request.changes.iter().filter(|_| request.clears);
    let start = changes.find(|(name, _)| name == "state:start")?.1.as_ref()?;
    Some(format!(
        "DO $$ BEGIN IF (SELECT entries #>> '{{state:start,value}}' FROM covenant_log.document WHERE part = 'state' \
         ORDER BY revision DESC LIMIT 1) = {} THEN TRUNCATE covenant_log.value; END IF; END $$; ",
        literal(&ascii(start))
    ))
}

fn arguments(request: &Request) -> String {
    // A confirmation needs any commit, and must not wait behind the appends.
    let is_state = request.changes.iter().any(|(name, _)| name.starts_with("state:"));
    let (mut expected, mut absent) = (Map::new(), Vec::new());
    for (name, value) in &request.values {
        expected.insert((*name).into(), json!({"value": ascii(value)}));
    }
    for (name, revision) in &request.revisions {
        match revision {
            0 => absent.push(literal(name)),
            _ => drop(expected.insert((*name).into(), json!({"revision": revision}))),
        }
    }
    let (mut puts, mut deletes) = (Map::new(), Vec::new());
    for (name, value) in &request.changes {
        match value {
            Some(value) => drop(puts.insert(name.clone(), ascii(value).into())),
            None => deletes.push(literal(name)),
        }
    }
    let object = |map| literal(&Value::Object(map).to_string());
    let mut all = vec![
        literal(if is_state { "state" } else { "members" }),
        format!("expected => {}, puts => {}", object(expected), object(puts)),
        format!("absent => ARRAY[{}]::text[]", absent.join(",")),
        format!("deletes => ARRAY[{}]::text[]", deletes.join(",")),
    ];
    let server = |at: &Place| literal(&format!("{}/{}", at.database, at.timeline));
    all.extend(request.at.iter().map(|at| format!("at_server => {}", server(at))));
    if let Some((offset, batch)) = &request.batch {
        all.push(format!("batch_at => {offset}, new_batch => {}", bytea(batch)));
    }
    if let Some((trim, fold)) = request.trim.as_ref().zip(request.fold.as_ref()) {
        all.push(format!(
            "reaches => {}, trim_from => {}, trim_to => {}, fold_keys => {}, fold_values => {}",
            fold.whole_at,
            trim.start,
            trim.end,
            array(fold.values.iter().map(|(key, _)| Some(&key[..]))),
            array(fold.values.iter().map(|(_, value)| value.as_deref()))
        ));
    }
    all.join(", ")
}

/// The same JSON in ASCII, which a database of any encoding can store.
fn ascii(json: &[u8]) -> String {
    let mut text = String::with_capacity(json.len());
    for unit in String::from_utf8_lossy(json).encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => text.push(byte.into()),
            _ => drop(write!(text, "\\u{unit:04x}")),
        }
    }
    text
}

/// It means the same whatever `standard_conforming_strings` is.
fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

fn bytea(bytes: &[u8]) -> String {
    format!(r"E'\\x{}'", HEXLOWER.encode(bytes))
}

/// One constant, because `pg_stat_statements` keeps an entry for each length of an `ARRAY[…]`.
fn array<'a>(items: impl Iterator<Item = Option<&'a [u8]>>) -> String {
    let item =
        |bytes: Option<_>| bytes.map_or("NULL".into(), |bytes| format!(r"\\\\x{}", HEXLOWER.encode(bytes)));
    format!("E'{{{}}}'", Vec::from_iter(items.map(item)).join(","))
}

#[derive(Deserialize)]
struct Entry {
    value: String,
    revision: i64,
}

pub(super) fn answer(messages: &[SimpleQueryMessage], hosts: &[String]) -> Result<Answer, Error> {
    let unreadable = || Error::unreadable("the schema covenant_log");
    let mut answer = Answer::default();
    for message in messages {
        let SimpleQueryMessage::Row(row) = message else {
            continue;
        };
        match (row.get(0), row.try_get(1).ok().flatten()) {
            (Some("server"), Some(server)) => {
                let (database, timeline) = server.split_once('/').ok_or_else(unreadable)?;
                answer.place = Some(Place {
                    hosts: hosts.to_vec(),
                    database: database.to_owned(),
                    timeline: timeline.to_owned(),
                });
            }
            (Some("started"), Some(time)) => time.clone_into(&mut answer.started),
            (Some("keys"), Some(document)) => {
                let entries: BTreeMap<String, Entry> =
                    serde_json::from_str(document).map_err(|_| unreadable())?;
                let key = |(name, entry): (String, Entry)| (name, entry.revision, entry.value.into());
                answer.keys.extend(entries.into_iter().map(key));
            }
            (Some("batch"), Some(digits)) => answer.batches.push(
                HEXLOWER
                    .decode(digits.as_bytes())
                    .map_err(|_| unreadable())?
                    .into(),
            ),
            _ => {}
        }
    }
    Ok(answer)
}
