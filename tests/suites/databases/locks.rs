//! Which locks a branch keeps on each server. The guides promise no more than these tables show.

use covenant_tests::databases::{Database, Kind, Session, Setup};
use covenant_tests::prelude::*;
use futures_util::future::try_join_all;

/// A statement that takes a lock, one that fails while it is held, and the moments at which it is still held: `p` when the
/// branch is prepared, `r` after a restart of the server, and `s` after a rollback to an older savepoint.
/// Each lock has tables of its own, whose number replaces `#`.
type Lock = (&'static str, &'static str, &'static str);

const CHANGE: &str = "UPDATE t# SET n = 2 WHERE id = 1";
const INSERT: &str = "INSERT INTO t# VALUES (5, 0)";
const FOR_UPDATE: &str = "SELECT * FROM t# WHERE id = 1 FOR UPDATE";
const REFER: &str = "INSERT INTO child# VALUES (1)";

fn locks(kind: Kind) -> Vec<Lock> {
    let delete = "DELETE FROM t# WHERE id = 1";
    let absent = "SELECT * FROM t# WHERE id = 5 FOR UPDATE";
    if kind == Kind::Postgres {
        let advisory = "SELECT pg_advisory_xact_lock(#)";
        return vec![
            (CHANGE, CHANGE, "pr"),
            (INSERT, INSERT, "pr"),
            (FOR_UPDATE, CHANGE, "pr"),
            ("SELECT * FROM t# WHERE id = 1 FOR SHARE", CHANGE, "pr"),
            (REFER, delete, "pr"),
            (absent, INSERT, ""),
            ("LOCK t# IN SHARE MODE", CHANGE, "pr"),
            (advisory, advisory, "pr"),
            ("SELECT pg_advisory_lock(#)", advisory, "ps"),
        ];
    }
    let either = |mariadb, mysql| if kind == Kind::Mariadb { mariadb } else { mysql };
    let named = "SELECT (SELECT 1 UNION SELECT 2) FROM t# WHERE GET_LOCK('t#', 0) = 0";
    vec![
        (CHANGE, CHANGE, "prs"),
        (INSERT, INSERT, either("pr", "prs")),
        (FOR_UPDATE, CHANGE, "ps"),
        (
            "SELECT * FROM t# WHERE id = 1 LOCK IN SHARE MODE",
            CHANGE,
            either("s", "ps"),
        ),
        ("SELECT /* SERIALIZABLE */ * FROM t# WHERE id = 1", CHANGE, "ps"),
        (
            "SELECT /* READ COMMITTED */ * FROM t# WHERE id = 1 FOR UPDATE",
            CHANGE,
            "ps",
        ),
        (REFER, delete, "prs"),
        (absent, INSERT, either("s", "ps")),
        (
            "SELECT /* SERIALIZABLE */ * FROM t# WHERE id = 5 FOR UPDATE",
            INSERT,
            "ps",
        ),
        (
            "SELECT * FROM t#",
            "ALTER TABLE t# COMMENT 'altered'",
            either("s", "ps"),
        ),
        ("SELECT GET_LOCK('t#', 0)", named, "ps"),
    ]
}

#[tokio::test]
async fn a_branch_keeps_the_locks_that_the_guides_name() -> Result<()> {
    let (orders, stock) = Setup::default().servers().await?;
    let (orders, stock) = tokio::join!(check(&orders), check(&stock));
    orders.and(stock)
}

async fn check(database: &Database) -> Result<()> {
    let locks = locks(database.kind);
    let (count, mut sessions) = (locks.len(), Vec::new());
    database.run("CREATE TABLE proof (n int)").await?;
    // The first half of the sessions prepare, and the second half roll back to their savepoints.
    for (number, lock) in locks.iter().chain(&locks).enumerate() {
        sessions.push(hold(database, number, lock.0, number < count).await?);
    }
    let attempt = |number: usize| is_held(database, number, locks[number % count].1);
    let before = try_join_all((0..2 * count).map(attempt)).await?;
    database.kill().await?;
    database.start().await?;
    let after = try_join_all((0..count).map(attempt)).await?;
    let mut wrong = Vec::new();
    for (at, (sql, _, expected)) in locks.iter().enumerate() {
        let moments = [(before[at], 'p'), (after[at], 'r'), (before[count + at], 's')];
        let found = String::from_iter(
            moments
                .iter()
                .filter(|(is_held, _)| *is_held)
                .map(|(_, name)| name),
        );
        wrong.extend((found != *expected).then(|| format!("{sql}: {found:?}, not {expected:?}")));
    }
    ensure!(wrong.is_empty(), "{:?}: {wrong:#?}", database.kind);
    Ok(())
}

/// Takes the lock in a branch that has also written a row, as every prepared branch has.
async fn hold(database: &Database, number: usize, lock: &str, prepares: bool) -> Result<Session> {
    let tables = "CREATE TABLE t# (id int PRIMARY KEY, n int); INSERT INTO t# VALUES (1, 0); \
                  CREATE TABLE child# (id int, FOREIGN KEY (id) REFERENCES t# (id))";
    let level = lock.split_once("/*").and_then(|(_, rest)| rest.split_once("*/"));
    let level = level.map_or("REPEATABLE READ", |(level, _)| level);
    let (begin, prepare) = match database.kind {
        Kind::Postgres => ("BEGIN".to_owned(), "PREPARE TRANSACTION '#'"),
        _ => (
            format!("SET TRANSACTION ISOLATION LEVEL {level}; XA START '#'"),
            "XA END '#'; /*M! SET STATEMENT pseudo_slave_mode = 1 FOR */ XA PREPARE '#'",
        ),
    };
    let end = if prepares {
        prepare
    } else {
        "ROLLBACK TO SAVEPOINT older"
    };
    let mut session = database.session().await?;
    let branch = format!("{begin}; INSERT INTO proof VALUES (#); SAVEPOINT older; {lock}; {end}");
    for sql in [tables, &branch] {
        session.run(&sql.replace('#', &number.to_string())).await?;
    }
    Ok(session)
}

async fn is_held(database: &Database, number: usize, attempt: &str) -> Result<bool> {
    let limit = match database.kind {
        Kind::Postgres => "SET lock_timeout = '1s'",
        _ => "SET innodb_lock_wait_timeout = 1, lock_wait_timeout = 1",
    };
    let attempt = attempt.replace('#', &number.to_string());
    let Err(error) = database
        .run(&format!("{limit}; BEGIN; {attempt}; ROLLBACK"))
        .await
    else {
        return Ok(false);
    };
    let said = format!("{error:#}");
    ensure!(
        said.contains("timeout") || said.contains("more than 1 row"),
        "{attempt}: {said}"
    );
    Ok(true)
}
