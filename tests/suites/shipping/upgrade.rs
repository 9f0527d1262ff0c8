//! Replaces one server of a running site at a time, as docs/operating/upgrade.md says.
//!
//! `tests/scripts/release site` names the last release's command in `OLD_COVENANT`, its Python in `OLD_PYTHON`, and its
//! other libraries' examples of an order in `OLD_ORDERS`. Without them, the old version is this one.

use std::env::var_os;
use std::ffi::{OsStr, OsString};

use covenant_tests::databases::{Database, PASSWORD, Setup, USER};
use covenant_tests::etcd;
use covenant_tests::load::Load;
use covenant_tests::prelude::*;
use covenant_tests::python::python;

/// Places orders through one `Covenant` until the file "stop" exists, and repeats each under its key until it is done.
const SHOP: &str = r#"
import itertools, os, time
from covenant_sql import Aborted, Covenant, Unknown
databases = {name: os.environ[f"{name.upper()}_URL"] for name in ("orders", "stock")}
covenant = Covenant(os.environ["COVENANT_ENDPOINT"], databases, keys_in="orders")

def place(tx):
    tx.connection("orders").execute("INSERT INTO orders (item) VALUES ('pen')")
    tx.connection("stock").execute("UPDATE stock SET n = n - 1")
    tx.emit("OrderPlaced")

placed = 0
while not os.path.exists("stop"):
    placed += 1
    for tries in itertools.count():
        try:
            covenant.run(f"shop-{placed}", place)
            break
        except (Aborted, Unknown):
            if tries == 300:
                raise
            time.sleep(0.1)
    time.sleep(0.02)
print(placed)
"#;

const PENS: i64 = 1_000_000;

fn old_command() -> Result<OsString> {
    Ok(var_os("OLD_COVENANT").unwrap_or(binary()?.into()))
}

fn running(command: &OsStr, verb: &str, launch: Launch) -> Launch {
    launch.program(vec![command.into(), verb.into()])
}

#[tokio::test]
async fn a_coordinator_and_its_ledgers_are_upgraded_under_load_and_the_books_agree() -> Result<()> {
    let verb = |who| {
        if who == Who::Coordinator {
            "serve"
        } else {
            "ledger"
        }
    };
    let (old, mut plan) = (old_command()?, Plan::new()?);
    for who in Who::ALL {
        plan = plan.with(who, |launch| {
            running(&old, verb(who), launch.checkpoint_after(100))
        });
    }
    let mut cluster = plan.start().await?;
    let load = Load::start(&cluster, 8, WAIT_LIMIT, Duration::from_millis(5));
    for who in [Who::LedgerA, Who::Coordinator, Who::LedgerB] {
        load.reach(cluster.bob().await? as usize + 60).await?;
        let server = cluster.server(who);
        // A kill leaves the new version work in doubt.
        server.kill()?;
        *server = running(binary()?.as_os_str(), verb(who), server.launch().plain())
            .start()
            .await?;
    }
    load.reach(cluster.bob().await? as usize + 60).await?;
    cluster.check(&load.end().await).await?;
    cluster.json(0, "status").await?.has("quarantined=0 in_doubt=0")?;
    let (url, ledgers) = (cluster.coordinator.url(), cluster.ledger_flags());
    let reconcile = Cmd::new(&old).words(format!("reconcile --endpoint {url} {ledgers}"));
    reconcile.exits(0).await?;
    cluster.stop().await
}

/// Gives an application the site's addresses, in the forms of all examples.
fn on_site(application: Cmd, endpoints: &str, [orders, stock]: [&Database; 2]) -> Cmd {
    let login = format!("user={USER}&password={PASSWORD}");
    application
        .env("COVENANT_ENDPOINT", endpoints)
        .env("ORDERS_URL", orders.url())
        .env("STOCK_URL", stock.url())
        .env(
            "STOCK_DSN",
            format!("{USER}:{PASSWORD}@tcp({})/stock", stock.address),
        )
        .env(
            "ORDERS_JDBC_URL",
            format!("jdbc:postgresql://{}/orders?{login}", orders.address),
        )
        .env(
            "STOCK_JDBC_URL",
            format!("jdbc:mariadb://{}/stock?{login}", stock.address),
        )
}

/// Waits for more orders of the shop, and lets each example place one. Returns how many those are.
async fn orders_go_on(endpoints: &str, databases: [&Database; 2]) -> Result<i64> {
    let count = async || databases[0].number("SELECT count(*) FROM orders").await;
    let before = count().await?;
    eventually(async || {
        ensure!(count().await? > before + 5, "the shop places no orders");
        Ok(())
    })
    .await?;
    let mut placed = 0;
    for example in var_os("OLD_ORDERS")
        .map(std::fs::read_dir)
        .transpose()?
        .into_iter()
        .flatten()
    {
        let example = on_site(Cmd::new(example?.path()), endpoints, databases);
        example.exits(0).await?.prints(&["placed order"])?;
        // The examples share a key.
        databases[0]
            .run("DELETE FROM covenant_agent.key WHERE key LIKE 'order-%'")
            .await?;
        placed += 1;
    }
    Ok(placed)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_upgraded_while_applications_keep_their_libraries() -> Result<()> {
    let ((orders, stock), directory) = (Setup::default().servers().await?, scratch()?);
    let (databases, log) = ([&orders, &stock], orders.another("log").await?);
    orders
        .run("CREATE TABLE orders (id bigserial, item text)")
        .await?;
    stock
        .run(&format!("CREATE TABLE stock SELECT 'pen' item, {PENS} n"))
        .await?;
    let c1 = Launch::coordinator(&directory.path().join("c1"))?
        .argument("--init")
        .argument(format!("--log={}", log.url()))
        .with_database(&orders)
        .with_database(&stock);
    let c2 = c1.sibling("c2")?;
    let endpoints = format!("{},{}", c1.url(), c2.url());
    let mut members = Vec::new();
    for launch in [c1, c2] {
        members.push(running(&old_command()?, "serve", launch).start().await?);
    }
    let python = var_os("OLD_PYTHON").unwrap_or(python().await?.into());
    let shop = Cmd::new(python).args(["-c", SHOP]).dir(&directory);
    let mut shop = on_site(shop, &endpoints, databases).spawn()?;

    let mut examples = orders_go_on(&endpoints, databases).await?;
    // The standby comes first, so that the owner changes only once.
    for member in [1, 0] {
        let owner = etcd::complete(&[members[0].launch(), members[1].launch()]).await?;
        ensure!(owner == 0, "the owner has changed too early");
        members[member].stop().await?;
        let launch = running(binary()?.as_os_str(), "serve", members[member].launch().plain());
        members[member] = launch.start().await?;
        examples += orders_go_on(&endpoints, databases)
            .await
            .with_context(|| shop.tail())?;
    }
    std::fs::write(directory.path().join("stop"), "")?;
    let placed = examples + shop.first_line(WAIT_LIMIT).await?.trim().parse::<i64>()?;

    orders.nothing_prepared().await?;
    stock.nothing_prepared().await?;
    assert_eq!(orders.number("SELECT count(*) FROM orders").await?, placed);
    assert_eq!(stock.number("SELECT n FROM stock").await?, PENS - placed);
    let owner = &members[etcd::complete(&[members[0].launch(), members[1].launch()]).await?];
    let events = owner.exits(0, "event tail --from oldest").await?.stdout;
    assert_eq!(i64::try_from(events.matches("OrderPlaced").count())?, placed);
    eventually(async || owner.json(0, "status").await?.has("needs=[]")).await
}
