//! The lost commits that release 656b1a42 listed can still be read, settled and withdrawn.
//! `tests/fixtures/write-656b1a42` wrote the fixture and shows what is in it.

use std::fs::read_to_string;
use std::path::Path;

use covenant_tests::databases::{Database, ORDERS, STOCK};
use covenant_tests::faults::clock::Clock;
use covenant_tests::prelude::*;
use covenant_tests::python::python;

use super::released::{clock_after, unpack};

const FIXTURE: &str = "656b1a42";

/// Starts one of the fixture's coordinators or a new one, with the agents of these databases.
pub(super) async fn start(
    fixture: &Path,
    name: &str,
    hours: i64,
    databases: &[Database],
) -> Result<(Server, Clock)> {
    let launch = Launch::coordinator(&fixture.join(name))?.argument("--init");
    let launch = databases.iter().fold(launch, Launch::with_database);
    let (clock, _) = clock_after(fixture, hours)?;
    let coordinator = clock.governs(launch).start().await?;
    for database in databases {
        let joined = format!("name={} joined=true", database.name);
        eventually(async || {
            let listed = coordinator.json(0, "participant list").await?;
            listed.row("participants", &joined).map(drop)
        })
        .await?;
    }
    Ok((coordinator, clock))
}

/// Loads "orders" and "stock" from the dumps that belong to this coordinator.
pub(super) async fn load(fixture: &Path, name: &str) -> Result<[Database; 2]> {
    let orders = Database::postgres(ORDERS, &[]).await?;
    let stock = orders.another(STOCK).await?;
    load_into([orders, stock], fixture, name).await
}

pub(super) async fn load_into(databases: [Database; 2], fixture: &Path, name: &str) -> Result<[Database; 2]> {
    for database in &databases {
        let dump = read_to_string(fixture.join(format!("{name}-{}.sql", database.name)))?;
        database.session().await?.run(&dump).await?;
    }
    Ok(databases)
}

/// Runs the example's order with this key, and checks its exit code.
pub(super) async fn order(
    coordinator: &Server,
    [orders, stock]: &[Database; 2],
    key: &str,
    code: i32,
) -> Result<Ran> {
    let example = read_to_string(repository().join("examples/python/order.py"))?;
    Cmd::new(python().await?)
        .args(["-c", &example.replace("order-17", key)])
        .env("COVENANT_ENDPOINT", coordinator.url())
        .env("ORDERS_URL", orders.url())
        .env("STOCK_URL", stock.url())
        .exits(code)
        .await
}

/// Checks that it lists what the release listed. A line may have more columns at its end.
pub(super) async fn lists_the_same(coordinator: &Server, count: usize) -> Result<()> {
    let released = read_to_string(coordinator.data_dir().with_extension("csv"))?;
    let today = coordinator.exits(1, "reconcile --csv").await?.stdout;
    assert_eq!(
        [&released, &today].map(|csv| csv.lines().count()),
        [1 + count; 2],
        "{today}"
    );
    for (released, today) in released.lines().zip(today.lines()) {
        ensure!(today.starts_with(released), "{today}\nwas {released}");
    }
    let status = coordinator.covenant("status -o json").await?;
    // Without a loss, it turns red only when the agents have been missing for a while.
    ensure!(count == 0 || status.code == Some(1), "{status}");
    let status = status.json()?;
    assert_eq!(
        status.row("needs", "code=COMMITS_LOST").is_ok(),
        count > 0,
        "{status}"
    );
    Ok(())
}

/// No agent runs, because it would find the losses again if the log had dropped them.
#[tokio::test]
async fn the_log_alone_has_every_unsettled_loss_also_years_later() -> Result<()> {
    for (name, count) in [("provisional", 3), ("final", 1), ("withdrawn", 0), ("span", 4)] {
        let fixture = unpack(FIXTURE)?;
        for hours in [1, 20 * 365 * 24] {
            let (mut coordinator, _) = start(fixture.path(), name, hours, &[]).await?;
            lists_the_same(&coordinator, count).await?;
            coordinator.kill()?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unsettled_loss_refuses_its_key_and_the_settled_ones_stay_settled() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let databases = load(fixture.path(), "final").await?;
    let (coordinator, _) = start(fixture.path(), "final", 1, &databases).await?;
    lists_the_same(&coordinator, 1).await?;
    let audit = coordinator.json(0, "audit list").await?;
    for after in ["COMPLETED", "REVERSED"] {
        audit.row(
            "entries",
            &format!("order=SettleLoss after={after} reason=fixture"),
        )?;
    }

    let order = |key, code| order(&coordinator, &databases, key, code);
    order("unsettled", 1).await?.says(&["KEY_LOST"])?;
    order("completed", 1).await?.says(&["AlreadyDone"])?;
    order("reversed", 0).await?;
    coordinator
        .exits(0, "reconcile settle --all --completed --reason inserted --yes")
        .await?;
    order("unsettled", 1).await?.says(&["AlreadyDone"])?;
    assert_eq!(databases[1].number("SELECT n FROM stock").await?, 6);
    eventually(async || coordinator.json(0, "status").await?.has("needs=[]")).await?;
    coordinator.json(0, "audit verify").await?.has("entries=4")
}

#[tokio::test(flavor = "multi_thread")]
async fn provisional_losses_are_withdrawn_when_the_right_copy_comes_back() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let databases = load(fixture.path(), "provisional").await?;
    let (coordinator, clock) = start(fixture.path(), "provisional", 1, &databases).await?;
    // The command judges the age of the agents' reports by its own clock.
    let reconcile = || clock.governs_command(coordinator.covenant("reconcile"));
    eventually(async || reconcile().json(0).await?.has("affected=[]")).await
}
