//! Compares committed transfers with their TransferCompleted events and notifications.
//!
//! The three are read one after the other, and each has its own retention. So something counts as missing only if it is
//! older than the grace period and younger than that retention. The rest is counted, not judged.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_client::v1::feed_place::Place;
use covenant_client::v1::{
    BranchState, BranchStatus, EventFilter, FeedPlace, ListTransactionsRequest, Outcome, StateFilter,
    SubscribeRequest,
};
use covenant_client::{Client, Error, UnixMillis, View, from_timestamp, to_timestamp, unix_now};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::exit::Failure;
use covenant_kit::progress::Progress;
use covenant_notify::{CHANNELS, EVENT_TYPE, Notification, State, Store};
use covenant_rules::is_list;
use prost_types::Timestamp;

use crate::difference::Difference;
use crate::id::is_correction;
use crate::ledgers::{Ledger, PAGE_SIZE, known};
use crate::legs;
use crate::report::{EventCounts, MAX_DIFFERENCES, Report};
use crate::steps::StepId;

/// The most transfers of one run. Each takes about 100 bytes of memory.
const MAX_TRANSFERS: usize = 10_000_000;

/// What to compare.
pub struct EventScope<'a> {
    /// A transaction is a transfer if it moved money at one of these ledgers or, if there are none, anywhere. A saga's step
    /// is one only if it has the event.
    pub ledgers: &'a [Ledger],
    /// The database of `covenant notify`, if it is to be compared too.
    pub notifications: Option<&'a str>,
    /// Transactions decided before this time are left out.
    pub since: UnixMillis,
    /// Events and notifications younger than this may still be on their way, and do not count as missing.
    pub grace: Duration,
}

struct Comparison<'a> {
    report: &'a mut Report,
    counts: EventCounts,
    /// By transaction id: the time of its event, and whether each channel has a notification.
    seen: BTreeMap<String, (UnixMillis, [bool; 2])>,
    since: UnixMillis,
    /// Transactions decided before this time should have their event and notifications.
    due: UnixMillis,
    progress: Progress,
}

/// Adds the differences between transfers, events and notifications to a report. It moves no consumer's position.
pub async fn reconcile_events(
    client: &Client,
    scope: EventScope<'_>,
    report: &mut Report,
) -> Result<(), Failure> {
    let due = unix_now().saturating_sub(scope.grace.as_millis() as u64);
    let mut comparison = Comparison::new(report, scope.since, due);
    let kept_since = comparison.read_events(client).await?;
    comparison
        .read_transfers(client, scope.ledgers, kept_since)
        .await?;
    if let Some(address) = scope.notifications {
        comparison
            .read_notifications(client, &Store::new(address))
            .await?;
    }
    comparison.report.events = Some(comparison.counts);
    Ok(())
}

fn millis(time: Option<Timestamp>) -> UnixMillis {
    time.as_ref().and_then(from_timestamp).unwrap_or_default()
}

fn transaction_of(event_id: &str) -> String {
    event_id
        .rsplit_once('/')
        .map_or(event_id, |(id, _)| id)
        .to_owned()
}

impl<'a> Comparison<'a> {
    fn new(report: &'a mut Report, since: UnixMillis, due: UnixMillis) -> Self {
        let (counts, seen, progress) = Default::default();
        Self {
            report,
            counts,
            seen,
            since,
            due,
            progress,
        }
    }

    /// Reads the feed to its present end, and returns the time since which the feed is complete.
    async fn read_events(&mut self, client: &Client) -> Result<UnixMillis, Failure> {
        let request = SubscribeRequest {
            consumer: String::new(),
            filter: Some(EventFilter {
                types: vec![EVENT_TYPE.to_owned()],
                ..EventFilter::default()
            }),
            start: Some(FeedPlace {
                place: Some(Place::Time(to_timestamp(self.since))),
            }),
        };
        let feed = client.feed();
        let (mut position, end) = (0, feed.get(READ_TIMEOUT).await?.newest);
        let mut stream = feed.subscribe(&request, READ_TIMEOUT).await?;
        while position < end {
            let frame = match stream.next().await {
                // Expiry overtook this reader, so continue at the oldest remaining event.
                Err(Error::Refused(refusal)) if refusal.reason == "EVENTS_EXPIRED" => {
                    stream = feed.subscribe(&request, READ_TIMEOUT).await?;
                    continue;
                }
                frame => frame?,
            };
            let ids = frame.events.iter().map(|event| transaction_of(&event.id));
            for (event, view) in frame.events.iter().zip(known(&client.operators(), ids).await?) {
                self.event(&event.id, millis(event.time), &view);
            }
            if self.seen.len() > MAX_TRANSFERS {
                let why = format!("one run compares at most {MAX_TRANSFERS} events; give a later --since");
                return Err(Failure::usage("FILTER", why));
            }
            position = frame.position;
            self.progress.show(&format!("{} events read", self.counts.events));
        }
        let kept = feed.get(READ_TIMEOUT).await?;
        Ok(match (kept.expired, kept.oldest) {
            (0, _) => 0,
            // Only expiry by age can empty a feed.
            (_, None) => unix_now().saturating_sub(kept.retention_ms),
            (_, oldest) => millis(oldest) + 1,
        })
    }

