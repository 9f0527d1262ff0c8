//! etcd's quota, its history and its users. `tests/scripts/current-etcd/run` repeats these tests on etcd's current release.

use std::fs;
use std::path::Path;

use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;

use super::idle::falls_silent;
use super::take_over::{SHORT_LEASE_MS, plan};

const QUOTA_BYTES: u64 = 4 << 20;

/// The first block in this language below the guide's heading "Set up etcd".
fn prescribed(language: &str) -> Result<String> {
    let guide = fs::read_to_string(repository().join("docs/operating/etcd.md"))?;
    let blocks = markdown::blocks(markdown::section(&guide, "## Set up etcd")?, language);
    blocks.into_iter().next().context("no such block")
}

/// Creates the guide's users, with the passwords in `directory`, and turns authentication on.
async fn add_users(etcd: &Etcd, directory: &Path) -> Result<()> {
    let script = shell(format!("set -e\n{}", prescribed("sh")?)).dir(directory);
    let script = script.env("ETCDCTL_ENDPOINTS", etcd.addresses()[0].to_string());
    script.exits(0).await.map(drop)
}

/// Two coordinators with the guide's settings.
fn as_prescribed(etcd: &Etcd, directory: &Path) -> Result<Plan> {
    for user in ["root", "covenant"] {
        fs::write(directory.join(format!("{user}.password")), format!("{user}\n"))?;
    }
    let mut plan = plan(&etcd.url(), 2)?;
    for (key, value) in prescribed("toml")?
        .lines()
        .filter_map(|line| line.split_once(" = "))
    {
        let value = value
            .trim_matches('"')
            .replace("/etc/covenant", &directory.to_string_lossy());
        plan = plan.set(&format!("etcd.{key}"), value);
    }
    plan.coordinator = plan.coordinator.watched()?;
    Ok(plan)
}

/// Writes about this much history, as another user of etcd would. Returns whether etcd took it.
async fn add_ballast(etcd: &Etcd, cluster: &Cluster, bytes: usize) -> Result<bool> {
    // Small values, because large ones leave gaps in etcd's file.
    let (file, value) = (cluster.directory().join("ballast"), "x".repeat(3_500));
    let puts = (0..(bytes / 4_096).clamp(12, 120)).map(|key| format!("put ballast{key} {value}\n"));
    fs::write(&file, format!("\n{}\n\n", String::from_iter(puts)))?;
    let put = etcd.ctl("txn").stdin(fs::File::open(&file)?).await?;
    if put.stderr.contains("space exceeded") {
        return Ok(false);
    }
    put.exits(0).map(|_| true)
}

/// Adds ballast until this share of the quota is in use.
async fn fill_to(etcd: &Etcd, cluster: &Cluster, share: f64) -> Result<()> {
    wait_until("etcd to fill", 9 * WAIT_LIMIT, async || {
        let used = etcd.metric("etcd_mvcc_db_total_size_in_use_in_bytes").await?;
        let missing = (share * QUOTA_BYTES as f64 - used as f64) as usize;
        if missing > 0 {
            // etcd's sizes lag behind its writes, so the steps get small towards the end.
            add_ballast(etcd, cluster, missing / 3).await?;
        }
        ensure!(missing == 0, "{missing} bytes are missing");
        Ok(())
    })
    .await
}

async fn needs(cluster: &Cluster, code: &str, texts: &[&str]) -> Result<()> {
    eventually(async || {
        let status = cluster.json(1, "status").await?;
        contains(
            status.row("needs", &format!("code={code}"))?.text("detail")?,
            texts,
        )
    })
    .await
}

#[tokio::test]
async fn the_guides_set_up_works_before_and_after_authentication_is_turned_on() -> Result<()> {
    // A shorter history and a cheaper password hash, so that the test need not wait for them.
    let flags = prescribed("text")?
        .replace("etcd ...", "--bcrypt-cost 4")
        .replace(" 1m", " 1s");
    let (etcd, directory) = (Etcd::start(1, &flags).await?, scratch()?);
    let plan = as_prescribed(&etcd, directory.path())?;
    let mut cluster = plan.set("cluster.lease_ms", SHORT_LEASE_MS).start().await?;
    cluster.commits(&Transfer::new("before", 1)).await?;
    add_users(&etcd, directory.path()).await?;
    cluster
        .commits(&Transfer::new("after", 1).within(WAIT_LIMIT))
        .await?;
    let history = || etcd.ctl("--user root:root get x --rev 2");
    eventually(async || history().await?.says(&["has been compacted"])).await?;

    falls_silent(&etcd).await?;
    let status = cluster
        .shows(0, "status", "cluster.quota_bytes=2147483648")
        .await?;
    ensure!(status.number("cluster.database_used_bytes")? > 0.0);
    ensure!(
        cluster
            .coordinator
            .samples()
            .await?
            .value("covenant_etcd_database_bytes")?
            > 0.0
    );
    let owner = cluster.complete().await?;
    cluster.member(owner).kill()?;
    let later = Transfer::new("later", 1).within(2 * WAIT_LIMIT);
    cluster.commits(&later).await.map(drop)
}

