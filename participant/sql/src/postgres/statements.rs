//! Writes the statements that open a branch, claim a key and insert the proof.

use super::inquiry::TICKET;
use super::own::Own;
use crate::session::Plan;

/// The value of `covenant.branch` until the branch gets its name. It is constant, because `pg_stat_statements` may keep an entry
/// for each text of a SET.
pub(super) const OPEN: &str = "open";

pub(super) const BEGIN: Own = command("BEGIN; SET LOCAL covenant.branch = 'open'");

/// Makes the checks of `prove` without PL/pgSQL. A check that fails gives NULL, which its column refuses. The `||` keeps the
/// planner from the index of the only identity, because every lock makes a prepared transaction dearer.
const INSERT_PROOF: &str = "INSERT INTO covenant_agent.proof (deadline, xa_id) \
    SELECT CASE WHEN current_setting('covenant.branch', true) IN ('open', $1) THEN $3::int8 END, \
    (SELECT $1 FROM covenant_agent.identity WHERE identity || '' = $2) \
    WHERE CASE WHEN current_setting('synchronous_commit') IN ('on', 'remote_apply') THEN true \
    ELSE set_config('synchronous_commit', 'on', true) = 'on' END";

/// Gives the branch its name, unless the application has ended the transaction, and lets `prove` check that.
const PROVE: &str = "covenant_agent.prove(CASE WHEN current_setting('covenant.branch', true) = 'open' \
    THEN set_config('covenant.branch', $1, true) ELSE $1 END, $2, $3)";

/// Whether a branch that changed no row has written to a foreign table, holds locks, and is on a standby. One that has changed
/// a row is spared the reading of `pg_locks`.
const HOLDS: &str = "bool_or(l.mode = 'RowExclusiveLock' AND f.ftrelid IS NOT NULL)::text, \
    bool_or(l.locktype = 'advisory' OR (l.locktype = 'relation' AND l.mode <> 'AccessShareLock'))::text, pg_is_in_recovery()::text \
    FROM pg_locks l LEFT JOIN pg_foreign_table f ON f.ftrelid = l.relation \
    WHERE l.pid = pg_backend_pid() AND pg_current_xact_id_if_assigned() IS NULL";

/// Gives the lock timeout back that [`super::limits::for_claim`] has saved.
pub(super) const AFTER_CLAIM: &str =
    "set_config('lock_timeout', current_setting('covenant.lock_timeout'), true)";

const fn command(sql: &'static str) -> Own {
    Own::Command(std::borrow::Cow::Borrowed(sql))
}

fn about(plan: &Plan, third: String) -> Vec<String> {
    let identity = format!("{:032x}", plan.identity.unwrap_or_default());
    vec![plan.id.to_string(), identity, third]
}

/// As text, the function is cheaper than the INSERT, because the server keeps its plans.
pub(super) fn proof(plan: &Plan, is_prepared: bool) -> Own {
    match is_prepared {
        true => Own::Query(
            INSERT_PROOF.into(),
            about(plan, plan.id.branch.deadline.to_string()),
        ),
        false => Own::Query(format!("SELECT {PROVE}").into(), about(plan, "always".into())),
    }
}

/// Gives whether it has inserted a proof, and then the columns of [`HOLDS`].
pub(super) fn proof_if_written(plan: &Plan) -> Own {
    let sql = format!("SELECT {PROVE}::text, {HOLDS}");
    Own::Query(sql.into(), about(plan, "if written".into()))
}

/// Gives a [`TICKET`] if the branch has written. It makes the checks of the proof, and makes a commit as durable as a prepared branch's.
pub(super) fn has_written(plan: &Plan) -> Own {
    let sql = format!(
        "SELECT CASE WHEN covenant_agent.prove('open', $1, 'never') OR pg_current_xact_id_if_assigned() IS NOT NULL \
        OR EXISTS (SELECT FROM pg_locks l JOIN pg_foreign_table f ON f.ftrelid = l.relation \
        WHERE l.pid = pg_backend_pid() AND l.mode = 'RowExclusiveLock') THEN {TICKET} END"
    );
    Own::Query(
        sql.into(),
        vec![format!("{:032x}", plan.identity.unwrap_or_default())],
    )
}

/// Gives a row if the key was free, and is now this transaction's. It travels behind BEGIN, and so checks that this has run.
pub(super) fn claim_if_free(plan: &Plan, key: &str) -> Own {
    let sql = format!(
        "INSERT INTO covenant_agent.key (key, transaction_id) SELECT convert_from(decode($1, 'hex'), 'UTF8'), $2 \
         FROM covenant_agent.identity WHERE $3 IN ('', identity || '') AND current_setting('covenant.branch', true) = '{OPEN}' \
         ON CONFLICT DO NOTHING RETURNING {AFTER_CLAIM}"
    );
    let identity = plan.identity.map(|identity| format!("{identity:032x}"));
    let values = [key, plan.transaction_id(), &identity.unwrap_or_default()];
    Own::Query(sql.into(), values.map(str::to_owned).into())
}

/// Gives NULL, or the id of the transaction that has used the key.
pub(super) fn claim(plan: &Plan, key: &str) -> String {
    let stored = || "(SELECT identity FROM covenant_agent.identity)".to_owned();
    let identity = (plan.identity).map_or_else(stored, |identity| format!("'{identity:032x}'"));
    let id = plan.transaction_id();
    format!("SELECT covenant_agent.claim(convert_from(decode('{key}', 'hex'), 'UTF8'), '{id}', {identity})")
}
