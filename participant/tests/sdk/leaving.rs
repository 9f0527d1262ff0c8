//! Tests shutdown: running calls complete and their messages are sent, within the deadline.

use std::time::Duration;

use covenant_participant::Error;
use futures_util::FutureExt;

use crate::script::*;
use crate::shelf::Shelf;

#[tokio::test]
async fn a_call_under_way_completes_and_its_vote_leaves_before_the_session_ends() {
    let (shelf, handle, mut session, _) = joined(Shelf::slow()).await;
    session.asks("prepare 1 +5, prepare 2 ?", "READ_ONLY 2").await;
    let mut shutdown = Box::pin(handle.shutdown(TIMEOUT));
    assert!(shutdown.as_mut().now_or_never().is_none());
    shelf.let_force(1);
    session.hears("YES 1, end").await;
    soon(shutdown).await.unwrap();
    soon(handle.ended()).await;
    assert!(matches!(handle.in_doubt().await, Err(Error::Stopped)));
}

#[tokio::test]
async fn leaving_ends_at_its_deadline_and_says_what_was_under_way() {
    let (_, handle, mut session, _) = joined(Shelf::slow()).await;
    session.asks("prepare 1 +5, prepare 2 ?", "READ_ONLY 2").await;
    let error = handle.shutdown(Duration::from_millis(50)).await.unwrap_err();
    let words = "1 resource calls in progress and 0 messages unsent, because the timeout of 50 ms";
    assert!(error.to_string().contains(words), "{error}");
}

#[tokio::test]
async fn the_last_handle_dropped_is_a_leave() {
    let (_, handle, mut session, _) = joined(Shelf::default()).await;
    drop(handle);
    session.hears("end").await;
}
