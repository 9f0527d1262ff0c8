//! Sends the pending notifications of one channel, in rounds: claim some, send them together, note the results.
//!
//! A claim is durable before its message is sent. So a row that is SENDING between two rounds has an unknown result.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use covenant_client::unix_now;
use covenant_relay::{ConsumerPlan, ConsumerPoint, Webhook};
use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::attempt::{Cause, MAX_FAILURES, MAX_PAUSE, Unsent, conclude};
use crate::blame::Blame;
use crate::message::Message;
use crate::{CHANNELS, Error, Notification, Recipients, Smtp, State, Store, push};

/// How often an idle sender looks for retries that are due, and for admin commands.
const POLL: Duration = Duration::from_millis(250);
/// The longest pause in an outage, unless the server asks for more.
const MAX_OUTAGE_PAUSE: Duration = Duration::from_secs(10);
/// The maximum copies of an e-mail that unknown results can cause. Unlike push gateways, many mailboxes show each.
const MAX_EMAIL_COPIES: u32 = 3;

/// Where a channel's messages go.
pub enum Transport {
    /// To a mail server.
    Email(Box<Smtp>),
    /// To an HTTP gateway.
    Push(Box<Webhook>),
}

pub(crate) struct Shared {
    pub(crate) store: Store,
    pub(crate) recipients: watch::Sender<Recipients>,
    pub(crate) concurrency: usize,
    pub(crate) crash: ConsumerPlan,
    pub(crate) stopping: watch::Sender<bool>,
}

/// The sender of one channel.
pub struct Sender {
    transport: Transport,
    max_unanswered: u32,
    pub(crate) channel: &'static str,
    pub(crate) wake: Notify,
    /// Why the server takes no messages, until it answers one in a way that concerns only that message.
    pub(crate) trouble: watch::Sender<Option<String>>,
    pub(crate) attempts: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) no_recipient: AtomicU64,
}

impl Sender {
    /// With `hold`, a message whose result is unknown waits for an operator; otherwise it is sent again.
    pub fn new(transport: Transport, hold: bool) -> Self {
        let (channel, copies) = match transport {
            Transport::Email(_) => (CHANNELS[0], MAX_EMAIL_COPIES),
            Transport::Push(_) => (CHANNELS[1], MAX_FAILURES),
        };
        Self {
            transport,
            max_unanswered: if hold { 1 } else { copies },
            channel,
            wake: Notify::new(),
            trouble: watch::Sender::new(None),
            attempts: 0.into(),
            sent: 0.into(),
            no_recipient: 0.into(),
        }
    }

    /// Runs until the service stops, and finishes its round first.
    pub(crate) async fn run(&self, shared: &Shared) {
        let (mut stopping, mut pause) = (shared.stopping.subscribe(), Duration::ZERO);
        let mut blame = Blame::new();
        while !*stopping.borrow() {
            // In an outage one message probes the server.
            let most = pause.is_zero().then_some(shared.concurrency);
            let results = self
                .round(shared, most, &mut blame)
                .await
                .unwrap_or_else(|error| vec![Err(Cause::Outage.with(error))]);
            if results.is_empty() {
                let _ = timeout(POLL, self.wake.notified()).await;
                continue;
            }
            let unsent = results.iter().filter_map(|result| result.as_ref().err());
            let outage = unsent
                .filter(|one| one.cause == Cause::Outage)
                .max_by_key(|one| one.after);
            // If the server accepted some messages, it is not down but only limits its connections.
            match outage.filter(|one| !one.after.is_zero() || results.iter().all(Result::is_err)) {
                Some(Unsent { why, after, .. }) => {
                    pause = (2 * pause)
                        .clamp(POLL, MAX_OUTAGE_PAUSE)
                        .max(*after)
                        .min(MAX_PAUSE);
                    tracing::warn!(
                        channel = self.channel,
                        "cannot send: {why}; trying again in {pause:?}"
                    );
                    let _ = timeout(pause, stopping.changed()).await;
                }
                None => pause = Duration::ZERO,
            }
        }
    }

