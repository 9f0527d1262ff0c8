//! Shows the feed, one event with its deliveries, and the consumers with their dead letters.

use std::time::{Duration, Instant};

use covenant_client::v1::feed_place::Place;
use covenant_client::v1::{CommittedEvent, Consumer, FeedPlace, SubscribeRequest};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::table::cell;
use covenant_operator::view::event::{EVENTS, LETTERS, event, letter};
use covenant_operator::view::status::{CONSUMERS, consumer};
use serde_json::{Value, json};

use super::{PAGE_SIZE, needs, not_found, window};
use crate::admin::buttons;
use crate::cells::{self, facts, row, row_with};
use crate::html::{Field, Form, Line, Page, Piece, Section, href};
use crate::visit::{CachedLetters, Visit};
use crate::{Result, runbook};

/// How many events are searched for an id, starting at its transaction's decision.
const MAX_SEARCHED: usize = 2_048;

const MAX_LETTERS_AGE: Duration = Duration::from_secs(30);

/// The dead letters whose overall index passes `is_shown`; only those of the event `id`, if given.
///
/// The API gives all of a consumer's letters at once, so a refresh reads them only if a count changed or they are old.
async fn letters(
    visit: &Visit,
    consumers: &[Consumer],
    is_shown: impl Fn(usize) -> bool,
    id: Option<&str>,
) -> Result<Vec<Value>> {
    let counts = Vec::from_iter(consumers.iter().map(|one| one.dead_letters));
    let (feed, mut places) = (visit.session.client.feed(), 0..0);
    let (read, rows) = match visit.letters.take() {
        Some(cached) if cached.counts == counts && cached.read.elapsed() < MAX_LETTERS_AGE => {
            (cached.read, cached.rows)
        }
        _ => {
            let mut rows = Vec::new();
            for one in consumers {
                places = places.end..places.end + one.dead_letters as usize;
                if places.clone().any(&is_shown) {
                    let all = feed.dead_letters(&one.name, READ_TIMEOUT).await?;
                    let shown = places.clone().zip(all).filter(|(at, _)| is_shown(*at));
                    rows.extend(shown.map(|(_, dead)| json!(letter(&one.name, dead))));
                    rows.retain(|row| id.is_none_or(|id| row["id"] == id));
                }
            }
            (Instant::now(), rows)
        }
    };
    visit.letters.set(Some(CachedLetters {
        read,
        counts,
        rows: rows.clone(),
    }));
    Ok(rows)
}

/// Reads without a consumer's name, so no position moves.
async fn read(visit: &Visit, from: Place, count: usize) -> Result<Vec<CommittedEvent>> {
    let request = SubscribeRequest {
        start: Some(FeedPlace { place: Some(from) }),
        ..SubscribeRequest::default()
    };
    let feed = visit.session.client.feed();
    let mut subscription = feed.subscribe(&request, READ_TIMEOUT).await?;
    let mut events = Vec::new();
    loop {
        let frame = tokio::time::timeout(READ_TIMEOUT, subscription.next()).await;
        let frame = frame
            .map_err(|_| Failure::new(Exit::Unknown, "UNANSWERED", "The feed did not answer in time."))??;
        events.extend(frame.events);
        if events.len() >= count || frame.position >= frame.newest {
            events.truncate(count);
            return Ok(events);
        }
    }
}

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let feed = visit.session.client.feed().get(READ_TIMEOUT).await?;
    let last = visit
        .query
        .parse("page", str::parse::<u64>)?
        .unwrap_or(feed.newest);
    let after = last.saturating_sub(PAGE_SIZE.into()).max(feed.expired);
    let events = read(visit, Place::After(after), last.saturating_sub(after) as usize).await?;
    let rows = events
        .into_iter()
        .rev()
        .map(|one| row("event", &EVENTS[..EVENTS.len() - 1], event(one)));
    let next = if after > feed.expired {
        after.to_string()
    } else {
        String::new()
    };
    let fields = [Field::new("id", "Event id, such as T100/1").required()];
    let find = Form::new("get", "/event", "Show", fields);
    Ok(Page::new("Events").with(Section::new("").with(find)).with(
        Section::new("")
            .table(rows, "The feed has no events.")
            .links(visit.paging(&next)),
    ))
}

fn letter_buttons(visit: &Visit, letter: &Value) -> Line {
    let is_dead = cell(&letter["state"]).eq_ignore_ascii_case("dead");
    let commands = if is_dead {
        "dead-retry dead-drop"
    } else {
        "dead-drop"
    };
    buttons(
        visit,
        commands,
        &[
            ("consumer", &cell(&letter["consumer"])),
            ("id", &cell(&letter["id"])),
        ],
    )
}

