//! Solves situations of the runbook by clicking. Refused access is in `looks`, and planned work in `admin`.
//!
//! Outside the page, these only start processes and do what needs the machine's files: restoring a backup, making room.

use std::fs;

use covenant_journal::Envelope;
use covenant_proto::log::v1::CoordinatorRecordKind;
use covenant_tests::etcd::Etcd;
use covenant_tests::faults::{disk::Disk, private};
use covenant_tests::offline::rewrite;
use serde_json::json;

use super::looks::inspect;
use super::*;

const AT_B: &str = "Participants > Branches at ledger-b";
const AGREE: &str = "The books agree";
const UNSURE: &str = "No difference was found";

#[tokio::test]
async fn a_corrupt_log_and_lost_disks_are_fixed() -> Result<()> {
    let browser = &Browser::start().await?;
    coordinator_restored(browser).await.context("a restored log")?;
    coordinator_replaced(browser).await.context("a new log")?;
    ledger_restored(browser).await.context("a restored ledger")?;
    corrupt_log(browser).await.context("a corrupt log")
}

/// Compares the books once both ledgers have finished their branches. Each ledger learns of a manual decision only when
/// it next asks the coordinator, and the comparison does not update itself.
async fn books_show(browser: &Browser, cluster: &Cluster, bob: i64, verdict: &str) -> Result<()> {
    cluster.quiet(WAIT_LIMIT).await?;
    json!({"bob": cluster.bob().await?}).has(&format!("bob={bob}"))?;
    finds(browser, "Books > Compare", &[verdict]).await
}

/// The decisions of T100, which committed, and of U200, which aborted, cannot be read; nor can a record about nothing known.
/// Both ledgers are in doubt about T100.
async fn corrupt_log(browser: &Browser) -> Result<()> {
    let mut cluster = Plan::new()?
        .crash_at(Who::LedgerA, "p.vote.sent:T100")
        .crash_at(Who::LedgerB, "p.vote.sent:T100")
        .start()
        .await?;
    cluster
        .execute(&Transfer::new("U200", OPENING + 1))
        .await?
        .is("ABORTED")?;
    cluster.commits(&Transfer::new("T100", 5)).await?;
    cluster.ledger_a.died_at("p.vote.sent").await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.coordinator.kill()?;
    let decisions = [
        CoordinatorRecordKind::Commit as u8,
        CoordinatorRecordKind::Abort as u8,
    ];
    let corrupt = |record: &mut Envelope| {
        if decisions.contains(&record.head.kind) {
            record.payload = vec![0xff; 9];
        }
    };
    rewrite(&cluster.coordinator.data_dir(), corrupt, Some(200)).await?;
    cluster.coordinator.restart().await?;
    tokio::try_join!(cluster.ledger_a.restart(), cluster.ledger_b.restart())?;
    cluster.wait_joined().await?;
    let _page = visit(browser, &cluster).await?;
    finds(browser, "Show details > T100", &["UNKNOWN: "]).await?;
    browser.go("Quarantine").await?;
    inspect(browser).await?;
    browser.go("T100 | Commit manually").await?;
    browser.submit("participants", "ledger-a,ledger-b").await?;
    confirm(browser, "T100", MANUAL).await?;
    run_command(browser, "Quarantine > U200 | Abort manually", "U200", MANUAL).await?;
    run_command(browser, "Quarantine > Dismiss", "", DONE).await?;
    cluster.outcome("U200").await?.is("ABORTED")?;
    books_show(browser, &cluster, 5, UNSURE).await?;
    finds(browser, "Overview", &["Healthy"]).await
}

/// Loses a server's directory, and restores the file `backup` beside it.
async fn restore(server: &mut Server) -> Result<()> {
    server.kill()?;
    fs::remove_dir_all(server.data_dir())?;
    let restore = covenant("restore --reason lost --from").arg(server.data_dir().with_file_name("backup"));
    restore
        .arg("--data-dir")
        .arg(server.data_dir())
        .exits(0)
        .await
        .map(drop)
}

