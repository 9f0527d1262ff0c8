//! Stores decisions by hand in a table whose rows form a hash chain.

use std::time::SystemTime;

use covenant_codec::{AuditLink, resolved_by_hand};
use covenant_rules::{Decision, Operator, Xid};
use deadpool_postgres::ClientWrapper as Connection;

use crate::Error;
use crate::sql::{execute, millis, query, signed, transaction_id, unsigned};

/// Begins a transaction that may call [`keep`]. The lock serializes writers, since each link depends on the last.
pub(crate) const BEGIN: &str = "BEGIN; LOCK TABLE covenant.audit IN EXCLUSIVE MODE";

/// Writes a decision by hand and its audit entry, in the open transaction. `decide` is a statement that writes a row of
/// `covenant.heuristic` and returns its transaction id, or no row if nothing was new. Its parameters are the xid,
/// whether the branch committed, who decided and why.
pub(crate) async fn keep(
    connection: &Connection,
    decide: &str,
    xid: Xid,
    what: Decision,
    by: &Operator,
) -> Result<(), Error> {
    let bytes = xid.to_bytes();
    let committed = what == Decision::Commit;
    let decided = query(
        connection,
        decide,
        &[&&bytes[..], &committed, &&*by.who, &&*by.why],
    )
    .await?;
    let Some(row) = decided.first() else {
        return Ok(());
    };
    let now = millis(SystemTime::now());
    let id = transaction_id(row.get(0))?;
    link(connection, &resolved_by_hand(now, by, &id, xid, what)).await
}

/// Appends an admin command to the chain, in the open transaction.
pub(crate) async fn link(connection: &Connection, command: &[u8]) -> Result<(), Error> {
    let link = "INSERT INTO covenant.audit SELECT coalesce(max(number) + 1, 0), sha256(coalesce( \
                (SELECT hash FROM covenant.audit ORDER BY number DESC LIMIT 1), decode(repeat('00', 32), 'hex')) || $1), $1 \
                FROM covenant.audit";
    execute(connection, link, &[&command]).await.map(drop)
}

/// Reads up to `limit` entries of the chain, starting at number `from`.
pub(crate) async fn read(connection: &Connection, from: u64, limit: usize) -> Result<Vec<AuditLink>, Error> {
    let page = "SELECT number, hash, item FROM covenant.audit WHERE number >= $1 ORDER BY number LIMIT $2";
    let rows = query(connection, page, &[&signed(from), &signed(limit as u64)]).await?;
    let link = |row: &tokio_postgres::Row| AuditLink {
        number: unsigned(row.get("number")),
        // A hash of the wrong length was tampered with. It becomes zeros, which fail verification.
        hash: row.get::<_, &[u8]>("hash").try_into().unwrap_or_default(),
        order: row.get("item"),
    };
    Ok(rows.iter().map(link).collect())
}
