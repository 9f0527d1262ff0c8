//! Tests the `Logged` fast path: the resource answers at once, and the driver waits for the log.

use std::pin::Pin;
use std::sync::Mutex;

use covenant_participant::rules::{Vote, Xid};
use covenant_participant::{Branch, Logged, Position};
use tokio::sync::watch;

use crate::script::*;
use crate::shelf::Shelf;

/// A fake log that answers the shelf's `+N` and `?` operations.
#[derive(Default)]
pub(crate) struct Log {
    appended: Mutex<Position>,
    /// The length of the log at each `hand_over`.
    handed_over: Mutex<Vec<Position>>,
    /// The positions that the driver waited for.
    waited: Mutex<Vec<Position>>,
    durable: watch::Sender<Position>,
}

impl Log {
    fn append(&self) -> Position {
        let mut appended = self.appended.lock().unwrap();
        *appended += 1;
        *appended
    }
}

impl Logged for Log {
    fn prepare(&self, branch: &Branch) -> Option<(Vote, Position)> {
        match &*branch.operation {
            b"?" => Some((Vote::ReadOnly, 0)),
            operation if operation.starts_with(b"+") => Some((Vote::Yes, self.append())),
            _ => None,
        }
    }

    fn commit(&self, _: Xid) -> Option<Position> {
        Some(self.append())
    }

    fn hand_over(&self) {
        self.handed_over
            .lock()
            .unwrap()
            .push(*self.appended.lock().unwrap());
    }

    fn durable(&self, position: Position) -> Pin<Box<dyn Future<Output = Position> + Send>> {
        self.waited.lock().unwrap().push(position);
        let mut durable = self.durable.subscribe();
        Box::pin(async move { *durable.wait_for(|durable| *durable >= position).await.unwrap() })
    }
}

#[tokio::test]
async fn answers_leave_when_the_log_is_durable_and_one_wait_serves_many() {
    let mut shelf = Shelf::default();
    shelf.log = Some(Log::default());
    let (shelf, _handle, mut session, _) = joined(shelf).await;
    let log = shelf.log.as_ref().unwrap();
    // READ_ONLY needs no record and arrives first, which shows that the YES votes were held back.
    let frame = "prepare 1 +1, prepare 2 +1, prepare 3 +1, prepare 4 ?";
    session.asks(frame, "READ_ONLY 4").await;
    assert_eq!(*log.handed_over.lock().unwrap(), [3], "one frame is one batch");
    log.durable.send_replace(2);
    session.hears("YES 1, YES 2").await;
    session.asks("commit 1, prepare 5 ?", "READ_ONLY 5").await;
    log.durable.send_replace(4);
    session.hears("YES 3, ack 1").await;
    assert_eq!(*log.waited.lock().unwrap(), [1, 3]);
    // What the log does not answer is an ordinary call.
    session.asks("prepare 6 -1", "OUT_OF_STOCK 6").await;
    assert_eq!(shelf.calls(), ["prepare 6"]);
}
