//! What `backup`, `restore`, `move` and `retire` promise, with real processes. A lost host is a deleted directory.

use std::fs;

use covenant_client::{Presumption, unix_now};
use covenant_tests::prelude::*;

/// Runs a command in the cluster's directory, on the data directory of this server.
async fn on(cluster: &Cluster, server: &Server, code: i32, line: &str) -> Result<Ran> {
    let command = covenant(line).arg("--data-dir").arg(server.data_dir());
    command.dir(cluster.directory()).exits(code).await
}

async fn back_up(cluster: &Cluster, code: i32, arguments: &str) -> Result<Ran> {
    let command = covenant(format!(
        "backup --endpoint {} {arguments}",
        cluster.coordinator.url()
    ));
    command.dir(cluster.directory()).exits(code).await
}

async fn lose_and_restore_coordinator(cluster: &mut Cluster, file: &str) -> Result<()> {
    cluster.coordinator.kill()?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    let line = format!("restore --from {file} --reason drill -o json");
    let restored = on(cluster, &cluster.coordinator, 0, &line).await?.json()?;
    ensure!(
        restored["former_lineage"] == cluster.coordinator.ready()["lineage"],
        "{restored}"
    );
    cluster.coordinator.restart().await?;
    ensure!(
        restored["lineage"] == cluster.coordinator.ready()["lineage"],
        "{restored}"
    );
    cluster.coordinator.ready().has("suspect=true")?;
    cluster
        .exits(0, "coordinator clear-suspect --reason gone --yes")
        .await?;
    Ok(())
}

#[tokio::test]
async fn a_restored_coordinator_finishes_the_commits_of_its_backup_also_when_restored_twice() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(700).await?;
    for file in ["first", "second"] {
        back_up(&cluster, 0, &format!("--to {file}")).await?;
        lose_and_restore_coordinator(&mut cluster, file).await?;
    }
    cluster.ledger_b.restart().await?;
    cluster.shows(0, "tx get T", "state=COMMITTED").await?;
    ensure!(cluster.bob().await? == 700);
    cluster
        .exits(0, "audit list")
        .await?
        .prints(&["Restore", "drill"])?;
    cluster.exits(0, "audit verify").await?;
    cluster.reconcile().await?.exits(0).map(drop)
}

#[tokio::test]
async fn a_restored_coordinator_presumes_nothing_about_what_came_after_its_backup() -> Result<()> {
    presumes_nothing(Presumption::Abort).await?;
    presumes_nothing(Presumption::Commit).await
}

async fn presumes_nothing(presumption: Presumption) -> Result<()> {
    let mut cluster = Plan::new()?
        .crash_at(Who::LedgerB, "p.vote.sent:LATE")
        .start()
        .await?;
    cluster.presume(presumption);
    cluster.commits(&Transfer::new("EARLY", 1).completed()).await?;
    // END is lazy; a forced ABORT behind it puts it into the backup.
    cluster
        .execute(&Transfer::new("NO", 999_999_999))
        .await?
        .is("ABORTED")?;
    back_up(&cluster, 0, "--to file").await?;
    cluster.commits(&Transfer::new("LATE", 20)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    lose_and_restore_coordinator(&mut cluster, "file").await?;
    cluster.coordinator.kill_and_restart().await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;

    cluster.json(0, "tx get EARLY").await?.has("outcome=COMMITTED")?;
    cluster.json(0, "tx get NO").await?.has("outcome=ABORTED")?;
    cluster.json(7, "tx get LATE").await?.has("outcome=UNKNOWN")?;
    // This asks the coordinator first, and would be refused if that answered ABORT or COMMIT.
    let resolve = covenant("branch resolve LATE --commit --reason seen --yes --participant-endpoint");
    resolve.arg(cluster.ledger_b.url()).exits(0).await?;
    // Dated past the minute in which new ids are UNKNOWN, so that the test need not wait for it.
    let new = Transfer {
        created: unix_now() + 59_990,
        ..Transfer::new("NEW", 300).completed()
    };
    cluster.commits(&new).await?;
    ensure!(cluster.bob().await? == 321);
    Ok(())
}

#[tokio::test]
async fn a_move_keeps_identity_and_promises_and_the_old_directory_never_starts() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(700).await?;
    let lineage = cluster.coordinator.ready()["lineage"].clone();
    let (out, into) = ("move --yes --to file", "move --from file");
    on(&cluster, &cluster.coordinator, 6, out)
        .await?
        .says(&["in use"])?;
    cluster.coordinator.kill()?;
    for server in [&cluster.coordinator, &cluster.ledger_b] {
        on(&cluster, server, 6, "retire --yes")
            .await?
            .says(&["unfinished work (1)"])?;
        on(&cluster, server, 0, out).await?;
        server.launch().command()?.exits(6).await?.says(&["retired"])?;
        on(&cluster, server, 6, "move --yes --to again")
            .await?
            .says(&["retired"])?;
        on(&cluster, server, 0, "log verify").await?;
        fs::remove_dir_all(server.data_dir())?;
        on(&cluster, server, 0, into).await?;
        ensure!(!cluster.directory().join("file").exists());
    }
    cluster.coordinator.restart().await?;
    cluster
        .coordinator
        .ready()
        .has(&format!("suspect=false lineage={lineage}"))?;
    cluster.ledger_b.restart().await?;
    cluster.shows(0, "tx get T", "state=COMMITTED").await?;
    cluster.ends_with(700).await
}

