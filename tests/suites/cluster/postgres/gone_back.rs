//! The log is in an application's database, and goes back together with its rows (H13, H15).

use covenant_sql::{Covenant, Error};
use covenant_tests::databases::{Databases, ORDERS, STOCK, Setup, Snapshot, Standby};

use super::*;

/// A coordinator with its log in "orders", and an application.
async fn shop() -> Result<Databases> {
    let (orders, stock) = Setup::default().servers().await?;
    for database in [&orders, &stock] {
        database
            .run("CREATE TABLE item (id CHAR(32), name VARCHAR(32))")
            .await?;
    }
    let log = format!("--log={}", orders.url());
    let shared = |launch: Launch| {
        (launch.argument("--init").argument(&log)).variable("COVENANT_CLUSTER__LEASE_MS", LEASE_MS)
    };
    let setup = Setup {
        coordinator: Some(&shared),
        ..Setup::default()
    };
    setup.start_on(orders, stock).await
}

/// Returns the transaction's id.
async fn place(shop: &Databases, key: &str) -> Result<Result<String, Error>> {
    let covenant = Covenant::builder(Client::new(&shop.coordinator.url())?)
        .postgres(ORDERS, shop.orders.postgres_pool()?)
        .mysql(STOCK, shop.stock.mysql_pool()?)
        .keys_in(ORDERS);
    let covenant = covenant.timeout(Duration::from_secs(10)).build()?;
    let ran = covenant.run(key, |tx| async move {
        let insert = format!("INSERT INTO item VALUES ('{}', '{key}')", tx.id());
        tx.postgres(ORDERS).await?.batch_execute(&insert).await?;
        tx.mysql(STOCK).await?.query_drop(&insert).await?;
        Ok::<_, Error>(tx.id().to_owned())
    });
    Ok(ran.await.map(|done| done.value))
}

/// Places an order, and waits until "stock" has deleted its proof.
async fn place_without_proof(shop: &Databases, key: &str) -> Result<()> {
    place(shop, key).await??;
    eventually(async || {
        ensure!(shop.stock.number("SELECT count(*) FROM covenant_proof").await? == 0);
        Ok(())
    })
    .await
}

async fn books(database: &Database) -> Result<Vec<Vec<String>>> {
    database.rows("SELECT id, name FROM item ORDER BY name").await
}

#[tokio::test]
async fn h15_the_hints_of_status_alone_lead_from_a_restored_server_to_books_that_add_up() -> Result<()> {
    let (mut shop, copy) = tokio::try_join!(shop(), Standby::new())?;
    place_without_proof(&shop, "early").await?;
    // The copy has these two as prepared. One then commits everywhere, and the other nowhere.
    let (mut half, mut nowhere) = (shop.begin(WAIT_LIMIT * 2)?, shop.begin(WAIT_LIMIT * 2)?);
    for database in shop.both() {
        for (order, name) in [(&mut half, "half"), (&mut nowhere, "nowhere")] {
            let insert = format!("INSERT INTO item VALUES ('{}', '{name}')", order.id);
            order.prepare(database, &insert).await?;
        }
    }
    copy.follow(&shop.orders, false).await?;
    copy.fall_behind(&shop.orders).await?;
    place_without_proof(&shop, "unproven").await?;
    // The agent of "stock" can store no mark from here on, so it keeps its proofs.
    let mut holder = shop.stock.session().await?;
    holder
        .run("BEGIN; SELECT 1 FROM covenant_mark WHERE tag LIKE 't%' FOR UPDATE")
        .await?;
    half.execute().await?.is("COMMITTED")?;
    let proven = place(&shop, "proven").await??;
    lose(&mut shop.coordinator)?;
    drop(holder);
    shop.orders.kill().await?;
    copy.take_over(&shop.orders).await?;
    shop.coordinator.restart().await?;
    let _c2 = shop.coordinator.launch().sibling("c2")?.start().await?;

    let correct = async |list: &str| {
        contains(list, &[&format!("{proven},UNKNOWN"), "older-"])?;
        for key in ["proven", "unproven"] {
            assert_eq!(place(&shop, key).await?.unwrap_err().reason(), "KEY_LOST");
        }
        let forget = format!("branch forget {proven} --reason early --yes");
        shop.exits(6, &forget).await?.says(&["PROOF_NEEDED"])?;
        let has = books(&shop.orders).await?;
        for row in books(&shop.stock).await?.iter().filter(|row| !has.contains(row)) {
            let (id, key) = (&row[0], &row[1]);
            let insert = format!(
                "INSERT INTO item VALUES ('{id}', '{key}'); INSERT INTO covenant_agent.key VALUES ('{key}', '{id}')"
            );
            shop.orders.run(&insert).await?;
        }
        Ok(())
    };
    let followed = shop.coordinator.follow_hints(correct).await?;
    let steps = [
        "log accept",
        "clear-suspect",
        "--commit",
        "--abort",
        "reconcile settle",
        "branch forget",
    ];
    let places = steps.map(|step| followed.iter().position(|one| one.contains(step)));
    ensure!(places[0].is_some() && places.is_sorted(), "{followed:?}");

    shop.nothing_prepared().await?;
    assert_eq!(
        place(&shop, "unproven").await?.unwrap_err().reason(),
        "ALREADY_DONE"
    );
    place(&shop, "later").await??;
    let rows = books(&shop.orders).await?;
    assert_eq!(rows, books(&shop.stock).await?);
    let names = Vec::from_iter(rows.iter().map(|row| &*row[1]));
    assert_eq!(names, ["early", "half", "later", "proven", "unproven"]);
    shop.exits(0, "reconcile").await.map(drop)
}

