//! Generates the load: each caller sends one transaction or saga at a time, and retries its id until it has a final answer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use covenant_client::{Client, Presumption};
use tokio::time::{Instant, MissedTickBehavior};

use super::history::{ACCOUNTS, Asked, History, Manner, Move, Said, TOO_MUCH, When, place};
use super::nodes::Kept;
use super::options::Options;
use super::orders::{Order, Stage};
use covenant_tests::faults::dice::Dice;

/// The timeout of one call. After it the result is recorded and the call repeated.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

/// The maximum number of calls for one id during the load. After that, the id waits until the faults have ended.
const MAX_CALLS: usize = 8;

/// The share of the ids that are sagas, in percent.
const SAGA_PERCENT: u64 = 20;

/// The most that a transfer or a saga pays, unless it is meant to be refused.
const MAX_AMOUNT: u64 = 500;

/// Live counters of the callers' progress.
#[derive(Default)]
pub struct Counts {
    /// Ids that were sent.
    pub asked: AtomicU64,
    /// Ids that committed or completed while faults were injected.
    pub committed: AtomicU64,
    /// Ids that aborted or were compensated while faults were injected.
    pub aborted: AtomicU64,
    /// Calls without a final answer.
    pub open: AtomicU64,
    /// Ids that their callers have finished with.
    over: AtomicU64,
    /// When the callers stop. It is set after the warm-up.
    pub until: OnceLock<Instant>,
    /// While this is set, the callers continue past their end time.
    pub is_extended: AtomicBool,
}

impl Counts {
    fn has_ended(&self) -> bool {
        let is_late = self.until.get().is_some_and(|until| Instant::now() >= *until);
        is_late && !self.is_extended.load(Ordering::Relaxed)
    }

