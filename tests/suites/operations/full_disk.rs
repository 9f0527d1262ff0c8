//! A disk fills up under a coordinator or a ledger: nothing is lost, nothing new runs, and work resumes when there is room.

use covenant_tests::faults::disk::Disk;
use covenant_tests::faults::private;
use covenant_tests::prelude::*;

/// Less than a coordinator wants for new work, more than it needs to go on.
const LITTLE_BYTES: u64 = 48 << 20;

async fn commits_again(cluster: &Cluster, id: &str) -> Result<()> {
    let transfer = format!("{TRANSFER} --amount 1 --id {id}");
    eventually(async || cluster.exits(0, &transfer).await.map(drop)).await
}

#[tokio::test]
async fn a_full_disk_loses_nothing_and_is_left_without_a_hand_as_root() -> Result<()> {
    if private::ran_in_child(false)? {
        return Ok(());
    }
    let directory = scratch()?;
    let disk = Disk::mount(directory.path(), "coordinator")?;
    let mut plan = Plan::new()?;
    plan.coordinator = Launch::coordinator(&disk.path().join("data"))?;
    let url = plan.coordinator.url();
    plan.ledger_a = Launch::ledger(LEDGER_A, &directory.path().join("a"), &url)?.open("alice=1000:THB");
    plan.ledger_b = Launch::ledger(LEDGER_B, &directory.path().join("b"), &url)?.open("bob=0:THB");
    let mut cluster = plan.start().await?;
    cluster.commits(&Transfer::new("T1", 1)).await?;

    disk.fill_but(LITTLE_BYTES)?;
    cluster
        .shows(1, "status", "state=DISK_FULL needs.0.code=DISK_FULL")
        .await?;
    let hasty = format!("{TRANSFER} --amount 1 --id T2 --timeout 1s");
    let refused = cluster.exits(6, &hasty).await?;
    let directory = disk.path().join("data").display().to_string();
    refused.says(&[&directory])?;
    disk.free()?;
    commits_again(&cluster, "T2").await?;
    cluster.exits(0, "status").await?;

    cluster.coordinator.kill()?;
    disk.fill()?;
    cluster.coordinator.respawn()?;
    let waits = "the coordinator cannot start until it has room";
    cluster.coordinator.says(&[waits]).await?;
    let status = cluster.json(1, "status").await?;
    status.has("state=DISK_FULL needs.0.code=DISK_FULL")?;
    disk.free()?;
    cluster.coordinator.wait_ready().await?;
    for id in ["T1", "T2"] {
        let found = cluster.json(0, &format!("tx get {id}")).await?;
        found.has("outcome=COMMITTED")?;
    }
    commits_again(&cluster, "T3").await
}

#[tokio::test]
async fn a_ledger_on_a_full_disk_is_not_ready_and_is_again_when_there_is_room_as_root() -> Result<()> {
    if private::ran_in_child(false)? {
        return Ok(());
    }
    let directory = scratch()?;
    let disk = Disk::mount(directory.path(), "ledger")?;
    let mut plan = Plan::new()?;
    let launch = Launch::ledger(LEDGER_B, &disk.path().join("data"), &plan.coordinator.url())?;
    plan.ledger_b = launch.open("bob=0:THB").watched()?;
    let mut cluster = plan.start().await?;
    cluster.ledger_b.wait_readiness(200, "[+] disk_has_room").await?;
    disk.fill_but(LITTLE_BYTES)?;
    cluster
        .ledger_b
        .wait_readiness(503, "[-] disk_has_room: the disk of the log is full")
        .await?;
    // Its coordinator says so, too, once it heard a NO for it.
    let transfer = format!("{TRANSFER} --amount 1");
    let refused = cluster.exits(1, &transfer).await?;
    refused.prints(&["RESOURCE_EXHAUSTED"])?;
    let status = cluster.json(1, "status").await?;
    let need = &status["needs"][0];
    need.has("code=PARTICIPANT_EXHAUSTED participant=ledger-b")?;
    disk.free()?;
    cluster.ledger_b.wait_readiness(200, "[+] disk_has_room").await?;
    eventually(async || cluster.exits(0, &transfer).await).await?;

    // A start waits for room, and says so to those who watch it.
    cluster.ledger_b.kill()?;
    disk.fill()?;
    cluster.ledger_b.respawn()?;
    cluster
        .ledger_b
        .wait_readiness(503, "[-] disk_has_room: the disk is full, and startup is waiting")
        .await?;
    disk.free()?;
    cluster.ledger_b.wait_readiness(200, "[+] disk_has_room").await
}
