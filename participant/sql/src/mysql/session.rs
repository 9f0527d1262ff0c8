//! Runs a branch in MySQL or MariaDB.
//!
//! Both get the same text. Only MariaDB runs what is inside `/*M! */`.

mod ending;

use std::time::Duration;

use covenant_agent::xa::XaId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};

use super::errors::{
    DUPLICATE_KEY, ROLLED_BACK, UNKNOWN_XID, code, describe, failure, harm, is_conflict, is_elsewhere,
    own_failure,
};
use super::temporary::Statements;
use crate::Error;
use crate::protocol::wire::Stamp;
use crate::session::{Harm, Plan, Pool, Session, Vote};
use crate::text::Text;
use ending::NOT_ROLLED_BACK;

const SAVE: &str = "@covenant_lock = @@SESSION.innodb_lock_wait_timeout, @covenant_table = @@SESSION.lock_wait_timeout, \
    @covenant_wait = @@SESSION.wait_timeout, ";
const RESTORE: &str = "; SET SESSION innodb_lock_wait_timeout = @covenant_lock, SESSION lock_wait_timeout = @covenant_table, \
    SESSION wait_timeout = @covenant_wait";

/// Newer releases of MariaDB set CONNECTION_ID() to 0 at a detached XA PREPARE, so a variable keeps the id.
const NOTED_ID: &str = "/*M! @covenant_connection := GREATEST(CAST(IFNULL(@covenant_connection, 0) AS UNSIGNED), */ CONNECTION_ID() /*M! ) */";
const OWN_ID: &str = "/*M! GREATEST(@covenant_connection, */ CONNECTION_ID() /*M! ) */";

impl Pool for mysql_async::Pool {
    fn method(&self) -> &'static str {
        "mysql"
    }

    fn needs_id_first(&self) -> bool {
        true
    }

    fn open(&self, plan: Plan) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(async move {
            let conn = self.get_conn().await;
            let conn = conn.map_err(|error| super::errors::no_connection(&plan.database, &error))?;
            let mut session = MySqlSession {
                conn: Some(conn),
                xid: plan.id.for_mysql(),
                is_late: !plan.is_global,
                plan,
                is_open: true,
                is_limited: false,
                is_announced: false,
                has_gap_rows: None,
                home: None,
                statements: Statements::default(),
            };
            let start = format!("{}XA START {}", session.limits(), session.xid);
            // The row comes last, so the branch has begun if that fails.
            let with_row = |session: &mut MySqlSession| match session.home {
                None => format!("{start}{}", session.row()),
                Some(_) => format!("DO 0{}", session.row()),
            };
            session.run(with_row).await?;
            Ok(Box::new(session) as Box<dyn Session>)
        })
    }

    fn roll_back_prepared<'a>(&'a self, id: &'a XaId) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(mut conn) = self.get_conn().await else {
                return false;
            };
            match conn.query_drop(format!("XA ROLLBACK {}", id.for_mysql())).await {
                Ok(()) => true,
                Err(error) => matches!(code(&error), Some(UNKNOWN_XID | ROLLED_BACK)),
            }
        })
    }
}

pub(super) struct MySqlSession {
    /// `None` only while it is dropped.
    conn: Option<Conn>,
    plan: Plan,
    xid: String,
    /// Whether the connection may be in a transaction, or may have the branch's timeouts.
    is_open: bool,
    /// Whether the session's own timeouts are saved, and must be restored.
    is_limited: bool,
    /// Whether it has a row in `covenant_session`, which tells the agent whose branch this connection has.
    is_announced: bool,
    /// Whether the row in `covenant_session` may be younger than a savepoint.
    is_late: bool,
    /// Whether [`Self::gap_rows`] were inserted, once that was tried.
    has_gap_rows: Option<bool>,
    /// The database with the agent's tables, once that is known not to be the selected one.
    home: Option<String>,
    statements: Statements,
}

