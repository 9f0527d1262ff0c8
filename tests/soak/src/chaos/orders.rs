//! The sagas that chaos and power cuts run, each with the answers that its caller got.
//!
//! An *order* holds the payer's money, books at a service, and pays as its pivot. It holds the money either by a
//! reservation, or by a transfer to an escrow account. Every transaction of it publishes one event.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_client::{Client, Error, RefusalKind, UnixMillis, to_timestamp, unix_now};
use covenant_proto::ledger::v1::{Direction, Leg, Operation};
use covenant_proto::v1::{
    Saga, SagaDefinition, SagaState, SagaStep, StartSagaRequest, StepAction, StepBranch, StepKind, StepState,
    StepWork,
};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::bookings::{BOOK, CANCEL, SERVICE, SOLD_OUT};
use super::history::{TOO_MUCH, When};
use covenant_tests::faults::clock::now_ns;
use covenant_tests::faults::dice::Dice;
use covenant_tests::transfer::{Place, leg};

/// The account that keeps an order's money between its first step and its pivot.
pub const ESCROW: &str = "escrow";

/// Its opening balance in chaos. Until a ledger learns that a try was aborted, that try and its retry both hold the
/// order's money. Without a surplus, another order's undo would be refused meanwhile, and rightly be STUCK (G5).
pub const ESCROW_OPENING: i64 = 1_000_000;

/// The number of the step that books, in an order that has one.
pub const BOOKING_STEP: u32 = 2;

/// The tries of a pivot. They are few, so that a long outage turns sagas back.
const PIVOT_ATTEMPTS: u32 = 4;

/// The tries of other steps. They outlast any fault, so no saga has a reason to be STUCK.
const ATTEMPTS: u32 = 1_000;

const BACKOFF_MS: u64 = 20;
const TRY_TIMEOUT_MS: u64 = 3_000;

/// How long a reservation lasts: longer than any run and any step of a clock, or about as long as a saga takes.
const LASTING: Duration = Duration::from_secs(7 * 24 * 3_600);
const BRIEF: Duration = Duration::from_millis(15);

/// What stands in an order's way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// Only the faults.
    None,
    /// Its caller cancels it while it runs.
    Cancelled,
    /// Its reservation may expire before the pivot.
    Expires,
    /// The payer has too little, so the first step is refused.
    TooMuch,
    /// The service refuses the booking.
    SoldOut,
    /// The payee has no account, so the pivot is refused.
    NoPayee,
}

/// The state of a saga in an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "saga.proto explains the states")]
pub enum Stage {
    NotFound,
    Running,
    ForwardOnly,
    Completed,
    Compensating,
    Compensated,
    Stuck,
}

impl Stage {
    /// The stage of a saga in this state.
    pub fn of(state: SagaState) -> Self {
        match state {
            SagaState::Unspecified => Self::NotFound,
            SagaState::Running => Self::Running,
            SagaState::ForwardOnly => Self::ForwardOnly,
            SagaState::Completed => Self::Completed,
            SagaState::Compensating => Self::Compensating,
            SagaState::Compensated => Self::Compensated,
            SagaState::Stuck => Self::Stuck,
        }
    }

    /// Whether it is COMPLETED or COMPENSATED.
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Completed | Self::Compensated)
    }

    /// Whether a saga that was at this stage may later be at the other.
    pub fn may_become(self, later: Self) -> bool {
        match self {
            Self::NotFound => true,
            Self::Running | Self::Stuck => later != Self::NotFound,
            Self::ForwardOnly => [self, Self::Completed].contains(&later),
            Self::Compensating => [self, Self::Compensated].contains(&later),
            Self::Completed | Self::Compensated => later == self,
        }
    }
}

/// One answer about a saga.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Seen {
    /// The phase in which it came.
    pub when: When,
    /// When it came, on the machine's monotonic clock.
    pub time_ns: u64,
    /// The saga's state.
    pub stage: Stage,
    /// The ids of its transactions that are done, in the order in which they must have committed.
    pub done: Vec<String>,
    /// Why it turned back; empty if it did not.
    pub turned_back: String,
}

