//! What the feed keeps through checkpoints, backups, retention and damage.

use covenant_client::v1::DeadLetterState;
use covenant_journal::{Force, HeadRef, Journal, Options, Records};
use covenant_tests::prelude::*;

use super::feed::{ORDER, Reader, event, ids, publish, put_aside};

#[tokio::test]
async fn e4_events_and_consumers_outlive_checkpoints_kills_a_restore_and_a_move() -> Result<()> {
    let mut cluster = Plan::new()?.set("log.checkpoint_records", 7).start().await?;
    cluster.commits(&Transfer::new("plain", 1)).await?;
    assert_eq!(ids(&cluster).await?, "");
    let mut live = Reader::open(&cluster).await?;
    let mut all = Vec::new();
    for n in 1..=50 {
        publish(&cluster, &format!("T{n}"), &[event("a", 300 * n), event("b", n)]).await?;
        all.extend(live.up_to(2 * n as u64).await?);
    }
    ensure!(all.iter().map(|one| one.position).eq(1..=100));
    live.acknowledge(&cluster, 3).await?;
    put_aside(&cluster, "x", DeadLetterState::Dead).await?;
    for way in [
        "true",
        "covenant move --data-dir c1 --to f --yes; rm -r c1; covenant move --data-dir c1 --from f",
        "covenant backup --data-dir c1 --to g; rm -r c1; covenant restore --data-dir c1 --from g --reason test",
    ] {
        cluster.coordinator.kill()?;
        shell(format!("set -e; {way}; covenant log verify --data-dir c1"))
            .dir(cluster.directory())
            .exits(0)
            .await?;
        cluster.coordinator.restart().await?;
        ensure!(
            Reader::open(&cluster).await?.up_to(100).await? == all[3..],
            "{way}"
        );
        cluster.json(0, "event dead list").await?.has("letters.0.id=x")?;
    }
    Ok(())
}

#[tokio::test]
async fn e8_unread_events_stay_and_fill_the_feed_until_they_are_read_or_too_old() -> Result<()> {
    let plan = Plan::new()?.set("events.max_bytes", 105_000);
    let mut cluster = plan.set("log.checkpoint_records", 9).start().await?;
    let large = [event("s", 10_000)];
    drop(Reader::open(&cluster).await?);
    for n in 1..=11 {
        publish(&cluster, &format!("T{n}"), &large).await?;
        match n {
            5 => cluster.json(0, "status").await?.has("needs=[]")?,
            6 => cluster
                .json(1, "status")
                .await?
                .has("needs.0.code=CONSUMER_BEHIND")?,
            _ => {}
        }
    }
    let with_event = "transfer --from ledger-a/alice --to ledger-b/bob --amount 1 --event";
    for _ in 0..2 {
        cluster.exits(1, "status").await?.prints(&["FEED_FULL"])?;
        let refused = cluster.exits(6, with_event).await?;
        refused.says(&["FEED_FULL", "consumer c ", "event consumer delete", "reset"])?;
        // A repeat gets its outcome, and a transaction without events runs.
        publish(&cluster, "T11", &large).await?;
        cluster.commits(&Transfer::new("plain", 1)).await?;
        cluster.coordinator.kill_and_restart().await?;
        cluster.wait_joined().await?;
    }
    let file = cluster.directory().join("saga.yaml");
    let pay =
        "transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: 1}, events: [{type: Paid, subject: s}]";
    std::fs::write(
        &file,
        format!("steps: [{{name: pay, pivot: true, do: {{{pay}}}}}]"),
    )?;
    cluster.covenant("saga start --wait").arg(file).exits(0).await?;

    let mut reader = Reader::open(&cluster).await?;
    assert_eq!(reader.up_to(12).await?.len(), 12);
    reader.acknowledge(&cluster, 3).await?;
    for n in 13..=15 {
        publish(&cluster, &format!("T{n}"), &large).await?;
    }
    // Only what it has read makes room.
    let has_expired = async |position| {
        let feed = cluster.client().feed().get(WAIT_LIMIT).await?;
        ensure!(feed.expired == position, "{feed:?}");
        Ok(())
    };
    eventually(async || has_expired(3).await).await?;
    cluster
        .exits(0, &format!("event consumer delete c {ORDER}"))
        .await?;
    publish(&cluster, "T16", &large).await?;
    eventually(async || has_expired(5).await).await?;

    drop(Reader::open(&cluster).await?);
    cluster.coordinator.kill()?;
    let brief = cluster.coordinator.launch().clone();
    cluster
        .coordinator
        .respawn_as(&brief.variable("COVENANT_EVENTS__RETENTION_MS", 1_000))?;
    cluster
        .shows(1, "status", "needs.0.code=EVENTS_EXPIRED consumers.0.missed=11")
        .await?;
    Reader::open(&cluster)
        .await?
        .ends("EVENTS_EXPIRED: the events 6 to 16 ")
        .await
}

#[tokio::test]
async fn e6_a_damaged_commit_leaves_a_named_gap_and_moves_no_other_event() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    for id in ["A", "lost-1", "B", "lost-2"] {
        publish(&cluster, id, &[event("s", 1), event("s", 2)]).await?;
    }
    cluster.coordinator.stop_cleanly().await?;
    let (directory, old) = (cluster.coordinator.data_dir(), cluster.directory().join("old"));
    std::fs::rename(&directory, &old)?;
    let mut records = Records::new();
    for replayed in Journal::open(&old, Options::new("coordinator"))?.replay {
        let record = replayed?.record.ok().context("damaged")?;
        let head = HeadRef {
            kind: record.head.kind,
            xid: record.head.xid.as_ref(),
            transaction_id: record.head.transaction_id.as_deref(),
        };
        let is_lost = head.transaction_id.is_some_and(|id| id.starts_with("lost"));
        records.push(head, Force::Now, if is_lost { &[0xff] } else { &record.payload });
    }
    let journal = Journal::open(&directory, Options::new("coordinator"))?.journal;
    journal.append(&records);
    drop(journal);

    for (last, id, gap, to) in [(2, "A/2", "3 to 4", 4), (6, "B/2", "7 to 7", 7)] {
        cluster.coordinator.restart().await?;
        let mut reader = Reader::open(&cluster).await?;
        assert_eq!(reader.up_to(last).await?[1].id, id);
        reader.ends(&format!("EVENTS_DAMAGED: the events {gap} ")).await?;
        cluster
            .exits(0, &format!("event consumer reset c --to {to} {ORDER}"))
            .await?;
        cluster.coordinator.kill()?;
    }
    cluster.coordinator.restart().await?;
    publish(&cluster, "C", &[event("s", 1)]).await?;
    assert_eq!(Reader::open(&cluster).await?.up_to(8).await?[0].id, "C/1");
    Ok(())
}