impl MySqlSession {
    pub(super) fn conn(&mut self) -> &mut Conn {
        self.conn
            .as_mut()
            .expect("a session has its connection until it is dropped")
    }

    /// Prepares for a text of the application, or refuses it.
    pub(super) async fn before(&mut self, sql: &str, text: &Text<'_>) -> Result<(), Error> {
        self.statements.add(sql, text);
        if !text.sets.is_empty() {
            self.insert_gap_rows().await?;
        }
        // A called service prepares while its caller goes on, and MariaDB then frees the shared locks.
        if self.plan.is_root || !text.shares_lock {
            return Ok(());
        }
        let frees = self
            .conn()
            .query_first("SELECT 0 /*M! OR @@SESSION.tx_isolation <> 'SERIALIZABLE' */")
            .await;
        if frees.map_err(|error| own_failure(&self.plan.database, error))? == Some(true) {
            let message = "MariaDB would free the lock of LOCK IN SHARE MODE before the caller has committed, so the statement was not sent; use FOR UPDATE";
            return Err(Error::misuse("SHARED_LOCK", message));
        }
        Ok(())
    }

    /// Inserts [`Self::gap_rows`] before the first savepoint. A branch that has no such table, or may not write, goes
    /// on without.
    async fn insert_gap_rows(&mut self) -> Result<(), Error> {
        if self.is_announced || self.has_gap_rows.is_some() || self.plan.id.branch.log == Stamp::NO_LOG {
            return Ok(());
        }
        let [below, above] = self.gap_rows();
        let insert = |session: &mut Self| {
            format!(
                "INSERT INTO {} SELECT CONNECTION_ID(), x FROM (SELECT '{below}' AS x UNION SELECT '{above}') AS f \
                 WHERE VERSION() NOT LIKE '%MariaDB%'",
                session.table("session")
            )
        };
        self.has_gap_rows = Some(match self.at_home(insert, &mut false).await {
            Ok(()) => self.conn().affected_rows() > 0,
            Err(error) if code(&error).is_some() && !is_conflict(&error) => false,
            Err(error) => return Err(failure(&self.plan.database, error)),
        });
        Ok(())
    }

    /// In MySQL, the rollback of an insert to a savepoint locks the gap that it leaves. In `covenant_session` that would keep other
    /// branches from announcing themselves. These two rows, which the agent ignores, enclose the gap.
    fn gap_rows(&self) -> [String; 2] {
        let id = self.plan.id.to_string();
        [format!("{}!", &id[..id.len() - 1]), format!("{id}~")]
    }

    /// Statements that delete the branch's rows, if it has any. The deletion of a missing row, or of a list, would lock a gap.
    fn delete_rows(&self) -> String {
        let gap_rows = (self.has_gap_rows == Some(true)).then(|| self.gap_rows());
        let table = self.table("session");
        let delete = |id| {
            format!(
                "DELETE {table} FROM {table} FORCE INDEX (PRIMARY) WHERE connection_id = {OWN_ID} AND xa_id = '{id}'; "
            )
        };
        let own = self.is_announced.then(|| self.plan.id.to_string());
        gap_rows.into_iter().flatten().chain(own).map(delete).collect()
    }

    fn table(&self, name: &str) -> String {
        match &self.home {
            Some(home) => format!("`{}`.covenant_{name}", home.replace('`', "``")),
            None => format!("covenant_{name}"),
        }
    }

    /// Runs statements on the agent's tables. If a tenant's database is selected, it runs them again in that of the pool.
    async fn at_home(
        &mut self,
        mut sql: impl FnMut(&mut Self) -> String + Send,
        has_warned: &mut bool,
    ) -> mysql_async::Result<()> {
        loop {
            let sql = sql(self);
            let result = watch_warnings(self.conn(), sql, has_warned).await;
            if self.home.is_some() || !result.as_ref().is_err_and(is_elsewhere) {
                return result;
            }
            self.home = self.conn().opts().db_name().map(str::to_owned);
            if self.home.is_none() {
                return result;
            }
        }
    }

