//! Waiting for a condition, with a deadline that says what it waited for. Nothing here waits for time alone.

use std::time::Duration;

use anyhow::{Result, anyhow};
use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

/// The bounds of the pause between two looks at a condition.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(300);

/// Looks at a condition until it holds; its error says why it does not hold yet.
pub fn wait_until<T>(
    what: &str,
    deadline: Duration,
    condition: impl AsyncFnMut() -> Result<T>,
) -> impl Future<Output = Result<T>> {
    wait(what, deadline, MAX_PAUSE, condition)
}

/// [`wait_until`] with the shortest pauses, for a caller that measures the wait or must act at its end.
pub fn wait_closely<T>(
    what: &str,
    deadline: Duration,
    condition: impl AsyncFnMut() -> Result<T>,
) -> impl Future<Output = Result<T>> {
    wait(what, deadline, MIN_PAUSE, condition)
}

async fn wait<T>(
    what: &str,
    deadline: Duration,
    max_pause: Duration,
    mut condition: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let since = Instant::now();
    loop {
        if let Some(result) = look(what, since, deadline, max_pause, Box::pin(condition())).await {
            return result;
        }
    }
}

/// Ends the wait, or pauses before the next look. The box keeps this from being compiled for each of hundreds of conditions.
async fn look<T>(
    what: &str,
    since: Instant,
    deadline: Duration,
    max_pause: Duration,
    condition: LocalBoxFuture<'_, Result<T>>,
) -> Option<Result<T>> {
    // The last look begins after the deadline, so a slow look on a busy machine does not fail a condition that holds.
    let began = Instant::now();
    let why = match tokio::time::timeout(deadline * 4, condition).await {
        Ok(Ok(value)) => return Some(Ok(value)),
        Ok(Err(why)) if began >= since + deadline => why,
        Ok(Err(_)) => {
            // Looking takes half of the time at first, and ever less later. That leaves the processors to what is awaited.
            let cost = began.elapsed().max(MIN_PAUSE);
            let pause = (since.elapsed() / 3).clamp(cost, 12 * cost);
            tokio::time::sleep(pause.min(max_pause)).await;
            return None;
        }
        Err(_) => anyhow!("the check itself hangs"),
    };
    Some(Err(why.context(format!("waited {deadline:?} for {what}"))))
}

/// [`wait_until`] with the usual deadline; the error names the line that waited.
#[track_caller]
pub fn eventually<T>(condition: impl AsyncFnMut() -> Result<T>) -> impl Future<Output = Result<T>> {
    let what = format!("the condition at {}", std::panic::Location::caller());
    async move { wait_until(&what, crate::cluster::WAIT_LIMIT, condition).await }
}

/// Keeps tokio's paused clock from moving on while the result lives, so nothing times out, however slow the machine is.
///
/// Tokio holds that clock while a blocking task runs. The task has a limit, so that a test that hangs still ends.
#[must_use]
pub fn hold_clock() -> impl Sized {
    let (held, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv_timeout(3 * crate::cluster::WAIT_LIMIT));
    held
}
