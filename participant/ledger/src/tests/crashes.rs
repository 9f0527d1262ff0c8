//! Cuts the power before every force. The next start must find the state of some record, and all that was answered.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use covenant_journal::{Batch, Image, ImageError, Key, Scan, Space};

use super::support::*;

/// A disk that keeps a copy of what each possible power cut would leave.
#[derive(Default)]
struct Recorder {
    image: MemoryImage,
    /// The last record whose call was answered.
    answered: AtomicU64,
    cuts: Mutex<Vec<(MemoryImage, u64)>>,
}

impl Image for Recorder {
    fn apply(&self, batch: &Batch<'_>) -> Result<(), ImageError> {
        self.image.apply(batch)
    }

    fn flush(&self) -> Result<(), ImageError> {
        self.image.flush()
    }

    fn sync(&self) -> Result<(), ImageError> {
        let answered = self.answered.load(Ordering::SeqCst);
        let cuts = (0..=self.image.unforced_batches()).map(|keep| (self.image.crash(keep), answered));
        self.cuts.lock().unwrap().extend(cuts);
        self.image.sync()
    }

    fn note_end(&self, lsn: u64) -> Result<(), ImageError> {
        self.image.note_end(lsn)
    }

    fn force_end(&self) -> Result<(), ImageError> {
        self.image.force_end()
    }

    fn noted_end(&self) -> Option<u64> {
        self.image.noted_end()
    }

    fn get(&self, space: Space, key: &Key) -> Result<Option<Vec<u8>>, ImageError> {
        self.image.get(space, key)
    }

    fn scan(&self, space: Space, from: &Key) -> Scan {
        self.image.scan(space, from)
    }

    fn scan_back(&self, space: Space, to: &Key) -> Scan {
        self.image.scan_back(space, to)
    }

    fn verify(&self) -> Result<(), ImageError> {
        self.image.verify()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_at_any_batch_leaves_the_state_of_a_prefix_and_loses_nothing_answered() {
    let disk = Arc::new(Recorder::default());
    let ledger = Ledger::open_image(disk.clone(), Options::default())
        .await
        .unwrap();
    let state = |ledger: &Ledger| ledger.inner.change(|live| (live.appended(), live.state.clone()));
    let mut states = BTreeMap::from([state(&ledger)]);
    let steps = "open alice=500:THB, open bob=0:THB, open carol=100:THB, open empty=0:USD, prepare 1, prepare 2, \
                 prepare 3, prepare 4, prepare 5, prepare 6, commit 1, abort 2, force-commit 3, force-abort 4, \
                 forget 3, close empty, prepare 7, checkpoint start, commit 5, prepare 8, abort 7, checkpoint wait, \
                 commit 8, checkpoint start, checkpoint wait, forget 4";
    for (verb, what) in steps.split(", ").map(|step| step.split_once(' ').unwrap()) {
        let seq = what.parse().unwrap_or(0);
        match verb {
            "open" => drop(ledger.open_account(&what.parse().unwrap()).await.unwrap()),
            "close" => drop(ledger.close_account(&name(what)).await.unwrap()),
            "prepare" => prepare(&ledger, seq, &format!("alice-{seq} bob+3 alice>200")).await,
            "commit" => ledger.commit(xid(seq)).await.unwrap(),
            "abort" => ledger.abort(xid(seq)).await.unwrap(),
            "force-commit" => ledger.resolve(xid(seq), Decision::Commit, by()).await.unwrap(),
            "force-abort" => ledger.resolve(xid(seq), Decision::Abort, by()).await.unwrap(),
            "forget" => ledger.forget(xid(seq)).await.unwrap(),
            _ if what == "start" => assert!(ledger.checkpoint().unwrap()),
            _ => checkpointed(&ledger).await,
        }
        let (lsn, state) = state(&ledger);
        states.insert(lsn, state);
        if !["abort", "checkpoint"].contains(&verb) {
            disk.answered.store(lsn, Ordering::SeqCst);
        }
    }
    ledger.close().unwrap();
    let cuts = std::mem::take(&mut *disk.cuts.lock().unwrap());
    assert!(cuts.len() > 50, "only {} cuts", cuts.len());
    for (image, answered) in cuts {
        let (start, mut found) = state(&open(&image).await);
        found.incarnations.pop();
        assert!(start > answered, "record {answered} is lost");
        assert!(found.books.totals().values().all(|total| *total == 0));
        // The first two records are the log's identity.
        if start > 2 {
            assert_eq!(found, states[&(start - 1)]);
        }
    }
}
