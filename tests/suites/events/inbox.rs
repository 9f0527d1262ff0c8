//! The inbox on real databases: repeats, failing effects, concurrent copies, pruning, and its Python twin.

use std::time::{SystemTime, UNIX_EPOCH};

use covenant_outbox::{Error, Taken, postgres, sqlite};
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use covenant_tests::python::python;
use tokio_postgres::Client;

use super::outbox::{count, sold};

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

/// The answer in words: "new RESULT", "repeat RESULT" or the error.
fn said(answer: Result<Taken, Error>) -> String {
    let words = |taken: Taken| {
        let kind = if taken.repeat { "repeat" } else { "new" };
        format!("{kind} {}", taken.result.escape_ascii())
    };
    answer.map_or_else(|error| error.to_string(), words)
}

/// Takes an event of second 5. The effect writes a row to the outbox, and then fails if `result` is "fail".
async fn take(tx: &Client, consumer: &str, id: &str, result: &str) -> String {
    let effect = async {
        postgres::emit(tx, result, &[sold("pen")]).await?;
        if result == "fail" {
            tx.batch_execute("SELECT fail").await?;
        }
        Ok(result.into())
    };
    said(postgres::once(tx, consumer, id, at(5), effect).await)
}

#[tokio::test]
async fn postgres_has_one_effect_at_each_isolation_level_also_beside_pruning() -> Result<()> {
    let server = Postgres::shared()?;
    let url = server.database("inbox").await?;
    let (one, two) = (connect(&url).await?, connect(&url).await?);
    tokio::try_join!(postgres::create_tables(&one), postgres::create_tables(&two))?;
    contains(&take(&one, "mail", "A/1", "x").await, &["no transaction"])?;
    for (level, copy, pruned) in [
        ("READ COMMITTED", "repeat first", "B/1 is older"),
        ("REPEATABLE READ", "not serialize", "not serialize"),
        ("SERIALIZABLE", "not serialize", "not serialize"),
    ] {
        let (who, anew) = (
            &level[..3],
            &format!("COMMIT; BEGIN ISOLATION LEVEL {level}; SELECT 1"),
        );
        tokio::try_join!(one.batch_execute(anew), two.batch_execute(anew))?;
        contains(&take(&one, who, "A/1", "fail").await, &["does not exist"])?;
        assert_eq!(take(&one, who, "A/1", "first").await, "new first");
        let commit_when_waited_for = async {
            count(
                &one,
                "pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid)) AND NOT granted",
                1,
            )
            .await?;
            anyhow::Ok(one.batch_execute(anew).await?)
        };
        let second = async { Ok(take(&two, who, "A/1", "second").await) };
        contains(&tokio::try_join!(second, commit_when_waited_for)?.0, &[copy])?;
        two.batch_execute(anew).await?;
        assert_eq!(take(&two, who, "A/1", "second").await, "repeat first");

        // B/1 is recorded and pruned after the snapshot of `two`, which shows neither.
        assert_eq!(take(&one, who, "B/1", "first").await, "new first");
        one.batch_execute("COMMIT").await?;
        assert_eq!(postgres::prune(&one, who, at(6)).await?, 2);
        contains(&take(&two, who, "B/1", "second").await, &[pruned])?;
        two.batch_execute("ROLLBACK; BEGIN").await?;
        contains(&take(&two, who, "B/1", "second").await, &["B/1 is older"])?;
    }
    count(&two, "covenant_outbox", 1).await
}

#[test]
fn sqlite_has_one_effect_and_refuses_what_it_pruned() -> Result<()> {
    let directory = scratch()?;
    let open = || rusqlite::Connection::open(directory.path().join("db"));
    let take = |tx: &rusqlite::Connection, result: &str| {
        said(sqlite::once(tx, "mail", "A/1", at(5), || {
            sqlite::emit(tx, result, &[sold("pen")])?;
            sqlite::emit(tx, result, &[sold(if result == "fail" { "ink" } else { "pen" })])?;
            Ok(result.into())
        }))
    };
    let (one, mut two) = (open()?, open()?);
    sqlite::create_tables(&one)?;
    contains(&take(&one, "x"), &["no transaction"])?;
    one.execute_batch("BEGIN").and(two.execute_batch("BEGIN"))?;
    contains(&take(&one, "fail"), &["different event fail/1"])?;
    assert_eq!(take(&one, "first"), "new first");
    static WAITS: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    two.busy_handler(Some(|_| *WAITS.get_or_init(|| true)))?;
    let second = std::thread::spawn(move || (take(&two, "second"), WAITS.set(false).is_err()));
    WAITS.wait();
    one.execute_batch("COMMIT")?;
    assert_eq!(second.join().unwrap(), ("repeat first".into(), true));

    ensure!(sqlite::prune(&one, "mail", SystemTime::now() + WAIT_LIMIT).is_err());
    assert_eq!(
        [5, 6, 1].map(|time| sqlite::prune(&one, "mail", at(time)).unwrap()),
        [0, 1, 0]
    );
    contains(&take(&*open()?.transaction()?, "third"), &["A/1 is older"])?;
    assert_eq!(one.execute("DELETE FROM covenant_outbox", [])?, 1);
    Ok(())
}

#[tokio::test]
async fn python_keeps_the_same_rules_and_shares_an_inbox_with_rust() -> Result<()> {
    let (server, python) = (Postgres::shared()?, python().await?);
    let url = server.database("inbox_python").await?;
    let pytest =
        Cmd::new(&python).words("-m pytest -q -p no:cacheprovider participant/python/tests/test_outbox.py");
    pytest
        .dir(repository())
        .env("OUTBOX_TEST_URL", &url)
        .exits(0)
        .await?;

    let db = connect(&url).await?;
    db.batch_execute("BEGIN").await?;
    assert_eq!(take(&db, "both", "R/1", "rust").await, "new rust");
    db.batch_execute("COMMIT; BEGIN").await?;
    let script = "import sys, psycopg, datetime as d, covenant_outbox as o
with psycopg.connect(sys.argv[1]) as db:
    time = d.datetime.fromtimestamp(6, d.timezone.utc)
    print([o.once(db, 'both', id, time, lambda: b'python').result for id in ('R/1', 'P/1')], o.prune(db, 'both', time))";
    let ran = Cmd::new(python).args(["-c", script, &url]).exits(0).await?;
    ran.prints(&["[b'rust', b'python'] 1"])?;
    assert_eq!(take(&db, "both", "P/1", "rust").await, "repeat python");
    contains(&take(&db, "both", "R/1", "rust").await, &["R/1 is older"])
}
