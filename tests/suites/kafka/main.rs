//! The relay and the notification service with a real Kafka broker. There is one broker, so no leader is ever elected anew.

mod broker;
mod managed;

use std::cell::Cell;
use std::collections::HashSet;

use covenant_tests::faults::Cut;
use covenant_tests::prelude::*;
use covenant_tests::relay::{Webhook, event, has_letters, publish, reports};

use crate::broker::{Broker, MAX_MESSAGE_BYTES, PARTITIONS, RECOVERY};

/// Subjects, and the hashes that Kafka's Java client computes for them.
const SUBJECTS: [(&str, i32); 3] = [
    ("21", -973_932_308),
    ("foobar", -790_332_482),
    ("abc", 479_470_107),
];

fn relay(cluster: &Cluster, broker: &Broker, flags: &str) -> Result<Process> {
    std::fs::write(
        cluster.directory().join("client"),
        "batch.size=8000\nreconnect.backoff.max.ms=500",
    )?;
    let line = format!(
        "relay --consumer relay --to kafka://{}/events --kafka-properties client --retry-budget 1ms {flags}",
        broker.address
    );
    cluster.covenant(&line).dir(cluster.directory()).spawn()
}

/// Waits until the relay has acknowledged all present events and `more`.
async fn catches_up(cluster: &Cluster, more: u64) -> Result<()> {
    let feed = cluster.client().feed();
    let goal = feed.get(WAIT_LIMIT).await?.newest + more;
    wait_until("the relay", RECOVERY, async || {
        let consumers = feed.get(WAIT_LIMIT).await?.consumers;
        ensure!(
            consumers.iter().any(|one| one.position >= Some(goal)),
            "{consumers:?}"
        );
        Ok(())
    })
    .await
}

/// The ids of one subject in the order in which each first appears.
fn first_arrivals<'a>(messages: &'a [Value], subject: &str) -> Vec<&'a str> {
    let mut seen = HashSet::new();
    let ids = messages
        .iter()
        .filter(|one| one["key"] == subject)
        .flat_map(|one| one.text("ce_id"));
    ids.filter(|id| seen.insert(*id)).collect()
}

async fn inject_faults(cluster: &Cluster, broker: &mut Broker) -> Result<Process> {
    let mut first = relay(cluster, broker, "")?;
    // The broker's answer is lost, and then the request.
    for cut in [Cut::HoldDown, Cut::HoldUp] {
        catches_up(cluster, 300).await?;
        let before = broker.proxy.met();
        broker.proxy.cut(cut);
        eventually(async || {
            (broker.proxy.met() > before)
                .then_some(())
                .context("nothing is held")
        })
        .await?;
        broker.proxy.heal(Cut::Lose);
    }
    catches_up(cluster, 300).await?;
    broker.process.terminate()?;
    // The client gives up, so the relay's own retries are tested too.
    wait_until("a time-out", RECOVERY, async || {
        contains(&first.stderr().concat(), &["not delivered"])
    })
    .await?;
    broker.restart().await?;
    catches_up(cluster, 300).await?;
    broker.process.kill()?;
    first.kill()?;
    let second = relay(cluster, broker, "")?;
    broker.restart().await?;
    catches_up(cluster, 300).await?;
    Ok(second)
}

