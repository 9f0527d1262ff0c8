//! Waiting for a condition, with a deadline that says what it waited for. Nothing here waits for time alone.

use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::time::Instant;

/// The bounds of the pause between two looks at a condition.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// After this time, a look such as a command is repeated less often.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// Looks at a condition until it holds; its error says why it does not hold yet.
pub async fn wait_until<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let (until, long_from) = (Instant::now() + deadline, Instant::now() + LONG_WAIT);
    loop {
        // The last look begins after the deadline, so a slow look on a busy machine does not fail a condition that holds.
        let began = Instant::now();
        let why = match tokio::time::timeout(deadline * 4, condition()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(why)) if began >= until => why,
            Ok(Err(_)) => {
                // Looking takes half of the time at most, and leaves the processors to what is awaited.
                let pause = began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE);
                tokio::time::sleep(if began < long_from { pause } else { 3 * pause }).await;
                continue;
            }
            Err(_) => anyhow!("the check itself hangs"),
        };
        return Err(why.context(format!("waited {deadline:?} for {what}")));
    }
}

/// [`wait_until`] with the usual deadline; the error names the line that waited.
#[track_caller]
pub fn eventually<T>(condition: impl AsyncFnMut() -> Result<T>) -> impl Future<Output = Result<T>> {
    let what = format!("the condition at {}", std::panic::Location::caller());
    async move { wait_until(&what, crate::cluster::WAIT_LIMIT, condition).await }
}