/// One saga id, with every answer that its caller got.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// The saga's id, and the name of its reservation.
    pub id: String,
    /// When the caller first sent it.
    pub created: UnixMillis,
    /// What stands in its way.
    pub obstacle: Obstacle,
    /// Whether it holds the money by a reservation, and not in [`ESCROW`] at the payee's ledger.
    pub reserves: bool,
    /// Whether it has the step at the service.
    pub books: bool,
    /// The account that pays.
    pub payer: Place,
    /// The account that is paid, at another ledger.
    pub payee: Place,
    /// The price in minor units.
    pub amount: i64,
    /// The answers in order.
    pub answers: Vec<Seen>,
}

/// Splits the id of a step's transaction into the saga's id, the step's number, and whether it is the undo (G1).
pub fn run_of(id: &str) -> Option<(&str, u32, bool)> {
    let mut parts = id.split('/');
    Some((
        parts.next()?,
        parts.next()?.parse().ok()?,
        parts.next()? == "undo",
    ))
}

impl Order {
    /// Draws an order of at most `most`. Only some kinds of ledger have reservations, which `may_reserve` tells.
    pub fn draw(
        dice: &mut Dice,
        id: String,
        [payer, mut payee]: [Place; 2],
        most: u64,
        may_reserve: bool,
    ) -> Self {
        let reserves = dice.chance(60) && may_reserve;
        let obstacle = match dice.below(100) {
            0..20 => Obstacle::Cancelled,
            20..30 if reserves => Obstacle::Expires,
            30..35 => Obstacle::TooMuch,
            35..45 => Obstacle::SoldOut,
            45..55 => Obstacle::NoPayee,
            _ => Obstacle::None,
        };
        if obstacle == Obstacle::NoPayee {
            payee.account = "nobody".into();
        }
        Self {
            id,
            created: unix_now(),
            obstacle,
            reserves,
            books: dice.chance(75) || obstacle == Obstacle::SoldOut,
            payer,
            payee,
            amount: match obstacle {
                Obstacle::TooMuch => TOO_MUCH,
                _ => dice.within(1, most).cast_signed(),
            },
            answers: Vec::new(),
        }
    }

    /// The number of its pivot.
    pub fn pivot(&self) -> u32 {
        2 + u32::from(self.books)
    }

    /// The last answer.
    pub fn last(&self) -> Option<&Seen> {
        self.answers.last()
    }

    /// The stage in the last answer.
    pub fn stage(&self) -> Stage {
        self.last().map_or(Stage::NotFound, |seen| seen.stage)
    }

    /// Whether it turned back because a ledger did not have its reservation as it was made.
    pub fn missed_its_reservation(&self) -> bool {
        (self.answers.iter()).any(|seen| seen.turned_back.contains("RESERVATION_"))
    }

    /// The legs of one of its transactions: the first step, its undo, or the pivot.
    fn legs(&self, step: u32, undo: bool) -> Vec<(Place, Direction)> {
        let (payer, payee) = (self.payer.clone(), self.payee.clone());
        let escrow = Place {
            account: ESCROW.into(),
            ..payee.clone()
        };
        match (self.reserves, step == self.pivot(), undo) {
            (true, false, false) => vec![(payer, Direction::Reserve)],
            (true, false, true) => vec![(payer, Direction::Release)],
            (true, true, _) => vec![(payer, Direction::Post), (payee, Direction::Credit)],
            (false, false, false) => vec![(payer, Direction::Debit), (escrow, Direction::Credit)],
            (false, false, true) => vec![(escrow, Direction::Debit), (payer, Direction::Credit)],
            (false, true, _) => vec![(escrow, Direction::Debit), (payee, Direction::Credit)],
        }
    }

    /// What one of its transactions adds to each account.
    pub fn moves(&self, step: u32, undo: bool) -> Vec<(Place, i64)> {
        let moved = |(place, direction)| match direction {
            Direction::Debit | Direction::Post => Some((place, -self.amount)),
            Direction::Credit => Some((place, self.amount)),
            _ => None,
        };
        self.legs(step, undo).into_iter().filter_map(moved).collect()
    }

