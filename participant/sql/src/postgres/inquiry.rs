//! Asks PostgreSQL what became of a COMMIT whose answer was lost (docs/reference/sql-branches.md).

use std::time::Duration;

use deadpool_postgres::{Object, Pool};

use super::errors::{code, is_refusal};

/// Names the server's process, the transaction's begin, and its id there.
pub(super) const TICKET: &str = "concat_ws(',', extract(epoch FROM pg_postmaster_start_time())::numeric, \
    extract(epoch FROM now()), pg_current_xact_id_if_assigned())";

/// It succeeds if the transaction of the ticket has committed, and fails with [`ROLLED_BACK`] if it never will.
const INQUIRY: &str = "DO $$ DECLARE sent numeric[] := ARRAY[TICKET]; id xid8 := sent[3]::text; BEGIN
IF (extract(epoch FROM pg_postmaster_start_time())::numeric = sent[1] AND id IS NOT NULL
  AND (SELECT stats_reset FROM pg_stat_bgwriter) < to_timestamp(sent[2])) IS NOT TRUE
THEN RAISE 'the server cannot tell'; END IF;
FOR i IN 1..60 LOOP
  EXIT WHEN pg_xact_status(id) <> 'in progress';
  PERFORM pg_sleep(0.05), pg_stat_clear_snapshot();
  PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_xid = id::xid AND state = 'idle in transaction';
END LOOP;
CASE pg_xact_status(id) WHEN 'committed' THEN NULL; WHEN 'aborted' THEN RAISE 'rolled back' USING ERRCODE = 'CV003';
  ELSE RAISE 'the commit has not ended'; END CASE;
IF current_setting('synchronous_standby_names') <> '' THEN
  IF current_setting('synchronous_commit') <> 'remote_apply' THEN SET LOCAL synchronous_commit = on; END IF;
  BEGIN INSERT INTO covenant_agent.proof VALUES (0, id); RAISE SQLSTATE 'CV004'; EXCEPTION WHEN SQLSTATE 'CV004' THEN END;
END IF; END $$";

const ROLLED_BACK: &str = "CV003";

/// The pause after a connection has failed. The pool may have more that are dead.
const PAUSE: Duration = Duration::from_millis(50);

/// Whether it has committed, or `None` if the server cannot tell. It tries until it gets an answer.
pub(super) async fn has_committed(pool: &Pool, ticket: &str) -> Option<bool> {
    let sql = INQUIRY.replace("TICKET", ticket);
    loop {
        if let Ok(client) = pool.get().await {
            // A statement that outlasts the caller's patience must not hold up the pool's next user.
            let client = Object::take(client);
            match client.batch_execute(&sql).await {
                Ok(()) => return Some(true),
                Err(error) if is_refusal(&error) => {
                    return (code(&error) == Some(ROLLED_BACK)).then_some(false);
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
