//! Tests corrupt archived outcomes and a log that lost its tail. The server starts, answers UNKNOWN for what may be
//! lost, and serves the rest.

use std::path::Path;

use covenant_codec::outcome::encode_outcome;
use covenant_journal::{Checkpoint, Force, HeadRef, Journal, Options, Records};
use covenant_rules::TransactionId;

use crate::played::*;

/// Copies without `cp`: until a child process has started, it holds the directory locks of the other tests.
fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in from.read_dir().unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_directory(&path, &target);
        } else {
            std::fs::copy(path, target).unwrap();
        }
    }
}

/// Appends items to the archive, with a checkpoint that changes nothing else.
async fn archive(dir: &Path, archive: Vec<Vec<u8>>) {
    let opened = Journal::open(dir, Options::new("coordinator")).unwrap();
    let mut records = Records::new();
    for replayed in opened.replay {
        let record = replayed.unwrap().record.unwrap();
        let head = HeadRef {
            kind: record.head.kind,
            xid: record.head.xid.as_ref(),
            transaction_id: record.head.transaction_id.as_deref(),
        };
        records.push(head, Force::Lazy, &record.payload);
    }
    let mut checkpoints = opened.journal.checkpoints();
    let checkpoint = Checkpoint {
        lsn: opened.journal.durable_lsn(),
        records,
        archive,
        ..Checkpoint::default()
    };
    opened
        .journal
        .start_checkpoint(checkpoint, Default::default())
        .unwrap();
    checkpoints
        .wait_for(|status| status.running.is_none())
        .await
        .unwrap();
    opened.journal.close().unwrap();
}

/// An encoded outcome with a readable xid and id, and a branch that does not decode.
fn corrupt(id: &str) -> Vec<u8> {
    const BRANCHES: u8 = 8 << 3 | 2;
    let mut bytes = encode_outcome(&covenant_rules::Outcome {
        xid: Xid::from_bytes(&[9; 40]),
        transaction_id: TransactionId::new(id).unwrap(),
        fingerprint: None,
        created: u64::MAX / 4,
        decided: u64::MAX / 4,
        aborted: None,
        branches: Vec::new(),
        heuristic: None,
        trace: covenant_rules::Trace::default(),
    });
    bytes.extend([BRANCHES, 2, 0xff, 0xff]);
    bytes
}

#[tokio::test]
async fn an_archived_outcome_that_does_not_decode_is_unknown_and_the_server_goes_on() {
    let (coordinator, mut a) = start().await;
    coordinator.commit("T1", &mut a).await;
    let dir = coordinator.stop().await;
    archive(dir.path(), vec![corrupt("T2")]).await;

    let coordinator = Coordinator::start(dir).await;
    for _ in 0..2 {
        assert_eq!(coordinator.get("T2").await.outcome(), Outcome::Unknown);
    }
    assert_eq!(coordinator.get("T1").await.outcome(), Outcome::Committed);
    assert_eq!(coordinator.get("T3").await.outcome(), Outcome::NotFound);
    let listed = coordinator.list(StateFilter::Unspecified, 0, "").await;
    let listed = Vec::from_iter(listed.iter().map(|one| (&*one.transaction_id, one.outcome())));
    assert_eq!(listed, [("T1", Outcome::Committed), ("T2", Outcome::Unknown)]);
    let mut a = coordinator.join("a", 2).await;
    coordinator.commit("T4", &mut a).await;
    let dir = coordinator.stop().await;

    // An item without a readable id makes every unknown id UNKNOWN if it may be older than the start. With R5, that is
    // every `created` up to a minute after the start.
    archive(dir.path(), vec![vec![0xff; 9]]).await;
    let coordinator = Coordinator::start(dir).await;
    assert_eq!(coordinator.get("T3").await.outcome(), Outcome::Unknown);
    assert_eq!(coordinator.get("T4").await.outcome(), Outcome::Committed);
    coordinator.stop().await;
}

#[tokio::test]
async fn a_log_that_ends_below_what_was_forced_is_suspect_until_an_operator_clears_it() {
    let (coordinator, mut a) = start().await;
    coordinator.commit("T1", &mut a).await;
    let (whole, mut cut) = (coordinator.stop().await, tempfile::tempdir().unwrap());
    copy_directory(whole.path(), cut.path());
    let coordinator = Coordinator::start(whole).await;
    let mut a = coordinator.join("a", 2).await;
    coordinator.commit("T2", &mut a).await;
    let lost = coordinator.ready.incarnation;
    let whole = coordinator.stop().await;
    // Combine the log of the first stop with the `end` file of the second.
    std::fs::copy(whole.path().join("end"), cut.path().join("end")).unwrap();
    let mut last = lost;
    for _ in 0..2 {
        let coordinator = Coordinator::start(cut).await;
        assert!(
            coordinator.ready.incarnation > last,
            "S12: also above the lost start"
        );
        last = coordinator.ready.incarnation;
        assert_eq!(coordinator.get("T1").await.outcome(), Outcome::Committed);
        let gone = coordinator.get("T2").await;
        assert_eq!(gone.outcome(), Outcome::Unknown, "not NOT_FOUND");
        assert!(gone.detail.contains("SUSPECT"), "{}", gone.detail);
        let again = coordinator.send(request("T3", &["a"])).await.unwrap();
        assert_eq!(again.outcome(), Outcome::Unknown, "nothing is run");
        cut = coordinator.stop().await;
    }
}
