//! The audit chain: links are durable with their records, survive checkpoints, and each hash covers all earlier links.

use crate::common::*;
use covenant_journal::{ChainHash, Force, Journal, Link, Records, chain_hash};

/// Appends a record with an item of the chain, between others without.
fn keep(journal: &Journal, number: u64, item: &[u8], force: Force) -> u64 {
    let mut records = Records::new();
    push(&mut records, number, 10, Force::Lazy);
    push(&mut records, number, 10, force);
    records.keep(item.to_vec());
    push(&mut records, number, 10, Force::Lazy);
    journal.append(&records)
}

/// Reads all items of the chain, and checks each link's number and hash.
fn links(journal: &Journal) -> Vec<Vec<u8>> {
    let (mut hash, mut items) = (ChainHash::default(), Vec::new());
    loop {
        // Small pages, so that there are many.
        let page = journal.chain().read(items.len() as u64, 2).unwrap();
        if page.is_empty() {
            break;
        }
        for link in page {
            hash = chain_hash(&hash, &link.item);
            assert_eq!((link.number, link.hash), (items.len() as u64, hash));
            items.push(link.item);
        }
    }
    assert_eq!(journal.chain().len(), items.len() as u64);
    items
}

fn links_last_over_checkpoints_and_starts(store: &Store) {
    let mut expected = Vec::new();
    for start in 0..3_u8 {
        let opened = store.open();
        for number in 0..3_u8 {
            // Some are longer than one stored value.
            let item = vec![start * 3 + number; 1 + usize::from(number) * 2_500];
            let last = keep(&opened.journal, 1, &item, Force::Now);
            block_on(opened.journal.wait_durable(last));
            expected.push(item);
        }
        assert_eq!(links(&opened.journal), expected);
        let lsn = opened.journal.durable_lsn();
        checkpoint(&opened.journal, up_to(lsn, numbered([1]), vec![]));
        assert_eq!(links(&opened.journal), expected);
        opened.journal.close().unwrap();
    }
    assert_eq!(links(&store.open().journal), expected);
}

on_both!(links_last_over_checkpoints_and_starts);

/// A crash keeps a link exactly if it keeps the link's record, and the next link continues from the last one kept.
#[test]
fn a_link_is_lost_with_its_record_and_only_with_it() {
    let store = Store::default();
    let opened = store.open();
    for number in 0..4 {
        let last = keep(&opened.journal, number, &[number as u8], Force::Now);
        block_on(opened.journal.wait_durable(last));
    }
    drop(opened);
    for kept in 0..=store.memory.unforced_batches() {
        let crashed = Store::of(&store.memory.crash(kept));
        let opened = crashed.open();
        assert_eq!(opened.journal.durable_lsn(), 3 * opened.journal.chain().len());
        let last = keep(&opened.journal, 9, b"next", Force::Now);
        block_on(opened.journal.wait_durable(last));
        assert_eq!(links(&opened.journal).last().unwrap(), b"next");
    }
}

#[test]
fn a_link_without_its_record_is_not_shown() {
    let store = Store::default();
    let opened = store.open();
    store.memory.hang();
    keep(&opened.journal, 1, b"not yet", Force::Now);
    assert_eq!(opened.journal.chain().read(0, 10).unwrap(), Vec::<Link>::new());
    store.memory.resume();
}