    /// The number of ids that have committed or completed.
    pub fn paid(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// The number of finished ids. Pass it to [`Counts::under_way_since`] later.
    pub fn over(&self) -> u64 {
        self.over.load(Ordering::Relaxed)
    }

    /// The number of ids that were in progress at any time since `over` was read.
    pub fn under_way_since(&self, over: u64) -> u64 {
        self.asked.load(Ordering::Relaxed).saturating_sub(over)
    }
}

/// Runs one caller until the load ends, and returns its history.
pub async fn call(load: Options, caller: usize, client: Client, counts: Arc<Counts>) -> History {
    // Every third caller asks for presumed commit, so that one log has both presumptions.
    let client = if caller % 3 == 2 {
        client.presuming(Presumption::Commit)
    } else {
        client
    };
    let mut dice = Dice::new(load.seed, 1 + caller as u64);
    let pace = Duration::from_secs_f64(load.callers as f64 / load.rate as f64);
    let mut pace = tokio::time::interval(pace);
    pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut history = History::default();
    for number in 0_u64.. {
        pace.tick().await;
        if counts.has_ended() {
            break;
        }
        counts.asked.fetch_add(1, Ordering::Relaxed);
        let has_paid = if dice.chance(SAGA_PERCENT) {
            let mut order = next_order(&mut dice, &load, format!("s{caller}-{number}"));
            order.place(&client, &mut dice, WAIT_LIMIT).await;
            let stage = order.stage();
            history.orders.push(order);
            stage.has_ended().then_some(stage == Stage::Completed)
        } else {
            let mut asked = next(&mut dice, &load, format!("c{caller}-{number}"));
            ask(&client, &mut asked, &mut dice, &counts).await;
            let has_paid = asked.told().map(|said| matches!(said, Said::Committed(_)));
            history.asked.push(asked);
            has_paid
        };
        match has_paid {
            Some(true) => counts.committed.fetch_add(1, Ordering::Relaxed),
            Some(false) => counts.aborted.fetch_add(1, Ordering::Relaxed),
            None => 0,
        };
        counts.over.fetch_add(1, Ordering::Relaxed);
    }
    history
}

/// Draws the next saga.
fn next_order(dice: &mut Dice, load: &Options, id: String) -> Order {
    let from = dice.below(load.participants);
    let to = (from + 1 + dice.below(load.participants - 1)) % load.participants;
    let places = [from, to].map(|ledger| place(ledger, dice.below(ACCOUNTS)));
    Order::draw(dice, id, places, MAX_AMOUNT, load.kept()[from] == Kept::Sled)
}

/// Draws the next transaction.
fn next(dice: &mut Dice, load: &Options, id: String) -> Asked {
    let manner = match dice.below(100) {
        0..60 => Manner::Plain,
        60..68 => Manner::HangUp,
        68..76 => Manner::Again,
        76..86 => Manner::Abort,
        86..94 => Manner::OtherContent,
        _ => Manner::Overdraft,
    };
    let from = dice.below(load.participants);
    let to = (from + 1 + dice.below(load.participants - 1)) % load.participants;
    let amount = match manner {
        Manner::Overdraft => TOO_MUCH,
        _ => dice.within(1, MAX_AMOUNT) as i64,
    };
    let moved = |dice: &mut Dice, ledger, amount| Move {
        ledger,
        account: dice.below(ACCOUNTS),
        amount,
    };
    let moves = match dice.below(10) {
        // A read-only transaction, unless an overdraft is wanted.
        0 if manner != Manner::Overdraft => Vec::new(),
        // Credits two accounts, one of which may be at a third ledger.
        1 | 2 => {
            let third = (from + 1 + dice.below(load.participants - 1)) % load.participants;
            let mut moves = vec![moved(dice, from, -2 * amount), moved(dice, to, amount)];
            let last = moved(dice, third, amount);
            if (moves[1].ledger, moves[1].account) == (last.ledger, last.account) {
                moves[1].amount += amount;
            } else {
                moves.push(last);
            }
            moves
        }
        _ => vec![moved(dice, from, -amount), moved(dice, to, amount)],
    };
    let free: Vec<usize> = (0..load.participants)
        .filter(|ledger| moves.iter().all(|one| one.ledger != *ledger))
        .collect();
    let looks_at =
        (!free.is_empty() && (moves.is_empty() || dice.chance(20))).then(|| free[dice.below(free.len())]);
    Asked {
        events: dice.below(3),
        ledgers_publish: dice.chance(30),
        ..Asked::new(id, manner, moves, looks_at)
    }
}

async fn ask(client: &Client, asked: &mut Asked, dice: &mut Dice, counts: &Counts) {
    match asked.manner {
        Manner::Plain | Manner::Overdraft => settle(client, asked, counts).await,
        Manner::HangUp => {
            let timeout = Duration::from_millis(dice.within(0, 20));
            // The caller hangs up, so any answer is discarded.
            let _ = tokio::time::timeout(timeout, asked.send(client, WAIT_LIMIT)).await;
            settle(client, asked, counts).await;
        }
        Manner::Again => {
            settle(client, asked, counts).await;
            let said = asked.send(client, WAIT_LIMIT).await;
            asked.answered(When::Load, said);
        }
        Manner::Abort => {
            let (id, created) = (asked.id.clone(), asked.created);
            let pause = Duration::from_millis(dice.within(0, 15));
            let abort = async {
                tokio::time::sleep(pause).await;
                Said::of(&client.abort(&id, Some(created), WAIT_LIMIT).await)
            };
            let ((), said) = tokio::join!(settle(client, asked, counts), abort);
            asked.answered(When::Load, said);
        }
        Manner::OtherContent => {
            settle(client, asked, counts).await;
            if asked.told().is_some() {
                let said = asked.send_other_content(client, WAIT_LIMIT).await;
                asked.to_other_content.push(super::history::Answer {
                    when: When::Load,
                    said,
                });
            }
        }
    }
}

/// Retries until there is a final answer, `MAX_CALLS` is reached or the load ends.
async fn settle(client: &Client, asked: &mut Asked, counts: &Counts) {
    for _ in 0..MAX_CALLS {
        let said = asked.send(client, WAIT_LIMIT).await;
        let is_final = said.is_final();
        asked.answered(When::Load, said);
        if is_final {
            return;
        }
        counts.open.fetch_add(1, Ordering::Relaxed);
        if counts.has_ended() {
            return;
        }
    }
}
