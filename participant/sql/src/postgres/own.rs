//! Sends the library's own statements in one round trip, prepared or as text.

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

/// The statements as the beginning of a simple query.
pub(super) fn text(all: &[Own]) -> String {
    let text = |one: &Own| match one {
        Own::Command(sql) => format!("{sql}; "),
        Own::Query(sql, values) => (1..).zip(values).fold(format!("{sql}; "), |sql, (at, value)| {
            sql.replace(&format!("${at}"), &format!("'{value}'"))
        }),
    };
    all.iter().map(text).collect()
}

#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) client: &'a Object,
    /// Whether queries are kept in the connection's cache of prepared statements.
    pub(super) prepares: bool,
}

impl<'a> Sender<'a> {
    /// Runs the statements in their order, and returns the first error. **Those after a failed one may run too.**
    pub(super) async fn send(self, all: &[Own]) -> Result<Values, Error> {
        Ok(self.send_with(all, async { Ok(()) }).await?.0)
    }

    /// As [`Self::send`], and the request of `next` follows in the same round trip.
    pub(super) async fn send_with<T: Send>(
        self,
        all: &[Own],
        next: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<(Values, T), Error> {
        if all.is_empty() {
            return Ok((Values::new(), next.await?));
        }
        if self.prepares {
            return self.pipeline(all, next.boxed()).await;
        }
        let (values, next) = join(self.send_text(&text(all)), next).await;
        Ok((values?, next?))
    }

    /// Sends a statement without waiting for the answer. If it fails, so does every later one of its transaction.
    pub(super) async fn send_ahead(self, one: &Own) -> Result<(), Error> {
        let prepared = self.prepared(one).await?;
        // The driver sends a request when its future is first polled.
        self.run(one, prepared).now_or_never().transpose().map(drop)
    }

    /// A statement that is not prepared yet holds back those after it, so the order is always kept.
    fn pipeline<T: Send + 'a>(
        self,
        all: &'a [Own],
        next: BoxFuture<'a, Result<T, Error>>,
    ) -> BoxFuture<'a, Result<(Values, T), Error>> {
        Box::pin(async move {
            let Some((first, rest)) = all.split_first() else {
                return Ok((Values::new(), next.await?));
            };
            let prepared = self.prepared(first).await?;
            // This join polls its futures in their order.
            let (values, later) = join(self.run(first, prepared), self.pipeline(rest, next)).await;
            let (values, (later, next)) = (values?, later?);
            Ok((if rest.is_empty() { values } else { later }, next))
        })
    }

    async fn prepared(self, one: &Own) -> Result<Option<Statement>, Error> {
        match one {
            Own::Query(sql, values) if self.prepares => {
                let types = vec![Type::TEXT; values.len()];
                self.client.prepare_typed_cached(sql, &types).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    async fn run(self, one: &Own, prepared: Option<Statement>) -> Result<Values, Error> {
        let (Own::Query(_, values), Some(statement)) = (one, prepared) else {
            return self.send_text(&text(std::slice::from_ref(one))).await;
        };
        let params = Vec::from_iter(values.iter().map(|value| value as &(dyn ToSql + Sync)));
        let rows = self.client.query(&statement, &params).await?;
        let row = rows.first().into_iter();
        row.flat_map(|row| (0..row.len()).map(|at| row.try_get(at)))
            .collect()
    }

    async fn send_text(self, sql: &str) -> Result<Values, Error> {
        let mut values = Values::new();
        for message in self.client.simple_query(sql).await? {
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
}