pub(super) async fn one(visit: &Visit) -> Result<Page> {
    let (client, id) = (&visit.session.client, visit.query.get("id"));
    let consumers = client.feed().get(READ_TIMEOUT).await?.consumers;
    let letters = letters(visit, &consumers, |_| true, Some(id)).await?;
    let transaction = id.rsplit_once('/').map_or(id, |(transaction, _)| transaction);
    let mut found = letters.first().cloned();
    if found.is_none() {
        let seen = client.operators().describe(transaction, READ_TIMEOUT).await?;
        let decided = seen.transaction.and_then(|one| one.decided).unwrap_or_default();
        let events = read(visit, Place::Time(decided), MAX_SEARCHED).await?;
        if events.len() == MAX_SEARCHED && events.iter().all(|one| one.id != id) {
            let why = format!("The search stopped after {MAX_SEARCHED} events. This event may still exist.");
            return Ok(Page::new("Event").about(id).verdict("warn", why));
        }
        found = events
            .into_iter()
            .find(|one| one.id == id)
            .map(|one| json!(event(one)));
    }
    let found = found.ok_or(not_found(
        "No such event was found. The event or its transaction may be older than the retention period.",
    ))?;
    let position = found["position"].as_u64().filter(|position| *position > 0);
    let deliveries = consumers.iter().filter_map(|one| {
        let letter = letters.iter().find(|letter| letter["consumer"] == one.name);
        let said =
            |word, tone, note: &str| Line::from(Piece::badge(word, tone)).and(Piece::Note(note.to_owned()));
        let delivery = match letter {
            Some(letter) => cells::state("letter", &cell(&letter["state"]), letter)
                .and(Piece::Note(cell(&letter["reason"]))),
            None if one.position? >= position? => said(
                "passed",
                "plain",
                "The consumer is past this event. It received the event, unless it started after it or filters it out, or an operator skipped it.",
            ),
            None => said(
                "not acknowledged",
                "warn",
                "The event is delivered when the consumer reaches it.",
            ),
        };
        let actions = letter
            .map(|letter| letter_buttons(visit, letter))
            .unwrap_or_default();
        let mut row = row_with("", &CONSUMERS[..3], consumer(one), actions);
        row.insert(1, ("Delivery".to_owned(), delivery));
        Some(row)
    });
    let origin =
        position.map(|_| Piece::link("Its transaction", href("/transaction", &[("id", transaction)])));
    Ok(Page::new("Event")
        .about(id)
        .with(
            Section::new("")
                .with(facts("event", EVENTS, &found))
                .links(Line::from_iter(origin)),
        )
        .with(Section::new("Deliveries").table(deliveries, "No consumer reads the feed.")))
}

pub(super) async fn consumers(visit: &Visit) -> Result<Page> {
    let mut status = visit.session.status().await?;
    status.consumers.sort_by_key(|one| {
        (
            !one.stalled,
            one.missed == 0,
            one.dead_letters == 0,
            one.connected,
        )
    });
    let rows = |reads_feed: bool| {
        let some = status
            .consumers
            .iter()
            .filter(move |one| one.position.is_some() == reads_feed);
        some.map(move |one| {
            let about = [("consumer", &*one.name)];
            let reset = buttons(visit, if reads_feed { "consumer-reset" } else { "" }, &about);
            let more = if one.dead_letters > 0 {
                "dead-retry dead-drop"
            } else {
                "consumer-delete"
            };
            let columns = CONSUMERS
                .iter()
                .filter(|column| reads_feed || ["name", "dead_letters", "problem"].contains(&column.key));
            let links = reset.and(buttons(visit, more, &about));
            row_with("", &Vec::from_iter(columns.copied()), consumer(one), links)
        })
    };
    let count = status.consumers.iter().map(|one| one.dead_letters as usize).sum();
    let (shown, next) = window(visit, count)?;
    let letters = letters(visit, &status.consumers, |at| shown.contains(&at), None).await?;
    let letters = letters
        .iter()
        .map(|one| row_with("letter", LETTERS, one, letter_buttons(visit, one)));
    let codes = [
        "CONSUMER_BEHIND",
        "CONSUMER_STALLED",
        "EVENTS_EXPIRED",
        "DEAD_LETTERS",
    ];
    Ok(Page::new("Consumers and relays")
        .with(needs::section(visit, &status, |need| codes.contains(&&*need.code)).await)
        .with(
            Section::new("Reading the feed")
                .table(rows(true), "No consumer or relay reads the feed.")
                .links(runbook::link("CONSUMER_BEHIND")),
        )
        .with(Section::new("Relays of outboxes").table(rows(false), ""))
        .with(
            Section::new("Dead letters")
                .table(letters, "There are no dead letters.")
                .links(visit.paging(&next)),
        ))
}