    async fn round(
        &self,
        shared: &Shared,
        most: Option<usize>,
        blame: &mut Blame,
    ) -> Result<Vec<Result<(), Unsent>>, Error> {
        let mut rows = shared.store.claimed(self.channel).await?;
        let interrupted = |_| Err(Cause::Unknown.with("the service was interrupted while it sent this"));
        let mut results = Vec::from_iter(rows.iter().map(interrupted));
        if rows.is_empty() {
            rows = shared.store.claim(self.channel, most).await?;
            results = join_all(rows.iter().map(|row| self.send(shared, row))).await;
            let has_accepted = results.iter().any(Result::is_ok);
            let causes = results
                .iter_mut()
                .zip(&rows)
                .filter_map(|(result, row)| Some((&mut result.as_mut().err()?.cause, row.attempts == 1)));
            blame.assign(has_accepted, causes.collect());
            self.note_trouble(has_accepted, &results);
        }
        for (row, result) in rows.iter_mut().zip(&results) {
            conclude(row, result, self.max_unanswered, unix_now());
        }
        // Retry without limit, or known results would become unknown. The service logs the database's outage.
        while !rows.is_empty() && shared.store.note(rows.clone()).await.is_err() {
            sleep(POLL).await;
        }
        for row in &rows {
            if matches!(row.state, State::Held | State::Failed) {
                tracing::warn!(
                    channel = self.channel,
                    event = row.event_id,
                    "a message needs an operator: {}",
                    row.detail
                );
            } else if row.state == State::Sent {
                shared.crash.reach(ConsumerPoint::MessageNoted, &row.event_id);
            }
        }
        Ok(results)
    }

    fn note_trouble(&self, has_accepted: bool, results: &[Result<(), Unsent>]) {
        let mut unsent = results.iter().filter_map(|result| result.as_ref().err());
        let general = unsent
            .clone()
            .find(|one| matches!(one.cause, Cause::Outage | Cause::Unknown));
        if let Some(Unsent { why, .. }) = general.filter(|_| !has_accepted) {
            // Monitoring shows this text, and replies often repeat the customer's address.
            let words = why
                .split(' ')
                .map(|word| if word.contains('@') { "***" } else { word });
            self.trouble.send_replace(Some(Vec::from_iter(words).join(" ")));
        } else if has_accepted || unsent.any(|one| one.cause != Cause::NoRecipient) {
            self.trouble.send_replace(None);
        }
    }

    async fn send(&self, shared: &Shared, row: &Notification) -> Result<(), Unsent> {
        let recipient = shared.recipients.borrow().0.get(&row.account).cloned();
        let recipient = recipient.map(|one| match self.transport {
            Transport::Email(_) => (one.name, one.email),
            Transport::Push(_) => (one.name, one.push_token),
        });
        let Some((name, to)) = recipient.filter(|(_, to)| !to.is_empty()) else {
            self.no_recipient.fetch_add(1, Relaxed);
            return Err(
                Cause::NoRecipient.with("the recipients file has no address for this account and channel")
            );
        };
        let transfer = serde_json::from_str(&row.transfer).map_err(|error| Cause::Refused.with(error))?;
        let message = Message::new(&row.event_id, row.time_ms, transfer, &name, &to);
        self.attempts.fetch_add(1, Relaxed);
        let accepted = match &self.transport {
            Transport::Email(server) => server.send(&message).await.map(|()| ConsumerPoint::MailAccepted),
            Transport::Push(gateway) => push::send(gateway, &message)
                .await
                .map(|()| ConsumerPoint::PushAccepted),
        };
        shared.crash.reach(accepted?, &row.event_id);
        self.sent.fetch_add(1, Relaxed);
        Ok(())
    }
}
