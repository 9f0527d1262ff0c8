//! Branches that are finished manually or lost, and what the caller is told.

use covenant_agent::xa::XaId;
use covenant_tests::chaos::plan::Cut;
use covenant_tests::chaos::proxy::Proxy;
use covenant_tests::databases::{Dump, ORDERS, STOCK};
use covenant_tests::prelude::*;

use super::Stage;
use super::faults::connect;
use crate::script::{LONG, Script, write};
use crate::service::{Running, Service};

/// Runs a script until it has prepared, and holds its Execute. Returns its branch in "orders".
async fn prepared(stage: &mut Stage, script: &Script) -> Result<(Running, XaId)> {
    connect(&mut stage.shop, &stage.first, LONG).await?;
    stage.first.line.cut(Cut::HoldUp);
    let mut running = stage.first.run(script);
    running.reaches(stage.shop.has_prepared(1)).await?;
    let id = XaId::parse(&stage.shop.databases.orders.prepared().await?[0]);
    Ok((running, id.context("the id is malformed")?))
}

pub(super) async fn only_a_manual_commit_makes_an_abort_partial(stage: &mut Stage) -> Result<()> {
    let orders = stage.shop.databases.orders.clone();
    let (running, branch) = prepared(stage, &write("rolled back manually")).await?;
    orders.roll_back_manually(&branch).await?;
    stage.first.line.heal(Cut::HoldUp);
    running.fails_with("BRANCH_MISSING").await?;
    stage.shop.settles().await?;

    let (running, branch) = prepared(stage, &write("committed manually")).await?;
    orders.commit_manually(&branch).await?;
    stage.first.line.heal(Cut::HoldUp);
    running.fails_with("HEURISTIC").await?;
    stage.shop.expect_in(ORDERS, "committed manually");
    stage.shop.settles().await?;
    // The alarm lasts as long as the proof.
    let forget = format!("DELETE FROM covenant_agent.proof WHERE xa_id = '{branch}'");
    orders.run(&forget).await
}

pub(super) async fn work_in_another_copy_of_a_database_is_a_plain_abort(stage: &mut Stage) -> Result<()> {
    let databases = &stage.shop.databases;
    let copy = databases.orders.another("moved").await?;
    Dump::of(&databases.orders).await?.restore(&copy).await?;
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let moved = Service::start_with(stage.language, line, None, [copy.url(), databases.stock.url()]).await?;
    let script = write("moved").key("moved");
    moved.run(&script).fails_with("BRANCH_MISSING").await?;
    copy.nothing_prepared().await?;
    ensure!(
        copy.number("SELECT count(*) FROM effect WHERE label = 'moved'")
            .await?
            == 0
    );
    stage.shop.settles().await?;
    stage.first.run(&script).is("committed").await?;
    stage.shop.gained(&["moved"]).await
}

pub(super) async fn the_retry_of_a_half_done_key_is_told_so(stage: &mut Stage) -> Result<()> {
    let script = write("half done").key("half done");
    let (mut running, branch) = prepared(stage, &script).await?;
    let (databases, id) = (&stage.shop.databases, branch.branch.transaction_id.as_str());
    // "orders" loses its branch after its vote, while the decision waits for the other one.
    databases.stock.pause().await?;
    stage.first.line.heal(Cut::HoldUp);
    let has_voted = async || {
        let shown = databases.covenant(&format!("tx get {id} -o json")).await?;
        shown.json()?.has("branches.0.state=PREPARED")
    };
    running.reaches(eventually(has_voted)).await?;
    databases.orders.roll_back_manually(&branch).await?;
    databases.stock.go_on().await?;
    running.fails_with("HEURISTIC").await?;

    let answer = stage.first.run(&script).fails_with("KEY_LOST").await?;
    answer.has("runs=1")?;
    stage.shop.expect_in(STOCK, "half done");
    stage.shop.settles().await?;

    let databases = &stage.shop.databases;
    databases
        .orders
        .run("INSERT INTO effect VALUES ('half done')")
        .await?;
    let settle = format!("reconcile settle {id} --completed --reason inserted --yes");
    databases.exits(0, &settle).await?;
    stage.first.run(&script).fails_with("ALREADY_DONE").await?;
    stage.shop.expect_in(ORDERS, "half done");
    stage.shop.settles().await
}
