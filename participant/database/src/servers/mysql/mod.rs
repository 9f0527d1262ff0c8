//! Holds the agent's statements for MySQL and MariaDB. The methods of `Connection` with the same names say what each
//! guarantees.

mod address;
mod check;
mod dumps;
mod link;
mod probes;
mod waits;

use std::collections::HashSet;
use std::time::Duration;

use covenant_agent::xa::XaId;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row, Value, from_row};

use crate::servers::prepared::Prepared;
use crate::servers::reads::{self, Finished, Listed, Proofs, RowKey, START};
use crate::{Error, Problem};
pub(crate) use address::Address;
pub(crate) use check::{check, check_again, names, rights_on_waits};
pub(crate) use dumps::{check_sees_all, unmet};
pub(crate) use link::Link;
pub(crate) use waits::Waits;

/// The format that sql/mysql.sql creates.
const FORMAT: &str = "1";

const NO_SUCH_TABLE: u16 = 1146;
const LOCK_WAIT_TIMEOUT: u16 = 1205;
const XAER_NOTA: u16 = 1397;
const XA_RBROLLBACK: u16 = 1402;
const LOCK_NOWAIT: u16 = 3572;

/// The identity includes the schema's name, so that a copy of the schema on the same server has another one.
pub(crate) const DESCRIBE: &str = "SELECT CONCAT(IF(VERSION() LIKE '%MariaDB%', 'MariaDB ', 'MySQL '), \
     SUBSTRING_INDEX(VERSION(), '-', 1)), LEFT(SHA2(CONCAT(seed, DATABASE()), 256), 32) FROM covenant_identity";

pub(crate) const INSTANCE: &str = "SELECT @@hostname, @@port, @@server_id";

/// The agent and every dump create the table of marks before that of proofs. OPTIMIZE TABLE can reverse that for good, so it
/// counts only for ten minutes.
pub(crate) const LOADING: &str = "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() \
     AND table_name = 'covenant_mark' AND create_time > NOW() - INTERVAL 10 MINUTE AND create_time > \
     (SELECT create_time FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'covenant_proof')";

/// MySQL has no timeout for transactions alone, so these are the session's, until [`RESET`].
pub(crate) fn begin(max_silence: Duration) -> String {
    let limit = max_silence.as_secs();
    format!("SET wait_timeout = {limit}, net_read_timeout = {limit}, net_write_timeout = {limit}; BEGIN")
}

pub(crate) const RESET: &str =
    "; SET wait_timeout = DEFAULT, net_read_timeout = DEFAULT, net_write_timeout = DEFAULT";

/// Connects and checks the database. Without the agent's tables, it creates them if `is_new`, and otherwise gives
/// `None`.
pub(crate) async fn open(address: &Address, is_new: bool) -> Result<Option<Link>, Error> {
    let mut connection = address.connect().await?;
    check_again(&mut connection, address.is_durable).await?;
    let format = match connection
        .query_first::<String, _>("SELECT format FROM covenant_identity")
        .await
    {
        Err(error) if code(&error) == Some(NO_SUCH_TABLE) => None,
        format => format?,
    };
    Error::if_refused(check::privileges(&mut connection, format.is_none()).await?)?;
    match format {
        None if !is_new => return Ok(None),
        None => {
            Problem::warn_of(&check::side_effects(&mut connection).await?);
            for statement in include_str!("../../../sql/mysql.sql").split_terminator(";\n") {
                connection.query_drop(statement).await?;
            }
        }
        Some(format) if format == FORMAT => {}
        Some(format) => {
            let why = format!(
                "the agent's tables have format {format}; this version knows {FORMAT}: use the newer one"
            );
            return Err(Error::Stored(why));
        }
    }
    Ok(Some(connection))
}

fn code(error: &mysql_async::Error) -> Option<u16> {
    match error {
        mysql_async::Error::Server(said) => Some(said.code),
        _ => None,
    }
}

pub(crate) async fn rows(connection: &mut Conn, statement: &str) -> Result<Vec<Vec<String>>, Error> {
    Ok(connection.query_map(statement, texts).await?)
}

