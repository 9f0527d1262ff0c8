//! The record of a chaos run: each request with all its answers, and the final state.

use std::time::Duration;

use covenant_client::{Client, Outcome, Transaction, UnixMillis, Wait};
use covenant_proto::ledger::v1::{Direction, Operation};
use covenant_proto::v1::Xid;
use serde::{Deserialize, Serialize};

use super::bookings::Booking;
use super::feed::{Published, Reader};
use super::orders::Order;
use covenant_tests::faults::clock::now_ns;
use covenant_tests::snapshot::Snapshot;
use covenant_tests::transfer::{Place, assert_branch, branch, leg};

/// The number of accounts in each ledger.
pub const ACCOUNTS: usize = 8;

/// What each account has at the opening, in minor units.
pub const OPENING: i64 = 5_000;

/// More than any account ever has.
pub const TOO_MUCH: i64 = 1_000_000_000_000;

/// The deadline of every transaction, in milliseconds.
const DEADLINE_MS: u64 = 3_000;

/// The name of a ledger.
pub fn ledger_name(ledger: usize) -> String {
    format!("ledger-{}", ledger + 1)
}

/// The name of an account.
pub fn account_name(account: usize) -> String {
    format!("a{account}")
}

/// An account at a ledger.
pub fn place(ledger: usize, account: usize) -> Place {
    Place::new(&ledger_name(ledger), &account_name(account))
}

/// All that callers sent and were told.
#[derive(Clone, Default, Debug, Serialize)]
pub struct History {
    /// The transactions.
    pub asked: Vec<Asked>,
    /// The sagas.
    pub orders: Vec<Order>,
    /// What was read from the feed during the faults.
    pub reader: Reader,
}

/// What a caller does besides retrying until it has an answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Manner {
    /// Nothing else.
    Plain,
    /// Hangs up during its first call.
    HangUp,
    /// Sends it again after the answer.
    Again,
    /// Sends an abort while the transaction runs.
    Abort,
    /// Sends other content under the same id after the answer.
    OtherContent,
    /// Debits more than the account has.
    Overdraft,
}

/// One movement of money.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Move {
    /// The ledger, from 0.
    pub ledger: usize,
    /// The account there, from 0.
    pub account: usize,
    /// The credit in minor units; negative for a debit.
    pub amount: i64,
}

/// The phase of the run in which an answer came.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum When {
    /// While faults were injected.
    Load,
    /// After all faults had ended.
    #[serde(rename = "mended")]
    Healed,
    /// After everything was killed and started once more.
    Restarted,
}

/// The result of a call.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Said {
    /// COMMITTED, as this attempt.
    Committed(String),
    /// ABORTED, with this reason code.
    Aborted(String),
    /// IN_PROGRESS, UNKNOWN, NOT_FOUND or EXPIRED.
    Open(&'static str),
    /// An error that guarantees that nothing ran, with its reason.
    Refused(String),
}

impl Said {
    /// Classifies the result of a call.
    pub fn of(result: &Result<Outcome, covenant_client::Error>) -> Self {
        match result {
            Ok(Outcome::Committed(view)) => Self::Committed(view.xid.map(xid_text).unwrap_or_default()),
            Ok(Outcome::Aborted(view)) => Self::Aborted(view.reason.clone().unwrap_or_default().code),
            Ok(open) => Self::Open(open.word()),
            Err(covenant_client::Error::Refused(refusal)) => Self::Refused(refusal.reason.clone()),
            Err(_) => Self::Refused("NEVER_SENT".to_owned()),
        }
    }

    /// Whether the answer may never change.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Committed(_) | Self::Aborted(_))
    }
}

/// One answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Answer {
    /// The phase in which it came.
    pub when: When,
    /// The result.
    pub said: Said,
}

/// One transaction id, with every answer that its caller got.
#[derive(Clone, Debug, Serialize)]
pub struct Asked {
    /// The transaction's id.
    pub id: String,
    /// When the caller first sent it.
    pub created: UnixMillis,
    /// What the caller does besides retrying.
    pub manner: Manner,
    /// The movements of money.
    pub moves: Vec<Move>,
    /// The ledger of a read-only branch, if there is one.
    pub looks_at: Option<usize>,
    /// The number of events that the caller attaches.
    pub events: usize,
    /// Whether the ledgers add an event for each account that moves.
    pub ledgers_publish: bool,
    /// When it was first sent, on the machine's monotonic clock.
    pub sent_ns: u64,
    /// When the first final answer came, on the same clock.
    pub told_ns: Option<u64>,
    /// The answers in order, without consecutive duplicates.
    pub answers: Vec<Answer>,
    /// Answers to other content under its id.
    pub to_other_content: Vec<Answer>,
}

