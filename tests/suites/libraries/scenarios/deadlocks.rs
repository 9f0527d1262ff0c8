//! Deadlocks that neither database can see.
//!
//! No lock timeout can explain these results: those of the roots outlast the test, and that of a called service would only
//! fail its call, which `run` does not repeat.

use covenant_tests::databases::{ORDERS, STOCK};
use covenant_tests::faults::Cut;
use covenant_tests::prelude::*;

use super::Stage;
use crate::script::{LONG, Script, write};
use crate::traps::Trap;

pub(super) async fn the_younger_of_two_is_the_victim_and_runs_again(stage: &mut Stage) -> Result<()> {
    for order in [[ORDERS, STOCK], [STOCK, ORDERS]] {
        cross(stage, order, None, |young| young.lock(order[0])).await?;
    }
    Ok(())
}

pub(super) async fn a_victim_that_waits_in_a_called_service_runs_again(stage: &mut Stage) -> Result<()> {
    let url = stage.first.join_url();
    for order in [[ORDERS, STOCK], [STOCK, ORDERS]] {
        let called = Script::default().lock(order[0]);
        cross(stage, order, None, |young| young.call(&url, called)).await?;
    }
    Ok(())
}

pub(super) async fn a_childs_abort_does_not_undo_a_deadlock(stage: &mut Stage) -> Result<()> {
    let child = Script::default().lock(ORDERS);
    cross(stage, [ORDERS, STOCK], None, |young| {
        young.nested("", child).swallowed()
    })
    .await
}

/// The victim cannot learn why its statement was cancelled. If it went on after its child, it would keep the older one waiting.
pub(super) async fn a_victim_that_gets_no_answer_runs_again(stage: &mut Stage) -> Result<()> {
    let (silence, child) = (Some(Cut::HoldDown), Script::default().lock(ORDERS));
    cross(stage, [STOCK, ORDERS], silence, |young| young.lock(STOCK)).await?;
    cross(stage, [ORDERS, STOCK], silence, |young| {
        young.nested("", child).swallowed()
    })
    .await
}

pub(super) async fn a_transaction_that_waits_for_itself_is_told_and_not_repeated(
    stage: &mut Stage,
) -> Result<()> {
    let url = stage.second.join_url();
    for database in [ORDERS, STOCK] {
        let lock = Script::default().lock(database);
        let after_a_call = write("itself").call(&url, lock.clone());
        for script in [
            after_a_call.clone().call(&url, lock.clone()),
            after_a_call.lock(database),
            write("itself").lock(database).call(&url, lock),
        ] {
            let answer = stage
                .first
                .run(&script.lock_timeout(LONG))
                .fails_with("DEADLOCK")
                .await?;
            answer.has("runs=1")?;
            contains(answer.text("message")?, &[answer.text("id")?, database])?;
            stage.shop.settles().await?;
        }
    }
    stage.shop.was_locked(0).await
}

/// An old transaction locks in this order. A young one locks in the second database, and `then` in the first.
/// The young one's line has the `cut` until the old one has committed.
async fn cross(
    stage: &mut Stage,
    order: [&str; 2],
    cut: Option<Cut>,
    then: impl FnOnce(Script) -> Script,
) -> Result<()> {
    let [mut in_old, mut in_young] = [Trap::new().await?, Trap::new().await?];
    let old = write("old").lock(order[0]).wait(&in_old.url).lock(order[1]);
    let mut old = stage.first.run(&old.lock_timeout(LONG));
    let first = old.reaches(in_old.hold()).await?;
    // A trap refuses the requests of later runs.
    let young = write("young").lock(order[1]).wait(&in_young.url).swallowed();
    let mut young = stage.second.run(&then(young).lock_timeout(LONG));
    let second = young.reaches(in_young.hold()).await?;
    if let Some(cut) = cut {
        stage.second.line.cut(cut);
    }
    tokio::try_join!(first.release(), second.release())?;

    old.is("committed").await?.has("runs=1")?;
    if let Some(cut) = cut {
        stage.second.line.heal(cut);
    }
    let young = young.is("committed").await?;
    ensure!(
        young.number("runs")? >= 2.0,
        "the younger one was not repeated: {young}"
    );
    stage.shop.gained(&["old", "young"]).await?;
    stage.shop.was_locked(2).await
}
