//! Takes events into the database, runs the senders, deletes old rows, and reports metrics.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use covenant_client::unix_now;
use covenant_client::v1::CommittedEvent;
use covenant_monitor::Report;
use covenant_relay::{ConsumerPlan, ConsumerPoint, Sink, Undelivered};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::message::Received;
use crate::sender::Shared;
use crate::store::Unfinished;
use crate::{CHANNELS, Error, Recipients, Sender, State, Store};

/// How often the gauges are refreshed and the recipients file is looked at.
const REFRESH: Duration = Duration::from_secs(1);
/// Old rows are deleted at the start, and then after every this many refreshes.
const PRUNE_EVERY: u64 = 60;

/// The settings of a [`Service`].
pub struct Options {
    /// An SQLite file, which is created, or a `postgresql://` URL.
    pub database: String,
    /// The CSV file of recipients. It is read again when it changes.
    pub recipients_file: PathBuf,
    /// At most one per channel.
    pub senders: Vec<Sender>,
    /// How many messages of a channel are under way at a time, and so how many a crash can leave unknown.
    pub concurrency: usize,
    /// How long finished notifications and the inbox's records are kept.
    pub retention: Duration,
    /// With this many unfinished notifications, further events stay in their source.
    pub max_unfinished: u64,
    /// The crash points at which the process ends, for tests.
    pub crash: ConsumerPlan,
}

/// The notification service. A reference to it is the relay's [`Sink`].
pub struct Service {
    options: Options,
    shared: Shared,
    deliveries: AtomicU64,
    effects: AtomicU64,
    unfinished: watch::Sender<Vec<Unfinished>>,
    database_check: watch::Sender<Result<(), String>>,
    recipients_check: watch::Sender<Result<(), String>>,
}

impl Service {
    /// Opens the database and takes the sender's lock.
    pub async fn open(options: Options, recipients: Recipients) -> Result<Self, Error> {
        let store = Store::for_sender(&options.database);
        Ok(Self {
            unfinished: watch::Sender::new(store.unfinished().await?),
            shared: Shared {
                store,
                recipients: watch::Sender::new(recipients),
                concurrency: options.concurrency,
                crash: options.crash.clone(),
                stopping: watch::Sender::new(false),
            },
            options,
            deliveries: 0.into(),
            effects: 0.into(),
            database_check: watch::Sender::new(Ok(())),
            recipients_check: watch::Sender::new(Ok(())),
        })
    }

    /// Sends until `intake` ends. Messages under way then have `stop_wait` to finish, or their result is unknown.
    pub async fn send_during<T>(&self, intake: impl Future<Output = T>, stop_wait: Duration) -> T {
        let mut senders = join_all(self.options.senders.iter().map(|sender| sender.run(&self.shared)));
        let work = async { tokio::join!(&mut senders, self.maintain_database(), self.follow_recipients()) };
        let result = tokio::select! {
            result = intake => result,
            _ = work => unreachable!("maintenance does not end"),
        };
        self.shared.stopping.send_replace(true);
        let _ = tokio::time::timeout(stop_wait, senders).await;
        result
    }

    async fn maintain_database(&self) {
        let (store, retention) = (&self.shared.store, self.options.retention.as_millis() as u64);
        for refresh in (0..PRUNE_EVERY).cycle() {
            let maintained = async {
                if refresh == 0 {
                    store.prune(unix_now().saturating_sub(retention)).await?;
                }
                self.unfinished.send_replace(store.unfinished().await?);
                Ok(())
            };
            update(
                &self.database_check,
                maintained.await.map_err(|error: Error| error.to_string()),
            );
            sleep(REFRESH).await;
        }
    }

