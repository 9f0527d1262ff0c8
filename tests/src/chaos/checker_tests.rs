//! Tests the checker: a good history passes, and each falsified one fails at the claims that it breaks.

use covenant_client::View;
use covenant_proto::ledger::v1::{Account, Entry, Hold};
use covenant_proto::v1::Xid;

use super::checker::{Check, Verdict, check};
use super::history::{
    ACCOUNTS, Answer, Asked, Ends, LogSize, Manner, Move, OPENING, Said, When, account_name, ledger_name,
    xid_text,
};
use crate::snapshot::{LedgerView, Snapshot};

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
    let again = last.flat_map(|last| [(When::Mended, last), (When::Restarted, last)]);
    let answers = said.iter().map(|said| (When::Load, said)).chain(again);
    let answers = answers.map(|(when, answer)| self::said(when, answer.clone()));
    Asked {
        id: id.into(),
        created: 1,
        manner,
        moves: vec![moved(0, 0, -100), moved(1, 1, 100)],
        looks_at: None,
        answers: answers.collect(),
        to_other_content: Vec::new(),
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
    let opened = ACCOUNTS as i64 * OPENING;
    let mut accounts = vec![
        with("@clearing:THB".into(), -amount),
        with("@opening:THB".into(), -opened),
    ];
    accounts.extend((0..ACCOUNTS).map(|one| {
        let has = if one == account { OPENING + amount } else { OPENING };
        with(account_name(one), has)
    }));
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

/// T1 moved 100 from the first ledger to the second; T2 was aborted; T3 was an overdraft.
fn good() -> (Vec<Asked>, Ends) {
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
    let ends = Ends {
        world: Snapshot {
            transactions: Vec::new(),
            ledgers: vec![ledger(0, 0, -100), ledger(1, 1, 100)],
        },
        processes: Vec::new(),
        leaked: Vec::new(),
        logs: vec![log("coordinator"), log("ledger-1"), log("ledger-2")],
        lives: 5,
    };
    (history, ends)
}

fn violated(history: &[Asked], ends: &Ends) -> Vec<&'static str> {
    judged(&check(history, 2, ends), Verdict::Violated)
}

fn judged(checks: &[Check], as_this: Verdict) -> Vec<&'static str> {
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
    ends.lives = 0;
    let names = judged(&check(&[], 2, &ends), Verdict::NotMet);
    let expected =
        "answers, outcomes, own content, overdrafts, other content, effects, quiet, processes, logs";
    assert_eq!(names.join(", "), expected);
}

/// Asserts that this change to the good history violates exactly `claims`.
#[track_caller]
fn breaks(claims: &str, falsify: impl FnOnce(&mut Vec<Asked>, &mut Ends)) {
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
        (0, When::Mended, Said::Open("NOT_FOUND"), "answers"),
        (0, When::Mended, Said::Open("UNKNOWN"), "answers"),
        (0, When::Restarted, Said::Open("UNKNOWN"), "answers outcomes"),
        (0, When::Mended, another_attempt, "answers"),
        (1, When::Mended, committed(), "answers"),
        (1, When::Mended, aborted("DEADLINE_EXCEEDED"), "answers"),
        (1, When::Restarted, refused("SUSPECT"), "answers outcomes"),
    ] {
        breaks(claims, |history, _| {
            let answer = history[id].answers.iter_mut().rfind(|one| one.when == when);
            answer.expect("it was asked then").said = instead;
        });
    }
    breaks("answers outcomes", |history, _| drop(history[0].answers.pop()));
    breaks("outcomes", |history, _| history[1].answers.truncate(1));
    breaks("overdrafts", |history, _| {
        history[2] = asked("T3", Manner::Overdraft, &[committed()]);
        history[2].moves.clear();
    });
    breaks("other content", |history, _| {
        history[0].to_other_content[0].said = committed()
    });
    breaks("own content", |history, _| {
        history[1].answers[0].said = refused("OTHER_CONTENT")
    });
}

#[test]
fn money_that_moved_otherwise_is_found() {
    let at_second = |claims, change: &dyn Fn(&mut LedgerView)| {
        breaks(claims, |_, ends| change(&mut ends.world.ledgers[1]))
    };
    at_second("effects balances money", &|lost_credit| {
        lost_credit.entries.clear();
        lost_credit.accounts[0].posted += 100;
        lost_credit.accounts[3].posted -= 100;
    });
    at_second("balances money", &|ledger| ledger.accounts[3].posted -= 100);
    at_second("balances money", &|ledger| ledger.accounts[2].posted += 1);
    at_second("effects", &|ledger| ledger.entries[0].xid = Some(Xid::default()));
    // A second effect, one of an aborted id, and one of an id that nobody sent.
    for id in ["T1", "T2", "T9"] {
        at_second("effects", &|ledger| {
            ledger.entries.extend_from_within(..1);
            ledger.entries[2].transaction_id = id.into();
        });
    }
    at_second("quiet", &|ledger| ledger.holds.push(Hold::default()));
    at_second("quiet", &|ledger| ledger.accounts[3].pending_credit = 5);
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
