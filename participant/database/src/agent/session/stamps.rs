//! Answers the coordinator's questions about a snapshot (N4, N7).
//!
//! A *stamp* is a random number that the agent writes while commits are paused. A reader that sees it knows that it
//! reads this database, from that moment on. It is written on the session's connections, so only into the database that
//! has acknowledged the commits.

use std::time::Duration;

use covenant_agent::xa::MAX_DURATION_MS;
use covenant_proto::v1::{ServeStampsRequest, ServeStampsResponse};
use covenant_rules::{Lineage, UnixMillis};
use tokio::sync::mpsc;

use super::progress::Step;
use super::work::Work;
use crate::Error;
use crate::servers::connection::Connection;
use crate::servers::prepared::Prepared;

/// The pause before a stream is opened again.
const PAUSE: Duration = Duration::from_secs(1);

/// How long another coordinator counts as working after its last trace. This also covers a difference of the clocks.
const RECENT_MS: UnixMillis = 60_000;

impl Work<'_> {
    /// Answers until the session must end.
    pub(super) async fn serve_stamps(&self, former: Vec<Lineage>) -> Error {
        let own = former.iter().chain([&self.tables.log]);
        let own = Vec::from_iter(own.map(|log| format!("{:032x}", log.0)));
        loop {
            match self.answer_stream(&own).await {
                // The session notices a coordinator that is away.
                Ok(()) | Err(Error::Coordinator(_) | Error::Refused(..)) => tokio::time::sleep(PAUSE).await,
                Err(error) => return error,
            }
        }
    }

    /// Answers on one stream until that ends. The stamp 0 asks whether another coordinator uses the database.
    async fn answer_stream(&self, own: &[String]) -> Result<(), Error> {
        let (answers, unsent) = mpsc::channel(1);
        let first = ServeStampsRequest {
            database: self.coordinator.name.to_string(),
            ..ServeStampsRequest::default()
        };
        answers.try_send(first).expect("a new channel has room");
        let mut questions = self.coordinator.serve_stamps(unsent).await?;
        while let Ok(Some(ServeStampsResponse { stamp, now })) = questions.message().await {
            let now = now.as_ref().and_then(covenant_client::from_timestamp);
            let mut answer = ServeStampsRequest::default();
            let work = async |connection: &mut Connection| {
                match stamp {
                    0 => answer.shared = is_shared(connection, own, now.unwrap_or(0)).await?,
                    _ => answer.prepared = self.stamp(connection, stamp).await?,
                }
                Ok(())
            };
            match self.write(work).await {
                Err(Error::Statement(why)) => answer.problem = why,
                result => result?,
            }
            // If the stream has ended, so does this loop.
            drop(answers.send(answer).await);
        }
        Ok(())
    }

    /// Writes the stamp, and returns the XA ids of the prepared branches.
    async fn stamp(&self, connection: &mut Connection, stamp: i64) -> Result<Vec<String>, Error> {
        // The list comes first, so that a branch which it lacks has ended before the stamp, also on a replica.
        let all = connection.all_prepared().await?;
        let mut ids = Vec::from_iter(Prepared::with_tag(&all, self.tables.tag));
        // MySQL lists the branches of the server's other schemas too, whose agents may have the same name.
        if matches!(connection, Connection::MySql(_)) && ids.iter().any(|id| id.branch.log != self.tables.log)
        {
            let joined = "SELECT log FROM covenant_mark WHERE incarnation > 0";
            let logs = connection.rows(joined).await?.concat();
            ids.retain(|id| logs.contains(&format!("{:032x}", id.branch.log.0)));
        }
        self.progress.store(connection, Step::default()).await?;
        self.tables.stamp(connection, stamp).await?;
        Ok(ids.iter().map(ToString::to_string).collect())
    }
}

/// Whether a log other than these has a recent proof, or has recently stored its marks, as it does to delete proofs.
async fn is_shared(connection: &mut Connection, own: &[String], now: UnixMillis) -> Result<bool, Error> {
    let (prefix, own) = (connection.prefix(), own.join("', '"));
    let others = format!("SELECT 1 FROM {prefix}mark m WHERE m.log NOT IN ('{own}')");
    if connection.rows(&others).await?.is_empty() {
        return Ok(false);
    }
    let recent = format!(
        "BETWEEN {} AND {}",
        now.saturating_sub(RECENT_MS),
        now + RECENT_MS + MAX_DURATION_MS
    );
    let working = format!(
        "{others} AND (m.tag LIKE 't%' AND m.log_position {recent} OR EXISTS (SELECT 1 FROM {prefix}proof \
         WHERE deadline {recent} AND POSITION(m.log IN xa_id) > 0)) LIMIT 1"
    );
    Ok(!connection.rows(&working).await?.is_empty())
}
