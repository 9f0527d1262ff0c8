//! Checks the clients' answers against the bank's books.
//!
//! It is a pure function, so that tests can feed it falsified books.

use std::collections::BTreeSet;

use super::bank::{ACCOUNTS, Answer, Books, Entry, OPENING, Sent, Shape};
use crate::chaos::checker::Check;

/// A run means too little unless this share of the transfers of each shape commits, in percent.
const MIN_COMMITTED: usize = 10;

const CLAIMS: &str = "
    sum: all accounts of all databases together have what they had at first
    accounts: every account has its opening balance plus its entries
    once: a key has no entry, or exactly its entries from one transaction; a refused or unsent one has none
    keys: a key is stored exactly if it has entries, and names their transaction
    answers: a committed key has its entries from the transaction named, and an aborted request has none
    visible: the entries can be read as soon as the answer says so
    durable: a kill of every process changes nothing
    commits: a tenth of the transfers of each shape have committed
    prepared: with everything back, nothing stays prepared beyond its deadline plus the margin
    recovery: with everything back, each front replica soon commits a new transfer in all databases
    reports: the coordinator reports no hazard, no mismatch and no branch that needs an operator
    steps: faults struck at every step that a run of this length must reach
    takeovers: another coordinator took over
    green: after each event, `covenant status` exits with 0 without any command
    losses: no caller is told of a loss
    processes: no process panics or ends by itself";

/// An empty check for the claim with this name.
pub(super) fn claim(name: &'static str) -> Check {
    Check::among(CLAIMS, name)
}

/// `books` were read at the end, and `restarted` after a kill of everything.
pub(super) fn check(history: &[Sent], books: &Books, restarted: &Books) -> Vec<Check> {
    let [mut once, mut keys, mut answers, mut visible, mut durable] =
        ["once", "keys", "answers", "visible", "durable"].map(claim);
    for sent in history {
        let (transfer, key) = (&sent.transfer, &sent.transfer.key);
        let entries = books.entries.get(key).map_or(&[][..], Vec::as_slice);
        let say = || format!("{sent:?} has {entries:?}");
        let runs = BTreeSet::from_iter(entries.iter().map(|it| (&it.transaction_id, it.request)));
        let is_whole = entries.iter().map(|it| it.leg).eq(transfer.legs()) && runs.len() == 1;
        once.look(
            entries.is_empty() || (is_whole && transfer.shape != Shape::Refused),
            say,
        );
        let stored = books.keys.get(key);
        keys.look(stored == entries.first().map(|it| &it.transaction_id), || {
            format!("{key} names {stored:?} and has {entries:?}")
        });
        for (request, answer) in sent.answers.iter().enumerate() {
            answers.look(is_true(answer, request, entries), say);
        }
        if let Some(seen) = sent.seen {
            visible.look(seen == transfer.legs().len(), say);
        }
        let later = restarted.entries.get(key);
        durable.look(later == books.entries.get(key), || {
            format!("{key} had {entries:?}, then {later:?}")
        });
    }
    durable.look(books == restarted, || "the books differ".to_owned());
    let sent = BTreeSet::from_iter(history.iter().map(|sent| &sent.transfer.key));
    for key in books.entries.keys().filter(|key| !sent.contains(key)) {
        once.look(false, || format!("{key} was never sent"));
    }
    let commits = commits(history, books);
    vec![
        sum(books),
        accounts(books),
        once,
        keys,
        answers,
        visible,
        durable,
        commits,
    ]
}

fn is_true(answer: &Answer, request: usize, entries: &[Entry]) -> bool {
    let are_all = |holds: &dyn Fn(&Entry) -> bool| !entries.is_empty() && entries.iter().all(holds);
    match answer {
        Answer::Committed { id, .. } => are_all(&|it| it.transaction_id == *id && it.request == request),
        Answer::Repeated { id } => are_all(&|it| it.transaction_id == *id),
        Answer::Aborted(_) => entries.iter().all(|it| it.request != request),
        Answer::Unknown(_) | Answer::Lost(_) => true,
        Answer::Unjustified(_) => false,
    }
}

fn sum(books: &Books) -> Check {
    let (mut check, total) = (claim("sum"), books.balances.iter().flatten().sum::<i64>());
    let opening = OPENING * (ACCOUNTS * books.balances.len()) as i64;
    check.look(total == opening, || format!("{opening} became {total}"));
    check
}

fn accounts(books: &Books) -> Check {
    let (mut check, mut expected) = (claim("accounts"), vec![[OPENING; ACCOUNTS]; books.balances.len()]);
    for entry in books.entries.values().flatten() {
        expected[entry.leg.database][entry.account] += entry.leg.amount;
    }
    for (database, (expected, found)) in expected.iter().zip(&books.balances).enumerate() {
        for (account, (expected, found)) in expected.iter().zip(found).enumerate() {
            let say = || format!("account {account} of database {database} has {found}, not {expected}");
            check.look(expected == found, say);
        }
    }
    check
}

