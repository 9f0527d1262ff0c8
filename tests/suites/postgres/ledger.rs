//! The ledger in a database beside the one on a journal: the same questions, the same answers.

use std::ops::RangeInclusive;

use anyhow::{Context, Result};
use covenant_ledger::{
    AccountName, Assertion, Backend, Currency, Direction, Ledger, Leg, Operation, Options, encode,
};
use covenant_participant::suite::{self, Samples};
use covenant_participant::{Branch, Resource};
use covenant_postgres as postgres;
use covenant_postgres_ledger::{Bookkeeping, PostgresLedger};
use covenant_rules::{Decision, Name, Operator, Vote, Xid};
use covenant_tests::binary::scratch;
use covenant_tests::faults::dice::Dice;
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::wait::hold_clock;
use futures_util::future::try_join_all;

use super::shop::{branch, read_text, xid};

/// The steps of the comparison; half of them are new branches.
const STEPS: u64 = 400;

const NAMES: [&str; 4] = ["alice", "bob", "carol", "dora"];

pub(crate) async fn open(url: &str) -> Result<PostgresLedger> {
    let ledger = PostgresLedger::open(url, &Name::new("ledger")?, Default::default()).await?;
    open_accounts(&ledger).await?;
    Ok(ledger)
}

/// Carol is in another currency, dora is not there.
async fn open_accounts(ledger: &impl Backend) -> Result<()> {
    for account in ["alice=1000:THB", "bob=0:THB", "carol=500:EUR"] {
        ledger.open_account(&account.parse()?).await?;
    }
    Ok(())
}

fn leg(account: &str, direction: Direction, amount: i64, currency: &str) -> Leg {
    Leg {
        account: AccountName::new(account).unwrap(),
        direction,
        amount,
        currency: currency.parse().unwrap(),
    }
}

pub(crate) fn pay(from: &str, to: &str, amount: i64) -> Vec<u8> {
    encode(&Operation {
        legs: vec![
            leg(from, Direction::Debit, amount, "THB"),
            leg(to, Direction::Credit, amount, "THB"),
        ],
        assertions: Vec::new(),
    })
}