#[tokio::test]
async fn cuts_a_stop_and_a_kill_under_load_lose_nothing_and_keep_each_subject_in_order() -> Result<()> {
    let (cluster, mut broker) = (Cluster::start().await?, Broker::start().await?);
    let (is_over, mut sent) = (Cell::new(false), 0);
    let load = async {
        let events = SUBJECTS.map(|(subject, _)| event(subject, 3));
        let mut pace = tokio::time::interval(Duration::from_millis(10));
        while !is_over.get() {
            pace.tick().await;
            publish(&cluster, &format!("T{sent}"), &events).await?;
            sent += 1;
        }
        Ok(())
    };
    let faults = async {
        inject_faults(&cluster, &mut broker)
            .await
            .inspect(|_| is_over.set(true))
    };
    let ((), _relay) = tokio::try_join!(load, faults)?;
    catches_up(&cluster, 0).await?;
    let messages = broker.messages().await?;
    println!("{} events, {} messages", sent * SUBJECTS.len(), messages.len());
    for ((subject, hash), number) in SUBJECTS.into_iter().zip(1..) {
        let expected: Vec<_> = (0..sent).map(|n| format!("T{n}/{number}")).collect();
        ensure!(first_arrivals(&messages, subject) == expected, subject);
        let partition = (hash & i32::MAX) % PARTITIONS;
        let fields = format!(
            "partition={partition} payload=xxx ce_subject={subject:?} ce_specversion=\"1.0\" ce_source=/covenant"
        );
        messages
            .iter()
            .filter(|one| one["key"] == subject)
            .try_for_each(|one| one.has(&fields))?;
    }

    // Nothing of its subject overtakes an event that the broker refuses, although all were sent at once.
    let events = [("a", 1), ("a", MAX_MESSAGE_BYTES), ("a", 1), ("b", 1)];
    publish(
        &cluster,
        "U",
        &events.map(|(subject, bytes)| event(subject, bytes)),
    )
    .await?;
    has_letters(&cluster, "relay", "U/2=Dead U/3=Waiting").await?;
    let messages = broker.messages().await?;
    ensure!(["a", "b"].map(|subject| first_arrivals(&messages, subject)) == [["U/1"], ["U/4"]]);
    Ok(())
}

#[tokio::test]
async fn notify_acts_once_on_repeats_and_keeps_foreign_messages_as_dead_letters() -> Result<()> {
    let (cluster, broker) = (Cluster::start().await?, Broker::start().await?);
    let (hook, address) = (Webhook::start("http", "").await?, &broker.address);
    let foreign = |flags| {
        shell(format!(
            "printf %0500d 0 | kcat -P -b {address} -t events -p 0 {flags}"
        ))
        .exits(0)
    };
    for headers in [
        "",
        "-H $(printf '\\377')=1",
        "-H ce_specversion=1.0 -H ce_type=Other",
    ] {
        foreign(headers).await?;
    }
    cluster
        .exits(0, &format!("{TRANSFER} --amount 7 --event"))
        .await?;
    relay(&cluster, &broker, "--crash-at e.event.published")?
        .died_at("e.event.published", RECOVERY)
        .await?;
    let _relay = relay(&cluster, &broker, "")?;
    catches_up(&cluster, 0).await?;

    std::fs::write(
        cluster.directory().join("people"),
        "account,name,email,push_token\nledger-a/alice,Alice,,token",
    )?;
    let line = format!(
        "notify --from kafka://{address}/events --recipients people --metrics-listen 127.0.0.1:0 --push {}",
        hook.url
    );
    let notify = || cluster.covenant(&line).dir(cluster.directory());
    notify()
        .words("--crash-at e.inbox.written")
        .spawn()?
        .died_at("e.inbox.written", RECOVERY)
        .await?;
    let mut second = notify().spawn()?;
    wait_until("the rebalance", RECOVERY, async || {
        reports(&mut second, "/metrics", &["relay_deliveries_total 2.0"]).await
    })
    .await?;
    has_letters(&cluster, "notify", "events/0/0=Dead events/0/1=Dead").await?;
    hook.requests(1, "").await?;
    second.terminate()?;
    second.finished(WAIT_LIMIT).await?.exits(0)?;
    ensure!(hook.requests(1, "").await?.len() == 1);

    // The offsets were committed, so nothing is read again. What cannot be unpacked is not skipped, at any start.
    foreign("-z zstd").await?;
    for _ in 0..2 {
        notify()
            .words("--crash-at e.event.read")
            .exits(6)
            .await?
            .says(&["kafka-full"])?;
    }
    Ok(())
}
