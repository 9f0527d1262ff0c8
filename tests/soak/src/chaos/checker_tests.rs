//! Tests the checker: a good history passes, and each falsified one fails at the claims that it breaks.

use covenant_client::View;
use covenant_proto::ledger::v1::{Account, Entry, Hold};
use covenant_proto::v1::Xid;

use super::bookings::Booking;
use super::checker::{Check, Verdict, check};
use super::feed::Published;
use super::history::{
    ACCOUNTS, Answer, Asked, Ends, History, LogSize, Manner, Move, OPENING, Said, When, account_name,
    ledger_name, place, xid_text,
};
use super::orders::{ESCROW, ESCROW_OPENING, Obstacle, Order, Seen, Stage};
use covenant_tests::snapshot::{LedgerView, Snapshot};

const XID: Xid = Xid {
    lineage_high: 1,
    lineage_low: 2,
    counter: 1,
    bits: 3,
    seq: 4,
};

fn moved(ledger: usize, account: usize, amount: i64) -> Move {
    Move {
        ledger,
        account,
        amount,
    }
}

/// A request whose last answer is repeated after the faults end and after the restart.
fn asked(id: &str, manner: Manner, said: &[Said]) -> Asked {
    let last = said.last().into_iter();
    let again = last.flat_map(|last| [(When::Healed, last), (When::Restarted, last)]);
    let answers = said.iter().map(|said| (When::Load, said)).chain(again);
    let answers = answers.map(|(when, answer)| self::said(when, answer.clone()));
    Asked {
        events: 2,
        answers: answers.collect(),
        ..Asked::new(id.into(), manner, vec![moved(0, 0, -100), moved(1, 1, 100)], None)
    }
}

fn committed() -> Said {
    Said::Committed(xid_text(XID))
}

fn aborted(reason: &str) -> Said {
    Said::Aborted(reason.into())
}

fn ledger(index: usize, account: usize, amount: i64) -> LedgerView {
    let with = |account: String, posted: i64| Account {
        account,
        posted,
        ..Account::default()
    };
    let opened = ACCOUNTS as i64 * OPENING + ESCROW_OPENING;
    let mut accounts = vec![
        with("@clearing:THB".into(), -amount),
        with("@opening:THB".into(), -opened),
    ];
    accounts.extend((0..ACCOUNTS).map(|one| {
        let has = if one == account { OPENING + amount } else { OPENING };
        with(account_name(one), has)
    }));
    accounts.push(with(ESCROW.into(), ESCROW_OPENING));
    let entry = |account: &str, amount: i64| Entry {
        transaction_id: "T1".into(),
        xid: Some(XID),
        account: account.into(),
        amount,
        ..Entry::default()
    };
    LedgerView {
        name: ledger_name(index),
        accounts,
        entries: vec![
            entry(&account_name(account), amount),
            entry("@clearing:THB", -amount),
        ],
        holds: Vec::new(),
    }
}

/// An order of 7 that was seen running, and then twice at its end with these transactions done.
fn order(id: &str, reserves: bool, stage: Stage, done: [&str; 2]) -> Order {
    let seen = |when, stage, done: &[&str]| Seen {
        when,
        time_ns: 0,
        stage,
        done: done.iter().map(|run| format!("{id}/{run}")).collect(),
        turned_back: String::new(),
    };
    Order {
        id: id.into(),
        created: 1,
        obstacle: Obstacle::None,
        reserves,
        books: true,
        payer: place(0, 4),
        payee: place(1, 5),
        amount: 7,
        answers: vec![
            seen(When::Load, Stage::Running, &done[..1]),
            seen(When::Healed, stage, &done),
            seen(When::Restarted, stage, &done),
        ],
    }
}

/// S1 reserved, booked and paid.
pub(crate) fn completed_order() -> Order {
    order("S1", true, Stage::Completed, ["1/do", "3/do"])
}

pub(crate) fn published(position: u64, id: &str, subject: &str) -> Published {
    Published {
        position,
        id: id.into(),
        participant: String::new(),
        subject: subject.into(),
    }
}

fn booking(saga: &str, change: i64) -> Booking {
    Booking {
        saga: saga.into(),
        change,
        time_ns: 0,
    }
}

