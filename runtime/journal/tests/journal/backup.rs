//! A backup of a running journal restores to exactly the records up to its position, and a bad file restores nothing.

use std::fs;

use crate::common::*;
use covenant_journal::{Backup, BackupFile, Error, Force, Journal, Opened, Stopped};

fn bytes(backup: Backup) -> Vec<u8> {
    backup.collect::<Result<Vec<_>, _>>().unwrap().concat()
}

fn checked(bytes: &[u8], beside: &Store) -> Result<BackupFile, Error> {
    let path = beside.path.with_file_name("backup");
    fs::write(&path, bytes).unwrap();
    BackupFile::check(&path, drop)
}

fn restored(backup: Backup, into: &Store) -> Opened {
    let file = checked(&bytes(backup), into).unwrap();
    file.restore(&into.path, drop)
        .unwrap()
        .finish(b"restored")
        .unwrap();
    let opened = into.open();
    assert_eq!(
        (opened.journal.durable_lsn(), opened.lost_tail),
        (file.header.position, None)
    );
    opened
}

fn item(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(400)
}

/// Forces record `lsn` with a link. Every tenth brings a checkpoint, which archives ten items and keeps the last fifty.
fn advance(journal: &Journal, lsn: u64) {
    let mut record = one(lsn, 10, Force::Now);
    record.keep(lsn.to_le_bytes().to_vec());
    force(journal, &record);
    if lsn.is_multiple_of(10) {
        let mut work = up_to(lsn, numbered(1..=lsn), (lsn - 10..lsn).map(item).collect());
        work.archive_drop_before = lsn.saturating_sub(50);
        checkpoint(journal, work);
    }
}

/// Checks that a restored backup holds what [`advance`] wrote up to its last record, and returns that LSN.
fn check_whole(backup: Backup) -> u64 {
    let store = Store::on_disk();
    let opened = restored(backup, &store);
    let (last, checkpointed) = (opened.journal.durable_lsn(), opened.replay.checkpoint_lsn());
    assert_eq!(numbers(opened.replay), Vec::from_iter(1..=last));
    let items = opened.archive.scan(0).map(|found| found.unwrap().1);
    assert!(items.eq((checkpointed.saturating_sub(50)..checkpointed).map(item)));
    let links = opened.journal.chain().read(0, usize::MAX).unwrap();
    let expected = (1..=last)
        .map(|lsn| lsn.to_le_bytes().to_vec())
        .chain([b"restored".to_vec()]);
    assert!(links.into_iter().map(|link| link.item).eq(expected));
    last
}

#[test]
fn every_backup_beside_appends_and_checkpoints_is_of_one_position() {
    let store = Store::on_disk();
    let journal = store.open().journal;
    std::thread::scope(|scope| {
        let backups = scope.spawn(|| {
            for _ in 0..12 {
                let told = journal.durable_lsn() + 1;
                block_on(journal.wait_durable(told));
                assert!(check_whole(journal.backup().unwrap()) >= told);
            }
        });
        (1..)
            .take_while(|_| !backups.is_finished())
            .for_each(|lsn| advance(&journal, lsn));
    });
}

#[test]
fn a_slow_backup_keeps_what_checkpoints_drop_meanwhile_and_runs_alone() {
    let store = Store::on_disk();
    let journal = store.open().journal;
    (1..=65).for_each(|lsn| advance(&journal, lsn));
    let backup = journal.backup().unwrap();
    (66..=130).for_each(|lsn| advance(&journal, lsn));
    fails(journal.backup(), "BackupBusy");
    assert_eq!(check_whole(backup), 65);
    assert_eq!(check_whole(journal.backup().unwrap()), 130);
}

#[test]
fn a_file_that_is_cut_or_changed_at_any_byte_is_refused() {
    let store = Store::on_disk();
    let journal = store.open().journal;
    force_all(&journal, 1..=2);
    let whole = bytes(journal.backup().unwrap());
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for bad in [&whole[..at], &flipped, &[&whole[..], &whole[at..]].concat()] {
            fails(checked(bad, &store), "BadBackup");
        }
    }
}

#[test]
fn nothing_starts_on_an_unfinished_restore_or_a_retired_directory_and_nothing_is_overwritten() {
    let (source, target) = (Store::on_disk(), Store::on_disk());
    let journal = source.open().journal;
    force_all(&journal, 1..=3);
    let file = checked(&bytes(journal.backup().unwrap()), &source).unwrap();
    drop(file.restore(&target.path, drop).unwrap());
    fails(target.open_with(options()), "RestoreUnfinished");
    assert_eq!(
        numbers(restored(journal.backup().unwrap(), &target).replay),
        [1, 2, 3]
    );
    fails(file.restore(&target.path, drop), "NotEmpty");

    fails(Stopped::hold(&source.path), "Locked");
    Stopped::hold(&target.path).unwrap().retire(ROLE).unwrap();
    fails(target.open_with(options()), "Retired");
    fails(file.restore(&target.path, drop), "NotEmpty");
}
