//! Checks an admin command about a consumer, and turns it into audited changes (section 12).

use std::collections::BTreeSet;

use covenant_codec::Audited;
use covenant_proto::log::v1::consumer_record::Change;
use covenant_proto::v1::operate_feed_request::Order;
use covenant_proto::v1::{DeadLetterState, FeedChange, OperateFeedRequest, OperateFeedResponse};
use tonic::{Code, Status};

use super::subscription;
use crate::clock::unix_millis;
use crate::driver::Driver;
use crate::feed::{Consumer, MAX_GRACE, Store};
use crate::grpc::convert;
use crate::grpc::operators::admin;
use crate::refusal::{self, invalid};

const MAX_IDS: usize = 1_000;

/// A change, with the state before and after it in words.
type Step = (Change, String, String);

pub(super) fn check_ids<T>(field: &str, ids: &[T], least: usize) -> Result<(), Status> {
    let why = || {
        invalid(
            field,
            format!("there are {}; give {least} to {MAX_IDS}", ids.len()),
        )
    };
    (least..=MAX_IDS).contains(&ids.len()).ok_or_else(why)
}

pub(super) fn operate(
    driver: &mut Driver,
    request: OperateFeedRequest,
) -> Result<OperateFeedResponse, Status> {
    let by = admin::operator(&request.actor, &request.reason)?;
    let name = &request.consumer;
    convert::name("consumer", name)?;
    let command = request.order.ok_or_else(|| invalid("order", "it is required"))?;
    let unknown = || {
        not_found(format!(
            "there is no consumer {name}; see `covenant event consumer list`"
        ))
    };
    let has_reported = driver.feed.health.reporters().any(|one| one == name);
    let unstored = has_reported.then(Consumer::default);
    let stored = driver.feed.consumers.get(name);
    let consumer = stored.or(unstored.as_ref()).ok_or_else(unknown)?;
    let (word, ends) = match command {
        Order::Reset(_) => ("ResetConsumer", Some((Code::Unavailable, "CONSUMER_RESET"))),
        Order::Delete(_) => ("DeleteConsumer", Some((Code::Aborted, "CONSUMER_DELETED"))),
        Order::Retry(_) => ("RetryLetter", None),
        Order::Drop(_) => ("DropLetter", None),
    };
    let mut changes = Vec::new();
    for (change, before, after) in steps(&driver.feed.store, consumer, &command)? {
        let before = format!("{name}: {before}");
        if !request.validate_only {
            let entry = Audited {
                at: unix_millis(),
                by: &by,
                order: word,
                transaction_id: None,
                xid: None,
                participants: &[],
                before: &before,
                after: &after,
            };
            if matches!(change, Change::Position(_)) {
                driver.feed.store.give_grace(MAX_GRACE);
            }
            driver
                .appender()
                .change_consumer(name, change, Some(entry.encode()));
            if let Some((code, reason)) = ends {
                let why = format!("an operator changed the consumer {name}; it is now {after}");
                driver.feed.subscribers.end(name, refusal::new(code, reason, why));
            }
        }
        changes.push(FeedChange { before, after });
    }
    Ok(OperateFeedResponse { changes })
}

fn steps(store: &Store, consumer: &Consumer, command: &Order) -> Result<Vec<Step>, Status> {
    let position = || {
        consumer
            .position
            .ok_or_else(|| other_state("this consumer reads another source, and has no position in the feed"))
    };
    let (change, after) = match command {
        Order::Retry(given) | Order::Drop(given) => {
            check_ids("ids", &given.ids, 1)?;
            let mut seen = BTreeSet::new();
            let ids = given.ids.iter().filter(|id| seen.insert(*id));
            return ids.map(|id| letter_step(consumer, id, command)).collect();
        }
        Order::Delete(_) if consumer.letters().next().is_some() => {
            return Err(other_state(
                "this consumer has dead letters; retry or drop them first",
            ));
        }
        Order::Delete(_) if consumer.position.is_none() => {
            return Ok(vec![(
                Change::Deleted(true),
                "known from its reports".to_owned(),
                "deleted".to_owned(),
            )]);
        }
        Order::Delete(_) => (Change::Deleted(true), "deleted".to_owned()),
        Order::Reset(place) => {
            let from = position()?;
            let to = subscription::position(store, *place)?.max(store.start());
            let what = if to > from { "skipped" } else { "delivered again" };
            (
                Change::Position(to),
                format!("at position {to}: {} events are {what}", to.abs_diff(from)),
            )
        }
    };
    Ok(vec![(change, format!("at position {}", position()?), after)])
}

fn letter_step(consumer: &Consumer, id: &str, command: &Order) -> Result<Step, Status> {
    let unknown = || {
        not_found(format!(
            "there is no dead letter {id:.160}; see `covenant event dead list`"
        ))
    };
    let mut letter = consumer.letter(id).ok_or_else(unknown)?.clone();
    let before = format!("event {id} is {:?}", letter.state());
    if matches!(command, Order::Drop(_)) {
        return Ok((
            Change::Removed(id.to_owned()),
            before,
            "dropped, with no further attempt".to_owned(),
        ));
    }
    if letter.state() == DeadLetterState::Waiting {
        return Err(other_state(&format!(
            "{id} waits for an earlier dead letter with the same subject; retry or drop that one"
        )));
    }
    letter.set_state(DeadLetterState::Retry);
    Ok((Change::Letter(letter), before, "to be tried again".to_owned()))
}

fn not_found(why: String) -> Status {
    refusal::new(Code::NotFound, "NOT_FOUND", why)
}

fn other_state(why: &str) -> Status {
    refusal::new(Code::FailedPrecondition, "OTHER_STATE", why)
}
