//! Sends the library's own statements in one round trip.
//!
//! They are prepared on a connection where the application keeps prepared statements, and are text on any other. So they
//! need nothing of a pooler, or of the pool's recycling, that the application does not need too.

use std::borrow::Cow;

use deadpool_postgres::Object;
use futures_util::future::{BoxFuture, FutureExt, join};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, SimpleQueryMessage, Statement};

/// The first row that the last statement returned. Every column is text.
pub(super) type Values = Vec<Option<String>>;

pub(super) enum Own {
    /// Statements such as BEGIN, which have no plan to keep.
    Command(Cow<'static, str>),
    /// One statement, and up to nine values for `$1` and so on. No value has a quote, a backslash or a dollar sign.
    Query(Cow<'static, str>, Vec<String>),
}

impl Own {
    fn text(&self) -> String {
        match self {
            Self::Command(sql) => format!("{sql}; "),
            Self::Query(sql, values) => (1..).zip(values).fold(format!("{sql}; "), |sql, (at, value)| {
                sql.replace(&format!("${at}"), &format!("'{value}'"))
            }),
        }
    }

    /// Takes the statement from the connection's cache, or puts it there.
    async fn prepared(&self, client: &Object) -> Result<Option<Statement>, Error> {
        match self {
            Self::Query(sql, values) if are_prepared(client) => {
                let types = vec![Type::TEXT; values.len()];
                client.prepare_typed_cached(sql, &types).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    async fn run(&self, client: &Object, prepared: Option<Statement>) -> Result<Values, Error> {
        let (Self::Query(_, values), Some(statement)) = (self, prepared) else {
            return as_text(client, &self.text()).await;
        };
        let params = Vec::from_iter(values.iter().map(|value| value as &(dyn ToSql + Sync)));
        let rows = client.query(&statement, &params).await?;
        let row = rows.first().into_iter();
        row.flat_map(|row| (0..row.len()).map(|at| row.try_get(at)))
            .collect()
    }

    /// Sends it without waiting for the answer. If it fails, so does every later statement of its transaction.
    pub(super) async fn send_ahead(&self, client: &Object) -> Result<(), Error> {
        let prepared = self.prepared(client).await?;
        // The driver sends a request when its future is first polled.
        self.run(client, prepared).now_or_never().transpose().map(drop)
    }
}

pub(super) fn are_prepared(client: &Object) -> bool {
    client.statement_cache.size() > 0
}

/// The statements as the beginning of a simple query.
pub(super) fn text(all: &[Own]) -> String {
    all.iter().map(Own::text).collect()
}

/// Runs the statements in their order, and returns the first error. **Those after a failed one may run too.**
pub(super) async fn send(client: &Object, all: &[Own]) -> Result<Values, Error> {
    Ok(send_with(client, all, async { Ok(()) }).await?.0)
}

/// As [`send`], and the request of `next` follows in the same round trip.
pub(super) async fn send_with<T: Send>(
    client: &Object,
    all: &[Own],
    next: impl Future<Output = Result<T, Error>> + Send,
) -> Result<(Values, T), Error> {
    if all.is_empty() {
        return Ok((Values::new(), next.await?));
    }
    if are_prepared(client) {
        return pipeline(client, all, next.boxed()).await;
    }
    let (values, next) = join(as_text(client, &text(all)), next).await;
    Ok((values?, next?))
}

/// A statement that is not prepared yet holds back those after it, so the order is always kept.
fn pipeline<'a, T: Send + 'a>(
    client: &'a Object,
    all: &'a [Own],
    next: BoxFuture<'a, Result<T, Error>>,
) -> BoxFuture<'a, Result<(Values, T), Error>> {
    Box::pin(async move {
        let Some((first, rest)) = all.split_first() else {
            return Ok((Values::new(), next.await?));
        };
        let prepared = first.prepared(client).await?;
        // This join polls its futures in their order.
        let (values, later) = join(first.run(client, prepared), pipeline(client, rest, next)).await;
        let (values, (later, next)) = (values?, later?);
        Ok((if rest.is_empty() { values } else { later }, next))
    })
}

async fn as_text(client: &Object, sql: &str) -> Result<Values, Error> {
    let mut values = Values::new();
    for message in client.simple_query(sql).await? {
        match message {
            SimpleQueryMessage::RowDescription(_) => values.clear(),
            SimpleQueryMessage::Row(row) if values.is_empty() => {
                values.extend((0..row.len()).map(|at| row.get(at).map(str::to_owned)));
            }
            _ => {}
        }
    }
    Ok(values)
}
