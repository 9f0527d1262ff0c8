//! Decides when transactions start: one after the other (closed loop), or at a fixed rate (open loop).
//!
//! In the open loop, latency counts from the planned start. So a stalled server cannot hide the delay that it causes to
//! later transactions (no coordinated omission).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::options::Load;

/// How long after the end a delayed transaction may still start.
const START_GRACE: Duration = Duration::from_secs(1);

/// The maximum number of queued starts. Later ones keep their planned time.
const MAX_WAITING_STARTS: usize = 65_536;

/// Calls `execute` with the numbers 0, 1, 2, ... and the instant from which latency counts, and waits for all calls to
/// end. Calls `missed` with the waiting time of each transaction that never started.
pub(crate) async fn run<F: Future<Output = ()> + Send + 'static>(
    load: &Load,
    execute: impl Fn(u64, Instant) -> F + Clone + Send + 'static,
    mut missed: impl FnMut(Duration),
) {
    let (began, time, mut tasks) = (Instant::now(), load.duration, JoinSet::new());
    if let Some(per_second) = load.rate {
        let mut starts = schedule(began, per_second, time);
        let last_start = began + time + START_GRACE;
        while let Some((number, planned)) = starts.recv().await {
            if tasks.len() >= load.concurrency() as usize && Instant::now() < last_start {
                let _ = tokio::time::timeout_at(last_start.into(), tasks.join_next()).await;
            }
            if Instant::now() < last_start {
                tasks.spawn(execute(number, planned));
            } else {
                missed(planned.elapsed());
            }
        }
    } else {
        let next = Arc::new(AtomicU64::new(0));
        for _ in 0..load.concurrency() {
            let (execute, next) = (execute.clone(), Arc::clone(&next));
            tasks.spawn(async move {
                while began.elapsed() < time {
                    execute(next.fetch_add(1, Ordering::Relaxed), Instant::now()).await;
                }
            });
        }
    }
    tasks.join_all().await;
}

/// Yields each number at its planned time. It uses a thread, because the runtime's timer has steps of a millisecond.
fn schedule(began: Instant, per_second: f64, time: Duration) -> mpsc::Receiver<(u64, Instant)> {
    let (sender, starts) = mpsc::channel(MAX_WAITING_STARTS);
    let plan = (0..).map(move |n| (n, began + Duration::from_secs_f64(n as f64 / per_second)));
    std::thread::spawn(move || {
        plan.take_while(|(_, at)| *at < began + time)
            .try_for_each(|(number, at)| {
                std::thread::sleep(at.saturating_duration_since(Instant::now()));
                sender.blocking_send((number, at))
            })
    });
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one caller whose eleventh transaction stalls. Returns the latencies, in ms, of finished and missed
    /// transactions.
    async fn stalled(rate: Option<f64>, stall_ms: u64) -> (Vec<u128>, Vec<u128>) {
        let load = Load {
            rate,
            concurrency: Some(1),
            duration: Duration::from_secs(1),
            ..Load::default()
        };
        let (sender, ran) = std::sync::mpsc::channel();
        let execute = move |number, start: Instant| {
            let sender = sender.clone();
            async move {
                if number == 10 {
                    tokio::time::sleep(Duration::from_millis(stall_ms)).await;
                }
                sender.send(start.elapsed().as_millis()).unwrap();
            }
        };
        let mut missed = Vec::new();
        run(&load, execute, |waited| missed.push(waited.as_millis())).await;
        (ran.try_iter().collect(), missed)
    }

    #[tokio::test]
    async fn only_the_open_loop_counts_the_delay_that_a_stall_causes() {
        let (ran, _) = stalled(Some(500.0), 300).await;
        assert!(ran.len() == 500 && ran.iter().filter(|ms| **ms >= 100).count() >= 100);
        let (ran, missed) = stalled(Some(50.0), 2_500).await;
        assert_eq!((ran.len(), missed.len()), (11, 39));
        assert!(missed.iter().all(|ms| *ms >= 1_000));
        let (ran, missed) = stalled(None, 1_000).await;
        assert_eq!((ran.len(), missed.len()), (11, 0));
    }
}
