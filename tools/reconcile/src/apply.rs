//! Books the corrections of a report, and closes the heuristics that are settled.
//!
//! A correction's id follows from its difference, and the coordinator and the ledger each take an id once. So a run may
//! be repeated, or killed at any moment, and nothing needs to be remembered here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use covenant_client::v1::{ForgetOrder, OperateRequest, operate_request::Order};
use covenant_client::{Branch, Client, Error, Outcome, RefusalKind, Transaction, View, Wait, Why, unix_now};
use covenant_kit::output::say;
use covenant_kit::progress::Progress;
use covenant_kit::table::{Column, Table, cell, column, joined};
use covenant_kit::{READ_TIMEOUT, ledger_client};
use covenant_proto::ledger::v1::{Direction, Leg};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::Instant;

use crate::ledgers::Ledger;
use crate::legs::{self, encode_correction};
use crate::report::Report;

/// The longest note of a correction, in bytes. With it the operation is still short enough for the coordinator to keep.
pub const MAX_NOTE_BYTES: usize = 256;

/// How many independent corrections are sent at a time.
const MAX_IN_FLIGHT: usize = 32;

/// How long the votes of a correction may take. An abort uses up an id, so this is generous.
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);

const EXECUTE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for a coordinator that takes no new ids, as in the minute after `clear-suspect` (R3).
const CLEARING_TIMEOUT: Duration = Duration::from_secs(75);

const CLEARING_POLL: Duration = Duration::from_millis(500);

const COMMITTED: &str = "COMMITTED";
const NOT_SENT: &str = "NOT_SENT";
const UNKNOWN: &str = "UNKNOWN";

const CORRECTIONS: &[Column] = &[
    column("CORRECTION", "id"),
    column("PARTICIPANT", "participant"),
    column("LEGS", "legs").format(|legs| joined(legs, ", ", cell)),
    column("RESULT", "result"),
    column("DETAIL", "detail"),
];

/// One correction, and what became of it.
#[derive(Clone, Serialize)]
pub struct Correction {
    id: String,
    /// The transaction that it corrects.
    transaction_id: String,
    participant: String,
    legs: Vec<String>,
    #[serde(skip)]
    wanted: Vec<Leg>,
    result: &'static str,
    detail: Option<String>,
}

/// The sums of some corrections at one ledger in one currency, in minor units.
#[derive(Default, Serialize)]
pub struct Total {
    participant: String,
    currency: String,
    corrections: u64,
    credited: i128,
    debited: i128,
    reserved: i128,
    /// The number of reservations that are posted or released.
    reservations_ended: u64,
}

impl Correction {
    /// The corrections of a report that need nothing from an operator, in the order in which they must run.
    #[must_use]
    pub fn of(report: &Report) -> Vec<Self> {
        let ready = report.differences.iter().filter(|one| !one.legs.is_empty());
        let corrections = ready.filter_map(|one| {
            Some(Self {
                id: one.correction.clone()?,
                transaction_id: one.transaction_id.clone(),
                participant: one.ledger()?.to_owned(),
                legs: one.legs.clone(),
                wanted: one.wanted.clone()?,
                result: "WOULD_BE_DONE",
                detail: None,
            })
        });
        corrections.collect()
    }

    /// Whether it is booked.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        self.result == COMMITTED
    }

    /// Whether it was held back, so that trying again at once would change nothing.
    #[must_use]
    pub fn is_not_sent(&self) -> bool {
        self.result == NOT_SENT
    }

    /// Whether it may or may not be booked.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.result == UNKNOWN
    }

    /// Adds corrections up by ledger and currency.
    pub fn totals<'a>(corrections: impl IntoIterator<Item = &'a Self>) -> Vec<Total> {
        let mut totals = BTreeMap::<(&str, &str), Total>::new();
        for one in corrections {
            let mut counted = BTreeSet::new();
            for leg in &one.wanted {
                let total = totals
                    .entry((&one.participant, &leg.currency))
                    .or_insert_with(|| Total {
                        participant: one.participant.clone(),
                        currency: leg.currency.clone(),
                        ..Total::default()
                    });
                total.corrections += u64::from(counted.insert(&leg.currency));
                total.credited += i128::from(legs::signed(leg).max(0));
                total.debited -= i128::from(legs::signed(leg).min(0));
                total.reservations_ended += u64::from(legs::ends(leg));
                if leg.direction() == Direction::Reserve {
                    total.reserved += i128::from(leg.amount);
                }
            }
        }
        totals.into_values().collect()
    }

    /// Corrections and their totals as tables.
    #[must_use]
    pub fn tables(corrections: &[Self], totals: &[Total]) -> Vec<Table> {
        let mut sums = Table::new(&[
            "PARTICIPANT",
            "CURRENCY",
            "CORRECTIONS",
            "CREDITED",
            "DEBITED",
            "RESERVED",
            "RESERVATIONS-ENDED",
        ])
        .right(&[2, 3, 4, 5, 6]);
        for one in totals {
            let numbers = [
                one.corrections.into(),
                one.credited,
                one.debited,
                one.reserved,
                one.reservations_ended.into(),
            ];
            let names = [one.participant.clone(), one.currency.clone()].into_iter();
            sums.row(names.chain(numbers.map(|number| number.to_string())).collect());
        }
        vec![Table::of(CORRECTIONS, corrections, false), sums]
    }

    /// Says why the ledger would refuse it. An abort would use up one of the correction's few ids.
    async fn obstacle(&self, ledger: &Ledger) -> Result<Option<String>, Error> {
        for name in BTreeSet::from_iter(self.wanted.iter().map(|leg| &leg.account)) {
            let account = match ledger_client::account(&ledger.link, name).await {
                Err(Error::Refused(refusal)) if refusal.kind == RefusalKind::NotFound => {
                    return Ok(Some(format!(
                        "{} has no account {name}: start it with --open for that account",
                        ledger.name
                    )));
                }
                account => account?,
            };
            let taken = self
                .wanted
                .iter()
                .filter(|leg| leg.account == *name && legs::takes(leg));
            let needed: i128 = taken.map(|leg| i128::from(leg.amount)).sum();
            if account.closed {
                return Ok(Some(format!(
                    "{name} is closed: book the correction to another account, under the same id"
                )));
            }
            if needed > account.available.into() {
                let available = account.available;
                return Ok(Some(format!(
                    "the correction takes {needed} from {name}, which has only {available} available: settle the other differences first, or pay money in"
                )));
            }
        }
        Ok(None)
    }

    async fn send(
        &self,
        client: &Client,
        ledger: &Ledger,
        note: &str,
    ) -> Result<(&'static str, Option<String>), Error> {
        if let Some(why) = self.obstacle(ledger).await? {
            return Ok((NOT_SENT, Some(why)));
        }
        let (progress, until) = (Progress::default(), Instant::now() + CLEARING_TIMEOUT);
        loop {
            let transaction = correction_transaction(&self.id, &self.participant, &self.wanted, note);
            return Ok(match client.execute(&transaction, EXECUTE_TIMEOUT).await? {
                Outcome::Committed(_) => (COMMITTED, None),
                Outcome::Aborted(view) => ("ABORTED", Some(why_aborted(&view))),
                Outcome::Unknown(unknown) if matches!(unknown.why, Why::Said) => {
                    let view = unknown.known.unwrap_or_default();
                    if view.xid.is_none() && Instant::now() < until {
                        progress.show("waiting until the coordinator takes new transactions");
                        tokio::time::sleep(CLEARING_POLL).await;
                        continue;
                    }
                    (UNKNOWN, Some(view.detail))
                }
                _ => (UNKNOWN, Some("the coordinator gave no final answer".to_owned())),
            });
        }
    }
}

