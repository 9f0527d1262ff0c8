//! Reads the feed of events, during the faults and after them, and checks it against what callers were told.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use covenant_client::Client;
use covenant_proto::v1::{FeedPlace, SubscribeRequest, feed_place};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::checker::Check;
use super::history::{History, Said, account_name, ledger_name};
use covenant_tests::cluster::WAIT_LIMIT;
use covenant_tests::faults::clock::now_ns;

/// The pause before a reader subscribes again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// One event of the feed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Published {
    /// Its position, from 1.
    pub position: u64,
    /// `TRANSACTION_ID/NUMBER`.
    pub id: String,
    /// The participant that added it; empty for the caller.
    pub participant: String,
    /// What it is about.
    pub subject: String,
}

impl Published {
    /// The id of its transaction.
    pub fn transaction(&self) -> &str {
        self.id.rsplit_once('/').map_or("", |(id, _)| id)
    }
}

/// A reader of the feed, with all that it has got.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Reader {
    /// The events, as they came.
    pub events: Vec<Published>,
    /// When each came, on the machine's monotonic clock.
    pub times_ns: Vec<u64>,
}

impl Reader {
    /// Reads on from its last event: to the feed's end, or with `follows` until the stream fails.
    async fn read(&mut self, client: &Client, follows: bool) -> Result<()> {
        let place = (self.events.last()).map(|last| feed_place::Place::After(last.position));
        let request = SubscribeRequest {
            start: Some(FeedPlace { place }),
            ..SubscribeRequest::default()
        };
        let mut subscription = client.feed().subscribe(&request, WAIT_LIMIT).await?;
        loop {
            let frame = timeout(WAIT_LIMIT, subscription.next()).await??;
            for event in frame.events {
                self.times_ns.push(now_ns());
                self.events.push(Published {
                    position: event.position,
                    id: event.id,
                    participant: event.participant,
                    subject: event.event.unwrap_or_default().subject,
                });
            }
            if !follows && frame.position >= frame.newest {
                return Ok(());
            }
        }
    }

    /// Reads through every fault, until the future is dropped.
    pub async fn follow(&mut self, client: &Client) -> ! {
        loop {
            // Faults break the stream. What was read before is checked at the end.
            let _ = self.read(client, true).await;
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// The whole feed.
pub async fn read_all(client: &Client) -> Result<Vec<Published>> {
    let mut reader = Reader::default();
    reader.read(client, false).await.context("reading the feed")?;
    Ok(reader.events)
}

/// The id, participant and subject of each event of one transaction.
type Events = Vec<(String, String, String)>;

/// The events that each transaction publishes if it commits (E1), for those that callers were told have committed.
fn due(history: &History) -> BTreeMap<&str, Events> {
    let numbered = |id: &str, events: Vec<(String, String)>| -> Events {
        let events = events.into_iter().zip(1..);
        (events.map(|((from, subject), number)| (format!("{id}/{number}"), from, subject))).collect()
    };
    let mut due = BTreeMap::new();
    for one in &history.asked {
        let mut events = vec![(String::new(), one.id.clone()); one.events];
        let moves = one.moves.iter().filter(|_| one.ledgers_publish);
        events.extend(moves.map(|moved| (ledger_name(moved.ledger), account_name(moved.account))));
        events[one.events..].sort();
        if !events.is_empty() {
            let is_committed = matches!(one.told(), Some(Said::Committed(_)));
            events.retain(|_| is_committed);
            due.insert(one.id.as_str(), numbered(&one.id, events));
        }
    }
    for order in &history.orders {
        for id in order.last().iter().flat_map(|seen| &seen.done) {
            due.insert(id, numbered(id, vec![(String::new(), order.id.clone())]));
        }
    }
    due
}

/// Checks the claims about events.
pub(super) fn check(history: &History, feed: &[Published]) -> Vec<Check> {
    let mut read = Check::new("events read");
    for (at, event) in history.reader.events.iter().enumerate() {
        let now = feed.get(at);
        read.look(now == Some(event), || {
            format!("{event:?} was read, and is now {now:?}")
        });
    }
    vec![once(history, feed), in_order(history, feed), read]
}

fn once(history: &History, feed: &[Published]) -> Check {
    let (mut check, mut found) = (Check::new("events"), BTreeMap::<&str, Events>::new());
    for event in feed {
        let row = (event.id.clone(), event.participant.clone(), event.subject.clone());
        found.entry(event.transaction()).or_default().push(row);
    }
    for (id, due) in due(history) {
        let here = found.remove(id).unwrap_or_default();
        check.look(here == due, || format!("{id} has {here:?}, not {due:?}"));
    }
    for (id, events) in found {
        check.look(false, || format!("{id} must have no events and has {events:?}"));
    }
    check
}

pub(super) fn in_order(history: &History, feed: &[Published]) -> Check {
    let mut check = Check::new("event order");
    let asked = BTreeMap::from_iter(history.asked.iter().map(|one| (one.id.as_str(), one)));
    let (mut first_positions, mut last, mut latest_sent_ns) = (BTreeMap::new(), "", 0);
    for (event, position) in feed.iter().zip(1..) {
        let id = event.transaction();
        let is_together = *first_positions.entry(id).or_insert(position) == position || id == last;
        let asked = asked.get(id);
        // It was decided before its caller was told, so it cannot follow one that was first sent after that.
        let is_in_time = asked
            .and_then(|one| one.told_ns)
            .is_none_or(|told| told >= latest_sent_ns);
        check.look(event.position == position && is_together && is_in_time, || {
            format!("{event:?} is number {position}, after {last}")
        });
        (last, latest_sent_ns) = (id, latest_sent_ns.max(asked.map_or(0, |one| one.sent_ns)));
    }
    for order in &history.orders {
        let done = order.last().into_iter().flat_map(|seen| &seen.done);
        let positions = Vec::from_iter(done.filter_map(|id| first_positions.get(id.as_str())));
        check.look(positions.is_sorted(), || {
            format!("{order:?} has its events at {positions:?}")
        });
    }
    check
}
