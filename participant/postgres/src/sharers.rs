//! Finds all transactions that share the lock on a row which a session waits for.
//!
//! A row's lockers are stored in the row, as a *multixact*. The waiter waits for them one after the other, so `pg_locks` shows
//! only one. But it holds a lock on the tuple meanwhile, which tells the row and the strength that it wants.

use tokio_postgres::SimpleQueryMessage;

use crate::sql::{query, within};
use crate::{ANSWER_TIMEOUT_MS, Connection, Error};

/// The most rows that one look reads.
const MAX_ROWS: i64 = 32;

/// How long the reading of a row waits for a lock on its table, in milliseconds.
const TABLE_WAIT_MS: u64 = 5;

/// The waiters that may have several blockers: they want to change a row, and somebody else has locked rows of that table
/// without changing them. Tables with row security are left alone, because reading them would run their owner's code.
const ROWS: &str = "
    WITH l AS MATERIALIZED (SELECT * FROM pg_locks)
    SELECT t.pid, c.oid::regclass::text, format('(%s,%s)', t.page, t.tuple), t.mode = 'AccessExclusiveLock',
        w.transactionid::text, c.relminmxid::text
    FROM l t JOIN l w ON w.pid = t.pid AND NOT w.granted AND w.locktype = 'transactionid' JOIN pg_class c ON c.oid = t.relation
    WHERE t.pid = ANY($1) AND t.locktype = 'tuple' AND t.granted AND t.mode IN ('ExclusiveLock', 'AccessExclusiveLock')
        AND EXISTS (SELECT FROM l s WHERE s.relation = t.relation AND s.mode = 'RowShareLock' AND s.pid IS DISTINCT FROM t.pid)
        AND has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(c.relnamespace, 'USAGE') AND NOT row_security_active(c.oid)
    ORDER BY array_position($1, t.pid) LIMIT $2";

/// A transaction that a waiter will have to wait for.
pub(crate) struct Sharer {
    pub(crate) waiter: i32,
    /// `None` for a prepared transaction.
    pub(crate) pid: Option<i32>,
    /// The session's `application_name`, or the `gid`.
    pub(crate) name: String,
}

/// Lists the sharers of the rows that these sessions wait for. If there are too many rows, those of the first sessions are read.
/// A row that cannot be read now is left out.
pub(crate) async fn sharers(connection: &Connection, waiters: &[i32]) -> Result<Vec<Sharer>, Error> {
    let mut all = Vec::new();
    for row in query(connection, ROWS, &[&waiters, &MAX_ROWS]).await? {
        let (waiter, wants_key): (i32, bool) = (row.get(0), row.get(3));
        let [table, place, awaited, oldest] = [1, 2, 4, 5].map(|column| row.get::<_, &str>(column));
        // `xmax` may be an ordinary transaction's id too, for which the function would fail. A transaction that is still
        // running holds a lock on its own id. FOR KEY SHARE blocks only a change of the key.
        let sql = format!(
            "SET LOCAL lock_timeout = {TABLE_WAIT_MS};
            SELECT l.pid, coalesce(a.application_name, p.gid)
            FROM ONLY {table} r CROSS JOIN pg_get_multixact_members(
                    CASE WHEN r.xmax <> '{awaited}'::xid AND mxid_age(r.xmax) BETWEEN 1 AND mxid_age('{oldest}') THEN r.xmax END) m
                JOIN pg_locks l ON l.transactionid = m.xid AND l.mode = 'ExclusiveLock' AND l.pid IS DISTINCT FROM {waiter}
                LEFT JOIN pg_stat_activity a ON a.pid = l.pid LEFT JOIN pg_prepared_xacts p ON p.transaction = m.xid
            WHERE r.ctid = '{place}' AND (m.mode <> 'keysh' OR {wants_key})"
        );
        let read = async {
            let answer = connection.simple_query(&sql).await;
            answer.or_else(|error| error.as_db_error().map(|_| Vec::new()).ok_or(error))
        };
        for message in within(ANSWER_TIMEOUT_MS, read).await? {
            if let SimpleQueryMessage::Row(row) = message
                && let Some(name) = row.get(1)
            {
                let (pid, name) = (row.get(0).and_then(|pid| pid.parse().ok()), name.to_owned());
                all.push(Sharer { waiter, pid, name });
            }
        }
    }
    Ok(all)
}
