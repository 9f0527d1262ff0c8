//! Runs the order without an orchestrator: each service reacts to the events of the others.
//!
//! A reaction commits together with its inbox row, which stores the event to publish next. That event's id is derived
//! from the order, so a repeated delivery publishes it only if a crash prevented that the first time.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, UNIX_EPOCH};

use covenant_client::v1::{CommittedEvent, Event, SubscribeRequest};
use covenant_client::{
    Branch, Client, Outcome, Subscription, Transaction, UnixMillis, Wait, from_timestamp, unix_now,
};
use covenant_outbox::sqlite::once;
use rusqlite::{Connection, TransactionBehavior};

use crate::business::{GIVE_CREDIT, PAY, REFUND, SETTLE, SHOP, Transfer, add};
use crate::services::{Shop, reply_to};
use crate::{Error, PATIENCE, ledger};

/// The attribute that ties all events of an order together.
const CORRELATION: &str = "correlationid";

/// A service, the event that it reacts to, the change of its count, and the event that it then publishes.
type Reaction = (&'static str, &'static str, i64, &'static str);

const FORWARD: &[Reaction] = &[
    ("orders", "OrderPlaced", 1, "OrderCreated"),
    ("payments", "OrderCreated", 1, "PaymentAuthorized"),
    ("inventory", "PaymentAuthorized", -1, "InventoryReserved"),
    ("kitchen", "InventoryReserved", 1, "CookingStarted"),
    ("delivery", "CookingStarted", 1, "DeliveryArranged"),
    ("payments", "DeliveryArranged", 0, "PaymentSettled"),
    ("messages", "PaymentSettled", 1, "CustomerNotified"),
];

const COMPENSATIONS: &[Reaction] = &[
    ("orders", "OrderFailed", -1, "OrderCancelled"),
    ("orders", "CancelRequested", -1, "OrderCancelled"),
    ("payments", "OrderCancelled", -1, "PaymentReleased"),
    ("inventory", "OrderCancelled", 1, "InventoryReleased"),
    ("kitchen", "OrderCancelled", 0, "CreditGiven"),
];

/// The money that moves in the transaction that publishes an event.
fn transfer(kind: &str) -> Option<Transfer> {
    match kind {
        "PaymentAuthorized" => Some(PAY),
        "PaymentReleased" => Some(REFUND),
        "PaymentSettled" => Some(SETTLE),
        "CreditGiven" => Some(GIVE_CREDIT),
        _ => None,
    }
}

/// Applies a reaction, and returns the event to publish or an empty string. The inbox only stops repeats, so each
/// service must itself handle an event after a cancellation, and a cancellation of what never ran.
fn react(tx: &Connection, order: &str, reaction: &Reaction) -> Result<&'static str, Error> {
    let (_, _, change, next) = *reaction;
    let mark = |what| tx.execute("INSERT OR IGNORE INTO marks VALUES (?1, ?2)", [order, what]);
    let is = |what| {
        tx.prepare("SELECT 1 FROM marks WHERE id = ?1 AND mark = ?2")?
            .exists([order, what])
    };
    if is("cancelled")? {
        return Ok("");
    }
    if COMPENSATIONS.contains(reaction) {
        mark("cancelled")?;
        return Ok(if is("done")? && add(tx, change)? { next } else { "" });
    }
    if reply_to(tx, order)? == Some(false) || !add(tx, change)? {
        return Ok("OrderFailed");
    }
    mark("done")?;
    Ok(next)
}

/// One new order's events. The caller delivers them, and so can delay, repeat and reorder them.
pub struct Choreography<'a> {
    shop: &'a Shop,
    client: &'a Client,
    order: &'a str,
    feed: Subscription,
    received: VecDeque<CommittedEvent>,
    published: BTreeSet<String>,
    taken: usize,
}

impl<'a> Choreography<'a> {
    /// Subscribes to the feed and places the order.
    pub async fn place(shop: &'a Shop, client: &'a Client, order: &'a str) -> Result<Self, Error> {
        let feed = client
            .feed()
            .subscribe(&SubscribeRequest::default(), PATIENCE)
            .await?;
        let mut new = Self {
            shop,
            client,
            order,
            feed,
            received: VecDeque::new(),
            published: BTreeSet::new(),
            taken: 0,
        };
        new.publish("OrderPlaced", unix_now()).await?;
        Ok(new)
    }

    /// Publishes the customer's cancellation. Nothing here refuses one that comes too late.
    pub async fn cancel(&mut self) -> Result<(), Error> {
        self.publish("CancelRequested", unix_now()).await
    }

    /// The order's next event in the feed; `None` if all that were published have been taken.
    pub async fn next(&mut self) -> Result<Option<CommittedEvent>, Error> {
        while self.received.is_empty() && self.taken < self.published.len() {
            let frame = tokio::time::timeout(PATIENCE, self.feed.next()).await;
            let frame = frame.map_err(|_| Error::Stalled("an event is missing in the feed".into()))??;
            let is_ours = |event: &Event| {
                event
                    .attributes
                    .get(CORRELATION)
                    .is_some_and(|id| id == self.order)
            };
            self.received.extend(
                frame
                    .events
                    .into_iter()
                    .filter(|one| one.event.iter().any(is_ours)),
            );
        }
        Ok(self.received.pop_front().inspect(|_| self.taken += 1))
    }

    /// Gives an event to the services that react to it, and says what each did. A repeat does nothing.
    pub async fn deliver(&mut self, event: &CommittedEvent) -> Result<Vec<String>, Error> {
        let kind = event.event.as_ref().map_or("", |event| &event.r#type);
        let millis = event.time.as_ref().and_then(from_timestamp).unwrap_or(0);
        let (time, mut lines) = (UNIX_EPOCH + Duration::from_millis(millis), Vec::new());
        for reaction @ (service, ..) in FORWARD.iter().chain(COMPENSATIONS).filter(|one| one.1 == kind) {
            let mut db = self.shop.connect(service)?;
            let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
            let effect = || react(&tx, self.order, reaction).map(Vec::from);
            let taken = once(&tx, service, &event.id, time, effect)?;
            tx.commit()?;
            let next = String::from_utf8_lossy(&taken.result);
            if !next.is_empty() {
                self.publish(&next, millis).await?;
            }
            if !taken.repeat {
                let next = if next.is_empty() { "nothing to do" } else { &next };
                lines.push(format!("{kind} -> {service} -> {next}"));
            }
        }
        Ok(lines)
    }

    async fn publish(&mut self, kind: &str, created: UnixMillis) -> Result<(), Error> {
        let mut events = vec![Event {
            r#type: kind.into(),
            subject: self.order.into(),
            attributes: [(CORRELATION.into(), self.order.into())].into(),
            ..Event::default()
        }];
        events.extend(transfer(kind).map(Transfer::event));
        // Events reach the feed only with a transaction, and that needs a branch.
        let read = || vec![Branch::new(SHOP.0, ledger::read(SHOP.1))];
        let transaction = Transaction {
            id: format!("{}/{kind}", self.order),
            created,
            branches: transfer(kind).map_or_else(read, Transfer::branches),
            timeout: Some(PATIENCE),
            wait: Wait::Completed,
            trace: None,
        };
        let outcome = self
            .client
            .execute_with_events(&transaction, &events, PATIENCE)
            .await?;
        if !matches!(outcome, Outcome::Committed(_)) {
            return Err(Error::Stalled(format!(
                "{} is {}",
                transaction.id,
                outcome.word()
            )));
        }
        self.published.insert(transaction.id);
        Ok(())
    }
}