/// Runs a query with NOWAIT, and returns whether it got its locks.
pub(crate) async fn try_lock(connection: &mut Conn, query: &str) -> Result<bool, Error> {
    match connection.query_drop(query).await {
        Err(error) if matches!(code(&error), Some(LOCK_WAIT_TIMEOUT | LOCK_NOWAIT)) => Ok(false),
        locked => Ok(locked.map(|()| true)?),
    }
}

fn texts(row: Row) -> Vec<String> {
    let text = |value: Option<&Value>| match value {
        Some(Value::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    };
    (0..row.len()).map(|at| text(row.as_ref(at))).collect()
}

/// Runs this many statements in one round trip, and returns the rows of each.
async fn each<const N: usize>(connection: &mut Conn, sql: [&str; N]) -> mysql_async::Result<[Vec<Row>; N]> {
    let mut results = connection.query_iter(sql.join("; ")).await?;
    let mut all = std::array::from_fn(|_| Vec::new());
    for rows in &mut all {
        *rows = results.collect().await?;
    }
    results.drop_result().await.map(|()| all)
}

pub(crate) async fn all_prepared(connection: &mut Conn) -> Result<Vec<Prepared>, Error> {
    let read = |(format_id, gtrid_bytes, _, data): (i64, usize, usize, Vec<u8>)| {
        let (gtrid, bqual) = data.split_at(gtrid_bytes.min(data.len()));
        let other = || Prepared::Other(format!("{},{},{format_id}", literal(gtrid), literal(bqual)));
        XaId::from_parts(format_id, gtrid, bqual).map_or_else(other, Prepared::Branch)
    };
    Ok(connection.query_map("XA RECOVER", read).await?)
}

/// A part of another program's XA id, as `XA ROLLBACK` takes it.
fn literal(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text)
            if bytes
                .iter()
                .all(|byte| (b' '..=b'~').contains(byte) && !b"'\\".contains(byte)) =>
        {
            format!("'{text}'")
        }
        _ => format!(
            "X'{}'",
            String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")))
        ),
    }
}

/// Finds branches in the rows of `XA RECOVER`. Every login that may list them may also finish them.
fn listed(recovered: Vec<Row>, ids: &[XaId]) -> Listed {
    let branch = |row| {
        let (format_id, gtrid_bytes, _, data): (i64, usize, usize, Vec<u8>) = from_row(row);
        let (gtrid, bqual) = data.split_at_checked(gtrid_bytes)?;
        XaId::from_parts(format_id, gtrid, bqual)
    };
    let all: HashSet<XaId> = recovered.into_iter().filter_map(branch).collect();
    ids.iter().map(|id| all.contains(id).then_some(true)).collect()
}

pub(crate) async fn find_prepared(connection: &mut Conn, ids: &[XaId]) -> Result<Listed, Error> {
    Ok(listed(connection.query("XA RECOVER").await?, ids))
}

/// Reads the agent's row, and then finds these branches among the prepared ones, in one round trip.
pub(crate) async fn look(
    connection: &mut Conn,
    RowKey { tag, log }: &RowKey,
    ids: &[XaId],
) -> Result<(Option<Vec<String>>, Listed), Error> {
    let start = format!("SELECT {START} FROM covenant_mark WHERE tag = '{tag}' AND log = '{log}'");
    let [mut start, recovered] = each(connection, [&start, "XA RECOVER"]).await?;
    Ok((start.pop().map(texts), listed(recovered, ids)))
}

/// Commits a branch, checks that it is gone, and reads its proof row, in one round trip.
pub(crate) async fn commit_and_read(
    connection: &mut Conn,
    key: &RowKey,
    id: &XaId,
) -> Result<Finished<Proofs>, Error> {
    let commit = format!("XA COMMIT {}", id.for_mysql());
    let read = read_proofs(key, &[id.branch.deadline.cast_signed()]);
    match each(connection, [&commit, "XA RECOVER", &read]).await {
        Ok([_, recovered, proofs]) => {
            let is_gone = listed(recovered, std::slice::from_ref(id)) == [None];
            Ok(Finished::new(is_gone, Some(proofs_in(proofs))))
        }
        Err(error) if matches!(code(&error), Some(XAER_NOTA | XA_RBROLLBACK)) => Ok(Finished::Unsure),
        Err(error) => Err(error.into()),
    }
}

