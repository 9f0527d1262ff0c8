//! Holds the statements that PostgreSQL runs for every branch: the *look* for it before the vote, the commit, and the
//! reading of the *proof* row that it has written.
//!
//! Each takes one round trip, and is prepared if it has a plan. The agent's row of *marks* is read with them, to show a
//! database that has gone back.

use std::collections::HashMap;
use std::sync::{LazyLock, MutexGuard, PoisonError};

use covenant_agent::xa::XaId;
use covenant_postgres::sql::query;
use futures_util::future::{join, join3};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;

use super::Connection;
use crate::Error;
use crate::servers::reads::{self, Finished, Listed, Proofs, RowKey};

const FIND_PREPARED: &str = "
    SELECT gid, CASE WHEN owner = current_user THEN true ELSE coalesce(pg_has_role(session_user, owner,
        CASE WHEN current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END), false) END AS may_finish
    FROM pg_prepared_xacts WHERE database = current_database() AND gid = ANY($1)";

static LOOK: LazyLock<WithMarks> = LazyLock::new(|| {
    WithMarks::new(&format!(
        "SELECT m.ctid::text, ARRAY[incarnation, bits, log_position, low_counter, low_seq, promised_counter, promised_seq],
            current_setting('synchronous_standby_names') <> '', p.*
        FROM covenant_agent.mark m LEFT JOIN ({FIND_PREPARED}) p ON true WHERE <own row>"
    ))
});

/// The proofs come first, because a restore locks the two tables in that order.
static PROOFS: LazyLock<WithMarks> = LazyLock::new(|| {
    WithMarks::new(
        "SELECT m.ctid::text, ARRAY[low_counter, low_seq, promised_counter, promised_seq], p.ids
        FROM (SELECT ARRAY(SELECT xa_id FROM covenant_agent.proof WHERE deadline = ANY($1))) p (ids)
        LEFT JOIN covenant_agent.mark m ON <own row>",
    )
});

/// A lock on a row is a write that waits for the standbys, and leaves no dead row.
static WAIT: LazyLock<WithMarks> = LazyLock::new(|| {
    WithMarks::new(
        "SELECT m.ctid::text FROM covenant_agent.mark m
        WHERE <own row> AND current_setting('synchronous_standby_names') <> $1 FOR KEY SHARE",
    )
});

/// A statement that begins with the place of the agent's row of marks, in two forms.
///
/// That row is updated every second. While a long query holds back vacuum, its key leads through all its dead versions. So it
/// is read at the place where it was last, and by its key only when it has moved.
struct WithMarks {
    by_place: String,
    by_key: String,
}

impl WithMarks {
    fn new(sql: &str) -> Self {
        Self {
            by_place: sql.replace(
                "<own row>",
                "m.ctid = $4::text::tid AND tag || log = $2::text || $3::text",
            ),
            by_key: sql.replace("<own row>", "tag = $2 AND log = $3"),
        }
    }
}

/// What the connections have found last. A wrong hint costs only a further round trip.
#[derive(Default)]
pub(super) struct Hints {
    /// The `ctid` of the agent's row.
    place: Option<String>,
    /// The role that prepared a branch, quoted, if the agent had to become it.
    preparer: Option<String>,
}

impl Connection {
    fn hints(&self) -> MutexGuard<'_, Hints> {
        self.hints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the statement, with `first` as its first parameter. It fails if a wait for a standby was cancelled.
    async fn with_marks(
        &self,
        statement: &WithMarks,
        first: &(dyn ToSql + Sync),
        RowKey { tag, log }: &RowKey,
    ) -> Result<Vec<Row>, Error> {
        let place_in = |rows: &[Row]| rows.first().and_then(|row| row.get::<_, Option<String>>(0));
        let (place, mut rows) = (self.hints().place.clone(), Vec::new());
        if let Some(place) = place {
            rows = query(&self.client, &statement.by_place, &[first, &tag, &log, &place]).await?;
        }
        if place_in(&rows).is_none() {
            rows = query(&self.client, &statement.by_key, &[first, &tag, &log]).await?;
            self.hints().place = place_in(&rows);
        }
        self.check_replicated().map(|()| rows)
    }

    pub(crate) async fn find_prepared(&self, ids: &[XaId]) -> Result<Listed, Error> {
        let gids = Vec::from_iter(ids.iter().map(XaId::for_postgres));
        let rows = query(&self.client, FIND_PREPARED, &[&gids]).await?;
        Ok(listed(&gids, &rows))
    }

