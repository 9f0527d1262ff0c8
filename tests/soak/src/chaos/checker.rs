//! Checks the answers that callers got in a chaos run against the final state, claim by claim.
//!
//! It is a pure function, so that tests can feed it falsified histories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use serde::Serialize;

use super::history::{
    ACCOUNTS, Asked, Ends, History, Manner, OPENING, Said, When, account_name, ledger_name, place, xid_text,
};
use super::nodes::CHECKPOINT_RECORDS;
use super::orders::{ESCROW, ESCROW_OPENING, Order, Stage, run_of};
use super::{feed, order_checks};
use covenant_tests::checks;
use covenant_tests::transfer::Place;

/// The maximum number of violations described per claim. The rest are only counted.
pub const MAX_TOLD: usize = 10;

/// The fixed disk allowance of a data directory, in bytes, for sled's segments and a checkpoint in progress. Measured:
/// at most 2.1 MB.
pub const LOG_BASE_BYTES: u64 = 8 << 20;

/// The disk allowance per retained outcome or entry, in bytes. Measured over 174,372 ids: 307 per outcome, 108 per
/// entry.
pub const LOG_BYTES_PER_KEPT: u64 = 512;

/// The maximum number of records that a start may replay, besides one per earlier start. It covers the records until
/// the next checkpoint is due, those appended while it is written, and its own. Measured: at most 606.
///
/// Without checkpoints a log has about 2 records per id. Disk usage would not reveal that, because the archive takes
/// what a checkpoint drops.
pub const MAX_REPLAYED: u64 = 4 * CHECKPOINT_RECORDS;

/// The verdict on a claim or a run, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// At least one item was checked, and none violates the claim.
    Holds,
    /// There was nothing to check, so the claim is untested.
    NotMet,
    /// At least one item violates the claim.
    Violated,
}

const CLAIMS: &str = "
    answers: a final answer never changes, and is given again after the faults and after a restart of everything (S11)
    outcomes: every id that was sent has one outcome in the end
    own content: a repeat is never refused as other content
    overdrafts: an overdraft never commits
    other content: other content under a decided id never gets its outcome
    effects: each committed attempt has its entries exactly once, and there are no other entries (S1, S9, S15)
    balances: every account has its opening balance plus what committed ids and completed sagas moved
    money: all ledgers together add up (S14)
    saga answers: no later answer about a saga takes back its existence, its direction, its end or a step that was done
    saga ends: every saga that was sent ends, and one that a participant must refuse is COMPENSATED
    completed: a COMPLETED saga has paid exactly once, by the transactions that it names
    compensated: a COMPENSATED saga has paid nothing, and has given back exactly once what it took
    reservations: a reservation lasts until it is posted, released or expired, and none is left
    bookings: a COMPLETED saga has booked exactly once; any other has not booked, or has cancelled exactly once
    events: every event of a committed transaction is in the feed exactly once, and no other is (E1)
    event order: positions have no gaps, a transaction's events are together, and they follow those decided before
    events read: what a reader got during the faults is how the feed begins in the end (E4)
    quiet: nothing is in progress, in doubt or held (L1, L2, L3, S8)
    processes: no process panics or ends by itself; each starts again and stops with 0
    restore: the restored copy lacked something: sagas at a coordinator, entries at a ledger
    charged once: with its corrections, a transfer has moved its money once or not at all, as its caller was told
    sagas once: every saga has ended as its caller was told, and has paid and booked once if COMPLETED, and otherwise not at all
    listed: after the restore, every saga that had an effect was known to the coordinator or listed as lost
    events left: no event is in the restored feed twice, and none of a transaction that was aborted
    faults: every kind of fault on etcd hit something
    held: no ledger holds money for as long as the lease plus the margin
    deposed: a deposed owner never denies a commit of its successor
    leaks: no process is left behind
    logs: a data directory is bounded by what it must keep, and a replay by checkpoints (L4)";

/// The result of checking one claim.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Check {
    /// Its name.
    pub name: &'static str,
    /// What must hold.
    pub claim: &'static str,
    /// How many items were checked.
    pub looked_at: usize,
    /// How many of them violate it.
    pub violated: usize,
    /// Descriptions of the first [`MAX_TOLD`] violations.
    pub told: Vec<String>,
}

