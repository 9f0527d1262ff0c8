//! Lost answers, and the death of the coordinator and of a replica.
//!
//! A trap, a held line or a crash point makes each moment certain. A crash point aborts the process, which flushes as
//! little as SIGKILL does.

use std::time::Instant;

use covenant_tests::databases::Databases;
use covenant_tests::faults::Cut;
use covenant_tests::prelude::*;

use super::Stage;
use crate::contract;
use crate::script::{LONG, SHORT, Script, write};
use crate::service::{Running, Service};
use crate::shop::Shop;
use crate::traps::Trap;

pub(super) async fn a_lost_answer_is_asked_for_again(stage: &mut Stage) -> Result<()> {
    let keyed = write("lost answer").key("lost answer");
    for script in [&write("lost answer"), &keyed] {
        let running = commit_unanswered(&mut stage.shop, &stage.first, script, "lost answer").await?;
        stage.first.line.heal(Cut::Lose);
        running.is("committed").await?;
    }
    stage.first.run(&keyed).is("already_done").await?;
    stage.shop.settles().await
}

pub(super) async fn the_coordinator_dies_before_its_decision(stage: &mut Stage) -> Result<()> {
    const POINT: &str = "c.votes.all";
    let (databases, mut trap) = (&mut stage.shop.databases, Trap::new().await?);
    // It dies twice: while the branches are open, and when it has all votes.
    let mut running = stage
        .first
        .run(&write("undecided").wait(&trap.url).within(WAIT_LIMIT));
    let held = running.reaches(trap.hold()).await?;
    kill_and_arm(databases, POINT).await?;
    held.release().await?;
    running.reaches(databases.coordinator.died_at(POINT)).await?;
    databases.coordinator.restart().await?;

    // The library sends the request again. Any outcome is right, if it is true.
    let answer = running.is("committed|failed|unknown").await?;
    databases.nothing_prepared().await?;
    let has_effect = stage
        .shop
        .read()
        .await?
        .iter()
        .any(|row| row.ends_with("undecided"));
    if answer["outcome"] == "committed" || (answer["outcome"] == "unknown" && has_effect) {
        stage.shop.expect(&["undecided"]);
    }
    stage.shop.settles().await
}

/// Two transactions are decided, and their libraries wait in vain for the answer.
pub(super) async fn the_coordinator_dies_after_its_decision(stage: &mut Stage) -> Result<()> {
    const POINT: &str = "c.commit.forced";
    let script = write("never answered").key("never answered");
    let keyed = commit_unanswered(&mut stage.shop, &stage.second, &script, "never answered").await?;
    stage.second.line.cut(Cut::Refuse);

    let databases = &mut stage.shop.databases;
    kill_and_arm(databases, POINT).await?;
    let began = Instant::now();
    let mut without_key = stage.first.run(&write("decided"));
    without_key.reaches(databases.coordinator.died_at(POINT)).await?;

    // Only the key can tell the outcome now.
    let timed = async { anyhow::Ok((without_key.fails_with("UNKNOWN").await?, began.elapsed())) };
    let (_, (answer, waited)) = tokio::try_join!(keyed.is("committed|already_done"), timed)?;
    stage.second.line.heal(Cut::Refuse);
    // A library gives up when too little time is left for another try.
    let timeout = Duration::from_millis(contract::number("commit timeout")?);
    ensure!(
        (timeout * 3 / 4..timeout * 2).contains(&waited),
        "it waited for {waited:?}"
    );
    let id = answer.text("id")?;
    for database in databases.both() {
        let prepared = database.prepared().await?;
        let is_left_alone = prepared.iter().any(|branch| branch.split('.').next() == Some(id));
        ensure!(is_left_alone, "{} has {prepared:?} after {answer}", database.name);
    }

    databases.coordinator.restart().await?;
    databases.wait_joined().await?;
    stage.first.run(&script).is("already_done").await?;
    stage.shop.expect(&["decided"]);
    stage.shop.settles().await
}

/// One SIGKILL hits five transactions, so that no service is started again.
pub(super) async fn a_replica_dies_at_five_moments_and_never_returns(stage: &mut Stage) -> Result<()> {
    let Stage {
        shop, first, second, ..
    } = stage;
    connect(shop, second, SHORT).await?;
    let (url, mut traps) = (
        second.join_url(),
        [Trap::new().await?, Trap::new().await?, Trap::new().await?],
    );
    let [in_block, in_call, after_call] = &mut traps;

    let mut open = second.run(&write("open").wait(&in_block.url).key("open"));
    let _block = open.reaches(in_block.hold()).await?;
    let mut calling = first.run(&write("calling").call(&url, write("before receipt").wait(&in_call.url)));
    let _call = calling.reaches(in_call.hold()).await?;
    let mut received = first.run(
        &write("received")
            .call(&url, write("after receipt"))
            .wait(&after_call.url),
    );
    let caller = received.reaches(after_call.hold()).await?;
    let decided = commit_unanswered(shop, second, &write("untold").key("untold"), "untold").await?;
    shop.has_prepared(1).await?;
    second.line.cut(Cut::HoldUp);
    let mut prepared = second.run(&write("prepared").key("prepared").within(SHORT));
    prepared.reaches(shop.has_prepared(2)).await?;

    second.process.kill()?;
    second.line.cut(Cut::Refuse);
    for running in [open, decided, prepared] {
        running.has_no_answer().await?;
    }
    calling.is("failed").await?;
    caller.release().await?;
    received.is("committed").await?;
    shop.expect(&["received", "after receipt"]);

    // The users try again at the other replica. The last one waits for its key until the sweep frees it.
    for (key, outcome) in [
        ("untold", "already_done"),
        ("open", "committed"),
        ("prepared", "committed"),
    ] {
        first
            .run(&write(&format!("{key} again")).key(key))
            .is(outcome)
            .await?;
    }
    shop.gained(&["open again", "prepared again"]).await
}

/// Runs a script until both databases have its row, while the service's line holds the coordinator's answer.
async fn commit_unanswered(
    shop: &mut Shop,
    service: &Service,
    script: &Script,
    label: &str,
) -> Result<Running> {
    connect(shop, service, LONG).await?;
    service.line.cut(Cut::HoldDown);
    let mut running = service.run(script);
    shop.expect(&[label]);
    running
        .reaches(eventually(async || shop.has_its_rows().await))
        .await?;
    Ok(running)
}

/// Commits a transaction, because a service can neither connect nor ask about databases once its line is held. A service may
/// have one instance of its library for each timeout.
pub(super) async fn connect(shop: &mut Shop, service: &Service, timeout: Duration) -> Result<()> {
    shop.expect(&["connected"]);
    service
        .run(&write("connected").within(timeout))
        .is("committed")
        .await
        .map(drop)
}

/// Sends SIGKILL to the coordinator, and starts one that will die at this crash point.
pub(super) async fn kill_and_arm(databases: &mut Databases, point: &str) -> Result<()> {
    let armed = databases.coordinator.launch().plain().crash_at(point);
    databases.coordinator.kill()?;
    databases.coordinator.respawn_as(&armed)?;
    databases.coordinator.wait_ready().await?;
    databases.wait_joined().await
}