    async fn run(&mut self, sql: impl FnMut(&mut Self) -> String + Send) -> Result<(), Error> {
        let result = self.at_home(sql, &mut false).await;
        result.map_err(|error| own_failure(&self.plan.database, error))
    }

    /// Statements that lower the session's timeouts to those of the plan.
    fn limits(&mut self) -> String {
        self.lower(self.plan.lock_timeout)
    }

    fn lower(&mut self, lock: Option<Duration>) -> String {
        let left = self.plan.time_left();
        let Some(lock) = lock.into_iter().chain(left).min() else {
            return String::new();
        };
        let timeouts = [
            ("innodb_lock_wait_timeout", Some(lock)),
            ("lock_wait_timeout", Some(lock)),
            ("wait_timeout", left),
        ];
        let lower = timeouts.into_iter().filter_map(|(name, timeout)| {
            let seconds = timeout?.as_millis().div_ceil(1_000).min(u32::MAX.into());
            Some(format!(
                "SESSION {name} = CAST(LEAST(@@SESSION.{name}, {seconds}) AS UNSIGNED)"
            ))
        });
        let save = if std::mem::replace(&mut self.is_limited, true) {
            ""
        } else {
            SAVE
        };
        format!("SET {save}{}; ", Vec::from_iter(lower).join(", "))
    }

    fn restore(&self) -> &'static str {
        if self.is_limited { RESTORE } else { "" }
    }

    /// A further statement that tells the agent whose branch this is, if the transaction is global.
    fn row(&mut self) -> String {
        self.is_announced = self.plan.is_global;
        if !self.is_announced {
            return String::new();
        }
        format!(
            "; INSERT IGNORE INTO {} VALUES ({NOTED_ID}, '{}')",
            self.table("session"),
            self.plan.id
        )
    }

    /// Rolls the branch back, whether it is active, failed or prepared. Returns whether the server warned of a lasting change.
    async fn leave(&mut self) -> bool {
        let roll_back = format!("XA ROLLBACK {}; SHOW WARNINGS{}", self.xid, self.restore());
        let end = format!("XA END {}; {roll_back}", self.xid);
        let (conn, mut has_warned) = (self.conn(), false);
        // After a cancelled or broken exchange, the next answer may belong to an earlier statement.
        self.is_open = conn.is_disconnected()
            || match watch_warnings(conn, end, &mut has_warned).await {
                Ok(()) => false,
                Err(error) => {
                    code(&error).is_none() || watch_warnings(conn, roll_back, &mut has_warned).await.is_err()
                }
            };
        has_warned
    }
}

impl Session for MySqlSession {
    fn plan(&self) -> &Plan {
        &self.plan
    }

    fn replan(&mut self, plan: Plan) {
        let id = self.plan.id.clone();
        self.plan = Plan { id, ..plan };
    }

