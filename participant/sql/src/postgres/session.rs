//! Runs a branch in PostgreSQL.
//!
//! The opening statements travel with the application's first one, but never so that it could run if `BEGIN` fails. They
//! are in the same message as a simple query, and are pipelined with the parsing of any other statement.

mod steps;

use std::time::Duration;

use covenant_agent::xa::XaId;
use deadpool_postgres::Object;
use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::timeout;
use tokio_postgres::types::ToSql;
use tokio_postgres::{NoTls, Row, SimpleQueryMessage, SimpleQueryRow, Statement};

use super::errors::{ENDED, code, describe, ended_by_application, failure, is_refusal, own_failure};
use super::limits::Limits;
use super::own::{self, Own, Sender};
use super::source::Source;
use super::statements::{BEGIN, OPEN};
use crate::Error;
use crate::session::{Harm, Plan, Pool, ROLLBACK_WAIT, Session, Vote};
use crate::text::Text;

/// Statements that take a snapshot, so that a SELECT of the library before them changes nothing.
const QUERIES: [&str; 6] = ["SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH"];

type Params<'a> = &'a [&'a (dyn ToSql + Sync)];

impl Pool for deadpool_postgres::Pool {
    fn method(&self) -> &'static str {
        "postgres"
    }

    fn needs_id_first(&self) -> bool {
        false
    }

    fn open(&self, plan: Plan) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(async move {
            let client = self.get().await.map_err(|error| match error {
                deadpool_postgres::PoolError::Backend(error) => {
                    super::errors::no_connection(&plan.database, &error)
                }
                other => Error::unreachable(&plan.database, other),
            })?;
            let session = PostgresSession {
                client: Some(client),
                plan,
                is_open: false,
                limited: Limited::No,
                has_written: false,
                has_snapshot: false,
                prepares: false,
                last_writer: None,
                ticket: None,
            };
            Ok(Box::new(session) as Box<dyn Session>)
        })
    }

    fn has_committed<'a>(&'a self, ticket: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(super::inquiry::has_committed(self, ticket))
    }

    fn roll_back_prepared<'a>(&'a self, id: &'a XaId) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(client) = self.get().await else {
                return false;
            };
            let sql = format!("ROLLBACK PREPARED '{}'", id.for_postgres());
            match client.batch_execute(&sql).await {
                Ok(()) => true,
                // The agent has rolled it back, or is doing so.
                Err(error) => matches!(code(&error), Some("42704" | "55000")),
            }
        })
    }
}

pub(super) struct PostgresSession {
    /// `None` only while it is dropped.
    client: Option<Object>,
    plan: Plan,
    /// Whether the connection may be in a transaction.
    is_open: bool,
    limited: Limited,
    /// Whether a statement is known to have changed a row. If not, the database is asked before the commit.
    has_written: bool,
    /// Whether a query has run, so that the application can no longer choose the isolation level.
    has_snapshot: bool,
    /// Whether the application has used `prepare_cached` in this branch. The library's prepared statements then need nothing
    /// of a pooler, or of the pool's recycling, that the application's do not need too.
    prepares: bool,
    /// The last statement from `prepare_cached` that returns the rows which it changes.
    last_writer: Option<Statement>,
    /// See [`Session::ticket`].
    ticket: Option<String>,
}

/// Whether the branch has the label and the timeouts of its plan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limited {
    No,
    /// They were set before any savepoint, so no rollback undoes them.
    FromItsBegin,
    /// A rollback to a savepoint may undo them.
    Later,
}

impl PostgresSession {
    pub(super) async fn execute(
        &mut self,
        source: Source<'_>,
        text: &Text<'_>,
        params: Params<'_>,
    ) -> Result<u64, Error> {
        let statement = self.ready(source, text).await?;
        let result = self.client().execute(&statement, params).await;
        let writes = self.writes(source, text);
        self.ran(result, |rows| *rows > 0 && writes)
    }

