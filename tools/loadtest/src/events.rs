//! Measures what an event on each transfer costs, and how fast the feed delivers, on the same servers in one run.

use std::time::Instant;

use covenant_client::Client;
use covenant_kit::READ_TIMEOUT;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::table::{Column, Table, column};
use covenant_proto::v1::{AcknowledgeRequest, SubscribeRequest};

use crate::callers::{self, Phase};
use crate::options::Options;
use crate::report::PROFILE;
use crate::servers::Servers;

/// Which turns have events, sagas or TLS. In this order a machine that gets steadily slower or faster favours neither kind.
pub(crate) const TURNS: [bool; 8] = [false, true, true, false, true, false, false, true];

const COLUMNS: &[Column] = &[
    column("TRANSFERS/S", "plain_per_second").right(),
    column("WITH AN EVENT", "with_event_per_second").right(),
    column("RATIO", "with_event_to_plain").right(),
    column("FEED EVENTS/S", "feed_per_second").right(),
    column("FEED TO TRANSFERS", "feed_to_plain").right(),
    column("EVENTS", "events").right(),
];

/// Runs the load without and with events in turns. After each turn with events, a consumer reads and acknowledges them.
pub async fn measure_events(options: &Options) -> Result<(Object, Table), Failure> {
    let (servers, mut options) = (Servers::of(options).await?, options.clone());
    servers.open_accounts(options.load.accounts).await?;
    callers::run(&servers, &options, Phase::WarmUp).await?;
    // Counts and seconds: without events, with them, and of the feed.
    let mut sums = [(0, 0.0); 3];
    let mut add = |at: usize, count: u64, seconds: f64| sums[at] = (sums[at].0 + count, sums[at].1 + seconds);
    for (with_event, turn) in TURNS.into_iter().zip(1..) {
        options.load.with_event = with_event;
        let tally = callers::run(&servers, &options, Phase::Measure).await?;
        add(with_event.into(), tally.decided(), tally.seconds);
        let rate = tally.decided() as f64 / tally.seconds;
        let kind = if with_event { "with" } else { "without" };
        say(&format!(
            "round {turn} of {}: {rate:.0} transfers a second {kind} events",
            TURNS.len()
        ));
        if with_event {
            let (began, committed) = (Instant::now(), tally.outcomes.committed);
            let events = consume(&Client::new(&servers.all[0].url)?).await?;
            add(2, events, began.elapsed().as_secs_f64());
            if events != committed {
                let why = format!(
                    "{committed} transfers are known to have committed, but the feed delivered \
                     {events} events"
                );
                return Err(Failure::new(Exit::Negative, "EVENT_COUNT", why));
            }
        }
    }
    let [plain, with_event, feed] = sums.map(|(count, seconds)| count as f64 / seconds);
    let ratio = |rate: f64| (100.0 * rate / plain).round() / 100.0;
    let report = Object::default()
        .with("profile", PROFILE)
        .with("concurrency", options.load.concurrency())
        .with("plain_per_second", plain as u64)
        .with("with_event_per_second", with_event as u64)
        .with("with_event_to_plain", ratio(with_event))
        .with("feed_per_second", feed as u64)
        .with("feed_to_plain", ratio(feed))
        .with("events", sums[2].0);
    let table = Table::of(COLUMNS, [&report], false);
    Ok((report, table))
}

/// Reads to the end of the feed, waits for the acknowledgement of each frame, and counts the events.
async fn consume(client: &Client) -> Result<u64, Failure> {
    let request = SubscribeRequest {
        consumer: "bench".to_owned(),
        ..SubscribeRequest::default()
    };
    let (feed, mut count) = (client.feed(), 0);
    let mut frames = feed.subscribe(&request, READ_TIMEOUT).await?;
    loop {
        let frame = frames.next().await?;
        count += frame.events.len() as u64;
        let done = AcknowledgeRequest {
            consumer: request.consumer.clone(),
            subscription: frame.subscription,
            position: frame.position,
        };
        feed.acknowledge(&done, READ_TIMEOUT).await?;
        if frame.position == frame.newest {
            return Ok(count);
        }
    }
}
