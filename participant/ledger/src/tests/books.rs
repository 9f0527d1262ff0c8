//! Tests the books alone: double entry, holds and minimums under random interleavings, and every refusal.

use proptest::prelude::*;

use super::support::*;
use crate::{CloseRefusal, OpenRefusal, OpenSpec, Refusal};

pub(super) const CUSTOMERS: [(&str, &str); 4] = [("a", "THB"), ("b", "THB"), ("c", "USD"), ("d", "USD")];

fn books(specs: &str) -> Books {
    let mut books = Books::default();
    for spec in specs.split(' ') {
        books.open(&spec.parse().unwrap()).unwrap();
    }
    books
}

fn hold(books: &mut Books, operation: &str) -> Result<Movements, Refusal> {
    let movements = Movements::of(&op(operation))?;
    books.hold(&movements).map(|()| movements)
}

pub(super) fn operations() -> impl Strategy<Value = String> {
    let amount = prop_oneof![4 => 1..200i64, 1 => (i64::MAX - 300)..=i64::MAX, 1 => Just(i64::MAX / 2)];
    let what = prop_oneof![3 => ("[-+]", amount), 1 => (">", -50..250i64)];
    let word = (prop::sample::select(&CUSTOMERS), what)
        .prop_map(|((account, currency), (sign, amount))| format!("{account}{sign}{amount}:{currency}"));
    prop::collection::vec(word, 0..5).prop_map(|words| words.join(" "))
}