/// Posts an amount to an account against the ledger's clearing account.
pub(super) fn post(ends: &mut Ends, id: &str, ledger: usize, account: &str, amount: i64) {
    let ledger = &mut ends.world.ledgers[ledger];
    for (account, amount) in [(account, amount), ("@clearing:THB", -amount)] {
        let found = ledger.accounts.iter_mut().find(|one| one.account == account);
        found.unwrap().posted += amount;
        ledger.entries.push(Entry {
            transaction_id: id.into(),
            account: account.into(),
            amount,
            ..Entry::default()
        });
    }
}

/// Moves 7 from the orders' payer to an account at the second ledger, or back if `sign` is -1.
pub(super) fn pay(ends: &mut Ends, id: &str, to: &str, sign: i64) {
    post(ends, id, 0, "a4", -7 * sign);
    post(ends, id, 1, to, 7 * sign);
}

/// T1 moved 100 from the first ledger to the second; T2 was aborted; T3 was an overdraft. S1 completed. S2 moved its
/// money to the escrow, booked, and took both back.
pub(super) fn good() -> (History, Ends) {
    let mut history = vec![
        asked(
            "T1",
            Manner::OtherContent,
            &[Said::Open("UNKNOWN"), committed(), committed()],
        ),
        asked(
            "T2",
            Manner::Abort,
            &[Said::Refused("NEVER_SENT".into()), aborted("ABORTED_BY_CALLER")],
        ),
        asked("T3", Manner::Overdraft, &[aborted("INSUFFICIENT_FUNDS")]),
    ];
    let refused = Said::Refused("OTHER_CONTENT".into());
    history[0].to_other_content.push(said(When::Load, refused));
    let log = |process| measured(process, (1_000_000, 3, 500, 2));
    let events = [
        "T1/1",
        "T1/2",
        "S1/1/do/1",
        "S2/1/do/1",
        "S1/3/do/1",
        "S2/1/undo/2/1",
    ];
    let feed = Vec::from_iter((1..).zip(events).map(|(at, id)| published(at, id, &id[..2])));
    let mut history = History {
        asked: history,
        orders: vec![
            completed_order(),
            order("S2", false, Stage::Compensated, ["1/do", "1/undo/2"]),
        ],
        ..History::default()
    };
    history.reader.events = feed[..3].to_vec();
    let mut ends = Ends {
        bookings: vec![booking("S1", 1), booking("S2", 1), booking("S2", -1)],
        feed,
        world: Snapshot {
            transactions: Vec::new(),
            ledgers: vec![ledger(0, 0, -100), ledger(1, 1, 100)],
        },
        processes: Vec::new(),
        leaked: Vec::new(),
        logs: vec![log("coordinator"), log("ledger-1"), log("ledger-2")],
        starts: 5,
    };
    pay(&mut ends, "S1/3/do", "a5", 1);
    pay(&mut ends, "S2/1/do", ESCROW, 1);
    pay(&mut ends, "S2/1/undo/2", ESCROW, -1);
    (history, ends)
}

fn violated(history: &History, ends: &Ends) -> Vec<&'static str> {
    judged(&check(history, 2, ends), Verdict::Violated)
}

pub(super) fn judged(checks: &[Check], as_this: Verdict) -> Vec<&'static str> {
    let those = checks.iter().filter(|one| one.verdict() == as_this);
    those.map(|one| one.name).collect()
}

#[test]
fn a_good_history_passes_every_claim() {
    let (history, ends) = good();
    let checks = check(&history, 2, &ends);
    assert_eq!(judged(&checks, Verdict::Holds).len(), checks.len(), "{checks:?}");
}

#[test]
fn nothing_to_look_at_is_not_met_and_no_violation() {
    let (_, mut ends) = good();
    ends.world.ledgers.clear();
    ends.logs.clear();
    ends.starts = 0;
    ends.feed.clear();
    ends.bookings.clear();
    let names = judged(&check(&History::default(), 2, &ends), Verdict::NotMet);
    let expected = "answers, outcomes, own content, overdrafts, other content, effects, saga answers, saga ends, completed, \
        compensated, reservations, bookings, events, event order, events read, quiet, processes, logs";
    assert_eq!(names.join(", "), expected);
}

/// Asserts that this change to the good history violates exactly `claims`.
#[track_caller]
fn breaks(claims: &str, falsify: impl FnOnce(&mut History, &mut Ends)) {
    let (mut history, mut ends) = good();
    falsify(&mut history, &mut ends);
    assert_eq!(violated(&history, &ends).join(" "), claims);
}

