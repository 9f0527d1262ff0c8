//! Sends transfers to the front service at a fixed rate, and records every answer.

use std::cell::Cell;

use covenant_client::unix_now;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::bank::{Answer, Request, Sent, Shape, Transfer};
use super::system::{REPLICAS, System};
use super::wire;
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;

/// The most transfers at a time. No new one begins while that many are under way.
const MAX_UNDER_WAY: usize = 16;

/// The same in a quiet phase. On a busy machine the load would otherwise keep the system from ever being back.
const MAX_UNDER_WAY_WHEN_QUIET: usize = 2;

/// The most requests for one transfer, and the pause between two.
const MAX_REQUESTS: usize = 4;
const RESEND_PAUSE: Duration = Duration::from_millis(400);

/// How long a client waits for an answer. It is shorter than the longest delay, so some requests overtake others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of reading a transfer's entries. A database may be paused.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Begins `rate` transfers a second until `is_over`, and returns them when all have ended.
pub(super) async fn send(system: &System, seed: u64, rate: u64, is_over: &Cell<bool>) -> Vec<Sent> {
    let (mut history, mut under_way) = (Vec::new(), FuturesUnordered::new());
    let (mut dice, mut ticks) = (Dice::new(seed, 0), interval(Duration::from_secs(1) / rate as u32));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_over.get() {
        let most = if system.is_quiet.get() {
            MAX_UNDER_WAY_WHEN_QUIET
        } else {
            MAX_UNDER_WAY
        };
        tokio::select! {
            _ = ticks.tick(), if under_way.len() < most => {
                let transfer = Transfer::random(history.len() + under_way.len(), system.databases.len(), &mut dice);
                under_way.push(client(system, transfer, Dice::seeded(dice.next_u64())));
            }
            Some(sent) = under_way.next() => history.push(sent),
        }
    }
    history.extend(under_way.collect::<Vec<_>>().await);
    history
}

/// Most clients resend to the other replica until they know the outcome. Some begin at both replicas at once, some resend
/// after a commit, and some never resend.
async fn client(system: &System, transfer: Transfer, mut dice: Dice) -> Sent {
    let (first, looks) = (dice.below(REPLICAS), dice.chance(10));
    let (mut at_once, mut is_insistent, most) = match dice.below(10) {
        0 => (REPLICAS, false, MAX_REQUESTS),
        1 => (1, true, MAX_REQUESTS),
        2 => (1, false, 1),
        _ => (1, false, MAX_REQUESTS),
    };
    let (mut answers, mut seen) = (Vec::new(), None);
    loop {
        let numbers = answers.len()..answers.len() + std::mem::replace(&mut at_once, 1);
        let new =
            join_all(numbers.map(|number| ask(system, (first + number) % REPLICAS, number, &transfer))).await;
        if looks
            && new
                .iter()
                .any(|it| matches!(it, Answer::Committed { is_visible: true, .. }))
        {
            seen = timeout(READ_TIMEOUT, entries(system, &transfer.key))
                .await
                .ok()
                .flatten();
        }
        let is_open = new
            .iter()
            .all(|it| matches!(it, Answer::Unknown(_) | Answer::Lost(_)));
        answers.extend(new);
        if answers.len() >= most || !(is_open || std::mem::take(&mut is_insistent)) {
            return Sent {
                transfer,
                answers,
                seen,
            };
        }
        sleep(RESEND_PAUSE).await;
    }
}

pub(super) async fn ask(system: &System, replica: usize, number: usize, transfer: &Transfer) -> Answer {
    let (began, shape, transfer) = (unix_now(), transfer.shape, transfer.clone());
    let limit = if system.has_defaults {
        WAIT_LIMIT
    } else {
        ANSWER_TIMEOUT
    };
    let asked = timeout(limit, async {
        let request = wire::request(&Request { number, transfer })?;
        wire::read(wire::send(system.fronts[replica], request).await?.into_body()).await
    });
    let answer = asked.await.unwrap_or_else(|late| Err(late.into()));
    if shape == Shape::TwoServices && matches!(answer, Ok(Answer::Committed { is_visible: true, .. })) {
        system.committed[replica].update(|last| last.max(began));
    }
    answer.unwrap_or_else(|error| Answer::Lost(format!("{error:#}")))
}

/// How many entries a key has now, if every database answers.
async fn entries(system: &System, key: &str) -> Option<usize> {
    let sql = format!("SELECT count(*) FROM entry WHERE transfer = '{key}'");
    let counts = join_all(system.databases.iter().map(|it| it.value::<usize>(&sql))).await;
    counts.into_iter().map(Result::ok).sum()
}