    async fn follow_recipients(&self) {
        let mut seen = None;
        loop {
            let path = self.options.recipients_file.clone();
            let version = path
                .metadata()
                .ok()
                .map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()));
            if seen.replace(version) != Some(version) {
                let read = tokio::task::spawn_blocking(move || Recipients::read(&path));
                let read = read.await.expect("reading does not panic").map(|recipients| {
                    tracing::info!("read {} recipients", recipients.0.len());
                    self.shared.recipients.send_replace(recipients);
                });
                update(
                    &self.recipients_check,
                    read.map_err(|why| format!("{why}. The last valid version stays in use")),
                );
            }
            sleep(REFRESH).await;
        }
    }

    /// Stores events up to the first refused one, and returns how many. Fails if the very first is refused.
    async fn take(&self, events: Vec<Received>) -> Result<usize, Undelivered> {
        let outage = |why| Undelivered::Outage { why, after: None };
        let unfinished: u64 = self
            .unfinished
            .borrow()
            .iter()
            .map(|(_, _, count, _)| count)
            .sum();
        let (senders, most) = (&self.options.senders, self.options.max_unfinished);
        if unfinished >= most {
            return Err(outage(format!(
                "{unfinished} notifications are unfinished, and --max-unfinished is {most}; see `covenant notification list`"
            )));
        }
        let sender = |channel| senders.iter().find(|sender| sender.channel == channel);
        let states = CHANNELS.map(|channel| sender(channel).map_or(State::Off, |_| State::Pending));
        let ids = Vec::from_iter(events.iter().map(|event| event.id.clone()));
        let taken = self.shared.store.take(events, states).await;
        let (are_new, refusal) = taken.map_err(|error| outage(error.to_string()))?;
        for (id, is_new) in ids.iter().zip(&are_new) {
            self.shared.crash.reach(ConsumerPoint::InboxWritten, id);
            self.deliveries.fetch_add(1, Relaxed);
            self.effects.fetch_add(u64::from(*is_new), Relaxed);
        }
        senders.iter().for_each(|sender| sender.wake.notify_one());
        match refusal {
            Some(why) if are_new.is_empty() => Err(Undelivered::Refused(why)),
            _ => Ok(are_new.len()),
        }
    }

    /// Says how many messages wait for an operator, if any do. They do not make the service unready.
    #[must_use]
    pub fn needs_operator(&self) -> Option<String> {
        let count = |wanted: State| -> u64 {
            let all = self.unfinished.borrow();
            all.iter()
                .filter(|(state, ..)| *state == wanted)
                .map(|(_, _, count, _)| count)
                .sum()
        };
        let (held, failed) = (count(State::Held), count(State::Failed));
        (held + failed > 0).then(|| {
            format!("notifications wait for an operator (held: {held}, failed: {failed}); see `covenant notification list`")
        })
    }

    /// Adds its metrics and readiness checks.
    pub fn report(&self, report: &mut Report) {
        report.check("notifications", self.database_check.borrow().clone());
        report.check("recipients", self.recipients_check.borrow().clone());
        let help = "Events that reached the inbox, repeats included.";
        report.counter("covenant_notify_deliveries", help, self.deliveries.load(Relaxed));
        let help = "New events for which notifications were created: one per transfer.";
        report.counter("covenant_notify_effects", help, self.effects.load(Relaxed));
        let mut by_channel = |name, help, counter: fn(&Sender) -> &AtomicU64| {
            let senders = self.options.senders.iter();
            let counts = senders.map(|one| (one.channel, counter(one).load(Relaxed)));
            report.counters(name, help, "channel", counts);
        };
        by_channel("covenant_notify_attempts", "Attempts to send a message.", |one| {
            &one.attempts
        });
        by_channel("covenant_notify_sent", "Confirmed attempts.", |one| &one.sent);
        let help = "Messages for an account without an address.";
        by_channel("covenant_notify_no_recipient", help, |one| &one.no_recipient);

        let unfinished = self.unfinished.borrow();
        let rows = |channel: &'static str, states: &'static [State]| {
            unfinished
                .iter()
                .filter(move |(state, of, ..)| states.contains(state) && of == channel)
        };
        let unsent: &[State] = &[State::Pending, State::Sending];
        for sender in &self.options.senders {
            // Without a message to try, nothing would show that the trouble is over.
            let has_work = rows(sender.channel, unsent).next().is_some();
            let trouble = sender.trouble.borrow().clone().filter(|_| has_work);
            let why = trouble.map(|why| format!("{} cannot be sent: {why}", sender.channel));
            report.check(sender.channel, why.map_or(Ok(()), Err));
        }
        for (name, help, states) in [
            ("covenant_notify_unsent", "Messages still to send.", unsent),
            ("covenant_notify_held", "Messages in HELD.", &[State::Held]),
            ("covenant_notify_failed", "Messages in FAILED.", &[State::Failed]),
        ] {
            let count = |channel| rows(channel, states).map(|(_, _, count, _)| count).sum::<u64>() as f64;
            report.gauges(name, help, "channel", CHANNELS.map(|one| (one, count(one))));
        }
        let age = |channel| {
            rows(channel, unsent)
                .map(|(.., time)| unix_now().saturating_sub(*time))
                .max()
        };
        let ages = CHANNELS.map(|one| (one, age(one).unwrap_or(0) as f64 / 1e3));
        let help = "The age of the oldest event with a message still to send.";
        report.gauges("covenant_notify_oldest_unsent_seconds", help, "channel", ages);
    }
}

/// Sets a readiness check, and logs a problem once.
fn update(check: &watch::Sender<Result<(), String>>, result: Result<(), String>) {
    if check.send_replace(result.clone()) != result
        && let Err(why) = result
    {
        tracing::warn!("{why}");
    }
}

impl Sink for &Service {
    async fn deliver(&self, event: &CommittedEvent) -> Result<(), Undelivered> {
        let event = Received::read(event).map_err(Undelivered::Refused)?;
        self.take(vec![event]).await.map(drop)
    }

    async fn deliver_many(&self, events: &[&CommittedEvent]) -> Option<usize> {
        let valid = events.iter().map_while(|event| Received::read(event).ok());
        Some(self.take(valid.collect()).await.unwrap_or(0))
    }
}
