//! Commits, errors, deadlines and keys in one service.

use covenant_agent::xa;
use covenant_tests::databases::{ORDERS, STOCK};
use covenant_tests::prelude::*;

use super::Stage;
use crate::script::{Script, only, write};
use crate::traps::Trap;

pub(super) async fn both_databases_commit_and_so_does_one_alone(stage: &mut Stage) -> Result<()> {
    let answer = stage.first.run(&write("both")).is("committed").await?;
    stage.shop.gained(&["both"]).await?;
    let outcome = stage
        .shop
        .databases
        .client()
        .get(answer.text("id")?, None, WAIT_LIMIT);
    outcome.await?.is("COMMITTED")?;
    for database in [ORDERS, STOCK] {
        let script = Script::default().insert(database, "alone");
        stage.first.run(&script).is("committed").await?;
    }
    stage.shop.gained(&["alone"]).await
}

pub(super) async fn a_dead_first_address_is_passed_over(stage: &mut Stage) -> Result<()> {
    stage.second.run(&write("second address")).is("committed").await?;
    stage.shop.gained(&["second address"]).await
}

pub(super) async fn sql_an_operation_and_an_event_commit_or_abort_together(stage: &mut Stage) -> Result<()> {
    let overdraft = write("overdraft").pay(OPENING + 1).emit("overdraft");
    let answer = stage.first.run(&overdraft).is("failed").await?;
    contains(answer.text("message")?, &["INSUFFICIENT_FUNDS"])?;
    answer.has("reason=INSUFFICIENT_FUNDS effect=nothing")?;
    stage
        .first
        .run(&write("paid").pay(7).emit("paid"))
        .is("committed")
        .await?;
    stage.shop.gained(&["paid"]).await?;
    stage.shop.bob_got(7).await?;
    stage.shop.published("paid").await?;

    // A commit in one database alone would lose this event.
    let script = Script::default().insert(ORDERS, "announced").emit("announced");
    stage.first.run(&script).is("committed").await?;
    stage.shop.expect_in(ORDERS, "announced");
    stage.shop.published("announced").await?;
    stage.shop.settles().await
}

pub(super) async fn an_error_leaves_nothing(stage: &mut Stage) -> Result<()> {
    for script in [
        write("own error").pay(1).emit("own error").fail(),
        write("error in orders").bad_sql(ORDERS),
        write("error in stock").bad_sql(STOCK),
        write("unknown database").insert("nowhere", "unknown database"),
    ] {
        stage.first.run(&script).is("failed").await?;
    }
    stage.shop.settles().await?;
    stage.shop.bob_got(0).await
}

pub(super) async fn a_swallowed_sql_error_leaves_nothing(stage: &mut Stage) -> Result<()> {
    for database in [ORDERS, STOCK] {
        let script = write("swallowed").bad_sql(database).swallowed();
        stage.first.run(&script).fails_with("STATEMENT_FAILED").await?;
        let goes_on = script.insert(database, "after the error").swallowed();
        stage.first.run(&goes_on).fails_with("STATEMENT_FAILED").await?;
    }
    stage.shop.settles().await
}

pub(super) async fn nothing_commits_after_the_deadline(stage: &mut Stage) -> Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    // It outlasts the wait for the answer, so the library must end it.
    let sleep = "INSERT INTO effect SELECT 'slow statement' FROM pg_sleep(100)";
    let slow = write("slow statement").sql(ORDERS, sleep).swallowed();
    let slow = stage.first.run(&slow.within(TIMEOUT));

    let mut trap = Trap::new().await?;
    let mut late = stage
        .first
        .run(&write("late").wait(&trap.url).swallowed().within(TIMEOUT));
    let held = late.reaches(trap.hold()).await?;
    // The transaction has begun, so its deadline is at most this far away.
    tokio::time::sleep(TIMEOUT).await;
    // The service may have given up the wait at the deadline.
    let _ = held.release().await;
    late.fails_with("DEADLINE_EXCEEDED").await?;
    slow.fails_with("DEADLINE_EXCEEDED").await?;
    stage.shop.settles().await
}

pub(super) async fn a_key_takes_effect_once(stage: &mut Stage) -> Result<()> {
    let script = write("keyed").key("it's order \\ №17");
    stage.first.run(&script.clone().fail()).is("failed").await?;
    stage.first.run(&script).is("committed").await?;
    for replica in [&stage.first, &stage.second] {
        replica.run(&script).fails_with("ALREADY_DONE").await?;
    }
    stage.shop.gained(&["keyed"]).await
}

pub(super) async fn the_coordinator_learns_the_key_and_which_branches_are_the_roots(
    stage: &mut Stage,
) -> Result<()> {
    let called = only(ORDERS, "told").call(&stage.second.join_url(), only(STOCK, "told"));
    for (key, script, has_call) in [("told ü?>~", write("told"), false), ("with a tree", called, true)] {
        let answer = stage.first.run(&script.key(key)).is("committed").await?;
        stage.shop.gained(&["told"]).await?;
        let (id, operators) = (answer.text("id")?, stage.shop.databases.client().operators());
        let found = operators.find(vec![id.to_owned()], WAIT_LIMIT).await?.pop();
        let lists = found.context("the coordinator does not know it")?.branches;
        let [orders, stock] = [0, 1].map(|at| &lists[at].operation[..]);
        let keys = (xa::read_key(orders), xa::read_key(stock));
        ensure!(keys == (Some(key.to_owned()), None), "the keys are {keys:?}");
        ensure!(
            xa::read_tree(orders).is_some() || !has_call,
            "the key has pushed out the tree"
        );
        ensure!(xa::is_early(orders) && xa::is_early(stock), "{lists:?}");
        let is_roots = |list| xa::read_list(id, list).map(|list| xa::is_of_root(&list[0]));
        ensure!(
            [orders, stock].map(is_roots) == [Some(true), Some(!has_call)],
            "{lists:?}"
        );
    }
    Ok(())
}

pub(super) async fn two_replicas_race_for_a_key(stage: &mut Stage) -> Result<()> {
    for (key, holder_fails) in [("holder wins", false), ("waiter wins", true)] {
        let mut trap = Trap::new().await?;
        let script = write("holder").wait(&trap.url).key(key);
        let mut holder = stage
            .first
            .run(&if holder_fails { script.fail() } else { script });
        let held = holder.reaches(trap.hold()).await?;
        let mut waiter = stage.second.run(&write("waiter").key(key));
        let waits = eventually(async || {
            let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
            ensure!(stage.shop.databases.orders.number(waiting).await? == 1);
            Ok(())
        });
        waiter.reaches(waits).await?;
        held.release().await?;
        let (of_holder, of_waiter, winner) = match holder_fails {
            false => ("committed", "already_done", "holder"),
            true => ("failed", "committed", "waiter"),
        };
        holder.is(of_holder).await?;
        waiter.is(of_waiter).await?;
        stage.shop.gained(&[winner]).await?;
    }
    Ok(())
}
