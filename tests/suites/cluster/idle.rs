//! An idle cluster writes nothing to etcd, and still notices who is gone.

use std::time::Instant;

use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;

use super::take_over::{SHORT_LEASE_MS, plan};

/// Waits until etcd's revision has stood still for longer than a lease.
pub(crate) async fn falls_silent(etcd: &Etcd) -> Result<()> {
    let last = std::sync::Mutex::new((0, Instant::now()));
    wait_until("the writes to end", 3 * WAIT_LIMIT, async || {
        let revision = etcd.revision().await?;
        let mut last = last.lock().expect("it is not poisoned");
        if last.0 != revision {
            *last = (revision, Instant::now());
        }
        let silence = last.1.elapsed();
        ensure!(
            silence.as_millis() > u128::from(SHORT_LEASE_MS) + 1_000,
            "{silence:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn h5_idle_coordinators_write_nothing_and_a_dead_owner_is_still_replaced() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let plan = plan(&etcd.url(), 3)?.set("cluster.lease_ms", SHORT_LEASE_MS);
    let mut cluster = plan.start().await?;
    cluster.commits(&Transfer::new("T", 1)).await?;
    let term = format!("term={}", cluster.json(0, "cluster list").await?.number("term")?);
    falls_silent(&etcd).await?;
    let owner = cluster.complete().await?;
    cluster.json(0, "cluster list").await?.has(&term)?;

    let elsewhere = cluster.directory().join("moved");
    let moved = covenant(format!("log copy --yes --from {} --to", etcd.url())).arg(elsewhere);
    moved.json(6).await?.has("error.code=LOG_IN_USE")?;

    let standby = (owner + 1) % 3;
    cluster.member(standby).kill()?;
    let away = format!("name=c{} role=AWAY", standby + 1);
    eventually(async || {
        cluster
            .json(0, "cluster list")
            .await?
            .row("members", &away)
            .map(drop)
    })
    .await?;
    cluster.member(owner).kill()?;
    cluster
        .commits(&Transfer::new("U", 1).within(2 * WAIT_LIMIT))
        .await?;
    cluster.outcome("T").await?.is("COMMITTED")
}

/// `OLD_COVENANT` names the command of an older release. Without it, both coordinators are this version.
#[tokio::test]
async fn an_older_coordinator_joins_an_idle_cluster_and_they_hand_over_both_ways() -> Result<()> {
    let old = std::env::var_os("OLD_COVENANT").unwrap_or(binary()?.into());
    let etcd = Etcd::start(1, "").await?;
    let mut plan = plan(&etcd.url(), 2)?.set("cluster.lease_ms", SHORT_LEASE_MS);
    plan.others[0] = plan.others[0].clone().program(vec![old, "serve".into()]);
    let mut cluster = plan.start().await?;
    cluster.member(1).stop_cleanly().await?;
    falls_silent(&etcd).await?;
    let term = cluster.json(0, "cluster list").await?.number("term")?;
    cluster.member(1).restart().await?;
    // For two leases, the newcomer must not take the idle owner for a dead one.
    let joined = Instant::now();
    let outlasts = async || {
        cluster.complete().await?;
        ensure!(joined.elapsed() > Duration::from_millis(2 * SHORT_LEASE_MS));
        Ok(())
    };
    wait_until("two leases to pass", 2 * WAIT_LIMIT, outlasts).await?;
    cluster
        .json(0, "cluster list")
        .await?
        .has(&format!("term={term}"))?;
    for name in ["c2", "c1"] {
        cluster.complete().await?;
        cluster
            .exits(
                0,
                &format!("cluster hand-over --to {name} --reason upgrade --yes"),
            )
            .await?;
        cluster
            .commits(&Transfer::new(name, 1).within(WAIT_LIMIT))
            .await?;
    }
    Ok(())
}
