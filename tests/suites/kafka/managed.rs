//! A broker as providers run it: with TLS, logins, other producers and a retention.

use covenant_tests::prelude::*;
use covenant_tests::relay::{Webhook, has_letters, reports};

use crate::broker::{Broker, PASSWORD, RECOVERY};
use crate::catches_up;

fn log_in(cluster: &Cluster, broker: &Broker, file: &str, password: &str) -> Result<()> {
    let own = match file {
        "relay" => "sasl.mechanism=SCRAM-SHA-512",
        _ => "sasl.mechanism=PLAIN\ngroup.protocol=consumer",
    };
    let properties = format!(
        "security.protocol=SASL_SSL\nssl.ca.location={}\nsasl.username=bank\nsasl.password={password}\n{own}",
        broker.certificate().display()
    );
    Ok(std::fs::write(cluster.directory().join(file), properties)?)
}

/// Publishes an event in the structured mode. Only source and id differ between calls.
async fn publish(broker: &Broker, source: &str, id: &str) -> Result<()> {
    let event = serde_json::json!({
        "specversion": "1.0", "id": id, "source": source, "type": "TransferCompleted", "subject": "ledger-a/alice",
        "time": jiff::Timestamp::now().to_string(), "sequence": 1,
        "data": {"from": "ledger-a/alice", "to": "ledger-b/bob", "amount": 7, "currency": "THB"},
    });
    let kcat = format!(
        "echo '{event}' | kcat -P -b {} -t events -p 0 -z gzip -H content-type=application/cloudevents+json",
        broker.address
    );
    shell(kcat).exits(0).await.map(drop)
}

async fn shows(process: &mut Process, path: &str, text: &str) -> Result<()> {
    wait_until(text, RECOVERY, async || reports(process, path, &[text]).await).await
}

#[tokio::test]
async fn logins_change_sources_stay_apart_and_deleted_messages_are_reported() -> Result<()> {
    let (cluster, broker) = (Cluster::start().await?, Broker::start().await?);
    let (hook, topic) = (
        Webhook::start("http", "").await?,
        format!("kafka://{}/events", broker.secure),
    );
    let start = |line: &str| {
        let line = format!("{line} --metrics-listen 127.0.0.1:0");
        cluster.covenant(&line).dir(cluster.directory()).spawn()
    };
    let people = "account,name,email,push_token\nledger-a/alice,Alice,,token";
    std::fs::write(cluster.directory().join("people"), people)?;
    let notify = format!("notify --recipients people --push {}", hook.url);
    cluster
        .exits(0, &format!("{TRANSFER} --id T1 --amount 7 --event"))
        .await?;

    log_in(&cluster, &broker, "relay", "wrong")?;
    let mut relay = start(&format!(
        "relay --consumer relay --to {topic} --kafka-properties relay --source-uri /a"
    ))?;
    shows(&mut relay, "/readyz", "SASL authentication").await?;
    log_in(&cluster, &broker, "relay", PASSWORD)?;
    catches_up(&cluster, 0).await?;

    // Rows from the feed name no source, like those of the last release.
    let mut first = start(&notify)?;
    hook.requests(1, "").await?;
    first.terminate()?;
    first.finished(WAIT_LIMIT).await?.exits(0)?;

    let notify = format!("{notify} --consumer group --from {topic} --kafka-properties notify");
    log_in(&cluster, &broker, "notify", "wrong")?;
    let mut second = start(&notify)?;
    shows(&mut second, "/readyz", "SASL authentication").await?;
    log_in(&cluster, &broker, "notify", PASSWORD)?;
    shows(&mut second, "/metrics", "notify_deliveries_total 1.0").await?;
    std::fs::write(cluster.directory().join("notify"), "sasl.pasword=x")?;
    second.says(&["The last valid version stays in use"]).await?;
    for (source, id) in [
        ("/a", "T1/1"),
        ("/b", "T1/1"),
        ("/b", "T1/1"),
        ("/b", "T2/1"),
        ("/a", "T2/1"),
    ] {
        publish(&broker, source, id).await?;
    }
    hook.requests(4, "").await?;
    shows(&mut second, "/metrics", "notify_deliveries_total 6.0").await?;
    reports(&mut second, "/metrics", &["notify_effects_total 3.0"]).await?;
    has_letters(&cluster, "group", "").await?;
    second.terminate()?;
    second.finished(WAIT_LIMIT).await?.exits(0)?;

    let read = broker.offset(-1).await?;
    publish(&broker, "/b", "T3/1").await?;
    broker.expire_all().await?;
    log_in(&cluster, &broker, "notify", PASSWORD)?;
    let _third = start(&notify)?;
    let letter = format!("events/0/{read}-{read}=Dead");
    wait_until("the gap", RECOVERY, async || {
        has_letters(&cluster, "group", &letter).await
    })
    .await
}