    fn transaction(&self, step: u32, undo: bool) -> StepWork {
        let mut operations = BTreeMap::<String, Operation>::new();
        for (place, direction) in self.legs(step, undo) {
            let is_named = ![Direction::Debit, Direction::Credit].contains(&direction);
            let lasts = if self.obstacle == Obstacle::Expires {
                BRIEF
            } else {
                LASTING
            };
            let amount = if direction == Direction::Release {
                0
            } else {
                self.amount
            };
            operations.entry(place.ledger).or_default().legs.push(Leg {
                reservation: if is_named { self.id.clone() } else { String::new() },
                expires_after: lasts.try_into().ok().filter(|_| direction == Direction::Reserve),
                ..leg(&place.account, direction, amount)
            });
        }
        let branch = |(participant, operation): (String, Operation)| StepBranch {
            participant,
            operation: operation.encode_to_vec().into(),
            ..StepBranch::default()
        };
        StepWork {
            branches: operations.into_iter().map(branch).collect(),
            events: vec![covenant_tests::relay::event(&self.id, 20)],
            ..StepWork::default()
        }
    }

    /// The saga's steps.
    pub fn definition(&self) -> SagaDefinition {
        let step = |name: &str, forward, undo: Option<StepWork>| {
            let (kind, attempts) = match undo {
                Some(_) => (StepKind::Undoable, ATTEMPTS),
                None => (StepKind::Pivot, PIVOT_ATTEMPTS),
            };
            SagaStep {
                name: name.into(),
                kind: kind.into(),
                forward: Some(forward),
                undo,
                attempts,
                backoff_ms: BACKOFF_MS,
                timeout_ms: TRY_TIMEOUT_MS,
                ..SagaStep::default()
            }
        };
        let action = |operation: &'static str| StepWork {
            action: Some(StepAction {
                service: SERVICE.into(),
                operation: operation.into(),
                ..StepAction::default()
            }),
            ..StepWork::default()
        };
        let book = if self.obstacle == Obstacle::SoldOut {
            SOLD_OUT
        } else {
            BOOK
        };
        let mut steps = vec![step(
            "hold",
            self.transaction(1, false),
            Some(self.transaction(1, true)),
        )];
        steps.extend(
            self.books
                .then(|| step("book", action(book), Some(action(CANCEL)))),
        );
        steps.push(step("pay", self.transaction(self.pivot(), false), None));
        let name = "order".into();
        SagaDefinition { name, steps }
    }

    /// Starts it, or repeats that, and records the answer if one comes. With `wait` the answer comes at the saga's end.
    pub async fn start(&mut self, client: &Client, when: When, wait: bool, timeout: Duration) {
        let request = StartSagaRequest {
            saga_id: self.id.clone(),
            created: Some(to_timestamp(self.created)),
            definition: Some(self.definition()),
            wait,
            trace: None,
        };
        if let Ok(saga) = client.sagas().start(&request, timeout).await {
            self.answered(when, &saga);
        }
    }

    /// Starts it, cancels it if that is its obstacle, and waits for its end. Each call takes at most `timeout`.
    pub async fn place(&mut self, client: &Client, dice: &mut Dice, timeout: Duration) {
        let (is_cancelled, pause_ms) = (self.obstacle == Obstacle::Cancelled, dice.within(0, 30));
        if dice.chance(50) || is_cancelled {
            self.start(client, When::Load, false, timeout).await;
        }
        if is_cancelled {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            if let Ok(saga) = client.sagas().cancel(&self.id, "by the caller", timeout).await {
                self.answered(When::Load, &saga);
            }
        }
        self.start(client, When::Load, true, timeout).await;
    }

    /// Asks for it and records the answer, also if that is NOT_FOUND.
    pub async fn look_up(&mut self, client: &Client, when: When, timeout: Duration) {
        match client.sagas().get(&self.id, timeout).await {
            Ok((saga, _)) => self.answered(when, &saga),
            Err(Error::Refused(refusal)) if refusal.kind == RefusalKind::NotFound => {
                self.answered(when, &Saga::default());
            }
            Err(_) => {}
        }
    }

    fn answered(&mut self, when: When, saga: &Saga) {
        let forward = saga.steps.iter().filter_map(|step| step.forward.as_ref());
        let undos = saga.steps.iter().rev().filter_map(|step| step.undo.as_ref());
        let done =
            (forward.chain(undos)).filter(|run| run.state() == StepState::Done && run.service.is_empty());
        self.answers.push(Seen {
            when,
            time_ns: now_ns(),
            stage: Stage::of(saga.state()),
            done: done.map(|run| run.id.clone()).collect(),
            turned_back: saga.turned_back.clone(),
        });
    }
}