#[tokio::test]
async fn nothing_is_overwritten_and_a_failure_leaves_no_file() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    back_up(&cluster, 0, "--to file").await?;
    let here = cluster.directory().to_owned();
    let whole = fs::read(here.join("file"))?;
    fs::write(here.join("cut"), &whole[..whole.len() - 1])?;
    let files = fs::read_dir(&here)?.count();
    back_up(&cluster, 6, "--to file").await?.says(&["exists"])?;
    back_up(&cluster, 2, "--to no/file").await?;
    let mistaken = format!("--to other --ledger {}", cluster.coordinator.url());
    back_up(&cluster, 2, &mistaken)
        .await?
        .says(&["is a coordinator"])?;
    let [restore, relocate] =
        ["restore", "move"].map(|verb| format!("{verb} --from file --reason {:01025}", 0));
    for (line, why) in [
        (&*restore, "1025 bytes"),
        (&*relocate, "1025 bytes"),
        ("restore --from cut", "truncated"),
        ("restore --from missing", "cannot open"),
        ("move --from file", "is a backup"),
    ] {
        covenant(line)
            .words("--data-dir new")
            .dir(&here)
            .exits(2)
            .await?
            .says(&[why])?;
    }
    cluster.coordinator.kill()?;
    on(&cluster, &cluster.coordinator, 6, "restore --from file")
        .await?
        .says(&["not empty"])?;
    ensure!(fs::read_dir(&here)?.count() == files && fs::read(here.join("file"))? == whole);
    cluster.coordinator.restart().await
}

#[tokio::test]
async fn the_copies_of_a_killed_command_go_with_the_next_one_and_those_in_use_stay() -> Result<()> {
    let (mut cluster, folder) = (Cluster::start().await?, scratch()?);
    cluster.ledger_b.process().pause()?;
    let line = format!("backup --to never --ledger {}", cluster.ledger_b.url());
    let mut stuck = covenant(line).dir(&folder).spawn()?;
    let copy = eventually(async || {
        let locks = std::fs::read_to_string("/proc/locks")?;
        contains(&locks, &[&format!("WRITE {} ", stuck.id())])?;
        Ok(folder.path().read_dir()?.next().context("no copy")??.path())
    })
    .await?;
    stuck.pause()?;
    std::fs::write(&copy, "the first piece")?;
    cluster.covenant("backup --to one").dir(&folder).exits(0).await?;
    ensure!(copy.exists());
    stuck.kill()?;
    // The same for the copy of a directory.
    std::fs::create_dir_all(copy.with_extension("d").join("blobs"))?;
    cluster.covenant("backup --to two").dir(&folder).exits(0).await?;
    ensure!(program("ls -A").dir(&folder).output()?.stdout == "one\ntwo\n");
    Ok(())
}
