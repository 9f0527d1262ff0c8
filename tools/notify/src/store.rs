//! Keeps the table of notifications: one row for each event and channel.

use std::sync::Arc;

use covenant_client::{UnixMillis, unix_now};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Mutex;

use crate::database::{Database, Error, INBOX, Sending};
use crate::identity::stored_as;
use crate::message::{Received, one_line};

/// The names of the channels.
pub const CHANNELS: [&str; 2] = ["email", "push"];

/// The fields of [`Notification`], in their order.
const COLUMNS: &str = "id, event_id, channel, time_ms, account, transfer, state, due_ms, attempts, failures, unanswered, detail, by_hand";

/// The state of a notification.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum State {
    /// It waits for its next attempt.
    Pending,
    /// An attempt is under way, or was when the process ended.
    Sending,
    /// The server took it.
    Sent,
    /// It may have arrived or not, and waits for an operator.
    Held,
    /// The server refused it, and it waits for an operator.
    Failed,
    /// The account has no address for this channel.
    NoRecipient,
    /// The channel was not configured when the event came.
    Off,
    /// The server took it after an operator asked for another attempt.
    SentByHand,
    /// An operator closed it without another attempt.
    SettledByHand,
}

impl State {
    /// Whether an operator may make this change.
    pub fn may_become(self, to: Self) -> bool {
        self != to && !matches!(self, Self::Sending | Self::Sent | Self::SentByHand)
    }
}

/// One message for one event on one channel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Notification {
    /// The row's number.
    pub id: u64,
    /// `TRANSACTION_ID/NUMBER`.
    pub event_id: String,
    /// One of [`CHANNELS`].
    pub channel: String,
    /// The event's time.
    pub time_ms: UnixMillis,
    /// The `PARTICIPANT/ACCOUNT` that paid.
    pub account: String,
    #[serde(skip_serializing)]
    pub(crate) transfer: String,
    /// Its state.
    pub state: State,
    /// When a pending one is tried; otherwise when it last changed.
    #[serde(skip_serializing)]
    pub(crate) due_ms: UnixMillis,
    /// The number of attempts that were begun.
    pub attempts: u32,
    /// Failed attempts that count towards `MAX_FAILURES`; outages do not.
    #[serde(skip_serializing)]
    pub(crate) failures: u32,
    /// Attempts with an unknown result. Each may have delivered a copy.
    pub unanswered: u32,
    /// Why the last attempt did not succeed.
    pub detail: String,
    /// The admin commands that operators gave, with name, time and reason.
    pub by_hand: String,
}

/// Selects notifications. The default selects all.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Filter {
    /// Only those in this state.
    pub state: Option<State>,
    /// Only those of this event.
    pub event_id: Option<String>,
    /// Only those of this channel.
    pub channel: Option<String>,
    /// Only those of events at or after this time.
    pub since: Option<UnixMillis>,
    /// Only those of events before this time.
    pub until: Option<UnixMillis>,
    /// Only those whose detail contains this text. The case of ASCII letters does not count.
    pub detail: Option<String>,
}

/// State, channel, count and oldest event time of notifications that are not finished.
pub(crate) type Unfinished = (State, String, u64, UnixMillis);

/// The database of notifications. After an error it connects again.
pub struct Store {
    address: Arc<str>,
    sending: Option<Arc<Sending>>,
    connection: Arc<Mutex<Option<Database>>>,
}

impl Store {
    /// A store for operators, usable while the service runs: an existing SQLite file or a `postgresql://` URL. It
    /// connects at first use.
    pub fn new(address: &str) -> Self {
        Self {
            address: address.into(),
            sending: None,
            connection: Arc::default(),
        }
    }