/// Checks the books' invariants, given that exactly these branches are prepared.
pub(super) fn check(books: &Books, prepared: &[Movements]) {
    assert!(books.totals().values().all(|total| *total == 0));
    for (name, account) in books.after(None) {
        let all = prepared.iter().flat_map(|branch| &branch.movements);
        let own = all.filter(|one| one.account == *name);
        let pending = |sign: i64| own.clone().map(|one| (sign * one.amount).max(0)).sum::<i64>();
        assert_eq!(account.pending_debit, pending(-1), "{name}");
        assert_eq!(account.pending_credit, pending(1), "{name}");
        assert!(name.is_system() || account.available() >= 0, "{name} is below 0");
    }
    for minimum in prepared.iter().flat_map(|branch| &branch.assertions) {
        assert!(books.get(minimum.account.as_str()).unwrap().available() >= minimum.at_least);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Each step prepares an operation, and may then commit or abort one of those that are prepared.
    #[test]
    fn any_interleaving_keeps_double_entry_holds_and_minimums(
        [a, b, c, d] in prop::array::uniform4(prop_oneof![3 => 0..500i64, 1 => Just(i64::MAX / 2)]),
        steps in prop::collection::vec((operations(), 0..12usize, any::<bool>()), 1..40),
    ) {
        let mut books = books(&format!("a={a}:THB b={b}:THB c={c}:USD d={d}:USD"));
        let mut prepared = Vec::new();
        let end_all = steps.iter().map(|(_, _, commits)| (String::new(), 0, *commits));
        for (operation, ends, commits) in steps.iter().cloned().chain(end_all) {
            let before = books.clone();
            match hold(&mut books, &operation) {
                Ok(movements) if !movements.is_read_only() => prepared.push(movements),
                _ => prop_assert_eq!(&books, &before),
            }
            check(&books, &prepared);
            if ends < prepared.len() && commits {
                for line in books.post(&prepared.swap_remove(ends)) {
                    prop_assert_eq!(books.get(line.account.as_str()).unwrap().posted, line.balance_after);
                }
            } else if ends < prepared.len() {
                books.release(&prepared.swap_remove(ends));
            }
        }
        check(&books, &[]);
    }
}

#[test]
fn every_refusal_has_its_code_and_says_values_and_bounds() {
    let mut books = books("a=100:THB b=0:THB c=5:USD z=0:THB");
    books.close(&name("z")).unwrap();
    hold(&mut books, "a-40 b+40").unwrap();
    let max = i64::MAX;
    for (operation, code, words) in [
        ("a-61", "INSUFFICIENT_FUNDS", "must stay; the debit is 61"),
        ("b-1", "INSUFFICIENT_FUNDS", "b has 0 available"),
        ("nobody+1", "ACCOUNT_NOT_FOUND", "no account nobody"),
        ("nobody>0", "ACCOUNT_NOT_FOUND", "no account nobody"),
        ("a+1:EUR", "CURRENCY_MISMATCH", "a is in THB, not in EUR"),
        ("a+1 a+1:USD", "CURRENCY_MISMATCH", "a is in THB, not in USD"),
        ("c>0", "CURRENCY_MISMATCH", "c is in USD, not in THB"),
        ("a+0", "AMOUNT_NOT_POSITIVE", "amount 0"),
        ("a+-7", "AMOUNT_NOT_POSITIVE", "amount -7"),
        ("a-1 a+1", "SAME_ACCOUNT", "debits and credits a"),
        (&format!("b+{max}"), "OVERFLOW", "0 posted and 40 pending"),
        (&format!("a+{max} a+1"), "OVERFLOW", "9223372036854775808 to a"),
        ("z+1", "ACCOUNT_CLOSED", "z is closed"),
        ("z>0", "ACCOUNT_CLOSED", "z is closed"),
        ("", "MALFORMED_OPERATION", "no legs and no assertions"),
        (&"a+1 ".repeat(65), "MALFORMED_OPERATION", "MAX_LEGS is 64"),
        ("a>61", "ASSERTION_FAILED", "requires at least 61"),
        ("a-30 a>31", "ASSERTION_FAILED", "a has 30 available"),
    ] {
        let refusal = hold(&mut books, operation).unwrap_err();
        assert_eq!(refusal.code(), code, "{refusal}");
        assert!(Refusal::CODES.contains(&code) && refusal.to_string().len() <= 512);
        says(refusal, words);
    }
}

#[test]
fn branches_on_one_account_are_prepared_together_down_to_the_highest_minimum() {
    let mut books = books("a=100:THB b=0:THB");
    let minimum = hold(&mut books, "a-30 b+30 a>60").unwrap();
    let second = hold(&mut books, "a-10").unwrap();
    says(hold(&mut books, "a-1").unwrap_err(), "of which 60 must stay");
    books.release(&second);
    books.post(&minimum);
    hold(&mut books, "a-70 b-30").unwrap();
}

#[test]
fn what_legs_do_not_balance_goes_against_clearing() {
    let mut books = books("a=100:THB b=0:THB c=5:USD");
    let movements = hold(&mut books, "a-30 b+10 c+7:USD").unwrap();
    books.post(&movements);
    let system = ["@clearing:THB", "@clearing:USD", "@opening:THB"];
    assert_eq!(system.map(|name| books.get(name).unwrap().posted), [20, -7, -100]);
}

#[test]
fn an_account_closes_only_if_it_is_a_customers_and_not_held() {
    let mut books = books("b=0:THB");
    let system = AccountName::clearing("THB".parse().unwrap());
    assert!(matches!(books.close(&system), Err(CloseRefusal::NotFound(_))));
    let credit = hold(&mut books, "b+1").unwrap();
    assert!(matches!(books.close(&name("b")), Err(CloseRefusal::Held(_))));
    books.release(&credit);
    books.close(&name("b")).unwrap();
    books.close(&name("b")).unwrap();
}

#[test]
fn an_opening_cannot_outgrow_its_opening_account() {
    // The opening account is now at `i64::MIN`.
    let mut books = books(&format!("a={}:THB b=1:THB", i64::MAX));
    let more: OpenSpec = "c=1:THB".parse().unwrap();
    assert!(matches!(books.open(&more), Err(OpenRefusal::Overflow(..))));
    check(&books, &[]);
}

#[test]
fn an_operation_that_only_asserts_holds_nothing_and_posts_nothing() {
    let mut books = books("a=100:THB");
    let asserted = hold(&mut books, "a>1:THB").unwrap();
    assert!(books.post(&asserted).is_empty());
    check(&books, &[]);
}
