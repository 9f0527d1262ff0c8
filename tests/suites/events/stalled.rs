//! A consumer that has stopped delivering shows in the status with its cause, for as long as that lasts.

use covenant_client::v1::ReportDeliveryRequest;
use covenant_tests::prelude::*;
use covenant_tests::relay::{SECRET, Webhook, event, publish, reports};

const STATUS: &str = "status --in-doubt-after 1ms";

pub(super) async fn is_stalled(cluster: &Cluster, cause: &str) -> Result<()> {
    eventually(async || {
        let status = cluster.json(1, STATUS).await?;
        contains(
            status.row("needs", "code=CONSUMER_STALLED")?.text("detail")?,
            &[cause],
        )
    })
    .await
}

#[tokio::test]
async fn a_failing_or_dead_relay_is_a_need_until_it_delivers_also_after_a_restart() -> Result<()> {
    let (mut cluster, hook) = (Cluster::start().await?, Webhook::start("http", "*=410").await?);
    publish(&cluster, "T", &[event("a", 0)]).await?;
    let relay = cluster
        .covenant("relay --consumer shop --metrics-listen 127.0.0.1:0")
        .args(["--to", &hook.url]);
    let mut relay = relay.env("COVENANT_WEBHOOK_SECRET", SECRET).spawn()?;
    is_stalled(&cluster, "consumer shop cannot deliver: HTTP 410").await?;

    cluster.coordinator.kill_and_restart().await?;
    hook.answer("*=401")?;
    // The lost subscription is over, and must not be given as a cause.
    is_stalled(&cluster, "cannot deliver: HTTP 401").await?;
    reports(&mut relay, "/readyz", &["[-] sink_confirms: HTTP 401"]).await?;

    hook.answer("")?;
    hook.accepts("T/1").await?;
    cluster.shows(0, STATUS, "consumers.0.problem=null").await?;

    relay.terminate()?;
    relay.exited(WAIT_LIMIT).await?;
    cluster.shows(0, STATUS, "consumers.0.connected=false").await?;
    publish(&cluster, "U", &[event("a", 0)]).await?;
    is_stalled(&cluster, "consumer shop is not connected").await
}

#[tokio::test]
async fn the_relay_of_an_outbox_that_ended_with_an_error_is_a_need_until_it_is_deleted() -> Result<()> {
    let cluster = Cluster::start().await?;
    let last = ReportDeliveryRequest {
        consumer: "orders".into(),
        process: 1,
        problem: "the slot is lost".into(),
        ended: true,
    };
    cluster.client().feed().report_delivery(&last, WAIT_LIMIT).await?;
    is_stalled(&cluster, "has stopped; its last problem was: the slot is lost").await?;
    cluster
        .exits(0, "event consumer delete orders --reason gone --yes")
        .await?;
    cluster.json(0, STATUS).await?.has("consumers=[]")
}
