//! Builds the transactions that tests send: transfers, and branches that only check a balance.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_client::{Branch, Transaction, UnixMillis, Wait, unix_now};
use covenant_proto::ledger::v1::{Assertion, Direction, Leg, Operation};
use prost::Message;

use crate::checks::{Caller, Told};
use crate::cluster::{LEDGER_A, LEDGER_B};

/// The currency of the case study.
pub const CURRENCY: &str = "THB";

/// An account at a ledger.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
pub struct Place {
    /// The name under which the ledger joined.
    pub ledger: String,
    /// The account there.
    pub account: String,
}

impl Place {
    /// This account at this ledger.
    pub fn new(ledger: &str, account: &str) -> Self {
        let (ledger, account) = (ledger.to_owned(), account.to_owned());
        Self { ledger, account }
    }
}

/// An amount from one account to another.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// The transaction's id.
    pub id: String,
    /// When the caller first sent it.
    pub created: UnixMillis,
    /// The account to debit.
    pub from: Place,
    /// The account to credit.
    pub to: Place,
    /// Minor units of [`CURRENCY`].
    pub amount: i64,
    /// The deadline on the coordinator's clock.
    pub timeout: Duration,
    /// When the caller wants its answer.
    pub wait: Wait,
}

impl Transfer {
    /// A transfer from alice at ledger A to bob at ledger B, created now. Its timeout leaves room for a crash and a
    /// restart.
    pub fn new(id: impl Into<String>, amount: i64) -> Self {
        Self {
            id: id.into(),
            created: unix_now(),
            from: Place::new(LEDGER_A, "alice"),
            to: Place::new(LEDGER_B, "bob"),
            amount,
            timeout: Duration::from_secs(15),
            wait: Wait::Decided,
        }
    }

    /// With another deadline.
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Answered only when every branch has acknowledged.
    pub fn completed(mut self) -> Self {
        self.wait = Wait::Completed;
        self
    }

    /// The record of this transfer's caller, with the answer `told`.
    pub fn caller(&self, told: Told) -> Caller {
        let (id, created) = (self.id.clone(), self.created);
        Caller { id, created, told }
    }

    /// What the client sends.
    pub fn transaction(&self) -> Transaction {
        let mut operations: BTreeMap<&str, Operation> = BTreeMap::new();
        for (place, direction) in [(&self.from, Direction::Debit), (&self.to, Direction::Credit)] {
            let operation = operations.entry(&place.ledger).or_default();
            operation.legs.push(leg(&place.account, direction, self.amount));
        }
        let branches = operations
            .into_iter()
            .map(|(name, operation)| branch(name, operation));
        self.with_branches(branches.collect())
    }

    /// A transaction with its id, time and deadline, but other branches.
    pub fn with_branches(&self, branches: Vec<Branch>) -> Transaction {
        Transaction {
            id: self.id.clone(),
            created: self.created,
            branches,
            timeout: Some(self.timeout),
            wait: self.wait,
            trace: None,
        }
    }
}

/// A branch with this operation.
pub fn branch(ledger: &str, operation: Operation) -> Branch {
    Branch::new(ledger, operation.encode_to_vec())
}

/// A read-only branch that checks that the account has at least `at_least` available.
pub fn assert_branch(ledger: &str, account: &str, at_least: i64) -> Branch {
    let assertion = Assertion {
        account: account.to_owned(),
        at_least,
        currency: CURRENCY.to_owned(),
    };
    let (legs, assertions) = (Vec::new(), vec![assertion]);
    branch(
        ledger,
        Operation {
            legs,
            assertions,
            ..Operation::default()
        },
    )
}

/// A debit or credit of one account.
pub fn leg(account: &str, direction: Direction, amount: i64) -> Leg {
    Leg {
        account: account.to_owned(),
        direction: direction.into(),
        amount,
        currency: CURRENCY.to_owned(),
        ..Leg::default()
    }
}