    /// Reads the columns of the agent's row, and says for each branch whether it is prepared and may be finished.
    pub(crate) async fn look(
        &mut self,
        key: &RowKey,
        ids: &[XaId],
    ) -> Result<(Option<Vec<String>>, Listed), Error> {
        let gids = Vec::from_iter(ids.iter().map(XaId::for_postgres));
        let rows = self.with_marks(&LOOK, &gids, key).await?;
        self.has_standbys = rows.iter().any(|row| row.get(2));
        let marks = |row: &Row| row.get::<_, Vec<i64>>(1).iter().map(i64::to_string).collect();
        Ok((rows.first().map(marks), listed(&gids, &rows)))
    }

    /// Returns when the synchronous standbys have everything that is visible now. They get the log in order, so it is enough
    /// that one write waits for them.
    pub(crate) async fn wait_for_standbys(&self, key: &RowKey) -> Result<(), Error> {
        self.with_marks(&WAIT, &"", key).await.map(drop)
    }

    /// Reads the marks, and the proofs of all branches with these deadlines, in one snapshot.
    pub(crate) async fn proofs(&self, key: &RowKey, deadlines: &[i64]) -> Result<Proofs, Error> {
        let rows = self.with_marks(&PROOFS, &deadlines, key).await?;
        let marks: Vec<Option<i64>> = rows[0].get(1);
        let marks = std::array::from_fn(|at| marks[at].unwrap_or_default().cast_unsigned());
        let marks = reads::marks(marks);
        let found = rows[0].get::<_, Vec<String>>(2).into_iter().collect();
        Ok(Proofs { marks, found })
    }

    /// Commits or rolls back a branch. Returns whether this statement has ended it, so that it is certainly no longer
    /// prepared.
    pub(crate) async fn finish(&self, verb: &str, id: &XaId) -> Result<bool, Error> {
        let gid = id.for_postgres();
        let statement = format!("{verb} PREPARED '{gid}'");
        let role = self.hints().preparer.clone();
        let mut result = self.run_as(role, &statement).await?;
        // A member of the preparing role must become that role first.
        if result
            .as_ref()
            .is_err_and(|error| error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE))
        {
            let owner =
                "SELECT quote_ident(owner) FROM pg_prepared_xacts WHERE gid = $1 AND owner <> current_user";
            let rows = query(&self.client, owner, &[&gid]).await?;
            let role = rows.first().map(|row| row.get(0));
            self.hints().preparer.clone_from(&role);
            result = self.run_as(role, &statement).await?;
        }
        self.check_replicated()?;
        let Err(error) = result else { return Ok(true) };
        match error.code() {
            // The branch is gone, or another session is finishing it.
            Some(&SqlState::UNDEFINED_OBJECT | &SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE) => Ok(false),
            _ => Err(error.into()),
        }
    }

    /// Runs a statement under this role, and resets the role. The outer error means that the connection is unusable. If
    /// the role is refused, the inner one is the statement's lack of the right.
    async fn run_as(
        &self,
        role: Option<String>,
        sql: &str,
    ) -> Result<Result<(), tokio_postgres::Error>, Error> {
        let run = async |sql: &str| self.client.batch_execute(sql).await;
        let Some(role) = role else {
            return Ok(run(sql).await);
        };
        // This join polls its futures in their order, which is the order in which they are sent.
        let (_, result, reset) = join3(run(&format!("SET ROLE {role}")), run(sql), run("RESET ROLE")).await;
        reset.map_err(|error| Error::Unavailable(Error::from(error).to_string()))?;
        Ok(result)
    }

    /// Commits a branch, and reads its proof in the same round trip. A missing proof means nothing.
    pub(crate) async fn commit_and_read(&self, key: &RowKey, id: &XaId) -> Result<Finished<Proofs>, Error> {
        let deadlines = [id.branch.deadline.cast_signed()];
        let (is_gone, proofs) = join(self.finish("COMMIT", id), self.proofs(key, &deadlines)).await;
        match proofs {
            Err(Error::Statement(_)) => Ok(Finished::new(is_gone?, None)),
            proofs => proofs.and_then(|proofs| Ok(Finished::new(is_gone?, Some(proofs)))),
        }
    }
}

fn listed(gids: &[String], rows: &[Row]) -> Listed {
    let state = |row| Some((Row::get::<_, Option<&str>>(row, "gid")?, row.get("may_finish")));
    let found: HashMap<&str, bool> = rows.iter().filter_map(state).collect();
    gids.iter().map(|gid| found.get(&**gid).copied()).collect()
}
