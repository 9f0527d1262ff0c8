//! Names the sessions that keep the agent's own row locked, so that it cannot store its progress (A25). It ends none,
//! because they may be anybody's.

use std::time::Duration;

use crate::Error;
use crate::agent::context::Context;
use crate::servers::connection::Connection;
use crate::stored::tables::Tables;

/// The pause before each look. InnoDB refreshes its lists only after 100 ms without a reader.
const PAUSE: Duration = Duration::from_millis(200);

const HIDDEN: &str = "a session that this login may not see (`covenant database check` names the right)";

const MARIADB: &str = "SELECT b.trx_mysql_thread_id AS id FROM information_schema.innodb_lock_waits w \
    JOIN information_schema.innodb_trx b ON b.trx_id = w.blocking_trx_id \
    JOIN information_schema.innodb_trx r ON r.trx_requested_lock_id = w.requested_lock_id";
const MYSQL: &str = "SELECT b.trx_mysql_thread_id AS id FROM performance_schema.data_lock_waits w \
    JOIN information_schema.innodb_trx b ON b.trx_id = w.blocking_engine_transaction_id \
    JOIN information_schema.innodb_trx r ON r.trx_id = w.requesting_engine_transaction_id";

/// Waits for the row on one connection, and asks on another who blocks that. Returns a sentence, if the row is locked.
pub(crate) async fn describe(agent: &Context) -> Result<Option<String>, Error> {
    let (database, tag, log) = (&agent.database, agent.tag, agent.coordinator.log().await?.lineage);
    let tables = Tables { tag, log };
    let mut waiter = database.connect().await?;
    let question = question(&mut waiter).await?;
    let look = async {
        tokio::time::sleep(PAUSE).await;
        let mut connection = database.connect().await?;
        // Decided branches wait meanwhile, and InnoDB never lists a wait for a whole table.
        for _ in 0..2 {
            match connection.rows(&question).await {
                Ok(rows) if rows.is_empty() => tokio::time::sleep(PAUSE).await,
                Ok(rows) => return Ok(Some(rows.concat().join(" and "))),
                Err(Error::Statement(_)) => return Ok(Some(HIDDEN.to_owned())),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    };
    tokio::select! {
        _ = tables.lock(&mut waiter) => Ok(None),
        who = look => Ok(who?.map(|who| format!("the agent's row of marks is locked by {who}"))),
    }
}

/// The query that describes each session which blocks this connection.
async fn question(waiter: &mut Connection) -> Result<String, Error> {
    if let Connection::Postgres(_) = waiter {
        let own = waiter.rows("SELECT pg_backend_pid()").await?.concat().concat();
        return Ok(format!(
            "SELECT concat('session ', pid, ' of ', usename, ' at ' || host(client_addr), \
             ' (to end it: SELECT pg_terminate_backend(', pid, '))') \
             FROM pg_stat_activity WHERE pid = ANY(pg_blocking_pids({own})) ORDER BY pid"
        ));
    }
    let about = waiter.rows("SELECT CONNECTION_ID(), VERSION()").await?.concat();
    let blockers = if about[1].contains("MariaDB") {
        MARIADB
    } else {
        MYSQL
    };
    Ok(format!(
        "SELECT CONCAT('session ', id, ' of ', user, ' at ', host, ' (to end it: KILL ', id, ')') \
         FROM information_schema.processlist WHERE id IN \
         ({blockers} WHERE r.trx_mysql_thread_id = {} AND b.trx_state <> 'LOCK WAIT') ORDER BY id",
        about[0]
    ))
}