impl Check {
    /// An empty check for the claim with this name in [`CLAIMS`].
    pub(super) fn new(name: &'static str) -> Self {
        Self::among(CLAIMS, name)
    }

    /// An empty check for the line `NAME: CLAIM` of `claims`.
    pub(super) fn among(claims: &'static str, name: &'static str) -> Self {
        let claim = claims
            .lines()
            .find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(": "));
        Self {
            name,
            claim: claim.expect("every check has a claim"),
            ..Self::default()
        }
    }

    /// Checks `holds` on each item.
    pub(super) fn all<T: Debug>(
        name: &'static str,
        items: impl IntoIterator<Item = T>,
        holds: fn(&T) -> bool,
    ) -> Self {
        let mut check = Self::new(name);
        for item in items {
            check.look(holds(&item), || format!("{item:?}"));
        }
        check
    }

    pub(super) fn look(&mut self, holds: bool, say: impl FnOnce() -> String) {
        self.looked_at += 1;
        if !holds {
            self.violated += 1;
            if self.told.len() < MAX_TOLD {
                self.told.push(say());
            }
        }
    }

    /// The verdict on this claim.
    pub fn verdict(&self) -> Verdict {
        match (self.violated, self.looked_at) {
            (0, 0) => Verdict::NotMet,
            (0, _) => Verdict::Holds,
            _ => Verdict::Violated,
        }
    }
}

impl std::fmt::Display for Check {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (violated, all) = (self.violated, self.looked_at);
        write!(out, "check {:<42} {:?}, ", self.name, self.verdict())?;
        write!(out, "{violated} of {all} violate it: {}", self.claim)?;
        self.told.iter().try_for_each(|told| write!(out, "\n    {told}"))
    }
}

/// Checks the claims that apply to every run.
pub fn check(history: &History, ledgers: usize, ends: &Ends) -> Vec<Check> {
    [
        answers(&history.asked),
        vec![effects(history, ends), balances(history, ledgers, ends)],
        order_checks::check(&history.orders, &ends.world, &ends.bookings),
        feed::check(history, &ends.feed),
        left_behind(ledgers, ends),
    ]
    .concat()
}

fn answers(asked: &[Asked]) -> Vec<Check> {
    let decided = asked.iter().filter(|one| one.told().is_some());
    let overdrafts = asked.iter().filter(|one| one.manner == Manner::Overdraft);
    let other_content = asked.iter().filter(|one| !one.to_other_content.is_empty());
    vec![
        Check::all("answers", decided, |one| stays_final(one)),
        Check::all(
            "outcomes",
            asked,
            |one| matches!(one.answers.last(), Some(last) if last.when == When::Restarted && last.said.is_final()),
        ),
        Check::all("own content", asked, |one| {
            let refused = Said::Refused("OTHER_CONTENT".to_owned());
            one.answers.iter().all(|answer| answer.said != refused)
        }),
        Check::all("overdrafts", overdrafts, |one| {
            !matches!(one.told(), Some(Said::Committed(_)))
        }),
        Check::all("other content", other_content, |one| {
            // A fence has no content, so it matches any.
            let fence = Said::Aborted("FENCED_BEFORE_EXECUTE".to_owned());
            let mut answers = one.to_other_content.iter();
            answers.all(|answer| !answer.said.is_final() || answer.said == fence)
        }),
    ]
}

/// Checks the claims that need no history.
pub(super) fn left_behind(ledgers: usize, ends: &Ends) -> Vec<Check> {
    let opened = ledgers as i128 * i128::from(ACCOUNTS as i64 * OPENING + ESCROW_OPENING);
    let money = checks::s14_conservation(&ends.world, opened);
    let quiet =
        (!ends.world.ledgers.is_empty()).then(|| (&ends.world.transactions, checks::quiet(&ends.world)));
    let starts = (0..ends.starts.max(ends.processes.len())).map(|at| ends.processes.get(at));
    vec![
        Check::all("money", [money], Result::is_ok),
        Check::all("quiet", quiet, |(open, held)| open.is_empty() && held.is_ok()),
        Check::all("processes", starts, Option::is_none),
        Check::all("leaks", [&ends.leaked], |left| left.is_empty()),
        Check::all("logs", &ends.logs, |log| {
            log.bytes <= LOG_BASE_BYTES + LOG_BYTES_PER_KEPT * log.kept
                && log.replayed <= MAX_REPLAYED + log.starts
        }),
    ]
}

