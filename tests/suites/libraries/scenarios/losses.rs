//! Branches that are finished manually or lost, and what the caller is told.

use std::convert::identity;

use covenant_agent::xa::XaId;
use covenant_tests::databases::{Dump, ORDERS, STOCK};
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;

use super::Stage;
use super::faults::connect;
use crate::script::{LONG, SHORT, Script, write};
use crate::service::{Running, Service};
use crate::traps::{Held, Trap};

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
    let databases = &mut stage.shop.databases;
    databases.coordinator.kill()?;
    databases.coordinator.restart().await?;
    databases.wait_joined().await?;
    databases.shows(0, "status", "needs=[]").await?;
    stage.shop.settles().await
}

/// A call of `run` whose first run is about to commit. Its second run stops at the trap, and fails when that is dropped.
struct Twice {
    running: Running,
    trap: Trap,
}

impl Twice {
    async fn start(service: &Service, label: &str, more: fn(Script) -> Script) -> Result<(Self, Held)> {
        let (mut trap, mut end) = (Trap::new().await?, Trap::new().await?);
        let script = Script::default().key(label).wait(&trap.url);
        let script = more(script.insert(ORDERS, label).insert(STOCK, label));
        let mut running = service.run_within(&script.wait(&end.url), 2 * LONG);
        running.reaches(trap.hold_and_stay()).await?.release().await?;
        let held = running.reaches(end.hold()).await?;
        Ok((Self { running, trap }, held))
    }

    /// Waits until the second run has claimed the key.
    async fn claims_again(mut self) -> Result<(Running, Held)> {
        let held = self.running.reaches(self.trap.hold()).await?;
        Ok((self.running, held))
    }
}

/// Four commits get no answer. Their keys are free afterwards, and the next run of each fails. It replaces the log.
pub(super) async fn a_free_key_is_no_proof_of_an_abort(stage: &mut Stage) -> Result<()> {
    let Stage { shop, first, .. } = stage;
    let fail = |(running, _held): (Running, Held)| running;
    let (lost, lost_end) = Twice::start(first, "half", identity).await?;
    let (forgotten, forgotten_end) = Twice::start(first, "half, with the log", identity).await?;
    let (aborted, aborted_end) = Twice::start(first, "overdrawn", |script| script.pay(OPENING + 1)).await?;
    first.line.cut(Cut::HoldDown);
    for held in [lost_end, forgotten_end, aborted_end] {
        held.release().await?;
    }
    for label in ["half", "half, with the log"] {
        shop.expect_in(STOCK, label);
        let loss = format!("DELETE FROM effect WHERE label = '{label}' RETURNING 1");
        let orders = &shop.databases.orders;
        eventually(async || orders.number(&loss).await).await?;
        let loss = format!("DELETE FROM covenant_agent.key WHERE key = '{label}'");
        orders.run(&loss).await?;
    }
    let (lost, forgotten, aborted) = tokio::try_join!(
        lost.claims_again(),
        forgotten.claims_again(),
        aborted.claims_again()
    )?;
    first.line.heal(Cut::Lose);
    connect(shop, first, LONG).await?;
    fail(lost).fails_with("UNKNOWN").await?.has("runs=2")?;
    fail(aborted).is("failed").await?.has("runs=2")?;

    // The sweep frees this key.
    connect(shop, first, SHORT).await?;
    let (unsent, unsent_end) = Twice::start(first, "never arrived", |script| script.within(SHORT)).await?;
    first.line.cut(Cut::Lose);
    unsent_end.release().await?;
    let unsent = unsent.claims_again().await?;
    first.line.heal(Cut::Lose);
    connect(shop, first, SHORT).await?;
    fail(unsent).is("failed").await?.has("runs=2")?;

    // A new log has no record of the commit either, which must not pass for an abort.
    let coordinator = &mut shop.databases.coordinator;
    coordinator.kill()?;
    coordinator.restart_with_new_log().await?;
    shop.databases.wait_joined().await?;
    connect(shop, first, LONG).await?;
    fail(forgotten).fails_with("UNKNOWN").await?.has("runs=2")?;
    shop.settles().await
}