    fn announce(&mut self, has_rolled_back: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if !self.plan.is_global || self.is_announced && !(has_rolled_back && self.is_late) {
                return Ok(());
            }
            self.run(|session| session.limits().trim_end_matches("; ").to_owned() + &session.row())
                .await
        })
    }

    fn harm(&self, text: &Text<'_>, error: &Error) -> Harm {
        harm(text, error)
    }

    fn is_used(&self) -> bool {
        true
    }

    fn will_prepare(&self) -> bool {
        true
    }

    fn is_writer_after(&self, text: &Text<'_>) -> bool {
        text.begins_with(&["INSERT", "UPDATE", "DELETE", "REPLACE"])
    }

    fn claim<'a>(&'a mut self, key: &'a str, wait: Duration) -> BoxFuture<'a, Result<Option<String>, Error>> {
        Box::pin(async move {
            // The claim is the first statement, so going back to the session's timeouts and the plan's loses nothing.
            let (lower, limits) = (self.lower(Some(wait)), self.limits());
            // A second try must not save the lowered timeouts as the session's own.
            let mut lower = Some(lower);
            let insert = |session: &mut Self| {
                let table = session.table("key");
                let id = session.if_matches(session.plan.transaction_id());
                let lower = lower.take().unwrap_or_default();
                let sql = format!(
                    "{lower}INSERT INTO {table} (`key`, transaction_id) VALUES (X'{key}', {id}){RESTORE}; {limits}"
                );
                sql.trim_end_matches("; ").to_owned()
            };
            let result = self.at_home(insert, &mut false).await;
            match result {
                Ok(()) => Ok(None),
                Err(error) if code(&error) == Some(DUPLICATE_KEY) => {
                    // A locking read sees the row even if it is younger than this transaction's snapshot.
                    let select = format!(
                        "SELECT transaction_id FROM {} WHERE `key` = X'{key}' LOCK IN SHARE MODE",
                        self.table("key")
                    );
                    let earlier = self.conn().query_first(select).await;
                    let earlier = earlier.map_err(|error| own_failure(&self.plan.database, error))?;
                    earlier.map(Some).ok_or_else(|| Error::Conflict {
                        database: self.plan.database.to_string(),
                        message: "the key was deleted while this run waited for it".to_owned(),
                    })
                }
                Err(error) => Err(own_failure(&self.plan.database, error)),
            }
        })
    }

    fn control<'a>(&'a mut self, sql: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.insert_gap_rows().await?;
            let result = self.conn().query_drop(sql).await;
            result.map_err(|error| failure(&self.plan.database, error))
        })
    }

    /// A branch whose answer was lost is left to the sweep. MariaDB can lose track of a branch that another session finishes
    /// while its own session ends.
    fn prepare(mut self: Box<Self>, _always: bool) -> BoxFuture<'static, Vote> {
        Box::pin(async move {
            if let Err(error) = self.try_prepare().await {
                self.leave().await;
                return Vote::Failed(error);
            }
            self.is_open = false;
            Vote::Prepared(None)
        })
    }

    fn commit(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let checked = match self.delete_rows() {
                _ if self.plan.is_global => self.check_and(|_| String::new()).await.map(drop),
                delete if delete.is_empty() => Ok(()),
                _ => self.run(|session| session.delete_rows() + "DO 0").await,
            };
            if let Err(error) = checked {
                self.leave().await;
                return Err(error);
            }
            let sql = format!("XA END {0}; XA COMMIT {0} ONE PHASE{1}", self.xid, self.restore());
            let Err(error) = self.conn().query_drop(sql).await else {
                self.is_open = false;
                return Ok(());
            };
            if code(&error) == Some(ROLLED_BACK) || is_conflict(&error) {
                self.leave().await;
                return Err(failure(&self.plan.database, error));
            }
            Err(Error::unanswered_commit(
                &self.plan.database,
                self.plan.transaction_id(),
                describe(&error),
            ))
        })
    }

    fn roll_back(mut self: Box<Self>) -> BoxFuture<'static, Option<Error>> {
        Box::pin(async move {
            let has_warned = self.leave().await && self.plan.is_global;
            self.lasting_change(has_warned).await
        })
    }
}

impl Drop for MySqlSession {
    fn drop(&mut self) {
        if let Some(conn) = self.conn.take().filter(|_| self.is_open) {
            // The first poll marks the connection as closed. The pool then drops its socket, and the server rolls back.
            let _ = conn.disconnect().now_or_never();
        }
    }
}

/// Runs statements, and notes the warning of a lasting change in their results, even if a later one fails.
async fn watch_warnings(conn: &mut Conn, sql: String, has_warned: &mut bool) -> mysql_async::Result<()> {
    let mut results = conn.query_iter(sql).await?;
    while !results.is_empty() {
        let warnings = results.collect::<Row>().await?;
        *has_warned |= warnings.iter().any(|row| row.get(1) == Some(NOT_ROLLED_BACK));
    }
    results.drop_result().await
}