    pub(super) async fn query(
        &mut self,
        source: Source<'_>,
        text: &Text<'_>,
        params: Params<'_>,
    ) -> Result<Vec<Row>, Error> {
        let statement = self.ready(source, text).await?;
        let result = self.client().query(&statement, params).await;
        let writes = self.writes(source, text);
        self.ran(result, |rows| !rows.is_empty() && writes)
    }

    pub(super) async fn query_one(
        &mut self,
        source: Source<'_>,
        text: &Text<'_>,
        params: Params<'_>,
    ) -> Result<Row, Error> {
        let statement = self.ready(source, text).await?;
        let result = self.client().query_one(&statement, params).await;
        let writes = self.writes(source, text);
        self.ran(result, |_| writes)
    }

    pub(super) async fn query_opt(
        &mut self,
        source: Source<'_>,
        text: &Text<'_>,
        params: Params<'_>,
    ) -> Result<Option<Row>, Error> {
        let statement = self.ready(source, text).await?;
        let result = self.client().query_opt(&statement, params).await;
        let writes = self.writes(source, text);
        self.ran(result, |row| row.is_some() && writes)
    }

    pub(super) async fn prepare_cached(&mut self, sql: &str) -> Result<Statement, Error> {
        let (source, text) = (Source::Text(sql), &Source::Text(sql).text());
        self.prepares = true;
        let opening = self.before(text).await?;
        let result = self
            .own()
            .send_with(&opening, self.client().prepare_cached(sql))
            .await;
        let (_, statement) = self.ran(result, |_| false)?;
        if source.writes(text) && !statement.columns().is_empty() {
            self.last_writer = Some(statement.clone());
        }
        Ok(statement)
    }

    pub(super) async fn simple_query(
        &mut self,
        sql: &str,
        text: &Text<'_>,
    ) -> Result<Vec<SimpleQueryMessage>, Error> {
        let opening = own::text(&self.before(text).await?);
        // Without standard_conforming_strings, a backslash can hide a COMMIT from the library.
        let is_unsure = sql.contains('\\') && sql.trim_end().trim_end_matches(';').contains(';');
        let closing = if is_unsure { "\n;SHOW covenant.branch" } else { "" };
        let result = self
            .client()
            .simple_query(&format!("{opening}{sql}{closing}"))
            .await;
        // A batch with a syntax error runs nothing. After any other error, the branch's transaction is in the failed state,
        // unless the batch had ended it.
        if is_unsure
            && result
                .as_ref()
                .is_err_and(|error| is_refusal(error) && code(error) != Some("42601"))
            && self.send("SELECT 1").await.is_ok()
        {
            return Err(ended_by_application(&self.plan.database));
        }
        let mut messages = self.ran(result, |_| false)?;
        if is_unsure {
            // A description, a row and a count.
            let shown = messages.split_off(messages.len().saturating_sub(3));
            if rows(&shown).next().and_then(|row| row.get(0)) != Some(OPEN) {
                return Err(ended_by_application(&self.plan.database));
            }
        }
        let mut opening_left = opening.matches(';').count();
        messages.retain(|message| {
            let is_own = opening_left > 0;
            opening_left -= usize::from(is_own && matches!(message, SimpleQueryMessage::CommandComplete(_)));
            !is_own
        });
        let has_rows = |message: &_| matches!(message, SimpleQueryMessage::CommandComplete(1..));
        self.has_written |= Source::Text(sql).writes(text) && messages.iter().any(has_rows);
        Ok(messages)
    }

    fn client(&self) -> &Object {
        self.client
            .as_ref()
            .expect("a session has its connection until it is dropped")
    }