/// Too few commits violate nothing, but leave the claim untested.
fn commits(history: &[Sent], books: &Books) -> Check {
    let is_enough = |shape: Shape| {
        let sent = history.iter().filter(|sent| sent.transfer.shape == shape);
        let committed = (sent.clone()).filter(|sent| books.entries.contains_key(&sent.transfer.key));
        committed.count() * 100 >= sent.count().max(1) * MIN_COMMITTED
    };
    let mut check = claim("commits");
    if [Shape::TwoServices, Shape::OneService, Shape::OneDatabase]
        .into_iter()
        .all(is_enough)
    {
        check.looked_at = books.entries.len();
    }
    check
}

#[cfg(test)]
mod tests {
    use super::super::bank::Transfer;
    use super::*;
    use crate::chaos::checker::Verdict;
    use covenant_tests::faults::dice::Dice;

    /// Each transfer is aborted once, and is then committed unless it is refused.
    fn run() -> (Vec<Sent>, Books) {
        let (mut history, mut books, mut dice) = (Vec::new(), Books::default(), Dice::seeded(1));
        books.balances = vec![vec![OPENING; ACCOUNTS]; 3];
        for number in 0..60 {
            let (transfer, id) = (Transfer::random(number, 3, &mut dice), format!("id-{number}"));
            let (mut answers, mut seen) = (vec![Answer::Aborted(String::new())], None);
            if transfer.shape != Shape::Refused {
                apply(&mut books, &transfer, &id, 1);
                seen = Some(transfer.legs().len());
                answers.push(Answer::Committed {
                    id: id.clone(),
                    is_visible: true,
                });
                answers.push(Answer::Repeated { id });
            }
            history.push(Sent {
                transfer,
                answers,
                seen,
            });
        }
        history.sort_by_key(|sent| sent.transfer.shape);
        (history, books)
    }

    fn apply(books: &mut Books, transfer: &Transfer, id: &str, request: usize) {
        books.keys.insert(transfer.key.clone(), id.to_owned());
        for leg in transfer.legs() {
            books.balances[leg.database][0] += leg.amount;
            books
                .entries
                .entry(transfer.key.clone())
                .or_default()
                .push(Entry {
                    leg,
                    account: 0,
                    transaction_id: id.to_owned(),
                    request,
                });
        }
    }

    /// Takes the last `count` legs of a key back.
    fn lose(books: &mut Books, key: &str, count: usize) {
        let entries = books.entries.get_mut(key).unwrap();
        for entry in entries.split_off(entries.len().saturating_sub(count)) {
            books.balances[entry.leg.database][0] -= entry.leg.amount;
        }
        if entries.is_empty() {
            books.entries.remove(key);
            books.keys.remove(key);
        }
    }

    fn failed(history: &[Sent], books: &Books, restarted: &Books) -> String {
        let checks = check(history, books, restarted);
        let failed = checks.iter().filter(|check| check.verdict() != Verdict::Holds);
        Vec::from_iter(failed.map(|check| check.name)).join(" ")
    }

    #[test]
    fn every_planted_fault_fails_the_checks_that_it_should() {
        type Plant = fn(&mut Vec<Sent>, &mut Books);
        let plants: [(&str, Plant); 12] = [
            ("", |_, _| {}),
            ("sum once", |sent, books| lose(books, &sent[0].transfer.key, 1)),
            ("answers", |sent, books| lose(books, &sent[0].transfer.key, 9)),
            ("sum accounts", |_, books| books.balances[1][5] += 1),
            ("accounts", |_, books| books.balances[1].swap(0, 1)),
            ("once keys answers", |sent, books| {
                apply(books, &sent[0].transfer, "again", 2)
            }),
            ("once", |sent, books| {
                apply(books, &sent[59].transfer, "refused", 1)
            }),
            ("once", |sent, _| drop(sent.remove(0))),
            ("keys", |sent, books| {
                drop(books.keys.remove(&sent[0].transfer.key))
            }),
            ("answers", |sent, _| {
                sent[0].answers[1] = Answer::Aborted(String::new())
            }),
            ("answers", |sent, _| {
                sent[0].answers[0] = Answer::Unjustified(String::new())
            }),
            ("visible", |sent, _| sent[0].seen = Some(1)),
        ];
        for (number, (expected, plant)) in plants.into_iter().enumerate() {
            let (mut history, mut books) = run();
            plant(&mut history, &mut books);
            assert_eq!(failed(&history, &books, &books), expected, "plant {number}");
        }
    }

    #[test]
    fn a_commit_that_a_restart_loses_fails_and_so_does_a_run_without_commits() {
        let (mut history, books) = run();
        let mut later = books.clone();
        for sent in history
            .iter_mut()
            .filter(|it| it.transfer.shape == Shape::TwoServices)
        {
            lose(&mut later, &sent.transfer.key, 9);
            sent.answers = vec![Answer::Unknown(String::new())];
        }
        assert_eq!(failed(&history, &books, &later), "durable");
        assert_eq!(failed(&history, &later, &later), "commits");
    }
}