    fn event(&mut self, id: &str, time: UnixMillis, view: &View) {
        self.counts.events += 1;
        self.check_committed("EVENT_NOT_COMMITTED", &format!("the event {id}"), time, view);
        if self.seen.insert(transaction_of(id), (time, [false; 2])).is_some() {
            let why = format!("{id} is the second {EVENT_TYPE} event of this transaction");
            self.found("EVENT_DOUBLE", &view.transaction_id, why);
        }
    }

    async fn read_transfers(
        &mut self,
        client: &Client,
        ledgers: &[Ledger],
        kept_since: UnixMillis,
    ) -> Result<(), Error> {
        let mut request = ListTransactionsRequest {
            state: StateFilter::Committed.into(),
            page_size: PAGE_SIZE,
            ..ListTransactionsRequest::default()
        };
        let moves_money = |branch: &BranchStatus| {
            let is_ledger = ledgers.is_empty() || ledgers.iter().any(|one| one.name == branch.participant);
            let only_reserves =
                legs::of_operation(&branch.operation).is_some_and(|legs| legs::movements(&legs).is_empty());
            // An application's SQL need not be a transfer, and its events are its own choice.
            is_ledger
                && !is_list(&branch.operation)
                && branch.state() != BranchState::ReadOnly
                && !only_reserves
        };
        loop {
            let page = client.search(&request, READ_TIMEOUT).await?;
            let is_asked = |view: &View| {
                millis(view.decided) >= self.since
                    && !is_correction(&view.transaction_id)
                    && view.branches.iter().any(moves_money)
            };
            let asked = page.transactions.into_iter().filter(is_asked);
            let (mut transfers, silent): (Vec<View>, Vec<View>) =
                asked.partition(|view| self.seen.contains_key(&view.transaction_id));
            // A saga's step has the events that its definition gives it, which may be none.
            let silent = silent
                .into_iter()
                .map(|view| view.transaction_id)
                .filter(|id| StepId::of(id).is_none());
            let silent = known(&client.operators(), silent).await?.into_iter();
            // Only a lookup by id has the operations.
            transfers.extend(silent.filter(|view| view.branches.iter().any(moves_money)));
            for view in &transfers {
                let (id, time) = (&view.transaction_id, millis(view.decided));
                self.counts.transfers += 1;
                if !self.seen.contains_key(id) && self.is_overdue(time, kept_since) {
                    let why = format!("this transaction committed without a {EVENT_TYPE} event");
                    self.found("EVENT_MISSING", id, why);
                }
                if time < kept_since && self.seen.len() < MAX_TRANSFERS {
                    // The event has expired, perhaps unread, but its notifications are still expected.
                    self.seen.entry(id.clone()).or_insert((time, [false; 2]));
                }
            }
            self.progress
                .show(&format!("{} transfers read", self.counts.transfers));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return Ok(());
            }
        }
    }

    async fn read_notifications(&mut self, client: &Client, store: &Store) -> Result<(), Failure> {
        let mut after = 0;
        loop {
            let mut rows = store.list(None, None, after, PAGE_SIZE).await?;
            let Some(last) = rows.last() else { break };
            after = last.id;
            rows.retain(|row| row.time_ms >= self.since);
            rows.iter().for_each(|row| self.notification(row));
            // Transactions in `seen` have been checked already.
            rows.retain(|row| !self.seen.contains_key(&transaction_of(&row.event_id)));
            let ids = rows.iter().map(|row| transaction_of(&row.event_id));
            for (row, view) in rows.iter().zip(known(&client.operators(), ids).await?) {
                let what = format!("the {} of {}", row.channel, row.event_id);
                self.check_committed("NOTIFICATION_NOT_COMMITTED", &what, row.time_ms, &view);
            }
            self.progress
                .show(&format!("{} notifications read", self.counts.notifications));
        }
        let kept_since = store.horizon().await?;
        for (id, (time, has)) in std::mem::take(&mut self.seen) {
            for (channel, has) in CHANNELS.iter().zip(has) {
                if !has && self.is_overdue(time, kept_since) {
                    let detail = format!(
                        "its event has no {channel} notification; look for a consumer that lags, or a dead letter"
                    );
                    self.found("NOTIFICATION_MISSING", &id, detail);
                }
            }
        }
        Ok(())
    }

    fn notification(&mut self, row: &Notification) {
        let id = transaction_of(&row.event_id);
        let is = |what: &str| {
            let text = format!(
                "the {} of {} is {what}: {}",
                row.channel, row.event_id, row.detail
            );
            text.trim_end_matches(": ").to_owned()
        };
        self.counts.notifications += 1;
        let channel = CHANNELS.iter().position(|one| *one == row.channel);
        if let Some(((_, has), channel)) = self.seen.get_mut(&id).zip(channel)
            && std::mem::replace(&mut has[channel], true)
        {
            self.found("NOTIFICATION_DOUBLE", &id, is("the second for this transfer"));
        }
        match row.state {
            State::Pending | State::Sending if row.time_ms >= self.due => self.counts.under_way += 1,
            State::Pending | State::Sending => self.found("NOTIFICATION_LATE", &id, is("not sent yet")),
            State::Held => self.found("NOTIFICATION_HELD", &id, is("held")),
            State::Failed => self.found("NOTIFICATION_FAILED", &id, is("refused")),
            State::NoRecipient | State::Off => self.counts.no_recipient += 1,
            State::SentByHand | State::SettledByHand => self.counts.by_hand += 1,
            State::Sent => self.counts.possibly_repeated += u64::from(row.unanswered > 0),
        }
    }

    fn check_committed(&mut self, kind: &'static str, what: &str, time: UnixMillis, view: &View) {
        let is = match view.outcome() {
            Outcome::Committed => return,
            Outcome::Aborted => "aborted",
            Outcome::NotFound if time > millis(view.retained_since) => "is not known",
            _ => {
                self.counts.not_comparable += 1;
                return;
            }
        };
        let why = format!("{what} exists, but its transaction {is}");
        self.found(kind, &view.transaction_id, why);
    }

    /// Whether an event or notification from this time must exist. If not, counts the reason.
    fn is_overdue(&mut self, time: UnixMillis, kept_since: UnixMillis) -> bool {
        if time >= self.due {
            self.counts.under_way += 1;
        } else if time < kept_since {
            self.counts.not_comparable += 1;
        }
        (kept_since..self.due).contains(&time)
    }

    fn found(&mut self, kind: &'static str, id: &str, detail: String) {
        if self.report.differences.len() < MAX_DIFFERENCES {
            self.report
                .differences
                .push(Difference::new(kind, None, id, None, detail));
        } else {
            self.report.is_cut = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No working coordinator has such an event, so only this test can show that it is found.
    #[test]
    fn an_event_without_a_commit_is_found_unless_the_outcome_may_have_expired() {
        for (outcome, time, found, not_comparable) in [
            (Outcome::Committed, 11, None, 0),
            (Outcome::Aborted, 11, Some("EVENT_NOT_COMMITTED"), 0),
            (Outcome::NotFound, 11, Some("EVENT_NOT_COMMITTED"), 0),
            (Outcome::NotFound, 9, None, 1),
            (Outcome::Unknown, 11, None, 1),
        ] {
            let view = View {
                outcome: outcome.into(),
                retained_since: Some(to_timestamp(10)),
                ..View::default()
            };
            let mut report = Report::default();
            let mut comparison = Comparison::new(&mut report, 0, 0);
            comparison.event("T/1", time, &view);
            assert_eq!(comparison.counts.not_comparable, not_comparable, "{outcome:?}");
            assert_eq!(
                report.differences.first().map(|one| one.kind),
                found,
                "{outcome:?}"
            );
        }
    }
}