    pub(crate) fn for_sender(address: &str) -> Self {
        Self {
            sending: Some(Arc::new(Sending::new())),
            ..Self::new(address)
        }
    }

    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let mut connection = Arc::clone(&self.connection).lock_owned().await;
        let (address, sending) = (Arc::clone(&self.address), self.sending.clone());
        let task = tokio::task::spawn_blocking(move || {
            let db = connection
                .take()
                .map_or_else(|| Database::open(&address, sending.as_deref()), Ok)?;
            db.check(sending.as_deref())?;
            work(&db).inspect(|_| *connection = Some(db))
        });
        task.await.expect("database work does not panic")
    }

    /// Writes events to the inbox, and their rows with each channel's state, in one commit. Returns whether each was
    /// new. It stops at the first event that the inbox refuses, and also returns that reason.
    pub(crate) async fn take(
        &self,
        events: Vec<Received>,
        states: [State; 2],
    ) -> Result<(Vec<bool>, Option<String>), Error> {
        use covenant_outbox::Error::{Invalid, TooOld};
        let sql = "INSERT INTO covenant_notifications (event_id, time_ms, account, transfer, due_ms, channel, state) \
                   VALUES ($1, $2, $3, $4, $5, 'email', $6), ($1, $2, $3, $4, $5, 'push', $7) \
                   ON CONFLICT DO NOTHING RETURNING id";
        let write = |db: &Database, [email, push]: [State; 2]| {
            let mut are_new = Vec::new();
            for one in events {
                let (id, transfer) = stored_as(db, &one)?;
                let values = json!([id, one.time, one.account, transfer, unix_now(), email, push]);
                match db.once(&id, one.time, sql, &values) {
                    Err(Error::Inbox(why @ (Invalid(_) | TooOld { .. }))) => {
                        return Ok((are_new, Some(why.to_string())));
                    }
                    is_new => are_new.push(is_new?),
                }
            }
            Ok((are_new, None))
        };
        self.with(move |db| db.transaction(|| write(db, states))).await
    }

    /// Durably marks up to `most` due messages as SENDING. With `None` it takes one to probe the server: the least tried,
    /// because the server may refuse only the others.
    pub(crate) async fn claim(&self, channel: &str, most: Option<usize>) -> Result<Vec<Notification>, Error> {
        let (order, most) = most.map_or(("attempts, due_ms", 1), |most| ("due_ms", most));
        let sql = format!(
            "UPDATE covenant_notifications SET state = 'SENDING', attempts = attempts + 1 WHERE id IN (\
             SELECT id FROM covenant_notifications WHERE state = 'PENDING' AND channel = $1 AND due_ms <= $2 \
             ORDER BY {order} LIMIT $3) AND state <> 'SETTLED_BY_HAND' RETURNING {COLUMNS}"
        );
        let values = json!([channel, unix_now(), most]);
        self.with(move |db| db.query(&sql, &values)).await
    }

    pub(crate) async fn claimed(&self, channel: &str) -> Result<Vec<Notification>, Error> {
        let sql =
            format!("SELECT {COLUMNS} FROM covenant_notifications WHERE state = 'SENDING' AND channel = $1");
        let values = json!([channel]);
        self.with(move |db| db.query(&sql, &values)).await
    }

    /// Stores the results of attempts in one commit, except where another process has taken the message over.
    pub(crate) async fn note(&self, rows: Vec<Notification>) -> Result<(), Error> {
        let sql = "UPDATE covenant_notifications SET state = $3, due_ms = $4, failures = $5, unanswered = $6, detail = $7 \
                   WHERE id = $1 AND attempts = $2 AND state = 'SENDING'";
        let mut values = rows.into_iter().map(|row| {
            json!([
                row.id,
                row.attempts,
                row.state,
                row.due_ms,
                row.failures,
                row.unanswered,
                row.detail
            ])
        });
        self.with(move |db| db.transaction(|| values.try_for_each(|values| db.execute(sql, &values))))
            .await
    }

    pub(crate) async fn unfinished(&self) -> Result<Vec<Unfinished>, Error> {
        let sql = "SELECT state, channel, count(*), min(time_ms) FROM covenant_notifications \
                   WHERE state IN ('PENDING', 'SENDING', 'HELD', 'FAILED') GROUP BY state, channel";
        self.with(|db| db.query(sql, &json!([]))).await
    }

    /// Deletes what was finished before this time. The inbox is pruned first, so that it refuses such old events.
    pub(crate) async fn prune(&self, before: UnixMillis) -> Result<(), Error> {
        let sql = "DELETE FROM covenant_notifications WHERE due_ms < $1 AND time_ms < $1 AND channel IN ('email', 'push') \
                   AND state IN ('SENT', 'NO_RECIPIENT', 'OFF', 'SENT_BY_HAND', 'SETTLED_BY_HAND')";
        self.with(move |db| {
            db.prune_inbox(before)
                .and_then(|_| db.execute(sql, &json!([before])))
        })
        .await
    }

    /// Notifications of events before this time may have been deleted.
    pub async fn horizon(&self) -> Result<UnixMillis, Error> {
        let sql = "SELECT time_ms FROM covenant_inbox_horizon WHERE consumer = $1";
        let rows = self.with(|db| db.query(sql, &json!([INBOX]))).await?;
        Ok(rows.first().map_or(0, |(time,)| *time))
    }

    /// Up to `most` rows with an id above `after`, oldest first; only those of this state and event, if given.
    pub async fn list(
        &self,
        state: Option<State>,
        event_id: Option<&str>,
        after: u64,
        most: u32,
    ) -> Result<Vec<Notification>, Error> {
        let filter = Filter {
            state,
            event_id: event_id.map(str::to_owned),
            ..Filter::default()
        };
        self.search(&filter, after, most).await
    }

    /// Up to `most` rows that fit the filter and have an id above `after`, oldest first.
    pub async fn search(&self, filter: &Filter, after: u64, most: u32) -> Result<Vec<Notification>, Error> {
        let mut conditions = vec![
            ("id > $", json!(after)),
            ("state = $", json!(filter.state)),
            ("event_id = $", json!(filter.event_id)),
            ("channel = $", json!(filter.channel)),
            ("time_ms >= $", json!(filter.since)),
            ("time_ms < $", json!(filter.until)),
            // The two databases share no function that finds a text, and LIKE would read % and _ in it.
            (
                "replace(lower(detail), lower($), '') <> lower(detail)",
                json!(filter.detail),
            ),
        ];
        conditions.retain(|(_, value)| !value.is_null());
        let numbered = conditions.iter().zip(1..);
        let numbered = numbered.map(|((sql, _), number)| sql.replace('$', &format!("${number}")));
        let sql = format!(
            "SELECT {COLUMNS} FROM covenant_notifications WHERE {} ORDER BY id LIMIT {most}",
            Vec::from_iter(numbered).join(" AND ")
        );
        let values = conditions.into_iter().map(|(_, value)| value).collect();
        self.with(move |db| db.query(&sql, &values)).await
    }

    /// Carries out an admin command, and appends `record` to the row. `None` if the row has changed since it was read.
    pub async fn order(
        &self,
        seen: &Notification,
        to: State,
        record: &str,
    ) -> Result<Option<Notification>, Error> {
        Ok(self
            .order_all(std::slice::from_ref(seen), to, record)
            .await?
            .pop())
    }

    /// The same for many rows, in one commit. Returns those that had not changed since they were read.
    pub async fn order_all(
        &self,
        seen: &[Notification],
        to: State,
        record: &str,
    ) -> Result<Vec<Notification>, Error> {
        let sql = format!(
            "UPDATE covenant_notifications SET state = $4, due_ms = $5, failures = 0, by_hand = ltrim(by_hand || '; ' || $6, '; ') \
             WHERE id = $1 AND state = $2 AND attempts = $3 RETURNING {COLUMNS}"
        );
        let (now, record) = (unix_now(), one_line(record));
        let values = seen
            .iter()
            .map(|row| json!([row.id, row.state, row.attempts, to, now, record]));
        let values = Vec::from_iter(values);
        let write = move |db: &Database| {
            let mut changed = Vec::new();
            for values in &values {
                changed.extend(db.query::<Notification>(&sql, values)?);
            }
            Ok(changed)
        };
        self.with(move |db| db.transaction(|| write(db))).await
    }
}
