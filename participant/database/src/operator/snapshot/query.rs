//! Runs a user's query, and returns its values as the server prints them.
//!
//! The server parses the statement first. That refuses several statements, of which one could end the snapshot.

use futures_util::TryStreamExt;
use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable;
use mysql_async::{Column, Conn, Value};
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::Error;
use crate::error::is_only_an_error;

/// The most memory that the result of one query may take.
pub const MAX_RESULT_BYTES: usize = 256 << 20;

/// MySQL's number for the character set `binary`.
const BINARY: u16 = 63;

/// The result of a query.
#[derive(Debug, Default)]
pub struct Rows {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The values as text, or `None` for NULL. Bytes are `\x` and hex digits.
    pub rows: Vec<Vec<Option<String>>>,
    bytes: usize,
}

impl Rows {
    fn new(columns: impl Iterator<Item = String>) -> Result<Self, Error> {
        let columns = Vec::from_iter(columns);
        if columns.is_empty() {
            return Err(Error::Statement(
                "the statement has no result, and was not run; give one SELECT".into(),
            ));
        }
        Ok(Self {
            columns,
            ..Self::default()
        })
    }

    /// The first value, if it is an integer.
    #[must_use]
    pub fn number(&self) -> Option<i64> {
        self.rows.first()?.first()?.as_ref()?.parse().ok()
    }

    fn push(&mut self, value: impl Fn(usize) -> Option<String>) -> Result<(), Error> {
        let row = Vec::from_iter((0..self.columns.len()).map(value));
        self.bytes +=
            size_of_val(&row) + size_of_val(&*row) + row.iter().flatten().map(String::len).sum::<usize>();
        self.rows.push(row);
        let too_large = || {
            format!(
                "the result takes more than {} MiB; select fewer rows, or add them up in SQL",
                MAX_RESULT_BYTES >> 20
            )
        };
        (self.bytes <= MAX_RESULT_BYTES).ok_or_else(|| Error::Statement(too_large()))
    }
}

/// The agent takes some errors, such as that of a read-only transaction, for an outage. Here they are the query's own.
fn refused(error: tokio_postgres::Error) -> Error {
    match is_only_an_error(&error) {
        true => Error::Statement(Error::from(error).to_string()),
        false => error.into(),
    }
}

pub(super) async fn in_postgres(client: &Client, sql: &str) -> Result<Rows, Error> {
    let parsed = client.prepare(sql).await.map_err(refused)?;
    let mut rows = Rows::new(parsed.columns().iter().map(|column| column.name().to_owned()))?;
    let mut messages = std::pin::pin!(client.simple_query_raw(sql).await?);
    while let Some(message) = messages.try_next().await.map_err(refused)? {
        if let SimpleQueryMessage::Row(row) = message {
            rows.push(|at| row.get(at).map(str::to_owned))?;
        }
    }
    Ok(rows)
}

pub(super) async fn in_mysql(connection: &mut Conn, sql: &str) -> Result<Rows, Error> {
    // A read-only transaction allows shared locks, and a locking read sees the newest rows.
    let lower = sql.to_ascii_lowercase();
    let words = lower.split(|one: char| !one.is_alphanumeric() && !"_'\"`".contains(one));
    let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    if words.windows(2).any(|two| two == ["for", "share"])
        || words.windows(3).any(|three| three == ["lock", "in", "share"])
    {
        let why = "FOR SHARE and LOCK IN SHARE MODE read outside the snapshot; remove these words";
        return Err(Error::Statement(why.into()));
    }
    let columns = connection.prep(sql).await?.columns().to_vec();
    let mut rows = Rows::new(columns.iter().map(|column| column.name_str().into_owned()))?;
    let mut result = connection.query_iter(sql).await?;
    while let Some(row) = result.next().await? {
        rows.push(|at| match row.as_ref(at)? {
            Value::Bytes(bytes) => Some(text(&columns[at], bytes)),
            _ => None,
        })?;
    }
    Ok(rows)
}

fn text(column: &Column, bytes: &[u8]) -> String {
    let kind = column.column_type();
    let has_bytes = kind.is_character_type() || kind.is_geometry_type() || kind == ColumnType::MYSQL_TYPE_BIT;
    match str::from_utf8(bytes) {
        Ok(text) if !has_bytes || column.character_set() != BINARY => text.to_owned(),
        _ => format!(
            "\\x{}",
            String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")))
        ),
    }
}