/// Commits or rolls back a branch. It always returns `false`, "perhaps still prepared", because MariaDB can answer OK
/// and do nothing.
pub(crate) async fn finish(connection: &mut Conn, verb: &str, id: &XaId) -> Result<bool, Error> {
    match connection
        .query_drop(format!("XA {verb} {}", id.for_mysql()))
        .await
    {
        Err(error) if !matches!(code(&error), Some(XAER_NOTA | XA_RBROLLBACK)) => Err(error.into()),
        _ => Ok(false),
    }
}

/// Reads the agent's marks, and the proof rows of all branches with these deadlines, in one snapshot.
pub(crate) async fn proofs(connection: &mut Conn, key: &RowKey, deadlines: &[i64]) -> Result<Proofs, Error> {
    Ok(proofs_in(connection.query(read_proofs(key, deadlines)).await?))
}

fn read_proofs(RowKey { tag, log }: &RowKey, deadlines: &[i64]) -> String {
    let deadlines = Vec::from_iter(deadlines.iter().map(i64::to_string)).join(", ");
    format!(
        "SELECT NULL, low_counter, low_seq, promised_counter, promised_seq FROM covenant_mark WHERE tag = '{tag}' AND \
         log = '{log}' UNION ALL SELECT xa_id, 0, 0, 0, 0 FROM covenant_proof WHERE deadline IN ({deadlines})"
    )
}

fn proofs_in(rows: Vec<Row>) -> Proofs {
    let mut proofs = Proofs::default();
    for row in rows {
        match from_row::<(Option<Vec<u8>>, u64, u64, u64, u64)>(row) {
            (Some(proof), ..) => drop(proofs.found.insert(String::from_utf8_lossy(&proof).into_owned())),
            (None, a, b, c, d) => proofs.marks = reads::marks([a, b, c, d]),
        }
    }
    proofs
}

/// The statements that insert and delete a proof in one transaction. One that fails leaves the transaction open.
fn small_write(name: &str, max_silence: Duration) -> String {
    format!(
        "{}; INSERT INTO covenant_proof VALUES (0, '{name}'); \
         DELETE p FROM covenant_proof AS p FORCE INDEX (PRIMARY) WHERE deadline = 0 AND xa_id = '{name}'; COMMIT",
        begin(max_silence)
    )
}

/// Tests a write on a connection that stays usable. USE makes the server read the login's rights on the schema again.
pub(crate) async fn write_in_place(
    connection: &mut Conn,
    schema: &str,
    name: &str,
    max_silence: Duration,
) -> Result<(), Error> {
    let write = format!(
        "USE {}; {}{RESET}",
        check::quoted(schema),
        small_write(name, max_silence)
    );
    let Err(error) = connection.query_drop(write).await else {
        return Ok(());
    };
    let ended = connection.query_drop(format!("ROLLBACK{RESET}")).await;
    ended.map_err(|error| Error::Unavailable(Error::from(error).to_string()))?;
    Err(Error::Statement(Error::from(error).to_string()))
}

pub(crate) async fn test_write(
    connection: &mut Conn,
    name: &str,
    max_silence: Duration,
) -> Result<(), Error> {
    connection.query_drop(small_write(name, max_silence)).await?;
    // A login with CONNECTION_ADMIN gets one more connection than all others.
    let full = "SHOW GLOBAL STATUS WHERE Variable_name = 'Threads_connected' AND Value > @@max_connections";
    match rows(connection, full).await?.is_empty() {
        true => Ok(()),
        false => Err(Error::Statement(
            "all of max_connections are in use; end some, or raise it".into(),
        )),
    }
}

/// Each key has a statement of its own. Given many keys, MariaDB scans the table even with FORCE INDEX, and then waits for
/// the proofs of branches that are in doubt.
pub(crate) async fn delete_proofs(connection: &mut Conn, ids: &[XaId]) -> Result<(), Error> {
    let delete = |id: &XaId| {
        let key = format!("deadline = {} AND xa_id = '{id}'", id.branch.deadline);
        format!("DELETE p FROM covenant_proof AS p FORCE INDEX (PRIMARY) WHERE {key}; ")
    };
    Ok(connection
        .query_drop(String::from_iter(ids.iter().map(delete)))
        .await?)
}