/// Loses one order with a snapshot, and leaves no proof of it. "stock" is stopped.
async fn lose_an_order(shop: &mut Databases) -> Result<()> {
    place_without_proof(shop, "early").await?;
    let copy = Snapshot::of(&shop.orders).await?;
    place_without_proof(shop, "late").await?;
    lose(&mut shop.coordinator)?;
    copy.restore(&shop.orders).await?;
    shop.stock.stop().await
}

/// The log grows past its lost end, "orders" sweeps, and the coordinator restarts, all before "stock" is back.
async fn finds_the_loss_late(shop: &mut Databases) -> Result<()> {
    need(&shop.coordinator, "FENCES_WAIT").await?;
    for _ in 0..10 {
        let mut new = shop.begin(WAIT_LIMIT)?;
        eventually(async || describe(shop.client(), ORDERS).await).await?;
        new.prepare(&shop.orders, "SELECT 1").await?;
        new.execute().await?.is("COMMITTED")?;
    }
    let reported = async || {
        anyhow::Ok(shop.json(1, "status").await?.row("databases", "name=orders")?["reported"].clone())
    };
    for _ in 0..2 {
        let before = reported().await?;
        eventually(async || (reported().await? != before).then_some(()).context("no sweep")).await?;
    }
    shop.coordinator.kill_and_restart().await?;
    shop.stock.start().await?;
    need(&shop.coordinator, "SUSPECT").await?;
    need(&shop.coordinator, "COMMITS_LOST").await?;
    let listed = shop.json(1, "reconcile").await?;
    contains(
        listed
            .row("affected", "state=UNKNOWN lacks.0=orders")?
            .text("transaction_id")?,
        &["older-"],
    )
}

#[tokio::test]
async fn h13_nothing_covers_up_a_loss_while_the_database_that_knows_of_it_is_away() -> Result<()> {
    let mut shop = shop().await?;
    lose_an_order(&mut shop).await?;
    shop.coordinator.restart().await?;
    finds_the_loss_late(&mut shop).await
}

#[tokio::test]
async fn h13_a_log_that_is_copied_out_before_anybody_has_run_on_it_stays_unchecked() -> Result<()> {
    let mut shop = shop().await?;
    lose_an_order(&mut shop).await?;
    let copy = covenant(format!("log copy --yes --from {} --to", shop.orders.url()));
    copy.arg(shop.coordinator.data_dir()).exits(0).await?;
    let alone = shop.coordinator.launch().without("--log");
    shop.coordinator.respawn_as(&alone)?;
    shop.coordinator.wait_ready().await?;
    let planned = shop.json(0, "log accept --without-proofs --reason test --dry-run");
    planned.await?.has("doubt=UNCHECKED")?;
    finds_the_loss_late(&mut shop).await?;
    ensure!(!shop.coordinator.data_dir().join("unchecked").exists());
    Ok(())
}

#[tokio::test]
async fn h13_an_idle_agent_stores_the_position_of_what_it_committed_while_the_log_was_unchecked() -> Result<()>
{
    let mut shop = shop().await?;
    lose(&mut shop.coordinator)?;
    shop.stock.stop().await?;
    shop.coordinator.restart().await?;
    need(&shop.coordinator, "FENCES_WAIT").await?;
    let stored = format!(
        "SELECT log_position FROM covenant_agent.mark WHERE tag = '{}'",
        covenant_agent::xa::Tag::of(ORDERS)
    );
    let before = shop.orders.number(&stored).await?;
    eventually(async || describe(shop.client(), ORDERS).await).await?;
    let mut new = shop.begin(WAIT_LIMIT)?;
    new.prepare(&shop.orders, "SELECT 1").await?;
    new.execute().await?.is("COMMITTED")?;
    shop.stock.start().await?;
    wait_until("a later position", 2 * WAIT_LIMIT, async || {
        ensure!(shop.orders.number(&stored).await? > before);
        Ok(())
    })
    .await
}