fn at_least(account: &str, at_least: i64, currency: Currency) -> Assertion {
    Assertion {
        account: AccountName::new(account).unwrap(),
        at_least,
        currency,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suite_holds_for_the_ledger() -> Result<()> {
    let server = Postgres::shared()?;
    let url = server.database("suite").await?;
    let look = Operation {
        legs: Vec::new(),
        assertions: vec![at_least("alice", 1, "THB".parse()?)],
    };
    let url_read = url.clone();
    let samples = Samples {
        yes: pay("alice", "bob", 1).into(),
        no: pay("alice", "bob", 1_000_000).into(),
        read_only: Some(encode(&look).into()),
        exclusive: Some(pay("alice", "bob", 600).into()),
        state: Box::new(move |_: &postgres::Postgres<Bookkeeping>| read_text(&url_read, BALANCES)),
    };
    let open = async || open(&url).await.unwrap().participant().clone();
    suite::run(open, &samples).await;
    Ok(())
}

const BALANCES: &str =
    "SELECT string_agg(name || ' ' || posted, ', ' ORDER BY name) FROM covenant_ledger.account";

/// Everything that outsiders see of a ledger, without the times.
async fn seen(ledger: &impl Backend) -> Result<String> {
    // It is there; its answer waits until all before it is durable, which that of an abort need not.
    ledger.open_account(&"alice=0:THB".parse()?).await?;
    let mut seen = String::new();
    for (name, account) in ledger.accounts(None, 100, true).await? {
        let available = account.available();
        let (posted, debit, credit) = (account.posted, account.pending_debit, account.pending_credit);
        seen += &format!(
            "{name}: {posted} -{debit} +{credit} {available} {:?} {}\n",
            account.floors, account.closed
        );
        let mut from = None;
        loop {
            // Small pages, so that there are many.
            let page = ledger.entries(&name, from, 7).await?;
            for entry in &page.entries {
                let line = entry
                    .line(name.as_str())
                    .context("an entry has the account's line")?;
                seen += &format!("  {:?} {} {}\n", entry.cause, line.amount, line.balance_after);
            }
            from = page.next;
            if from.is_none() {
                break;
            }
        }
    }
    let (mut effects, mut from) = (Vec::new(), None);
    loop {
        let page = ledger.effects(from, 7).await?;
        effects.extend(page.effects);
        from = page.next;
        if from.is_none() {
            break;
        }
    }
    effects.sort_by_key(|effect| effect.xid);
    // Another attempt of a transaction finds what that did, too.
    let another = |xid| covenant_rules::Xid { seq: u64::MAX, ..xid };
    let attempts = effects
        .iter()
        .take(200)
        .map(|effect| (another(effect.xid), effect.transaction_id.clone()));
    let mut found = ledger.effects_of(attempts.collect()).await?.effects;
    found.sort_by_key(|effect| effect.xid);
    anyhow::ensure!(
        effects.starts_with(&found),
        "{found:?} are not the first of {effects:?}"
    );
    for effect in &effects {
        seen += &format!(
            "{} {} {:?}\n",
            effect.xid, effect.transaction_id, effect.movements
        );
    }
    let (holds, _) = ledger.holds(None, 1000).await?;
    let mut held: Vec<String> = (holds.iter())
        .map(|hold| format!("{} {} {:?}\n", hold.xid, hold.account, hold.held))
        .collect();
    held.sort();
    Ok(seen + &held.concat())
}

fn any_operation(dice: &mut Dice) -> Operation {
    let name = |dice: &mut Dice| {
        let known = if dice.chance(10) { NAMES.len() } else { 2 };
        NAMES[dice.below(known)]
    };
    let currency = |dice: &mut Dice| if dice.chance(8) { "EUR" } else { "THB" };
    let amount = |dice: &mut Dice, most| i64::try_from(dice.within(0, most)).unwrap();
    let legs = (0..dice.below(4)).map(|_| {
        let direction = if dice.chance(50) {
            Direction::Debit
        } else {
            Direction::Credit
        };
        leg(name(dice), direction, amount(dice, 120), currency(dice))
    });
    let legs = legs.collect();
    let asserts = dice.chance(30);
    let assertion = asserts.then(|| at_least(name(dice), amount(dice, 900), currency(dice).parse().unwrap()));
    Operation {
        legs,
        assertions: assertion.into_iter().collect(),
    }
}

/// Plays what a seed says, and writes down every answer. An attempt's number is that of its step.
async fn play(seed: u64, participant: &impl Resource, ledger: &impl Backend) -> Result<Vec<String>> {
    let mut dice = Dice::new(seed, 0);
    let (mut said, mut open, mut done): (_, Vec<Xid>, Vec<u64>) = (Vec::new(), Vec::new(), Vec::new());
    for seq in 1..=STEPS {
        let one = |dice: &mut Dice, open: &mut Vec<Xid>| {
            (!open.is_empty()).then(|| open.swap_remove(dice.below(open.len())))
        };
        match dice.below(10) {
            0..5 => {
                // Some come back under an id that has taken effect.
                let again = !done.is_empty() && dice.chance(15);
                let of = if again { done[dice.below(done.len())] } else { seq };
                let branch = Branch {
                    xid: xid(seq),
                    position: seq,
                    ..branch(of, encode(&any_operation(&mut dice)))
                };
                let vote = participant.prepare(branch).await?;
                if vote == Vote::Yes {
                    open.push(xid(seq));
                }
                said.push(format!("{seq}: T{of} {vote:?}"));
            }
            5..7 => {
                if let Some(xid) = one(&mut dice, &mut open) {
                    participant.commit(xid).await?;
                    done.push(xid.seq);
                }
            }
            7 => {
                if let Some(xid) = one(&mut dice, &mut open) {
                    participant.abort(xid).await?;
                }
            }
            8 => {
                let what = [Decision::Commit, Decision::Abort][dice.below(2)];
                if let Some(xid) = one(&mut dice, &mut open) {
                    let (who, why) = ("anne".into(), "a test".into());
                    participant.resolve(xid, what, Operator { who, why }).await?;
                    participant.forget(xid).await?;
                }
            }
            _ => {
                let name = NAMES[dice.below(NAMES.len())];
                let closed = ledger.close_account(&AccountName::new(name)?).await;
                let opened = ledger.open_account(&format!("{name}={seq}:EUR").parse()?).await;
                let opened = opened.map(|(account, opened)| (account.posted, opened));
                let closed = closed.map(|account| account.closed);
                said.push(format!("{seq}: {name} {closed:?} {opened:?}"));
            }
        }
        if seq % 20 == 0 {
            said.push(seen(ledger).await?);
        }
    }
    Ok(said)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_ledgers_say_the_same_of_everything() -> Result<()> {
    let server = Postgres::shared()?;
    for seed in 1..=2 {
        let directory = scratch()?;
        let on_a_journal = Ledger::open(directory.path(), Options::default()).await?;
        open_accounts(&on_a_journal).await?;
        let in_a_database = open(&server.database(&format!("same_{seed}")).await?).await?;
        let left = play(seed, &on_a_journal, &on_a_journal).await?;
        let right = play(seed, in_a_database.participant(), &in_a_database).await?;
        for (left, right) in left.iter().zip(&right) {
            assert_eq!(left, right, "seed {seed}");
        }
        assert_eq!(left.len(), right.len());
        for word in [
            "Yes",
            "ReadOnly",
            "INSUFFICIENT_FUNDS",
            "DUPLICATE_TRANSACTION",
            "ASSERTION_FAILED",
        ] {
            assert!(
                left.iter().any(|said| said.contains(word)),
                "seed {seed} never met {word}"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn many_branches_are_in_doubt_on_one_account_as_long_as_they_fit() -> Result<()> {
    let server = Postgres::shared()?;
    let ledger = open(&server.database("hot").await?).await?;
    let participant = ledger.participant();
    for seq in 1..=10 {
        assert_eq!(
            participant.prepare(branch(seq, pay("alice", "bob", 100))).await?,
            Vote::Yes
        );
    }
    let refused = participant.prepare(branch(11, pay("alice", "bob", 1))).await?;
    assert!(
        matches!(&refused, Vote::No(reason) if &*reason.code == "INSUFFICIENT_FUNDS"),
        "{refused:?}"
    );
    // RC8: what bob is given can be spent as soon as its commit was called.
    let spends = branch(12, pay("bob", "alice", 100));
    let (committed, vote) = tokio::join!(participant.commit(xid(1)), participant.prepare(spends));
    committed?;
    assert_eq!(vote?, Vote::Yes);
    for seq in 2..=10 {
        participant.abort(xid(seq)).await?;
    }
    participant.commit(xid(12)).await?;
    let alice = ledger.account(&AccountName::new("alice")?).await?;
    assert_eq!(
        (alice.posted, alice.pending_debit, alice.available()),
        (1000, 0, 1000)
    );
    Ok(())
}

/// It has one thread, so all calls of a round have begun before the database answers the first.
#[tokio::test]
async fn branches_that_come_together_share_transactions_and_never_overdraw() -> Result<()> {
    let server = Postgres::shared()?;
    let url = server.database("together").await?;
    let ledger = open(&url).await?;
    let participant = ledger.participant();
    let mut prepared = Vec::new();
    let mut prepare = async |seqs: RangeInclusive<u64>| {
        let votes = seqs
            .clone()
            .map(|seq| participant.prepare(branch(seq, pay("alice", "bob", 100))));
        let votes = seqs.zip(try_join_all(votes).await?);
        prepared.extend(votes.filter(|(_, vote)| *vote == Vote::Yes).map(|(seq, _)| seq));
        anyhow::Ok(())
    };
    // No call must stop waiting for its group.
    tokio::time::pause();
    let _held = hold_clock();
    // The first eight fit together. Of the second eight only two do, so their group fails and each is tried alone.
    prepare(1..=8).await?;
    tokio::time::resume();
    prepare(9..=16).await?;
    assert_eq!(prepared.len(), 10, "{prepared:?}");
    let client = connect(&url).await?;
    let count = async |rows: &str| Ok::<i64, anyhow::Error>(client.query_one(rows, &[]).await?.get(0));
    // The first call starts alone, and the other seven arrive while it runs.
    let announced = "SELECT count(DISTINCT xmin::text) FROM covenant.announced WHERE length(transaction_id) = 2 AND transaction_id <= 'T8'";
    assert_eq!(count(announced).await?, 2);

    let end = async |seq: &u64| match seq {
        ..=3 => participant.abort(xid(*seq)).await,
        _ => participant.commit(xid(*seq)).await,
    };
    try_join_all(prepared.iter().map(end)).await?;
    let alice = ledger.account(&AccountName::new("alice")?).await?;
    assert_eq!((alice.posted, alice.pending_debit), (300, 0));
    let page = ledger.entries(&AccountName::new("bob")?, None, 20).await?;
    let balances = Vec::from_iter(page.entries.iter().map(|entry| entry.lines[0].balance_after));
    assert_eq!(balances, [700, 600, 500, 400, 300, 200, 100]);
    assert_eq!(count("SELECT count(*) FROM covenant.announced").await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_figures_rise_with_what_is_written() -> Result<()> {
    let server = Postgres::shared()?;
    let ledger = open(&server.database("figures").await?).await?;
    let counts_forces = !covenant_servers::postgres::Installed::find()?
        .version
        .contains(") 13.");
    let before = ledger.figures().await?;
    // Each reading is a forced write itself; the server publishes its counts about once a second.
    covenant_tests::eventually(async || {
        let now = ledger.figures().await?;
        anyhow::ensure!(now.bytes > before.bytes && (now.forces > before.forces) == counts_forces);
        Ok(())
    })
    .await
}