impl Asked {
    /// A request created now, without events and with no answers yet.
    pub fn new(id: String, manner: Manner, moves: Vec<Move>, looks_at: Option<usize>) -> Self {
        Self {
            id,
            created: covenant_client::unix_now(),
            manner,
            moves,
            looks_at,
            events: 0,
            ledgers_publish: false,
            sent_ns: now_ns(),
            told_ns: None,
            answers: Vec::new(),
            to_other_content: Vec::new(),
        }
    }

    /// Sends it.
    pub async fn send(&self, client: &Client, timeout: Duration) -> Said {
        self.send_amounts(1, client, timeout).await
    }

    /// Sends a transaction with the same id and different amounts.
    pub async fn send_other_content(&self, client: &Client, timeout: Duration) -> Said {
        self.send_amounts(3, client, timeout).await
    }

    async fn send_amounts(&self, times: i64, client: &Client, timeout: Duration) -> Said {
        let transaction = self.with_amounts(times);
        let events = vec![covenant_tests::relay::event(&self.id, 20); self.events];
        Said::of(&client.execute_with_events(&transaction, &events, timeout).await)
    }

    fn with_amounts(&self, times: i64) -> Transaction {
        let mut operations = std::collections::BTreeMap::<String, Operation>::new();
        for one in &self.moves {
            let direction = if one.amount < 0 {
                Direction::Debit
            } else {
                Direction::Credit
            };
            let leg = leg(&account_name(one.account), direction, one.amount.abs() * times);
            let operation = operations.entry(ledger_name(one.ledger)).or_default();
            operation.legs.push(leg);
            operation.emit_events = self.ledgers_publish;
        }
        let branches = operations.into_iter().map(|(name, legs)| branch(&name, legs));
        // The assertion always holds, and differs in other content.
        let look = |ledger| assert_branch(&ledger_name(ledger), &account_name(0), 1 - times);
        let branches = branches.chain(self.looks_at.map(look)).collect();
        Transaction {
            id: self.id.clone(),
            created: self.created,
            branches,
            timeout: Some(Duration::from_millis(DEADLINE_MS)),
            wait: Wait::Decided,
            trace: None,
        }
    }

    /// Records an answer, unless it equals the previous one.
    pub fn answered(&mut self, when: When, said: Said) {
        if said.is_final() {
            self.told_ns.get_or_insert_with(now_ns);
        }
        let answer = Answer { when, said };
        if self.answers.last() != Some(&answer) {
            self.answers.push(answer);
        }
    }

    /// The first final answer.
    pub fn told(&self) -> Option<&Said> {
        self.answers
            .iter()
            .map(|answer| &answer.said)
            .find(|said| said.is_final())
    }
}

/// An attempt as text.
pub fn xid_text(xid: Xid) -> String {
    format!(
        "{:016x}{:016x}.{}.{:x}.{}",
        xid.lineage_high, xid.lineage_low, xid.counter, xid.bits, xid.seq
    )
}

/// The size of one data directory at the end.
#[derive(Clone, Debug, Serialize)]
pub struct LogSize {
    /// The name of the process.
    pub process: String,
    /// The disk usage of its files, in bytes.
    pub bytes: u64,
    /// The number of items that it must keep: outcomes, sagas and events at a coordinator, entries at a ledger.
    pub kept: u64,
    /// The records that one more start would replay.
    pub replayed: u64,
    /// How often it was started; the log keeps every start.
    pub starts: u64,
}

/// The final state, after the faults have ended and the servers have become idle and stopped.
#[derive(Clone, Debug)]
pub struct Ends {
    /// The ledgers' contents and the coordinator's unfinished transactions.
    pub world: Snapshot,
    /// What the service did.
    pub bookings: Vec<Booking>,
    /// The whole feed.
    pub feed: Vec<Published>,
    /// Process failures: unexpected exits, panics, failed starts and unclean stops.
    pub processes: Vec<String>,
    /// Processes that were still there after all were stopped.
    pub leaked: Vec<String>,
    /// The sizes of the data directories.
    pub logs: Vec<LogSize>,
    /// How many starts and stops were checked.
    pub starts: usize,
}