#[tokio::test]
async fn a_user_who_may_not_compact_is_told_so_at_the_start_and_in_the_status() -> Result<()> {
    let (etcd, directory) = (Etcd::start(1, "--bcrypt-cost 4").await?, scratch()?);
    let plan = as_prescribed(&etcd, directory.path())?.set("cluster.compact", true);
    add_users(&etcd, directory.path()).await?;
    let mut cluster = plan.start().await?;
    let tried = etcd.ctl("--user covenant:covenant compact 1").await?;
    // Older releases, such as Debian's, let every user compact. The status must agree with etcd in both cases.
    if tried.stderr.contains("permission denied") {
        let ways = [
            "--auto-compaction-retention",
            "cluster.compact = false",
            "role root",
        ];
        for number in 0..2 {
            cluster.member(number).says(&ways).await?;
        }
        needs(&cluster, "ETCD_NOT_COMPACTED", &ways).await?;
        etcd.ctl("--user root:root user grant-role covenant root")
            .exits(0)
            .await?;
        for number in [1, 0] {
            cluster.member(number).stop().await?;
            cluster.member(number).restart().await?;
        }
    }
    let is_healthy = async || {
        ensure!(
            cluster
                .json(0, "status")
                .await?
                .number("cluster.database_bytes")?
                > 0.0
        );
        Ok(())
    };
    eventually(is_healthy).await
}

#[tokio::test]
async fn a_filling_etcd_is_reported_and_then_refuses_work_and_the_log_keeps_its_owner() -> Result<()> {
    let etcd = Etcd::start(1, &format!("--quota-backend-bytes {QUOTA_BYTES}")).await?;
    let mut plan = plan(&etcd.url(), 2)?.set("cluster.lease_ms", SHORT_LEASE_MS);
    plan.coordinator = plan.coordinator.watched()?;
    let plan = plan
        .set("cluster.compact", false)
        .set("cluster.quota_bytes", QUOTA_BYTES);
    let cluster = plan.start().await?;
    cluster.coordinator.says(&["16 times cluster.keep_bytes"]).await?;
    fill_to(&etcd, &cluster, 0.72).await?;
    needs(&cluster, "ETCD_FILLING", &["its quota is 4194304"]).await?;
    cluster.commits(&Transfer::new("T", 1)).await?;

    fill_to(&etcd, &cluster, 0.91).await?;
    needs(&cluster, "ETCD_FULL", &["new work is refused"]).await?;
    cluster.coordinator.wait_readiness(503, "its quota is").await?;
    let refused = cluster
        .execute(&Transfer::new("U", 1).within(Duration::from_secs(2)))
        .await;
    contains(&format!("{refused:?}"), &["--quota-backend-bytes"])?;

    let is_refused = async || {
        (!add_ballast(&etcd, &cluster, 500_000).await?)
            .then_some(())
            .context("it fits")
    };
    eventually(is_refused).await?;
    // No write succeeds for longer than a lease.
    falls_silent(&etcd).await?;
    needs(&cluster, "ETCD_FULL", &["alarm disarm"]).await?;
    cluster.outcome("T").await?.is("COMMITTED")?;

    let compact = format!("compact --physical {}", etcd.revision().await?);
    for line in [&compact, "defrag", "alarm disarm"] {
        etcd.ctl(line).exits(0).await?;
    }
    cluster.shows(0, "status", "needs=[]").await?;
    cluster
        .commits(&Transfer::new("V", 1).within(WAIT_LIMIT))
        .await
        .map(drop)
}

#[tokio::test]
async fn an_owner_that_may_compact_does_so_at_once_when_space_is_short() -> Result<()> {
    let etcd = Etcd::start(1, &format!("--quota-backend-bytes {QUOTA_BYTES}")).await?;
    let cluster = plan(&etcd.url(), 1)?
        .set("cluster.quota_bytes", QUOTA_BYTES)
        .start()
        .await?;
    let is_compacted = async || {
        if etcd.metric("etcd_mvcc_db_total_size_in_use_in_bytes").await? < QUOTA_BYTES / 4 * 3 {
            add_ballast(&etcd, &cluster, 300_000).await?;
        }
        etcd.ctl("get x --rev 2").await?.says(&["has been compacted"])
    };
    wait_until("a compaction", 9 * WAIT_LIMIT, is_compacted).await
}