    fn own(&self) -> Sender<'_> {
        let (client, prepares) = (self.client(), self.prepares);
        Sender { client, prepares }
    }

    /// Whether a row that this statement returns or counts shows that it has written.
    fn writes(&self, source: Source<'_>, text: &Text<'_>) -> bool {
        // Only the clones of a statement share its columns.
        let is_last = matches!((source, &self.last_writer),
            (Source::Prepared(one), Some(last)) if std::ptr::eq(one.columns(), last.columns()));
        is_last || source.writes(text)
    }

    /// The statements that open the branch, which the caller must send; none if it is open.
    fn begin(&mut self) -> Vec<Own> {
        Vec::from_iter((!std::mem::replace(&mut self.is_open, true)).then_some(BEGIN))
    }

    /// The limits that the branch still lacks, which the caller must send.
    fn lacking(&mut self) -> Option<Limits> {
        if self.limited != Limited::No {
            return None;
        }
        self.limited = if self.is_open {
            Limited::Later
        } else {
            Limited::FromItsBegin
        };
        Some(Limits::of(&self.plan)).filter(|limits| !limits.is_empty())
    }

    /// What must be sent before a statement that takes a snapshot.
    fn opening(&mut self) -> Vec<Own> {
        self.has_snapshot = true;
        let (limits, mut opening) = (self.lacking(), self.begin());
        opening.extend(limits.map(|limits| limits.select()));
        opening
    }

    /// Gives the branch its limits, so that the application can still choose its isolation level if it could before.
    async fn limit(&mut self) -> Result<(), tokio_postgres::Error> {
        // A branch with a snapshot is open, so nothing needs to wait for the answer.
        if self.has_snapshot {
            return match self.lacking() {
                Some(limits) => self.own().send_ahead(&limits.select()).await,
                None => Ok(()),
            };
        }
        let Some(limits) = self.lacking() else {
            return Ok(());
        };
        let sql = own::text(&self.begin()) + &limits.show_and_set();
        let answer = self.client().simple_query(&sql).await?;
        self.send(&limits.corrections(&answer)).await
    }

    /// What must be sent before this text of the application, unless the text is refused.
    async fn before(&mut self, text: &Text<'_>) -> Result<Vec<Own>, Error> {
        if let Some(word) = text.ends {
            let message = format!(
                "{word} would end the transaction in one database, and was not sent; use `Transaction::commit` or `Transaction::rollback`"
            );
            return Err(Error::misuse("ENDED_BY_APPLICATION", message));
        }
        if text.begins_with(&QUERIES) {
            return Ok(self.opening());
        }
        if text.undoes.is_none() {
            self.limit()
                .await
                .map_err(|error| failure(&self.plan.database, error))?;
        }
        Ok(self.begin())
    }

    async fn send(&self, sql: &str) -> Result<(), tokio_postgres::Error> {
        if sql.is_empty() {
            return Ok(());
        }
        self.client().batch_execute(sql).await
    }

    /// Returns the parsed statement, once the branch is certainly open.
    async fn ready(&mut self, source: Source<'_>, text: &Text<'_>) -> Result<Statement, Error> {
        let opening = self.before(text).await?;
        let parse = async {
            match source {
                Source::Text(sql) => self.client().prepare(sql).await,
                Source::Prepared(statement) => Ok(statement.clone()),
            }
        };
        let result = self.own().send_with(&opening, parse).await;
        Ok(self.ran(result, |_| false)?.1)
    }

    /// Explains a statement's error, or notes whether its result shows a write.
    fn ran<T>(
        &mut self,
        result: Result<T, tokio_postgres::Error>,
        has_written: impl FnOnce(&T) -> bool,
    ) -> Result<T, Error> {
        let value = result.map_err(|error| failure(&self.plan.database, error))?;
        self.has_written = self.has_written || has_written(&value);
        Ok(value)
    }

    /// Rolls back. If that fails, the connection is closed when the session is dropped.
    async fn leave(&mut self) {
        self.is_open = self.is_open && self.send("ROLLBACK").await.is_err();
    }
}

impl Session for PostgresSession {
    fn plan(&self) -> &Plan {
        &self.plan
    }

    fn replan(&mut self, plan: Plan) {
        (self.plan, self.limited) = (plan, Limited::No);
    }