fn why_aborted(view: &View) -> String {
    let no = view.branches.iter().find_map(|branch| branch.reason.as_ref());
    no.map_or_else(
        || "the ledger did not vote in time, or somebody aborted it".to_owned(),
        |no| format!("{}: {}", no.code, no.detail),
    )
}

/// The transaction that books these legs at one ledger, and ends when the ledger has them.
#[must_use]
pub fn correction_transaction(id: &str, ledger: &str, legs: &[Leg], note: &str) -> Transaction {
    Transaction {
        id: id.to_owned(),
        created: unix_now(),
        branches: vec![Branch::new(ledger, encode_correction(legs, note))],
        timeout: Some(VOTE_TIMEOUT),
        wait: Wait::Completed,
        trace: None,
    }
}

/// How many corrections from the start can run together: none needs money or a reservation's name that another frees.
fn independent(corrections: &[Correction]) -> usize {
    let mut gaining = BTreeSet::new();
    let fits = corrections.iter().take(MAX_IN_FLIGHT).take_while(|one| {
        let needs = one
            .wanted
            .iter()
            .any(|leg| legs::takes(leg) && gaining.contains(&(&one.participant, &leg.account)));
        let gains = one.wanted.iter().filter(|leg| !legs::takes(leg));
        gaining.extend(gains.map(|leg| (&one.participant, &leg.account)));
        !needs
    });
    fits.count()
}

/// Books corrections in their order, and records each result in it. After an unknown outcome the rest is not sent.
pub async fn book(client: &Client, ledgers: &[Ledger], corrections: &mut [Correction], note: &str) {
    corrections.iter_mut().for_each(|one| one.result = NOT_SENT);
    let (progress, total, mut from) = (Progress::default(), corrections.len(), 0);
    while from < total {
        progress.show(&format!("{from} of {total} corrections sent"));
        let to = from + independent(&corrections[from..]);
        let sent = corrections[from..to].iter_mut().map(async |one| {
            let Some(ledger) = ledgers.iter().find(|ledger| ledger.name == one.participant) else {
                return;
            };
            (one.result, one.detail) = match one.send(client, ledger, note).await {
                Ok(result) => result,
                // Another run has sent this id with another note.
                Err(Error::Refused(refusal)) if refusal.kind == RefusalKind::AlreadyExists => {
                    ("ALREADY_DONE", None)
                }
                Err(error @ Error::Refused(_)) => (NOT_SENT, Some(error.to_string())),
                // A server cannot be reached, and each further correction would wait for it in vain.
                Err(error) => (UNKNOWN, Some(error.to_string())),
            };
        });
        join_all(sent).await;
        if corrections[from..to].iter().any(Correction::is_unknown) {
            return;
        }
        from = to;
    }
}

/// Forgets the heuristics whose branches the report shows as settled, and returns how many that were.
pub async fn close_heuristics(
    client: &Client,
    report: &Report,
    actor: &str,
    reason: &str,
) -> Result<usize, Error> {
    let mut closed = 0;
    for one in &report.settled_heuristics {
        let request = OperateRequest {
            actor: actor.to_owned(),
            reason: reason.to_owned(),
            etag: one.etag.clone(),
            validate_only: false,
            order: Some(Order::Forget(ForgetOrder {
                xid: one.xid,
                participant: one.participant.clone(),
            })),
        };
        match client.operators().operate(&request, READ_TIMEOUT).await {
            Ok(_) => closed += 1,
            Err(Error::Refused(refusal)) => say(&format!(
                "the heuristic of {} stays open: {}",
                one.transaction_id, refusal.message
            )),
            Err(error) => return Err(error),
        }
    }
    Ok(closed)
}
