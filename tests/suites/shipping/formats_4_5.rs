//! Directories of the formats 4 and 5, the agents' tables of format 1, and the released XA ids still work.
//! `tests/fixtures/write-formats-4-5` wrote the fixture and shows what is in it.

use std::fs::{read_to_string, write};

use covenant_agent::xa::{XaId, is_of_root};
use covenant_tests::databases::{Database, ORDERS, STOCK, Setup};
use covenant_tests::prelude::*;
use covenant_tests::python::python;
use covenant_tests::server::{READY_TIMEOUT, free_port};

use super::released::{clock_after, unpack};

const FIXTURE: &str = "formats-4-5";

#[tokio::test]
async fn a_coordinator_of_format_4_refunds_the_charge_whose_id_it_stored() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let (mut services, mut running) = (String::new(), Vec::new());
    for name in ["stock", "payments", "shipping"] {
        let (address, reserved) = free_port()?;
        let shop = program("python3").arg(repository().join("examples/http/shop.py"));
        let mut shop = shop
            .args([name, &address.port().to_string()])
            .dir(&fixture)
            .spawn()?;
        shop.first_line(READY_TIMEOUT).await?;
        services += &format!("[{name}]\nurl = \"http://{address}\"\n");
        running.push((shop, address, reserved));
    }
    let file = fixture.path().join("services.toml");
    write(&file, services)?;
    let launch = Launch::coordinator(&fixture.path().join("format-4"))?;
    let launch = launch.argument("--http-services").argument(file);
    let coordinator = clock_after(fixture.path(), 1)?.0.governs(launch).start().await?;

    coordinator
        .exits(0, "saga get paid")
        .await?
        .prints(&["COMPLETED"])?;
    let stuck = coordinator.exits(8, "saga get unknown").await?;
    stuck.prints(&["it is not repeatable"])?;
    // The command is refused until the grace period, which each start begins again, has ended.
    let skip = "saga resolve skip unknown --reason no-parcel --yes";
    eventually(async || coordinator.exits(0, skip).await.map(drop)).await?;
    eventually(async || {
        coordinator
            .json(8, "saga get unknown")
            .await?
            .has("state=COMPENSATED")
    })
    .await?;
    let books = program("curl --silent --noproxy *").arg(format!("http://{}", running[1].1));
    books
        .exits(0)
        .await?
        .json()?
        .has("1.amount=200 2.order=unknown 2.refunds=2")
}

#[tokio::test]
async fn a_coordinator_of_format_5_ends_what_it_left_in_doubt_also_after_retention() -> Result<()> {
    for hours in [1, 20 * 365 * 24] {
        let fixture = unpack(FIXTURE)?;
        let launch = Launch::coordinator(&fixture.path().join("format-5"))?;
        let coordinator = clock_after(fixture.path(), hours)?
            .0
            .governs(launch)
            .start()
            .await?;
        if hours == 1 {
            let outcomes = coordinator.json(0, "tx list").await?;
            for (id, outcome) in [
                ("finished", "COMMITTED"),
                ("decided", "COMMITTED"),
                ("refused", "ABORTED"),
            ] {
                let row = format!("transaction_id={id} outcome={outcome} presumption=COMMIT");
                outcomes.row("transactions", &row)?;
            }
        }
        for (name, balance) in [("a", 989), ("b", 1011), ("c", 1000)] {
            let ledger = Launch::ledger(name, &fixture.path().join(name), &coordinator.url())?;
            let ledger = ledger.start().await?;
            ledger.ready().has("in_doubt=1")?;
            let accounts = || covenant("accounts --ledger").arg(ledger.url()).json(0);
            let expected = format!("posted={balance} pending_debit=0 pending_credit=0");
            eventually(async || accounts().await?.row("accounts", &expected).map(drop)).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_agents_tables_of_format_1_keep_their_keys_and_take_new_branches() -> Result<()> {
    let (fixture, setup) = (unpack(FIXTURE)?, Setup::further());
    let (python, (orders, stock)) = tokio::try_join!(python(), setup.servers())?;
    for database in [&orders, &stock] {
        let dump = read_to_string(fixture.path().join(format!("{}.sql", database.name)))?;
        database.session().await?.run(&dump).await?;
    }
    let databases = setup.start_on(orders, stock).await?;
    let order = || {
        Cmd::new(&python)
            .arg(repository().join("examples/python/order.py"))
            .env("COVENANT_ENDPOINT", databases.coordinator.url())
            .env("ORDERS_URL", databases.orders.url())
            .env("STOCK_URL", databases.stock.url())
    };
    order().exits(1).await?.says(&["AlreadyDone"])?;
    databases.orders.run("DELETE FROM covenant_agent.key").await?;
    order().exits(0).await?.prints(&["placed order 2"])?;
    assert_eq!(databases.stock.number("SELECT n FROM stock").await?, 8);
    databases.nothing_prepared().await
}

#[tokio::test]
async fn a_branch_with_a_released_xa_id_is_recognised_on_both_servers() -> Result<()> {
    let of = |release| read_to_string(repository().join(format!("tests/fixtures/{release}.branch")));
    let fixture = of("966b1b95")? + &of("656b1a42")? + &of("c4536543")?;
    let lines = || fixture.lines().filter(|line| !line.starts_with('#'));
    // Every library tests these vectors.
    let vectors = read_to_string(repository().join("proto/agent/vectors.txt"))?;
    contains(&vectors, &Vec::from_iter(lines()))?;

    let value = |name: &str| lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = "));
    let [gid, xid, xa_id] = ["postgres", "mysql", "xa_id"].map(|name| value(name).unwrap());
    let in_postgres = format!("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION '{gid}'");
    let in_mysql = format!("XA START {xid}; INSERT INTO t VALUES (1); XA END {xid}; XA PREPARE {xid}");
    // The id has the tag of "orders", so each server takes that name in turn.
    let (postgres, mysql) = tokio::try_join!(Database::postgres(ORDERS, &[]), Database::mysql(ORDERS, &[]))?;
    for (orders, other, prepare) in [(&postgres, &mysql, in_postgres), (&mysql, &postgres, in_mysql)] {
        orders.run("CREATE TABLE t (n int PRIMARY KEY)").await?;
        let databases = Setup::default()
            .start_on(orders.clone(), other.another(STOCK).await?)
            .await?;
        orders.run(&prepare).await?;
        let id = value("transaction_id").unwrap();
        eventually(async || {
            let listed = databases.covenant("branch list -o wide").exits(0).await?;
            let is_ours = |line: &str| line.contains(&format!(" {id} ")) && line.contains(xa_id);
            ensure!(listed.stdout.lines().any(is_ours), "{}", listed.stdout);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Since release 656b1a42, `branch resolve` tells by this mark which prepared branches it may commit.
#[test]
fn the_released_mark_of_a_roots_branch_is_recognised() {
    let start = "0123456789abcdef0123456789abcdef.1798279200000.1798279230000.00f1e2d3c4b5a6978879695a4b3c2d1e.1c168adb00d2";
    for (number, expected) in [("ffffff000000", true), ("fffffeffffff", false)] {
        let id = XaId::parse(&format!("{start}.{number}")).unwrap();
        assert_eq!(is_of_root(&id.branch), expected, "{number}");
    }
}
