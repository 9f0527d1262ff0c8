//! Tests the data directory: its owner, lock and format, snapshots, the page cache and `blobs/`.

use std::fs;

use crate::common::*;
use covenant_journal::{Force, Journal, Opened, Options, Stage, prepare};

/// A closed directory with records 1 and 2.
fn used() -> Store {
    let store = Store::on_disk();
    force_all(&store.open().journal, [1, 2]);
    store
}

/// Replaces a file by `content` (`None` deletes it), and checks that a start is refused and changes nothing.
#[track_caller]
fn is_refused_with(file: &str, content: Option<&[u8]>, why: &str) {
    let store = used();
    let path = store.path.join(file);
    let put = |content: Option<&[u8]>| match content {
        Some(bytes) => fs::write(&path, bytes).unwrap(),
        None => fs::remove_file(&path).unwrap(),
    };
    let good = fs::read(&path).ok();
    put(content);
    store.is_refused(why);
    assert_eq!(fs::read(&path).ok().as_deref(), content);
    put(good.as_deref());
    assert_eq!(numbers(store.open().replay), [1, 2]);
}

#[test]
fn parents_that_do_not_exist_are_made() {
    let store = Store::on_disk();
    let deep = store.path.join("a/b/c");
    let opened = Journal::open(&deep, options()).unwrap();
    assert!(opened.created);
    force_all(&opened.journal, [1]);
    drop(opened);
    assert_eq!(numbers(Journal::open(&deep, options()).unwrap().replay), [1]);
}

#[test]
fn a_second_open_is_refused_at_once_and_names_the_holder() {
    let store = Store::on_disk();
    let opened = store.open();
    force_all(&opened.journal, [1]);
    let (path, id) = (&store.path, std::process::id());
    store.is_refused(&format!("Locked {{ path: {path:?}, holder: \"{id}\""));
    force_all(&opened.journal, [2]);
    drop(opened);
    assert_eq!(numbers(store.open().replay), [1, 2]);
}

#[test]
fn a_file_in_place_of_the_directory_is_refused() {
    let store = Store::on_disk();
    fs::write(&store.path, b"mine").unwrap();
    store.is_refused("NotADirectory");
    fails(
        Journal::open(&store.path.join("below"), options()),
        "NotADirectory",
    );
    assert_eq!(fs::read(&store.path).unwrap(), b"mine");
}

#[test]
fn a_directory_of_somebody_else_is_refused_and_left_alone() {
    let store = Store::on_disk();
    fs::create_dir(&store.path).unwrap();
    fs::write(store.path.join("thesis.txt"), b"mine").unwrap();
    store.is_refused("thesis.txt");
    assert_eq!(fs::read_dir(&store.path).unwrap().count(), 1);
}

#[test]
fn a_newer_format_another_role_and_a_corrupt_format_are_refused() {
    fails(used().open_with(Options::new("other")), "OtherRole");
    let newer = br#"{"format": 99, "something": "new"}"#;
    let expected = format!("found: 99, supported: {}", covenant_journal::NEWEST_FORMAT);
    is_refused_with("format", Some(newer), &expected);
    is_refused_with("format", Some(b"{"), "FormatDamaged");
    is_refused_with("format", None, "NotCovenant");
}

/// If such a file were taken for a new log, a ledger would open its accounts again.
#[test]
fn a_log_file_that_is_missing_or_has_no_records_is_refused() {
    is_refused_with("db", None, "Corrupted");
    for ruin in [Vec::new(), vec![0; 600_000], b"text".repeat(50_000)] {
        is_refused_with("db", Some(&ruin), "Corrupted");
    }
    let store = used();
    let db = store.path.join("db");
    let mut bytes = fs::read(&db).unwrap();
    // One bit in the first message makes sled forget all of them.
    bytes[24] ^= 1;
    fs::write(&db, bytes).unwrap();
    store.is_refused("restore from a backup");
    fs::remove_file(&db).unwrap();
    fs::create_dir(&db).unwrap();
    store.is_refused("Corrupted");
}

#[test]
fn a_directory_has_the_present_format_from_its_first_record_on_and_a_newer_one_from_its_use() {
    let store = Store::on_disk();
    drop(store.open());
    let file = store.path.join("format");
    let created = fs::read_to_string(&file).unwrap();
    assert!(created.contains("\"format\":6"), "{created}");
    fs::write(&file, created.replace(":6", ":1")).unwrap();
    let opened = store.open();
    force_all(&opened.journal, [1]);
    assert_eq!(fs::read_to_string(&file).unwrap(), created);
    opened.journal.use_format(7);
    force_all(&opened.journal, [2]);
    assert_eq!(fs::read_to_string(&file).unwrap(), created.replace(":6", ":7"));
}

#[test]
fn an_interrupted_creation_begins_again() {
    let store = Store::on_disk();
    drop(store.open());
    let format = store.path.join("format");
    let ready = fs::read_to_string(&format).unwrap();
    fs::write(&format, ready.replace("\"making\":false", "\"making\":true")).unwrap();
    // Half-written files of sled's.
    fs::write(store.path.join("db"), b"rubbish").unwrap();
    fs::write(store.path.join("conf"), b"").unwrap();
    let opened = store.open();
    assert!(opened.created);
    force_all(&opened.journal, [1]);
    drop(opened);
    assert_eq!(fs::read_to_string(&format).unwrap(), ready);
    assert_eq!(numbers(store.open().replay), [1]);
}

#[test]
fn an_interrupted_format_write_is_no_foreign_file() {
    let store = Store::on_disk();
    fs::create_dir_all(store.path.join("lost+found")).unwrap();
    fs::write(store.path.join("lock"), b"").unwrap();
    fs::write(store.path.join("format.tmp"), b"{\"for").unwrap();
    assert!(store.open().created);
}