fn said(when: When, said: Said) -> Answer {
    Answer { when, said }
}

#[test]
fn answers_that_change_are_found() {
    let another_attempt = Said::Committed(xid_text(Xid { seq: 5, ..XID }));
    let refused = |code: &str| Said::Refused(code.into());
    // The first id committed, the second aborted.
    for (id, when, instead, claims) in [
        (0, When::Restarted, aborted("DEADLINE_EXCEEDED"), "answers"),
        (0, When::Healed, Said::Open("NOT_FOUND"), "answers"),
        (0, When::Healed, Said::Open("UNKNOWN"), "answers"),
        (0, When::Restarted, Said::Open("UNKNOWN"), "answers outcomes"),
        (0, When::Healed, another_attempt, "answers"),
        (1, When::Healed, committed(), "answers"),
        (1, When::Healed, aborted("DEADLINE_EXCEEDED"), "answers"),
        (1, When::Restarted, refused("SUSPECT"), "answers outcomes"),
    ] {
        breaks(claims, |history, _| {
            let answer = history.asked[id].answers.iter_mut().rfind(|one| one.when == when);
            answer.expect("it was asked then").said = instead;
        });
    }
    breaks("answers outcomes", |history, _| {
        drop(history.asked[0].answers.pop())
    });
    breaks("outcomes", |history, _| history.asked[1].answers.truncate(1));
    breaks("overdrafts", |history, _| {
        history.asked[2] = asked("T3", Manner::Overdraft, &[committed()]);
        history.asked[2].moves.clear();
        history.asked[2].events = 0;
    });
    breaks("other content", |history, _| {
        history.asked[0].to_other_content[0].said = committed()
    });
    breaks("own content", |history, _| {
        history.asked[1].answers[0].said = refused("OTHER_CONTENT")
    });
}

#[test]
fn money_that_moved_otherwise_is_found() {
    let at_second = |claims, change: &dyn Fn(&mut LedgerView)| {
        breaks(claims, |_, ends| change(&mut ends.world.ledgers[1]))
    };
    at_second("effects balances money", &|lost_credit| {
        lost_credit.entries.drain(..2);
        lost_credit.accounts[0].posted += 100;
        lost_credit.accounts[3].posted -= 100;
    });
    at_second("balances money", &|ledger| ledger.accounts[3].posted -= 100);
    at_second("balances money", &|ledger| ledger.accounts[2].posted += 1);
    at_second("effects", &|ledger| ledger.entries[0].xid = Some(Xid::default()));
    // A second effect, one of an aborted id, and one of an id that nobody sent.
    for id in ["T1", "T2", "T9", "S9/1/do"] {
        at_second("effects", &|ledger| {
            ledger.entries.insert(0, ledger.entries[0].clone());
            ledger.entries[0].transaction_id = id.into();
        });
    }
    at_second("quiet", &|ledger| ledger.holds.push(Hold::default()));
    at_second("quiet", &|ledger| ledger.accounts[3].pending_credit = 5);
}

#[test]
fn answers_about_sagas_that_were_not_true_are_found() {
    // The first saga completed, the second was compensated.
    for (saga, instead) in [
        (0, Stage::Compensating),
        (0, Stage::Compensated),
        (0, Stage::NotFound),
        (1, Stage::ForwardOnly),
        (1, Stage::Completed),
    ] {
        breaks("saga answers", |history, _| {
            history.orders[saga].answers[1].stage = instead
        });
    }
    breaks("saga answers", |history, _| {
        history.orders[0].answers[0].done[0] += "/2"
    });
    breaks("saga ends", |history, _| drop(history.orders[0].answers.pop()));
    breaks("saga ends", |history, _| {
        history.orders[0].obstacle = Obstacle::NoPayee
    });
    breaks("saga ends", |history, _| {
        history.orders[1]
            .answers
            .iter_mut()
            .for_each(|seen| seen.stage = Stage::Stuck);
    });
}