fn stays_final(one: &Asked) -> bool {
    let mut after = one.answers.iter().skip_while(|answer| !answer.said.is_final());
    let differs = after.any(|answer| match &answer.said {
        // These contradict the final answer, because no run outlasts the retention time.
        Said::Open(word) => ["NOT_FOUND", "EXPIRED"].contains(word),
        Said::Refused(reason) => reason == "OTHER_CONTENT",
        said => Some(said) != one.told(),
    });
    let last = |when| Some(&one.answers.iter().rfind(|answer| answer.when == when)?.said);
    !differs && [When::Healed, When::Restarted].map(last) == [one.told(); 2]
}

/// The entries of one id: (ledger, account, amount, attempt), sorted.
type Entries = Vec<(String, String, i64, String)>;

/// The entries that a committed transaction must have left, including each ledger's clearing entry.
fn expected(one: &Asked, xid: &str) -> Entries {
    let mut entries = Entries::new();
    let mut clearing: BTreeMap<usize, i64> = BTreeMap::new();
    for moved in &one.moves {
        *clearing.entry(moved.ledger).or_default() -= moved.amount;
        let account = account_name(moved.account);
        entries.push((ledger_name(moved.ledger), account, moved.amount, xid.to_owned()));
    }
    for (ledger, amount) in clearing.into_iter().filter(|(_, amount)| *amount != 0) {
        let account = format!("@clearing:{}", covenant_tests::transfer::CURRENCY);
        entries.push((ledger_name(ledger), account, amount, xid.to_owned()));
    }
    entries.sort_unstable();
    entries
}

fn effects(history: &History, ends: &Ends) -> Check {
    let mut check = Check::new("effects");
    let mut found: BTreeMap<&str, Entries> = BTreeMap::new();
    for ledger in &ends.world.ledgers {
        for entry in &ledger.entries {
            let xid = entry.xid.map(xid_text).unwrap_or_default();
            let row = (ledger.name.clone(), entry.account.clone(), entry.amount, xid);
            found.entry(&entry.transaction_id).or_default().push(row);
        }
    }
    // Opening balances have no transaction.
    found.remove("");
    let sagas = BTreeSet::from_iter(history.orders.iter().map(|order| order.id.as_str()));
    found.retain(|id, _| run_of(id).is_none_or(|(saga, ..)| !sagas.contains(saga)));
    for one in &history.asked {
        let mut here = found.remove(one.id.as_str()).unwrap_or_default();
        here.sort_unstable();
        let due = match one.told() {
            Some(Said::Committed(xid)) => expected(one, xid),
            Some(_) | None => Entries::new(),
        };
        check.look(here == due, || format!("{one:?} has {here:?}, not {due:?}"));
    }
    for (id, entries) in found {
        check.look(false, || {
            format!("{id} was never sent and has entries {entries:?}")
        });
    }
    check
}

fn balances(history: &History, ledgers: usize, ends: &Ends) -> Check {
    let (mut check, mut due) = (Check::new("balances"), BTreeMap::new());
    for ledger in 0..ledgers {
        due.extend((0..ACCOUNTS).map(|account| (place(ledger, account), OPENING)));
        due.insert(Place::new(&ledger_name(ledger), ESCROW), ESCROW_OPENING);
    }
    for one in &history.asked {
        if let Some(Said::Committed(_)) = one.told() {
            for moved in &one.moves {
                *due.entry(place(moved.ledger, moved.account)).or_default() += moved.amount;
            }
        }
    }
    let is_completed = |order: &&Order| order.stage() == Stage::Completed;
    for order in history.orders.iter().filter(is_completed) {
        *due.entry(order.payer.clone()).or_default() -= order.amount;
        *due.entry(order.payee.clone()).or_default() += order.amount;
    }
    for (Place { ledger, account }, due) in due {
        let shown = ends.world.ledgers.iter().find(|view| view.name == ledger);
        let has = shown
            .and_then(|view| view.accounts.iter().find(|one| one.account == account))
            .map(|one| one.posted);
        check.look(has == Some(due), || {
            format!("{ledger}/{account} has {has:?}, not {due}")
        });
    }
    check
}
