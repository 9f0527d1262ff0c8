//! Tests that tombstones, the backlog, the log and the accounts stay bounded, and how locks behave.

use covenant_journal::Journal;
use covenant_journal::limits::MAX_BACKLOG_BYTES;

use super::support::*;
use crate::live::TOMBSTONES_PER_MARK;
use crate::{MAX_ACCOUNTS, OpenRefusal};

#[tokio::test(flavor = "multi_thread")]
async fn a_low_water_mark_drops_tombstones_and_never_a_hold_or_a_heuristic() {
    let (ledger, image) = ledger().await;
    let last = TOMBSTONES_PER_MARK as u64 + 3;
    for seq in 1..=last {
        prepare(&ledger, seq, "alice-1 bob+1").await;
    }
    ledger.resolve(xid(2), Decision::Abort, by()).await.unwrap();
    let floor = Floor {
        counter: 1,
        seq: last,
    };
    ledger.floor(COORDINATOR, floor);
    assert_eq!(ledger.start().await.unwrap().floors, [], "too few tombstones");
    for seq in (3..=last).rev() {
        ledger.commit(xid(seq)).await.unwrap();
    }
    ledger.floor(COORDINATOR, floor);
    ledger.floor(COORDINATOR, Floor { counter: 1, seq: 1 });
    let left = |recovered: covenant_participant::Recovered| -> Vec<u64> {
        recovered.branches.iter().map(|branch| branch.xid.seq).collect()
    };
    assert_eq!(left(ledger.start().await.unwrap()), [1, 2, last]);
    // Even the attempt itself has no second effect when its tombstone is gone (S9).
    refuses(&ledger, branch(3, "bob+1"), "DUPLICATE_TRANSACTION").await;
    let recovered = restart(ledger, &image).await.start().await.unwrap();
    assert_eq!(recovered.floors, [(COORDINATOR, floor)]);
    assert_eq!(left(recovered), [1, 2, last]);
}

