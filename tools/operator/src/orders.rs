//! Builds admin commands for the coordinator, and describes their consequences.

use std::time::Duration;

use covenant_client::v1::feed_place::Place;
use covenant_client::v1::operate_request::Order;
use covenant_client::v1::{
    ClusterView, Consequence, DrainOrder, FeedChange, FeedPlace, HeuristicStatus, OperateRequest,
    OperateResponse,
};
use covenant_client::{Branch, Client, Error, Link, from_timestamp, to_timestamp, unix_now};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::parse::{self, AccountPath, CLEARING};
use covenant_kit::{READ_TIMEOUT, operation};

use crate::search;

/// How long an admin command is retried.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The default rate of an admin command for many transactions, in transactions per second.
pub const PACE: u32 = 100;

/// How long a hand-over waits for the next owner.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_PERIOD: Duration = Duration::from_millis(20);

/// The position that stands for the end of the feed.
const NEWEST: u64 = u64::MAX;

/// The fields common to all commands.
#[derive(Clone)]
pub struct Terms {
    /// Who gives the command.
    pub actor: String,
    /// The reason, for the audit.
    pub reason: String,
    /// The etag of the state that the operator saw. The server refuses the command if the state has changed.
    pub etag: String,
    /// Only ask for the consequences.
    pub dry_run: bool,
}

impl Terms {
    /// The request for an admin command to the coordinator.
    pub fn request(self, order: Order) -> OperateRequest {
        OperateRequest {
            actor: self.actor,
            reason: self.reason,
            etag: self.etag,
            validate_only: self.dry_run,
            order: Some(order),
        }
    }
}

/// Fetches the current etag of the transaction, participant or coordinator that an admin command targets. A heuristic's etag
/// comes from the list of heuristics instead.
pub async fn etag(client: &Client, order: &Order) -> Result<String, Failure> {
    let operators = client.operators();
    Ok(match order {
        Order::Abort(id) | Order::Retry(id) | Order::Pause(id) | Order::Resume(id) => {
            operators.describe(id, READ_TIMEOUT).await?.etag
        }
        Order::Drain(DrainOrder { participant })
        | Order::Undrain(DrainOrder { participant })
        | Order::Retire(participant)
            if !participant.is_empty() =>
        {
            search::participant(client, participant).await?.etag
        }
        _ => {
            operators
                .status(Duration::from_secs(60), READ_TIMEOUT)
                .await?
                .etag
        }
    })
}

/// Whether a heuristic is still open, and the coordinator does not know the decision to compare it with.
pub fn is_unjudged(one: &HeuristicStatus) -> bool {
    one.damage.is_none() && !one.forgetting
}

/// The consequences of an admin command, as sentences.
pub fn consequences(answer: &OperateResponse) -> Vec<String> {
    let sentence = |one: &Consequence| match &*one.participant {
        "" => format!("the coordinator: {}", one.what),
        name => format!("{name}: {}", one.what),
    };
    answer.consequences.iter().map(sentence).collect()
}

/// The consequences of an admin command about a consumer, as sentences.
pub fn changes(changes: &[FeedChange]) -> Vec<String> {
    let sentence = |one: &FeedChange| format!("{}; then {}", one.before, one.after);
    changes.iter().map(sentence).collect()
}

/// Parses a place in the feed: `oldest`, `newest`, an RFC 3339 time in the past, an age or a position.
pub fn place(text: &str) -> Result<FeedPlace, String> {
    let at = |time| Some(Place::Time(to_timestamp(time)));
    let place = match (parse::ascii(text)?, text.parse()) {
        ("oldest", _) => None,
        ("newest", _) => Some(Place::After(NEWEST)),
        (_, Ok(position)) => Some(Place::After(position)),
        _ if parse::stored_time(text).is_ok() => at(parse::past_time(text)?),
        _ => {
            let way = "give oldest, newest, a time (2026-11-30T12:00:00Z), an age (10m) or a position";
            let age = parse::duration(text).map_err(|why| format!("{way}. If it is an age: {why}"))?;
            at(unix_now().saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)))
        }
    };
    Ok(FeedPlace { place })
}

/// Refuses a position after `newest`, the position of the newest event. The end of the feed becomes that position, so
/// that a reset skips no event that arrives after its dry run.
pub fn within_feed(FeedPlace { place }: FeedPlace, newest: u64) -> Result<FeedPlace, Failure> {
    let place = match place {
        Some(Place::After(NEWEST)) => Some(Place::After(newest)),
        Some(Place::After(position)) if position > newest => {
            let why = format!(
                "the position {position} is beyond the feed, which ends at {newest}. A number alone is a position: \
                 write a time as 2026-11-30T12:00:00Z, an age with its unit, and the end of the feed as `newest`"
            );
            return Err(Failure::usage("INVALID_ARGUMENT", why));
        }
        Some(Place::Time(time)) if from_timestamp(&time) > Some(unix_now()) => Some(Place::After(newest)),
        other => other,
    };
    Ok(FeedPlace { place })
}

/// The branches of a transfer of `amount` minor units.
pub fn transfer(from: &AccountPath, to: &AccountPath, amount: i64, currency: &str) -> Vec<Branch> {
    let branch = |at: &AccountPath, legs: &[_]| Branch::new(&at.participant, operation::post(legs, currency));
    let mut legs = vec![(&*from.account, -amount), (&*to.account, amount)];
    if from.participant != to.participant {
        return vec![branch(from, &legs[..1]), branch(to, &legs[1..])];
    }
    // A ledger balances the remaining leg against its clearing account by itself.
    legs.retain(|(account, _)| *account != CLEARING);
    vec![branch(from, &legs)]
}

/// Awaits the hand-over `order`, and returns the cluster as the first owner after `term` sees it. The outer error is
/// the command's; the inner one means that no new owner answered within 30 s.
pub async fn next_owner<T>(
    link: &Link,
    term: u64,
    order: impl Future<Output = Result<T, Error>>,
) -> Result<Result<ClusterView, Failure>, Error> {
    match order.await {
        // The old owner may close its connections before it answers.
        Ok(_) | Err(Error::Unanswered { .. }) => {}
        Err(error) => return Err(error),
    }
    // Only an owner that has recovered gives a status. Refusals are expected meanwhile, so they are not shown.
    let operators = Client::with_link(link.clone().on_retry(|_| ())).operators();
    let next = async {
        loop {
            let status = operators.status(Duration::from_secs(60), READ_TIMEOUT).await;
            match status.ok().and_then(|status| status.cluster) {
                Some(now) if now.term > term => return now,
                _ => tokio::time::sleep(POLL_PERIOD).await,
            }
        }
    };
    let why = format!("the command was sent, but no new owner answered within {TAKE_OVER_TIMEOUT:?}");
    let next = tokio::time::timeout(TAKE_OVER_TIMEOUT, next).await;
    Ok(next.map_err(|_| Failure::new(Exit::Unknown, "UNANSWERED", why)))
}
