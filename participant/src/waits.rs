//! Reports a resource's lock waits to the coordinator, and cancels those of a deadlock's victim (protocol.md, section 16).
//!
//! Implement [`LockWaits`], and return it from [`Resource::lock_waits`](crate::Resource::lock_waits), if `prepare` can wait
//! for another transaction. Keep a timeout on such waits anyway: nothing is detected while the coordinator is away.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_proto::v1::lock_service_client::LockServiceClient;
pub use covenant_proto::v1::{CancelWait, LockOwner, LockWait};
use covenant_proto::v1::{ReportWaitsRequest, ReportWaitsResponse};
use covenant_rules::Name;
pub use covenant_waits::{MAX_BLOCKERS, MAX_WAITS};
use covenant_waits::{MAX_NAME_BYTES, MAX_OWNER_BYTES, MAX_PROBLEM_BYTES};
pub use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

/// The pause between two looks while the waits do not change.
const QUIET_PAUSE: Duration = Duration::from_millis(100);

/// The pause between two looks for [`SETTLING_TIME`] after a change, because one deadlock is often followed by another.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// The shortest pause before a look that the coordinator has asked for.
const ROUND_PAUSE: Duration = Duration::from_millis(5);

/// Each pause is at least this many times as long as the look before it, so that a database with very many locks is not slowed
/// down. A round of the coordinator waits for one such length.
const PAUSE_FACTOR: u32 = 4;

/// How long a cancel may take to end its wait, and how long looks may fail before that is reported. It is also the pause
/// before a failed look or stream is tried again.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// How long one look or one cancel may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// What one look at the locks found.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Look {
    /// The waits, the longest first. Those beyond [`MAX_WAITS`], and blockers beyond [`MAX_BLOCKERS`], are left out.
    pub waits: Vec<LockWait>,
    /// Why some waits cannot be seen or cancelled, and how to fix that; usually empty.
    pub problem: String,
}

/// The locks of a resource. Only one call is made at a time, and any call may be dropped.
pub trait LockWaits: Send {
    /// Lists who waits for whom **now**. An answer from a cache that is older than this call could make a transaction the
    /// victim of a deadlock that never existed. This is called about ten times a second, so it should be cheap while nobody waits.
    fn look(&mut self) -> BoxFuture<'_, Result<Look, String>>;

    /// Ends this wait, so that its `prepare` votes NO with the given code and description. If the wait is over, it must do
    /// nothing: the same session may be working for another transaction by now.
    fn cancel<'a>(&'a mut self, wait: &'a CancelWait) -> BoxFuture<'a, Result<(), String>>;

    /// The first moment from `wanted` on at which a look can succeed.
    fn next_look(&self, wanted: Instant) -> Instant {
        wanted
    }

    /// A longer pause between two looks, for a resource in which nothing has happened for a while.
    fn idle_pause(&self) -> Option<Duration> {
        None
    }

    /// Completes when that longer pause must end early.
    fn woken(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// Reports on this connection until it is dropped. The SDK runs this for its
/// resource. `authorize` adds credentials to a request.
pub async fn report(
    name: Name,
    mut locks: Box<dyn LockWaits>,
    channel: Channel,
    authorize: impl Fn(ReceiverStream<ReportWaitsRequest>) -> Request<ReceiverStream<ReportWaitsRequest>>,
) {
    let mut logged = String::new();
    loop {
        let (frames, outbound) = mpsc::channel(1);
        let first = ReportWaitsRequest {
            participant: name.to_string(),
            ..ReportWaitsRequest::default()
        };
        frames.try_send(first.clone()).expect("a new channel has room");
        let mut client = LockServiceClient::new(channel.clone());
        let mut reporter = Reporter {
            locks: &mut *locks,
            frames,
            sent: first,
            changed: None,
            failing_since: None,
            cancelled: BTreeMap::new(),
            logged: &mut logged,
        };
        let ended = match client
            .report_waits(authorize(ReceiverStream::new(outbound)))
            .await
        {
            Ok(inbound) => reporter.run(inbound.into_inner()).await,
            Err(status) => Err(status),
        };
        match ended {
            Err(status) if status.code() == Code::InvalidArgument => reporter.warn(status.message()),
            Err(status) => tracing::debug!("the reports of lock waits are interrupted: {status}"),
            Ok(()) => {}
        }
        sleep(SETTLING_TIME).await;
    }
}

/// The state of one stream.
struct Reporter<'a> {
    locks: &'a mut dyn LockWaits,
    frames: mpsc::Sender<ReportWaitsRequest>,
    /// The last report, without its durations.
    sent: ReportWaitsRequest,
    changed: Option<Instant>,
    failing_since: Option<Instant>,
    /// For each wait that was to be cancelled: from when on it counts as one that cannot be.
    cancelled: BTreeMap<String, Instant>,
    logged: &'a mut String,
}

impl Reporter<'_> {
    async fn run(&mut self, mut inbound: Streaming<ReportWaitsResponse>) -> Result<(), Status> {
        let (mut round, mut soonest, mut due) = (0, Instant::now(), Instant::now());
        loop {
            let is_asked = round > self.sent.round && self.failing_since.is_none();
            let at = self.locks.next_look(if is_asked { soonest } else { due });
            tokio::select! {
                biased;
                frame = inbound.message() => {
                    let Some(frame) = frame? else { return Ok(()) };
                    round = frame.round.max(round);
                    for wait in &frame.cancel {
                        self.cancel(wait).await;
                    }
                }
                () = self.locks.woken() => due = Instant::now(),
                () = sleep_until(at) => {
                    let began = Instant::now();
                    let pause = self.look(round).await;
                    let took = began.elapsed().min(SETTLING_TIME);
                    soonest = Instant::now() + took.max(ROUND_PAUSE);
                    due = Instant::now() + pause.max(took * PAUSE_FACTOR);
                }
            }
        }
    }

