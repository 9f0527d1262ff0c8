//! Lints, builds and runs examples/typescript on two PostgreSQL databases.

use covenant_tests::databases::Database;
use covenant_tests::prelude::*;

use crate::http::curl::Curl;

#[tokio::test(flavor = "multi_thread")]
async fn the_example_changes_both_databases_or_neither() -> Result<()> {
    let directory = scratch()?;
    let example = repository().join("examples/typescript/.");
    program("cp -r").arg(example).arg(directory.path()).output()?;
    let build = shell("npm ci --ignore-scripts --no-audit --no-fund; npm run lint; npm run build");
    let build = build.dir(&directory).timeout(Duration::from_secs(600)).exits(0);
    let (_, orders) = tokio::try_join!(build, Database::postgres("orders", &[]))?;
    let stock = orders.another("stock").await?;
    orders
        .run("CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY, item text)")
        .await?;
    stock
        .run("CREATE TABLE stock (item text, n int CHECK (n >= 0)); INSERT INTO stock VALUES ('pen', 2)")
        .await?;
    let launch = Launch::coordinator(&directory.path().join("c1"))?;
    let launch = launch.with_database(&orders).with_database(&stock);
    let mut coordinator = launch.start().await?;
    let curl = Curl(coordinator.url(), repository());
    let order = async |key: &str, code| {
        for name in ["orders", "stock"] {
            eventually(async || curl.gives(&format!("GET /v1/databases/{name}"), "http=200").await).await?;
        }
        let node = program("node target/order.js").arg(key).dir(&directory);
        let node = node.env("ORDERS_URL", orders.url()).env("STOCK_URL", stock.url());
        node.env("COVENANT_ENDPOINT", &curl.0).exits(code).await
    };
    let has_sold = async |count: i64| {
        ensure!(orders.prepared().await?.is_empty() && stock.prepared().await?.is_empty());
        ensure!(orders.number("SELECT count(*) FROM orders").await? == count);
        ensure!(stock.number("SELECT n FROM stock").await? == 2 - count);
        Ok(())
    };

    order("first", 0).await?.prints(&["placed order 1"])?;
    order("first", 0).await?.prints(&["already done"])?;
    has_sold(1).await?;
    // The coordinator refuses a tab in the event's subject, after both branches are prepared.
    order("a\tb", 1).await?.says(&["INVALID_ARGUMENT"])?;
    has_sold(1).await?;

    let node = program("node --input-type=module -e")
        .arg(MISTAKES)
        .dir(&directory);
    let node = node.env("ORDERS_URL", orders.url()).env("STOCK_URL", stock.url());
    node.env("COVENANT_ENDPOINT", &curl.0).exits(0).await?;
    has_sold(1).await?;

    // The commit is decided, but the answer is lost: a rollback now would lose a committed order.
    coordinator.stop().await?;
    let mut coordinator = launch.clone().crash_at(DECIDED).start().await?;
    order("second", 7).await?.says(&["is not known"])?;
    coordinator.died_at(DECIDED).await?;
    assert_eq!(orders.number("SELECT count(*) FROM pg_prepared_xacts").await?, 2);
    let _coordinator = launch.start().await?;
    eventually(async || has_sold(2).await).await?;
    order("second", 0).await?.prints(&["already done"])?;

    order("third", 1).await?.says(&["violates check constraint"])?;
    has_sold(2).await?;
    let events = curl.gives("GET /v1/events", "newest=2").await?;
    assert_eq!(events.column("events", "subject")?, ["first", "second"]);
    Ok(())
}

/// Each block has taken a pen and placed an order, and must leave neither behind.
const MISTAKES: &str = r#"
import assert from "node:assert";
import pg from "pg";
import { transaction } from "./target/covenant.js";
const pool = (connectionString) => new pg.Pool({ connectionString, lock_timeout: 900, allowExitOnIdle: true });
const { COVENANT_ENDPOINT: endpoint, ORDERS_URL, STOCK_URL } = process.env;
const settings = { endpoint, pools: { orders: pool(ORDERS_URL), stock: pool(STOCK_URL) } };
const ORDER = "INSERT INTO orders (item) VALUES ('pen')";
const fails = (said, block) => assert.rejects(transaction(settings, async (tx) => {
  await tx.query("stock", "UPDATE stock SET n = n - 1");
  await tx.query("orders", ORDER);
  await block((sql) => tx.query("orders", sql));
}), said);

for (const sql of ["COMMIT", "/* now */ end", "ROLLBACK WORK", `SELECT 'C:\\', é$a$; COMMIT --$a$`, "/* /* */ ' */ COMMIT --'"]) {
  await fails(/is not sent/, (query) => query(sql).catch(() => {}));
}
await fails(/still running/, (query) => void query("SELECT 1").then(() => query(ORDER)).catch(() => {}));
await fails(/NOTIFY/, (query) => query("SELECT pg_notify('placed', '')"));

const ended = await transaction(settings, async (tx) => {
  await tx.query("orders", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
  await tx.query("orders", `SAVEPOINT a; SELECT '; END', E'\\'; END', $é$; END$é$; ROLLBACK TO a -- ; END`);
  const { rows } = await tx.query("orders", "SELECT current_setting('lock_timeout') AS own, current_setting('statement_timeout') AS ours");
  assert(rows[0].own === "900ms" && rows[0].ours !== "0", JSON.stringify(rows));
  return tx;
});
await assert.rejects(ended.query("orders", ORDER), /has ended/);
assert.throws(() => ended.emit("Late", "late", {}), /has ended/);
"#;

/// The crash point after the commit is on disk.
const DECIDED: &str = "c.commit.forced";
