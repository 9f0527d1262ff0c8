//! `covenant database query`: its formats, and the queries that it refuses.

use super::*;

#[tokio::test]
async fn basic_results_keep_every_digit_and_stay_text() -> Result<()> {
    let databases = bank(Setup::default()).await?;
    prepared(&databases).await?.execute().await?.is("COMMITTED")?;
    let ran = query(&databases, [SUM; 2]).exits(0).await?;
    assert_eq!(
        Vec::from_iter(ran.stdout.split_whitespace()).join(" "),
        "DATABASE total orders -1 DATABASE total stock 1"
    );
    let queries = [
        r"SELECT -12345678901234567890.10 AS n, NULL AS a, '' AS a, '\x00ff'::bytea AS b;",
        "SELECT X'4142' AS b, '=1+1,\"ü😀' AS a, DATE '2026-01-02' AS `=d` -- why",
    ];
    let shown = query(&databases, queries).json(0).await?;
    shown.has(r#"results.0.columns=["n","a","a","b"] results.0.rows=[["-12345678901234567890.10",null,"","\\x00ff"]]"#)?;
    assert_eq!(
        query(&databases, queries)
            .arg("--csv")
            .exits(0)
            .await?
            .stdout
            .replace('\r', "")
            .trim_end(),
        "database,n,a,a,b,'=d\norders,-12345678901234567890.10,,\"\",\\x00ff,\nstock,,\"'=1+1,\"\"ü😀\",,\\x4142,2026-01-02"
    );
    std::fs::write(
        databases.directory().join("sum.sql"),
        format!("\u{feff}-- The sum\r\n{SUM};\r\n\r\n"),
    )?;
    databases
        .orders
        .admin(
            "CREATE ROLE report LOGIN IN ROLE app; ALTER ROLE report SET default_transaction_read_only = on",
        )
        .await?;
    let urls = databases
        .both()
        .map(|one| format!("--database={}", one.named_url().replace("app@", "report@")));
    let from_files = query(&databases, ["@sum.sql"; 2])
        .args(urls)
        .dir(databases.directory());
    from_files
        .json(0)
        .await?
        .has(r#"results.0.rows=[["-1"]] results.1.rows=[["1"]]"#)
}

#[tokio::test]
async fn basic_queries_can_neither_write_nor_leave_the_snapshot() -> Result<()> {
    let databases = bank(Setup::default()).await?;
    for sql in [
        "DELETE FROM account",
        "DELETE FROM account RETURNING id",
        "DROP TABLE account",
        "COMMIT",
        "SELECT 1; COMMIT; DELETE FROM account",
        "SELECT * FROM account FOR UPDATE",
        "SELECT * FROM account FOR SHARE",
        "SELECT * FROM account LOCK IN\nSHARE MODE",
        "OPTIMIZE TABLE account",
        "",
    ] {
        for (queries, name) in [([sql, SUM], "orders: "), ([SUM, sql], "stock: ")] {
            let ran = query(&databases, queries).exits(1).await?;
            ran.says(&["QUERY_FAILED", name])?;
            assert_eq!(ran.stdout, "");
        }
    }
    let counts = query(&databases, ["SELECT count(*) FROM account"; 2])
        .json(0)
        .await?;
    counts.has(r#"results.0.rows=[["4"]] results.1.rows=[["4"]]"#)?;
    let swapped = with_urls(query(&databases, [SUM; 2]), [&databases.stock, &databases.orders]);
    swapped
        .exits(2)
        .await?
        .says(&["another database than its agent's"])?;
    for (argument, said) in [
        ("other=SELECT 1", "has no URL"),
        ("SELECT 1 = 1", "NAME=SQL"),
        ("orders=@missing.sql", "missing.sql"),
        ("orders=postgres://u@127.0.0.1/d", "--database"),
        ("orders=SELECT 1", "named twice"),
    ] {
        query(&databases, [SUM; 2])
            .arg(argument)
            .exits(2)
            .await?
            .says(&[said])?;
    }
    let quoted = query(&databases, [r"SELECT E'1\x1b[2J\x07\r2'::text::int", SUM]);
    quoted.exits(1).await?.says(&["1 [2J  2"])
}

#[tokio::test]
async fn basic_tables_that_were_replaced_after_the_moment_are_not_shown_as_empty() -> Result<()> {
    let databases = bank(Setup::default()).await?;
    for change in [
        "TRUNCATE account",
        "DROP TABLE account; CREATE TABLE account (balance int)",
    ] {
        let readers = snapshot(databases.client(), databases.both()).await?;
        for (database, mut reader) in databases.both().into_iter().zip(readers) {
            database.run(change).await?;
            reader.query("SELECT * FROM transfer").await?;
            let error = reader
                .query(SUM)
                .await
                .err()
                .with_context(|| format!("{}: {change}", database.name))?;
            let said = if database.name == ORDERS {
                "the table account was truncated"
            } else {
                "definition has changed"
            };
            contains(&error.to_string(), &[said])?;
        }
    }
    let mut readers = snapshot(databases.client(), databases.both()).await?;
    databases.orders.run("CREATE INDEX ON account (balance)").await?;
    Ok(readers[0].query(SUM).await.map(drop)?)
}

#[tokio::test]
async fn basic_queries_have_the_usual_collation_and_end_with_the_command() -> Result<()> {
    let databases = bank(Setup::default()).await?;
    for collation in ["", "COLLATE utf8mb4_general_ci"] {
        let table = "DROP TABLE transfer; CREATE TABLE transfer (id int, ref text); INSERT INTO transfer VALUES (1, '1')";
        databases
            .stock
            .run(&format!(
                "ALTER DATABASE stock CHARACTER SET utf8mb4 {collation}; {table}"
            ))
            .await?;
        let compare = query(
            &databases,
            [SUM, "SELECT id FROM transfer WHERE ref = CAST(id AS CHAR)"],
        );
        compare.json(0).await?.has(r#"results.1.rows=[["1"]]"#)?;
    }
    let running = async |expected: [i64; 2]| {
        let orders = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        let stock = "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'SELECT BENCHMARK%'";
        let found = [
            databases.orders.number(orders).await?,
            databases.stock.number(stock).await?,
        ];
        ensure!(found == expected, "{found:?} queries run");
        Ok(())
    };
    // Unlike this function, SLEEP notices by itself that its client has left.
    let mut command = query(
        &databases,
        ["SELECT pg_sleep(600)", "SELECT BENCHMARK(1e12, CRC32(RAND()))"],
    )
    .spawn()?;
    eventually(async || running([1, 1]).await).await?;
    command.interrupt()?;
    command.finished(WAIT_LIMIT).await?.exits(130)?;
    eventually(async || running([0, 0]).await).await
}