#[tokio::test(flavor = "multi_thread")]
async fn past_the_journals_bound_new_work_is_refused_and_decisions_are_not() {
    let (ledger, image) = ledger().await;
    prepare(&ledger, 1, "alice-1 bob+1").await;
    image.hang();
    // Pad the operation with the unknown field 15, which protobuf skips.
    let mut payload = encode(&op("bob+1"));
    payload.extend_from_slice(&[0x7a, 0x80, 0xf0, 0x01]);
    payload.extend_from_slice(&[0; 30 * 1024]);
    let refused = (2..2_000).find_map(|seq| {
        let mut asked = branch(seq, "");
        asked.operation = payload.clone().into();
        match ledger.inner.change(|live| live.vote(&asked, 0)).unwrap() {
            (Vote::No(refusal), _) => Some((seq, refusal)),
            _ => None,
        }
    });
    let (seq, refusal) = refused.unwrap();
    assert_eq!(&*refusal.code, "RESOURCE_EXHAUSTED");
    says(&refusal.detail, &MAX_BACKLOG_BYTES.to_string());
    assert!(seq > 500, "refused after {seq} branches");
    let spec = "dave=1:THB".parse().unwrap();
    assert!(matches!(
        ledger.open_account(&spec).await,
        Err(Error::Backlogged { .. })
    ));
    let mut commit = pin!(ledger.commit(xid(1)));
    assert!(is_pending(commit.as_mut()));
    image.resume();
    commit.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_in_doubt_over_many_checkpoints_is_kept_and_the_log_stays_short() {
    const TRANSFERS: u64 = 2_000;
    let directory = tempfile::tempdir().unwrap();
    let options = Options {
        checkpoint_records: 400,
        ..Options::default()
    };
    let open = || Ledger::open(directory.path(), options.clone());
    let ledger = with_accounts(open().await.unwrap()).await;
    let second = open().await.err().unwrap();
    assert!(matches!(
        second,
        Error::Journal(covenant_journal::Error::Locked { .. })
    ));
    // This branch's coordinator is gone. The other branches come from another one.
    let mut doubt = branch(0, "carol-7 bob+7");
    doubt.xid.lineage = Lineage(0xDEAD);
    assert_eq!(ledger.prepare(doubt.clone()).await.unwrap(), Vote::Yes);
    for seq in (1..TRANSFERS).step_by(50) {
        let mut calls = tokio::task::JoinSet::new();
        for (seq, ledger) in (seq..).zip(vec![ledger.clone(); 50]) {
            calls.spawn(async move { run(&ledger, seq, "bob+1").await });
        }
        calls.join_all().await;
        ledger.floor(COORDINATOR, Floor { counter: 1, seq });
        // Checkpoints must come without readers, and with readers, who apply the durable records first.
        if seq == TRANSFERS / 2 + 1 {
            checkpointed(&ledger).await;
            assert!(ledger.journal().checkpoints().borrow().archive_end > 100);
        } else if seq > TRANSFERS / 2 {
            ledger.account(&name("bob")).unwrap();
        }
    }
    let before = ledger.inner.live().state.clone();
    ledger.close().unwrap();
    drop(ledger);
    let files = std::fs::read_dir(&directory).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(
        (TRANSFERS * 50..(4 << 20) + 512 * TRANSFERS).contains(&bytes),
        "{bytes}"
    );
    {
        let opened = Journal::open(directory.path(), options.journal.clone()).unwrap();
        assert!(opened.replay.count() < 1_000, "the log was not shortened");
        opened.journal.close().unwrap();
    }
    let ledger = open().await.unwrap();
    let mut after = ledger.inner.live().state.clone();
    after.incarnations.pop();
    assert_eq!(after, before);
    refuses_t1_again(&ledger).await;
    assert_eq!(balance(&ledger, "carol"), (100, 7, 0));
    ledger.commit(doubt.xid).await.unwrap();
    assert_eq!(balance(&ledger, "carol"), (93, 0, 0));
}

#[test]
fn the_last_account_opens_and_the_next_is_refused_by_the_bound() {
    let mut books = Books::default();
    books.open(&"a0=0:THB".parse().unwrap()).unwrap();
    let held = Account::empty("THB".parse().unwrap());
    // The two system accounts of the currency count.
    for number in 1..MAX_ACCOUNTS - 3 {
        books.put(name(&format!("a{number}")), held.clone());
    }
    books.open(&"last=0:THB".parse().unwrap()).unwrap();
    assert_eq!(books.len(), MAX_ACCOUNTS);
    for spec in ["more=0:THB", "more=0:USD"] {
        let refused = books.open(&spec.parse().unwrap()).unwrap_err();
        assert_eq!(refused, OpenRefusal::TooMany(MAX_ACCOUNTS));
    }
}

/// The longest time for which the test holds the durable state's lock.
const HOLD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// A large checkpoint holds that lock for long, and waiting on an async thread would stall every call of the process.
#[tokio::test]
async fn opening_an_account_does_not_wait_on_an_async_thread_for_the_durable_state() {
    let (ledger, _) = ledger().await;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (held, holding) = tokio::sync::oneshot::channel();
    let holder = std::thread::spawn({
        let ledger = ledger.clone();
        move || {
            let durable = ledger.inner.durable().unwrap();
            held.send(()).unwrap();
            let in_time = released.recv_timeout(HOLD_TIMEOUT).is_ok();
            drop(durable);
            in_time
        }
    });
    holding.await.unwrap();
    let spec = "dave=1:THB".parse().unwrap();
    let lsn = ledger.journal().next_lsn();
    let others = async {
        ledger.journal().wait_durable(lsn).await;
        // Let `open_account` be polled now that its record is durable.
        for _ in 0..16 {
            tokio::task::yield_now().await;
        }
        release.send(()).unwrap();
    };
    let (opened, ()) = tokio::join!(ledger.open_account(&spec), others);
    assert!(opened.unwrap().1);
    assert!(holder.join().unwrap(), "the async thread was held up");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poisoned_lock_stops_the_ledger() {
    let (ledger, _) = ledger().await;
    let poisoned = ledger.clone();
    let panicked = std::thread::spawn(move || {
        let _durable = poisoned.inner.durable().unwrap();
        panic!("planted");
    });
    assert!(panicked.join().is_err());
    // Sooner or later a change tries to update the durable state, and meets the poisoned lock.
    let changes = tokio::spawn(async move {
        for seq in 1..2_000 {
            prepare(&ledger, seq, "bob+1").await;
        }
    });
    assert!(changes.await.is_err_and(|error| error.is_panic()), "it went on");
}