    fn announce(&mut self, has_rolled_back: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if has_rolled_back && self.limited == Limited::Later {
                self.limited = Limited::No;
            }
            // Otherwise the limits travel with the first statement.
            if self.is_open {
                self.limit()
                    .await
                    .map_err(|error| own_failure(&self.plan.database, error))?;
            }
            Ok(())
        })
    }

    /// The server knows nothing of the driver's own errors, such as `query_one` without a row.
    fn harm(&self, _: &Text<'_>, error: &Error) -> Harm {
        match error {
            Error::Statement { code: None, .. } => Harm::IfGlobal,
            _ => Harm::Always,
        }
    }

    fn is_used(&self) -> bool {
        self.is_open
    }

    fn will_prepare(&self) -> bool {
        self.has_written
    }

    fn check_as_unprepared(&mut self) -> Option<BoxFuture<'_, Result<(), Error>>> {
        Some(Box::pin(async move {
            let asked = self.ask_if_written().await;
            asked.map_err(|error| own_failure(&self.plan.database, error))
        }))
    }

    fn ticket(&self) -> Option<String> {
        self.ticket.clone()
    }

    fn claim<'a>(&'a mut self, key: &'a str, wait: Duration) -> BoxFuture<'a, Result<Option<String>, Error>> {
        Box::pin(async move {
            let earlier = self.try_claim(key, wait).await;
            self.has_written = true;
            earlier.map_err(|error| own_failure(&self.plan.database, error))
        })
    }

    fn control<'a>(&'a mut self, sql: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            // A savepoint waits for no lock, so the limits can travel with the statement after it.
            let opening = match sql.starts_with("SAVEPOINT") {
                true => self.begin(),
                false => self.before(&Source::Text(sql).text()).await?,
            };
            self.send(&(own::text(&opening) + sql))
                .await
                .map_err(|error| own_failure(&self.plan.database, error))
        })
    }

    fn prepare(mut self: Box<Self>, always: bool) -> BoxFuture<'static, Vote> {
        Box::pin(async move {
            if !self.is_open && !always {
                return Vote::ReadOnly;
            }
            match self.try_prepare(always).await {
                Ok(Some(prepared)) => prepared,
                Ok(None) if self.is_open => Vote::Reading(self),
                Ok(None) => Vote::ReadOnly,
                Err(error) if is_refusal(&error) => {
                    self.leave().await;
                    Vote::Failed(own_failure(&self.plan.database, error))
                }
                Err(error) => Vote::Unanswered(Error::unreachable(&self.plan.database, describe(&error))),
            }
        })
    }

    fn commit(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let (database, id) = (self.plan.database.clone(), self.plan.transaction_id().to_owned());
            if self.client().is_closed() {
                return Err(Error::unreachable(&database, "it was closed before the commit"));
            }
            // A branch's name begins with the transaction's id.
            let sql = format!(
                "SELECT current_setting('{ENDED}') WHERE split_part(coalesce(current_setting('covenant.branch', true), ''), '.', 1) NOT IN ('{OPEN}', '{id}'); COMMIT"
            );
            match self.send(&sql).await {
                Ok(()) => {
                    self.is_open = false;
                    Ok(())
                }
                Err(error) if is_refusal(&error) => {
                    self.leave().await;
                    Err(own_failure(&database, error))
                }
                Err(error) => Err(Error::unanswered_commit(&database, &id, describe(&error))),
            }
        })
    }

    fn roll_back(mut self: Box<Self>) -> BoxFuture<'static, Option<Error>> {
        Box::pin(async move { self.leave().map(|()| None).await })
    }
}

impl Drop for PostgresSession {
    fn drop(&mut self) {
        let Some(client) = self.client.take().filter(|_| self.is_open).map(Object::take) else {
            return;
        };
        // The server notices a closed connection only when its statement ends, and keeps the locks until then. A pool that
        // requires TLS refuses this request, and the statement then ends by its timeouts.
        if let (false, Ok(runtime)) = (client.is_closed(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(timeout(ROLLBACK_WAIT, async move {
                let _ = client.cancel_token().cancel_query(NoTls).await;
                let _ = client.batch_execute("ROLLBACK").await;
            }));
        }
    }
}

fn rows(messages: &[SimpleQueryMessage]) -> impl DoubleEndedIterator<Item = &SimpleQueryRow> {
    messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    })
}