async fn coordinator_restored(browser: &Browser) -> Result<()> {
    let mut cluster = Cluster::crashing(Who::LedgerB, "p.vote.sent:T").await?;
    cluster
        .covenant("backup --to backup")
        .dir(cluster.directory())
        .exits(0)
        .await?;
    cluster.commits(&Transfer::new("T", 5)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.shows(0, "tx get T", "branches.0.state=COMMITTED").await?;
    restore(&mut cluster.coordinator).await?;
    tokio::try_join!(cluster.coordinator.restart(), cluster.ledger_b.restart())?;
    let _page = visit(browser, &cluster).await?;
    run_command(browser, "Serve again", "", DONE).await?;
    cluster.wait_joined().await?;
    run_command(browser, &format!("{AT_B} > Follow the peers"), LEDGER_B, MANUAL).await?;
    books_show(browser, &cluster, 5, UNSURE).await?;
    run_command(browser, "Heuristics > For all | Forget", "", DONE).await?;
    finds(browser, "Show the current state", &["No heuristic is open"]).await
}

async fn coordinator_replaced(browser: &Browser) -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(5).await?;
    cluster.coordinator.kill()?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    tokio::try_join!(cluster.coordinator.restart(), cluster.ledger_b.restart())?;
    let _page = visit(browser, &cluster).await?;
    run_command(browser, &format!("{AT_B} > Commit manually"), "T", MANUAL).await?;
    books_show(browser, &cluster, 5, UNSURE).await?;
    run_command(browser, &format!("{AT_B} > Forget"), "", DONE).await?;
    finds(browser, "Show the current state", &["No branch waits here"]).await
}

async fn ledger_restored(browser: &Browser) -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let backup = covenant("backup --to backup --ledger").arg(cluster.ledger_b.url());
    backup.dir(cluster.directory()).exits(0).await?;
    cluster.commits(&Transfer::new("T", 5).completed()).await?;
    restore(&mut cluster.ledger_b).await?;
    let _page = visit(browser, &cluster).await?;
    run_command(browser, "Participants > ledger-b > Retire", LEDGER_B, DONE).await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    browser.go("Books > Compare > Book the correction").await?;
    browser
        .sees(&["0.05 THB moves from ledger-b/@clearing to ledger-b/bob"])
        .await?;
    confirm(browser, "correction:ledger-b:T", DONE).await?;
    books_show(browser, &cluster, 5, AGREE).await
}

#[tokio::test]
async fn held_money_is_freed_without_a_coordinator_and_a_wrong_decision_is_corrected() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(100_000).await?;
    cluster.coordinator.kill()?;
    let (browser, ()) = &tokio::try_join!(Browser::start(), cluster.ledger_b.restart())?;
    let _page = visit(browser, &cluster).await?;
    browser.sees(&["does not answer", "bob +1,000.00 THB"]).await?;
    inspect(browser).await?;
    finds(
        browser,
        "Branches at ledger-b > Abort manually",
        &["PEERS_DISAGREE"],
    )
    .await?;
    cluster.ledger_a.kill()?;
    browser.go("Go back > Abort manually").await?;
    run_command(
        browser,
        "I have checked it myself: continue without the peers",
        "T",
        MANUAL,
    )
    .await?;
    cluster.ledger_a.restart().await?;

    cluster.coordinator.restart().await?;
    finds(browser, "Overview", &["HEURISTIC_DAMAGE"]).await?;
    for (way, text) in [
        ("Heuristics", "ledger-b"),
        ("T", "not in the ordinary way"),
        ("Compare the books > Compare", "EFFECT_MISSING"),
    ] {
        finds(browser, way, &[text]).await?;
        inspect(browser).await?;
    }
    run_command(browser, "Book the correction", "correction:ledger-b:T", DONE).await?;
    run_command(browser, "Heuristics > Forget", "", DONE).await?;
    books_show(browser, &cluster, 100_000, AGREE).await?;
    finds(browser, "Overview", &["Healthy"]).await
}

#[tokio::test]
async fn a_full_disk_is_shown_until_it_has_room_as_root() -> Result<()> {
    if private::ran_in_child(false)? {
        return Ok(());
    }
    let (directory, browser) = (scratch()?, &Browser::start().await?);
    let disk = Disk::mount(directory.path(), "coordinator")?;
    let coordinator = Launch::coordinator(&disk.path().join("data"))?.start().await?;
    disk.fill_but(48 << 20)?;
    let _page = browser
        .visit(covenant("page --server").arg(coordinator.url()))
        .await?;
    browser.go("What the runbook says").await?;
    browser
        .holds("document.querySelector(':target').innerText == 'DISK_FULL'")
        .await?;
    disk.free()?;
    finds(browser, "Overview", &["Healthy"]).await
}

#[tokio::test]
async fn a_log_is_handed_over_and_has_no_owner_until_etcd_is_started() -> Result<()> {
    let (mut etcd, browser) = tokio::try_join!(Etcd::start(1, ""), Browser::start())?;
    let cluster = Plan::new()?.on_etcd(&etcd, 2)?.start().await?;
    let _page = visit(&browser, &cluster).await?;
    let old = cluster.owner().await?;
    run_command(&browser, "Hand over", "", DONE).await?;
    eventually(async || json!({"owner": cluster.owner().await?}).has(&format!("owner={}", 1 - old))).await?;
    finds(&browser, "Overview", &["Healthy"]).await?;
    etcd.kill(0);
    browser.sees(&["No coordinator owns the log", "etcd"]).await?;
    etcd.restart().await?;
    browser.sees(&["Healthy"]).await
}
