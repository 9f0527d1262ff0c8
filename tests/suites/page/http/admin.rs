//! An admin command changes only what its dry run showed, and only once.

use covenant_tests::etcd::Etcd;
use covenant_tests::relay::{event, publish};

use super::*;

#[tokio::test]
async fn an_admin_command_acts_once_and_only_on_the_state_that_was_shown() -> Result<()> {
    let (mut cluster, anne) = served().await?;
    let form = anne.dry_run("drain").await?;
    contains(
        &anne.confirm(200, &form, "").await?,
        &["Done, in the name of anne"],
    )?;
    cluster.exits(0, "coordinator undrain --reason x --yes").await?;
    anne.confirm(200, &form, "").await?;
    let form = anne.dry_run("drain&participant=ledger-b").await?;
    cluster.ledger_b.kill()?;
    cluster
        .shows(0, "participant show ledger-b", "joined=false")
        .await?;
    contains(&anne.confirm(200, &form, "").await?, &["The state changed"])?;
    let audit = cluster.json(0, "audit list").await?;
    ensure!(audit["entries"][2].is_null(), "{audit}");
    audit.has("entries.0.actor=anne entries.0.reason=why")?;

    // Nobody lifts a drain that was given after the one that was shown.
    for (command, whom, query) in [
        ("coordinator", "", ""),
        ("participant", "ledger-a", "&participant=ledger-a"),
    ] {
        let give = async |verb, why| {
            cluster
                .exits(0, &format!("{command} {verb} {whom} --reason {why} --yes"))
                .await
        };
        give("drain", "first").await?;
        let form = anne.dry_run(&format!("undrain{query}")).await?;
        give("undrain", "over").await?;
        give("drain", "second").await?;
        contains(&anne.confirm(200, &form, "").await?, &["The state changed"])?;
    }
    Ok(())
}

#[tokio::test]
async fn after_a_lost_log_neither_books_nor_peers_are_taken_for_granted() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(5).await?;
    cluster.coordinator.kill()?;
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    tokio::try_join!(cluster.coordinator.restart(), cluster.ledger_b.restart())?;
    let (_page, anne) = beside(&cluster).await?;
    let all = "/order?do=branch-abort&participant=ledger-b";
    let one = values(&anne.get("/branches?participant=ledger-b").await?, "xid=").remove(0);
    let (unchecked, books) = (format!("{all}&unchecked=yes"), "/books?run=yes");
    for path in [&format!("{all}&xid={one}"), &unchecked] {
        let page = anne.get(path).await?;
        contains(&page, &["cannot be run", "COMMITTED at ledger-a"])?;
        ensure!(!page.contains("continue without the peers"));
    }
    anne.sees(&format!("{all}&prefix=U"), &["nothing for this command"])
        .await?;
    for command in [
        "branch-abort&participant=ledger-b&xid=%20",
        "forget&xid=%20",
        "drain&participant=",
        "retry&q=+",
    ] {
        let page = anne.ask(400, &format!("/order?do={command}"), "").await?;
        contains(&page, &["is blank"])?;
    }
    let form = anne.dry_run("branch-commit&participant=ledger-b").await?;
    cluster.ledger_a.kill()?;
    let page = anne.confirm(200, &form, "-d confirm=ledger-b").await?;
    contains(&page, &["NOT_SENT", "does not answer"])?;
    ensure!(!page.contains("COMMITTED at") && !page.contains("ask again"));
    anne.sees(&unchecked, &["This is a dry run", "not checked against ledger-a"])
        .await?;
    // The first waits for the ledger, and the second is refused meanwhile.
    let (first, second) = tokio::join!(anne.ask(409, books, "-c x"), anne.ask(409, books, "-c y"));
    contains(&first.or(second)?, &["already being compared"])?;
    cluster.ledger_a.restart().await?;
    let form = anne
        .dry_run("branch-commit&participant=ledger-b&prefix=T&age=")
        .await?;
    anne.confirm(200, &form, "-d confirm=ledger-b").await?;
    anne.sees(books, &["at ledger-a, ledger-b, but", "(since)"]).await
}

#[tokio::test]
async fn a_branch_that_no_peer_knows_is_committed_only_on_an_operators_word() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(5).await?;
    cluster.coordinator.kill()?;
    cluster.ledger_a.kill()?;
    std::fs::remove_dir_all(cluster.ledger_a.data_dir())?;
    tokio::try_join!(cluster.ledger_a.restart(), cluster.ledger_b.restart())?;
    // A coordinator stands for a participant that is not a ledger.
    let other = Launch::coordinator(&cluster.directory().join("other"))?
        .start()
        .await?;
    let (_page, anne) = beside_with(&cluster, &format!("--participant shop={}", other.url())).await?;
    let command = "branch-commit&participant=ledger-b";
    let said = [
        "cannot be run",
        "NO_TRACE at ledger-a",
        "shop, which is not a ledger",
        "continue without the peers",
    ];
    anne.sees(&format!("/order?do={command}"), &said).await?;
    let form = anne.dry_run(&format!("{command}&unchecked=yes")).await?;
    anne.confirm(200, &form, "-d confirm=ledger-b").await?;
    ensure!(cluster.bob().await? == 5);
    Ok(())
}

#[tokio::test]
async fn a_correction_is_booked_only_while_the_books_need_it() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(5).await?;
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await?;
    let abort = "branch resolve T --abort --yes --reason wrong --participant-endpoint";
    covenant(abort).arg(cluster.ledger_b.url()).exits(0).await?;
    cluster.coordinator.restart().await?;
    let (_page, anne) = beside(&cluster).await?;
    eventually(async || anne.sees("/books?run=yes", &["Book the correction"]).await).await?;
    let (command, id) = (
        "correct&id=correction:ledger-b:T",
        "-d confirm=correction:ledger-b:T",
    );
    let (first, second) = (anne.dry_run(command).await?, anne.dry_run(command).await?);
    contains(&anne.confirm(200, &first, id).await?, &["Done, in the name"])?;
    contains(&anne.confirm(200, &second, id).await?, &["The state changed"])
}

#[tokio::test]
async fn a_hand_over_is_done_only_if_that_standby_owns_the_log() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let mut cluster = Plan::new()?.on_etcd(&etcd, 2)?.start().await?;
    let standby = 1 - cluster.complete().await?;
    let (_page, anne) = beside(&cluster).await?;
    let form = anne.dry_run(&format!("hand-over&to=c{}", standby + 1)).await?;
    cluster.member(standby).kill()?;
    contains(&anne.confirm(200, &form, "").await?, &["not carried out"])
}

#[tokio::test]
async fn resets_and_notifications_change_only_what_was_shown() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (_page, anne) = beside(&cluster).await?;
    crate::page::troubles::undeliverable(&cluster).await?;
    for (id, command, done) in [
        ("F", "consumer-reset&consumer=notify&to=newest", "at position 1:"),
        ("G", "notification-settle&id=E/1&channel=push", "Decided manually"),
        ("H", "notification-resend&id=E/1&channel=push", "then PENDING"),
    ] {
        let (first, second) = (anne.dry_run(command).await?, anne.dry_run(command).await?);
        publish(&cluster, id, &[event("later", 0)]).await?;
        contains(&anne.confirm(200, &first, "").await?, &[done])?;
        contains(&anne.confirm(200, &second, "").await?, &["The state changed"])?;
    }
    anne.sees("/notifications?state=pending", &["resend by anne"])
        .await
}
