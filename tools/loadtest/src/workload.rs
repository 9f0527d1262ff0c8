//! Generates the transactions of the load from a seed and their number.
//!
//! The first ledger pays and every other one receives 1, so the outcomes alone say how much money must have moved.

use bytes::Bytes;
use covenant_client::{Branch, Event, Transaction, Wait, to_timestamp, unix_now};
use covenant_kit::operation;
use covenant_proto::v1::{SagaDefinition, SagaStep, StartSagaRequest, StepBranch, StepKind, StepWork};
use fastrand::Rng;

use crate::options::Load;

pub(crate) const CURRENCY: &str = "THB";

/// More than any account has.
const TOO_MUCH: i64 = i64::MAX / 2;

/// What a transaction is meant to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Intent {
    /// It commits, and every ledger but the first receives 1.
    Moves,
    /// Like `Moves`, but the last ledger only reads.
    LastReads,
    /// The first ledger refuses it.
    Aborts,
}

pub(crate) struct Workload {
    load: Load,
    ledgers: Vec<String>,
    /// The accounts' cumulative Zipf weights.
    weights: Vec<f64>,
    /// The usual debit and credit of each account, encoded once to keep the callers cheap.
    usual: Vec<[Bytes; 2]>,
    /// One prebuilt event per account; empty if the load has no events.
    events: Vec<Event>,
}

impl Workload {
    pub(crate) fn new(load: Load, ledgers: Vec<String>) -> Self {
        let weights = (1..=load.accounts).scan(0.0, |sum, rank| {
            *sum += f64::from(rank).powf(-load.skew);
            Some(*sum)
        });
        let usual = |number| [post(number, 1 - ledgers.len() as i64), post(number, 1)];
        let event = |number| {
            let [from, to] = [0, 1].map(|at| format!("{}/{}", ledgers[at], account(number)));
            operation::transfer_completed(&from, &to, 1, CURRENCY)
        };
        Self {
            events: (0..load.accounts as usize)
                .filter(|_| load.with_event)
                .map(event)
                .collect(),
            weights: weights.collect(),
            usual: (0..load.accounts as usize).map(usual).collect(),
            load,
            ledgers,
        }
    }

    pub(crate) fn events(&self, number: u64) -> &[Event] {
        let at = (number % u64::from(self.load.accounts)) as usize;
        self.events.get(at..=at).unwrap_or_default()
    }

    /// Five transfers, each with an undo that pays the money back.
    pub(crate) fn saga(&self, prefix: &str, number: u64) -> StartSagaRequest {
        let step = |at: u64| {
            let branches = self.transaction(prefix, 5 * number + at).1.branches.into_iter();
            let branch = |one: Branch| StepBranch {
                participant: one.participant,
                operation: one.operation,
                ..StepBranch::default()
            };
            let forward = StepWork {
                branches: branches.map(branch).collect(),
                ..StepWork::default()
            };
            let mut undo = forward.clone();
            if let [first, second, ..] = &mut undo.branches[..] {
                std::mem::swap(&mut first.operation, &mut second.operation);
            }
            SagaStep {
                name: format!("transfer-{at}"),
                kind: StepKind::Undoable.into(),
                forward: Some(forward),
                undo: Some(undo),
                ..SagaStep::default()
            }
        };
        StartSagaRequest {
            saga_id: format!("{prefix}-{number}"),
            created: Some(to_timestamp(unix_now())),
            definition: Some(SagaDefinition {
                name: "bench".into(),
                steps: (0..5).map(step).collect(),
            }),
            wait: true,
            trace: None,
        }
    }

    pub(crate) fn transaction(&self, prefix: &str, number: u64) -> (Intent, Transaction) {
        let mut random = Rng::with_seed(self.load.seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let intent = match random.u8(..100) {
            percent if percent < self.load.aborts => Intent::Aborts,
            percent if percent < self.load.aborts + self.load.read_only => Intent::LastReads,
            _ => Intent::Moves,
        };
        let (last, accounts) = (self.ledgers.len() - 1, self.weights.len());
        let branch = |(index, ledger)| {
            let weight = random.f64() * self.weights[accounts - 1];
            let picked = self.weights.partition_point(|sum| *sum < weight);
            let operation = match (intent, index) {
                (Intent::Aborts, 0) => post(picked, -TOO_MUCH),
                // No ledger is left to be paid, so the money moves within the first.
                (Intent::LastReads, 0) if last == 1 => {
                    let (from, to) = (account(picked), account((picked + 1) % accounts));
                    operation::post(&[(&from, -1), (&to, 1)], CURRENCY).into()
                }
                (Intent::LastReads, 0) => post(picked, 1 - last as i64),
                (Intent::LastReads, _) if index == last => operation::read(&account(picked), CURRENCY).into(),
                _ => self.usual[picked][usize::from(index > 0)].clone(),
            };
            Branch::new(ledger, operation)
        };
        let transaction = Transaction {
            id: format!("{prefix}-{number}"),
            created: unix_now(),
            branches: self.ledgers.iter().enumerate().map(branch).collect(),
            timeout: None,
            wait: Wait::Decided,
            trace: None,
        };
        (intent, transaction)
    }
}

pub(crate) fn account(number: usize) -> String {
    format!("bench-{number}")
}

fn post(number: usize, amount: i64) -> Bytes {
    operation::post(&[(&account(number), amount)], CURRENCY).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_of_intents_and_hot_accounts_are_as_asked_for() {
        for (skew, hottest) in [(0.0, 1..40), (1.0, 1_000..1_700), (2.0, 5_500..6_500)] {
            let load = Load {
                accounts: 1_000,
                aborts: 10,
                read_only: 30,
                skew,
                ..Load::default()
            };
            let workload = Workload::new(load, ["a", "b", "c"].map(String::from).into());
            let all: Vec<_> = (0..10_000).map(|n| workload.transaction("r", n)).collect();
            let count = |intent| all.iter().filter(|one| one.0 == intent).count();
            assert!((900..1_100).contains(&count(Intent::Aborts)));
            assert!((2_800..3_200).contains(&count(Intent::LastReads)));
            let first = all.iter().filter(|one| one.1.branches[1].operation == post(0, 1));
            assert!(hottest.contains(&first.count()), "{skew}");
            assert_eq!(all[5].1.branches, workload.transaction("r", 5).1.branches);
        }
    }
}