#[test]
fn a_saga_that_paid_otherwise_is_found() {
    let forget = |ends: &mut Ends, id: &str| {
        for ledger in &mut ends.world.ledgers {
            ledger.entries.retain(|entry| entry.transaction_id != id);
        }
    };
    breaks("balances completed", |_, ends| pay(ends, "S1/3/do/2", "a5", 1));
    breaks("balances compensated", |_, ends| pay(ends, "S2/3/do", "a5", 1));
    breaks("balances compensated", |_, ends| {
        pay(ends, "S2/1/undo", ESCROW, -1)
    });
    breaks("completed", |_, ends| forget(ends, "S1/3/do"));
    breaks("compensated", |_, ends| forget(ends, "S2/1/undo/2"));
    // The saga and the ledgers agree that the undo never ran.
    breaks("compensated", |history, ends| {
        history.orders[1]
            .answers
            .iter_mut()
            .for_each(|seen| seen.done.truncate(1));
        forget(ends, "S2/1/undo/2");
        ends.feed.pop();
    });
}

#[test]
fn reservations_and_bookings_that_are_left_or_lost_are_found() {
    breaks("reservations", |_, ends| {
        ends.world.ledgers[0].accounts[6].reserved = 7
    });
    breaks("reservations", |history, _| {
        history.orders[0].answers[0].turned_back = "pay failed: RESERVATION_NOT_FOUND".into();
    });
    for lost in 0..3 {
        breaks("bookings", |_, ends| drop(ends.bookings.remove(lost)));
    }
    for (saga, change) in [("S1", 1), ("S1", -1), ("S2", 1), ("S2", -1), ("S9", 1)] {
        breaks("bookings", |_, ends| ends.bookings.push(booking(saga, change)));
    }
}

#[test]
fn events_that_are_lost_doubled_invented_or_out_of_order_are_found() {
    breaks("events", |_, ends| drop(ends.feed.pop()));
    breaks("events", |_, ends| ends.feed[5].subject = "other".into());
    breaks("events", |history, _| history.asked[0].ledgers_publish = true);
    for id in ["S2/1/undo/2/1", "T2/1", "S2/3/do/1"] {
        breaks("events", |_, ends| ends.feed.push(published(7, id, &id[..2])));
    }
    breaks("event order", |_, ends| ends.feed[5].position = 7);
    // A transaction's events apart, and a saga's undo before its step.
    for (one, other) in [(1, 2), (3, 5)] {
        breaks("event order", |history, ends| {
            history.reader.events.truncate(1);
            ends.feed.swap(one, other);
            (1..)
                .zip(&mut ends.feed)
                .for_each(|(at, event)| event.position = at);
        });
    }
    // T4 was told before T1 was sent, and follows it.
    breaks("event order", |history, ends| {
        let mut early = asked("T4", Manner::Plain, &[committed()]);
        (early.moves, early.events, early.told_ns) = (Vec::new(), 1, Some(1));
        history.asked.push(early);
        ends.feed.push(published(7, "T4/1", "T4"));
    });
    breaks("events read", |history, _| {
        history.reader.events[2].id = "T2/1".into()
    });
    breaks("events read", |history, _| drop(history.reader.events.remove(1)));
}

#[test]
fn what_is_left_behind_is_found() {
    breaks("quiet", |_, ends| ends.world.transactions.push(View::default()));
    breaks("processes", |_, ends| ends.processes.push("a panic".into()));
    breaks("leaks", |_, ends| ends.leaked.push("4711".into()));
    breaks("logs", |_, ends| ends.logs[0].bytes = 1 << 30);
    // A coordinator and a ledger that write no checkpoints.
    for unbounded in [(2_098_704, 2_016, 3_749, 3), (1_049_644, 2_232, 2_453, 3)] {
        breaks("logs", |_, ends| ends.logs[0] = measured("any", unbounded));
    }
}

/// Sizes that real runs had at their end.
fn measured(process: &str, (bytes, kept, replayed, starts): (u64, u64, u64, u64)) -> LogSize {
    LogSize {
        process: process.into(),
        bytes,
        kept,
        replayed,
        starts,
    }
}

#[test]
fn the_logs_of_good_runs_are_within_the_bounds() {
    let (history, mut ends) = good();
    ends.logs = vec![
        measured("coordinator", (2_622_290, 2_003, 182, 3)),
        measured("ledger-1", (1_573_656, 2_227, 606, 3)),
        measured("coordinator of 30 min", (53_500_000, 174_372, 182, 300)),
        measured("ledger of 30 min", (21_000_000, 194_744, 606, 300)),
    ];
    assert_eq!(violated(&history, &ends), [""; 0]);
}