#[test]
fn snapshots_are_removed_before_the_open() {
    let store = Store::on_disk();
    force_all(&store.open().journal, 1..=3);
    // Truncated, and newer than anything: sled would fail or hang on it.
    let snapshot = store.path.join("snap.00000000FFFFFFFF");
    fs::write(&snapshot, b"cut").unwrap();
    let opened = store.open();
    assert!(opened.report.snapshots_removed >= 1);
    assert!(!snapshot.exists());
    assert_eq!(numbers(opened.replay), [1, 2, 3]);
}

#[test]
fn the_log_file_is_out_of_the_page_cache_before_it_is_read() {
    let store = Store::on_disk();
    let first = store.open();
    assert_eq!((first.report.pages_dropped, first.report.drop_attempts), (0, 0));
    force(&first.journal, &numbered(1..=10_000));
    drop(first);
    let length = fs::read(store.path.join("db")).unwrap().len() as u64;
    let (sender, stages) = std::sync::mpsc::channel();
    let options = probed(move |stage, _, _| sender.send(stage).unwrap());
    let opened = store.open_with(options).unwrap();
    assert!(stages.try_iter().eq([Stage::StartSynced]));
    assert_eq!(opened.report.pages_dropped, length.div_ceil(4096));
    assert!(opened.report.drop_attempts >= 1);
    assert_eq!(numbers(opened.replay).len(), 10_000);
}

#[test]
fn no_blob_is_written_and_one_that_is_there_is_refused() {
    let store = Store::on_disk();
    let opened = store.open();
    for _ in 0..200 {
        opened.journal.append(&one(5, 48_000, Force::Now));
    }
    let last = opened.journal.append(&one(5, 48_000, Force::Now));
    block_on(opened.journal.wait_durable(last));
    let archive = (0..200).map(|item| vec![item as u8; 48 * 1024]).collect();
    let mut records = covenant_journal::Records::new();
    (0..100).for_each(|_| push(&mut records, 6, 48_000, Force::Lazy));
    let mut work = up_to(last, records, archive);
    work.archive_drop_before = 100;
    checkpoint(&opened.journal, work);
    assert_eq!(fs::read_dir(store.path.join("blobs")).unwrap().count(), 0);
    drop(opened);
    let blob = store.path.join("blobs/12345");
    fs::write(&blob, b"a large page").unwrap();
    store.is_refused("BlobFound");
    fs::remove_file(&blob).unwrap();
    assert_eq!(
        store.open().archive.get(150).unwrap().unwrap(),
        vec![150; 48 * 1024]
    );
}

#[test]
fn the_lock_goes_with_the_last_reader() {
    let store = Store::on_disk();
    let opened = store.open();
    let reader = opened.archive.clone();
    drop(opened);
    store.is_refused("Locked");
    let scan = reader.scan(0);
    drop(reader);
    store.is_refused("Locked");
    drop(scan);
    let Opened { replay, .. } = store.open();
    store.is_refused("Locked");
    drop(replay);
    assert!(!store.open().journal.is_backlogged());
}

/// sled shortens its file on threads that outlive it. They hold its lock on that file meanwhile.
#[test]
fn a_start_does_not_read_a_log_that_sled_can_still_change() {
    let store = used();
    let sleds_lock = fs::File::open(store.path.join("db")).unwrap();
    sleds_lock.lock().unwrap();
    fails(prepare(&store.path, &options().role), "Locked");
    sleds_lock.unlock().unwrap();
    assert_eq!(numbers(store.open().replay), [1, 2]);
}

/// At the second start it would be too late: the directory would already hold data.
#[test]
fn a_file_system_in_memory_is_refused_at_the_first_start() {
    // POSIX shared memory of Linux is a tmpfs.
    let in_memory = tempfile::tempdir_in("/dev/shm").unwrap();
    for (below, why) in [("a/b/data", "tmpfs"), ("", "NotOnDisk")] {
        fails(Journal::open(&in_memory.path().join(below), options()), why);
        assert_eq!(fs::read_dir(&in_memory).unwrap().count(), 0);
    }
}

/// sled punches holes where it frees segments; a page in a hole must not count as still cached.
#[test]
fn a_log_file_with_holes_opens_again() {
    let store = used();
    let db = store.path.join("db");
    let file = fs::OpenOptions::new().write(true).open(&db).unwrap();
    let length = file.metadata().unwrap().len();
    file.set_len(length + 1024 * 1024).unwrap();
    drop(file);
    assert_eq!(numbers(store.open().replay), [1, 2]);
}

#[test]
fn a_directory_that_was_made_and_never_written_opens_again() {
    let store = Store::on_disk();
    drop(store.open());
    assert!(numbers(store.open().replay).is_empty());
}

/// This pattern frees the segment before the last one. Without its snapshot, sled would then find an empty log.
#[test]
fn starts_and_stops_with_frequent_checkpoints_lose_nothing() {
    let store = Store::on_disk();
    let mut written = 0_u64;
    for _ in 0..60 {
        let opened = store.open();
        let journal = opened.journal.clone();
        let found: Vec<u64> = numbers(opened.replay);
        assert_eq!(found, (1..=written).collect::<Vec<_>>());
        force_all(&journal, [written + 1]);
        written += 1;
        let mut records = covenant_journal::Records::new();
        for number in 1..=written {
            push(&mut records, number, 100, Force::Lazy);
        }
        let lsn = journal.durable_lsn();
        checkpoint(&journal, up_to(lsn, records, vec![]));
    }
}
