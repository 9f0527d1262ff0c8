//! Checks what operators see of a cluster, and the hand-over.

use covenant_tests::prelude::*;
use covenant_tests::relay::{event, publish};
use covenant_tests::store::Store;

#[tokio::test]
async fn an_operator_hands_over_once_and_sees_the_cluster_also_without_an_owner() -> Result<()> {
    let mut store = Store::start().await?;
    let mut plan = Plan::new()?.sharing(&store.url(), 2)?;
    plan.coordinator = plan.coordinator.watched()?;
    let mut cluster = plan.start().await?;
    cluster.complete().await?;
    let order = async |code, flags| {
        cluster
            .coordinator
            .json(code, &format!("cluster hand-over --reason upgrade {flags}"))
            .await
    };
    order(0, "--dry-run").await?.has("owner=c2 took_ms=null")?;
    order(2, "").await?.has("error.code=CONFIRM")?;
    order(6, "--yes --to c1").await?.has("error.code=NO_STANDBY")?;
    cluster
        .json(0, "cluster list")
        .await?
        .row("members", "name=c1 role=OWNER")?;
    let done = order(0, "--yes --to c2 --etag 1").await?;
    ensure!(cluster.others[0].launch().is_owner().await? && done.number("took_ms")? > 0.0);
    done.has("owner=c2 term=2")?;
    order(6, "--yes --etag 1").await?.has("error.code=OTHER_STATE")?;
    cluster
        .json(0, "audit list")
        .await?
        .row("entries", "order=HandOver reason=upgrade")?;
    cluster
        .shows(0, "status", "cluster.term=2")
        .await?
        .row("cluster.members", "name=c1 role=STANDBY")?;
    // CovenantNotReady goes by the same checks.
    cluster.coordinator.wait_readiness(200, "").await?;
    cluster
        .coordinator
        .samples()
        .await?
        .are(&[("covenant_cluster_owner", 0.0), ("covenant_cluster_term", 2.0)])?;

    cluster.coordinator.stop().await?;
    let status = cluster.shows(1, "status", "needs.0.code=NO_STANDBY").await?;
    shell(status.text("needs.0.next")?)
        .exits(0)
        .await?
        .prints(&["c2", "OWNER"])?;
    store.kill().await?;
    eventually(async || {
        contains(
            cluster.json(1, "cluster list").await?.text("problem")?,
            &[store.unavailable()],
        )
    })
    .await
}

#[tokio::test]
async fn with_tls_an_operator_lists_and_hands_over_while_a_tail_and_a_watch_go_on() -> Result<()> {
    let store = Store::start().await?;
    let cluster = Plan::new()?.with_tls()?.sharing(&store.url(), 2)?.start().await?;
    let tail = cluster.covenant("event tail -f -o jsonl").spawn()?;
    let mut watch = cluster.covenant("tx watch after -o jsonl").spawn()?;
    contains(&watch.first_line(WAIT_LIMIT).await?, &["NOT_FOUND"])?;
    for (printed, id) in [(1, "before"), (2, "after")] {
        if id == "after" {
            cluster.complete().await?;
            cluster.exits(0, "cluster hand-over --reason test --yes").await?;
        }
        publish(&cluster, id, &[event(id, 1)]).await?;
        eventually(async || contains(&tail.stdout().concat(), &[id])).await?;
        ensure!(tail.stdout().len() == printed, "{:?}", tail.stdout());
    }
    watch.says(&["is reconnecting"]).await?;
    eventually(async || contains(&watch.stdout().concat(), &["\"outcome\":\"COMMITTED\""])).await?;
    watch.interrupt()?;
    watch.finished(WAIT_LIMIT).await?.exits(0)?;
    cluster.json(0, "cluster list").await?.has("term=2")
}