    /// Looks, reports if there is news, and returns the pause until the next look.
    async fn look(&mut self, round: u64) -> Duration {
        let began = Instant::now();
        let look = match in_time(self.locks.look()).await {
            Ok(look) => {
                self.failing_since = None;
                look
            }
            Err(_) if self.failing_since.get_or_insert(began).elapsed() < SETTLING_TIME => return BUSY_PAUSE,
            Err(why) => Look {
                waits: Vec::new(),
                problem: format!("its lock waits cannot be read: {why}"),
            },
        };
        let mut report = bounded(self.sent.participant.clone(), round, look);
        self.warn(&report.problem);
        self.cancelled
            .retain(|id, _| report.waits.iter().any(|wait| wait.id == *id));
        for wait in &mut report.waits {
            wait.cancellable &= self.cancelled.get(&wait.id).is_none_or(|until| began < *until);
        }
        let mut timeless = report.clone();
        timeless.waits.iter_mut().for_each(|wait| wait.waited = None);
        if timeless.waits != self.sent.waits {
            self.changed = Some(began);
        }
        if timeless != self.sent {
            self.sent = timeless;
            // If the stream has ended, its other half says why.
            let _ = self.frames.send(report).await;
        }
        match self.changed {
            _ if self.failing_since.is_some() => SETTLING_TIME,
            Some(changed) if changed.elapsed() < SETTLING_TIME => BUSY_PAUSE,
            _ => self.locks.idle_pause().unwrap_or(QUIET_PAUSE),
        }
    }

    async fn cancel(&mut self, wait: &CancelWait) {
        let result = in_time(self.locks.cancel(wait)).await;
        let pause = result.map_or_else(
            |why| {
                tracing::warn!(
                    "a deadlock's victim could not be cancelled, so another will be chosen: {why}"
                );
                Duration::ZERO
            },
            |()| SETTLING_TIME,
        );
        self.cancelled.insert(wait.id.clone(), Instant::now() + pause);
    }

    fn warn(&mut self, problem: &str) {
        if !problem.is_empty() && self.logged != problem {
            problem.clone_into(self.logged);
            tracing::warn!(
                code = "LOCK_WAITS_HIDDEN",
                "some deadlocks will end only by a lock timeout, because {problem}"
            );
        }
    }
}

async fn in_time<T>(call: BoxFuture<'_, Result<T, String>>) -> Result<T, String> {
    let late = |_| Err(format!("there was no answer within {CALL_TIMEOUT:?}"));
    timeout(CALL_TIMEOUT, call).await.unwrap_or_else(late)
}

fn bounded(participant: String, round: u64, look: Look) -> ReportWaitsRequest {
    let cut = |text: &mut String, bytes| text.truncate(text.floor_char_boundary(bytes));
    let (mut waits, mut problem) = (look.waits, look.problem);
    cut(&mut problem, MAX_PROBLEM_BYTES);
    waits.truncate(MAX_WAITS);
    for wait in &mut waits {
        wait.blockers.truncate(MAX_BLOCKERS);
        cut(&mut wait.table, MAX_NAME_BYTES);
        for owner in wait.waiter.iter_mut().chain(&mut wait.blockers) {
            cut(&mut owner.session, MAX_OWNER_BYTES);
        }
    }
    ReportWaitsRequest {
        participant,
        round,
        waits,
        problem,
    }
}
