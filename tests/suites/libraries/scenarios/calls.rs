//! Calls from the first replica to the second one.

use covenant_tests::databases::{ORDERS, STOCK};
use covenant_tests::faults::Cut;
use covenant_tests::prelude::*;

use super::Stage;
use crate::contract;
use crate::script::{LONG, Script, write};
use crate::service::Language;
use crate::traps::{Loss, Trap};

pub(super) async fn a_called_service_commits_with_its_caller(stage: &mut Stage) -> Result<()> {
    let url = stage.second.join_url();
    let script = write("caller").call(&url, write("called").pay(3).emit("called"));
    stage.first.run(&script).is("committed").await?;
    stage.shop.gained(&["caller", "called"]).await?;
    stage.shop.bob_got(3).await?;
    stage.shop.published("called").await?;

    // The caller has one branch, and must not commit it alone.
    let script = Script::default().insert(ORDERS, "split");
    let script = script.call(&url, Script::default().insert(STOCK, "split"));
    stage.first.run(&script).is("committed").await?;

    let script = Script::default().call(&url, write("only called"));
    stage
        .first
        .run(&script.call(&url, Script::default()))
        .is("committed")
        .await?;
    stage.shop.gained(&["split", "only called"]).await
}

pub(super) async fn a_called_service_fails_alone(stage: &mut Stage) -> Result<()> {
    let url = stage.second.join_url();
    for called in [
        write("failed call").fail(),
        write("failed call").bad_sql(ORDERS).swallowed(),
        write("failed call").bad_sql(STOCK).swallowed(),
    ] {
        let script = write("goes on").call(&url, called);
        stage.first.run(&script).is("failed").await?;
        stage.first.run(&script.swallowed()).is("committed").await?;
        stage.shop.gained(&["goes on"]).await?;
    }
    Ok(())
}

pub(super) async fn a_failed_caller_undoes_the_called_service(stage: &mut Stage) -> Result<()> {
    let script = write("failed caller").call(&stage.second.join_url(), write("undone"));
    for script in [
        script.clone().fail(),
        script.clone().bad_sql(STOCK).swallowed(),
        script.pay(OPENING + 1),
    ] {
        stage.first.run(&script).is("failed").await?;
    }
    stage.shop.settles().await
}

pub(super) async fn a_response_that_breaks_off_is_left_out(stage: &mut Stage) -> Result<()> {
    let mut trap = Trap::new().await?;
    let script = write("calls again")
        .call(&trap.url, write("broken off"))
        .swallowed();
    let mut running = stage
        .first
        .run(&script.call(&stage.second.join_url(), write("second call")));
    running
        .reaches(trap.lose(Loss::Body, stage.second.address))
        .await?;
    running.is("committed").await?;
    // The caller has seen the receipt, so it releases those branches long before their deadline.
    stage.shop.gained(&["calls again", "second call"]).await
}

pub(super) async fn a_response_that_is_closed_early_loses_no_work(stage: &mut Stage) -> Result<()> {
    let url = stage.second.join_url();
    let script = |amount| write("reads").call(&url, write("read")).reading(amount);
    for amount in ["part", "nothing"] {
        let running = stage.first.run(&script(amount).swallowed());
        // This library has read the whole body before the application sees any of it.
        if matches!(stage.language, Language::Java) {
            running.is("committed").await?;
            stage.shop.expect(&["reads", "read"]);
            contract::effect("RESPONSE_UNREAD")?;
        } else {
            running.fails_with("RESPONSE_UNREAD").await?;
        }
    }
    stage.first.run(&script("all")).is("committed").await?;
    stage.shop.gained(&["reads", "read"]).await
}

/// Nobody can name the called service's branches, so only `AbandonTransaction` ends them before the deadline.
pub(super) async fn a_failed_root_frees_the_branches_of_a_lost_response(stage: &mut Stage) -> Result<()> {
    let [mut call, mut after_call] = [Trap::new().await?, Trap::new().await?];
    let script = write("abandons").call(&call.url, write("abandoned")).swallowed();
    let mut running = stage.first.run(&script.wait(&after_call.url).fail().within(LONG));
    running
        .reaches(call.lose(Loss::Everything, stage.second.address))
        .await?;
    let held = running.reaches(after_call.hold()).await?;
    stage.shop.has_prepared(1).await?;
    // As during a takeover, the coordinator is away for longer than the transaction waits for it.
    stage.first.line.cut(Cut::Refuse);
    held.release().await?;
    running.is("failed").await?;
    stage.first.line.heal(Cut::Refuse);
    stage.shop.settles().await
}

pub(super) async fn a_receipt_that_never_arrives_commits_nothing_of_its_call(
    stage: &mut Stage,
) -> Result<()> {
    // A success without a receipt fails the whole transaction, because the application counts on that work.
    for (loss, label) in [(Loss::Receipt, "no receipt"), (Loss::Everything, "no response")] {
        let mut trap = Trap::new().await?;
        let script = write(label).call(&trap.url, write("never received")).swallowed();
        let mut running = stage.first.run(&script);
        running.reaches(trap.lose(loss, stage.second.address)).await?;
        match loss {
            Loss::Receipt => running.fails_with("RECEIPT_MISSING").await?,
            _ => running.is("committed").await?,
        };
    }
    stage.shop.gained(&["no response"]).await
}
