//! Opens a watch again after a restart or a takeover of the coordinator.

use std::time::Duration;

use covenant_client::Error;

use crate::exit::{Exit, Failure};
use crate::output::say;

/// How long a watch waits for a coordinator after the connection was lost.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(600);

/// Keeps a watch from spinning while a coordinator that is stopping ends each stream at once.
const PAUSE: Duration = Duration::from_millis(200);

/// Tells the user that the watch was cut, and waits until it may be opened again.
pub(crate) async fn after_cut() {
    say("the watch lost its connection and is reconnecting; changes in between are not shown");
    tokio::time::sleep(PAUSE).await;
}

/// The failure of a watch that had been open. What it watched may still run, so this is never "not sent".
pub(crate) fn failed(error: Error) -> Failure {
    let why = format!("the watch could not reconnect: {error}");
    Failure::new(Exit::Unknown, "UNANSWERED", why)
}
