//! Tests corrupt records: the ledger starts if their effect is known, and refuses to otherwise (section 2).

use covenant_journal::{Batch, Image, Key, Space};

use super::support::*;

/// Encodes a number as protobuf does, to find it in a stored payload.
fn varint(value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(value, &mut bytes);
    bytes
}

/// Closes the ledger, flips a bit where these bytes are first stored, and opens it again.
async fn corrupt(ledger: &Ledger, image: &MemoryImage, space: Space, at: &[u8]) -> Result<Ledger, Error> {
    ledger.close().unwrap();
    let first = Key::new(&[]).unwrap();
    for item in image.scan(space, &first) {
        let (key, mut value) = item.unwrap();
        if let Some(found) = value.windows(at.len()).position(|window| window == at) {
            value[found] ^= 0x20;
            let mut batch = Batch::new();
            batch.put(space, key, &value);
            image.apply(&batch).unwrap();
            image.flush().unwrap();
            image.sync().unwrap();
            return open_with(image, Options::default()).await;
        }
    }
    panic!("no stored value holds {at:?}");
}

const PREPARED_AT: u64 = 0x0011_2233_4455;
const COMMITTED_AT: u64 = 0x0055_4433_2211;

/// T1 committed, T2 prepared at `PREPARED_AT`.
async fn two_branches() -> (Ledger, MemoryImage) {
    let (ledger, image, set_clock) = ledger_with_clock().await;
    prepare(&ledger, 1, "alice-100 bob+100").await;
    set_clock(COMMITTED_AT);
    ledger.commit(xid(1)).await.unwrap();
    set_clock(PREPARED_AT);
    prepare(&ledger, 2, "alice-50 carol+50").await;
    (ledger, image)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_committed_keeps_its_effect_and_loses_only_its_time() {
    let (ledger, image) = two_branches().await;
    let opened = corrupt(&ledger, &image, Space::Log, &varint(COMMITTED_AT)).await;
    let ledger = opened.unwrap();
    assert_eq!(balance(&ledger, "bob"), (100, 0, 0));
    let (entries, _) = ledger.entries(&name("bob"), None, 10).unwrap();
    assert_eq!((entries[0].committed_at, entries[0].held_for_ms()), (0, None));
    refuses_t1_again(&ledger).await;
    let found = ledger.quarantined().unwrap();
    assert_eq!(
        (found.len(), found[0].xid, found[0].transaction_id.clone()),
        (1, Some(xid(1)), Some(id(1)))
    );
    // The quarantined record survives a checkpoint and a restart.
    checkpoint(&ledger).await;
    ledger.close().unwrap();
    assert_eq!(open(&image).await.quarantined().unwrap(), found);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_prepared_that_aborted_touched_nothing() {
    let (ledger, image) = two_branches().await;
    ledger.abort(xid(2)).await.unwrap();
    let opened = corrupt(&ledger, &image, Space::Log, &varint(PREPARED_AT)).await;
    let ledger = opened.unwrap();
    assert_eq!(balance(&ledger, "alice"), (400, 0, 0));
    assert_eq!(ledger.quarantined().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_start_takes_its_counter_with_it() {
    let (ledger, image) = ledger().await;
    let bits = ledger.incarnation().bits.to_le_bytes();
    let opened = corrupt(&ledger, &image, Space::Log, &bits).await;
    let ledger = opened.unwrap();
    assert_eq!(ledger.incarnation().counter, 2);
    ledger.close().unwrap();
    assert_eq!(open(&image).await.incarnation().counter, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_whose_effect_is_unknown_refuses_to_start() {
    for (what, words) in [
        ("prepared", "(transaction T2) is corrupt"),
        ("committed", "cannot be applied"),
        ("account", "its effect is unknown"),
        ("lineage", "its effect is unknown"),
        ("header", "its effect is unknown"),
        ("archive", "archive"),
    ] {
        let ((ledger, image), mut space) = (two_branches().await, Space::Log);
        let bytes = match what {
            "prepared" | "committed" => varint(PREPARED_AT),
            "lineage" => ledger.lineage().0.to_le_bytes()[8..].to_vec(),
            "header" => xid(2).to_bytes().to_vec(),
            _ => b"alice".to_vec(),
        };
        if what == "committed" {
            ledger.commit(xid(2)).await.unwrap();
        } else if what == "archive" {
            checkpoint(&ledger).await;
            space = Space::Archive;
        }
        let opened = corrupt(&ledger, &image, space, &bytes).await;
        says(opened.err().unwrap(), words);
    }
}
