//! The commands that come with each kind of difference.

use covenant_client::MAX_ID_BYTES;
use covenant_kit::parse::CLEARING;

use super::*;
use crate::id::original;

fn effect(movements: &[(&str, i64)]) -> Effect {
    let movement = |&(account, amount): &(&str, i64)| Movement {
        account: account.to_owned(),
        currency: "THB".to_owned(),
        amount,
    };
    Effect {
        transaction_id: "T".to_owned(),
        movements: movements.iter().map(movement).collect(),
        ..Effect::default()
    }
}

fn missing(withheld: Option<i64>, elsewhere: i64, is_whole: bool) -> Difference {
    let withheld = withheld.map(|amount| effect(&[("@clearing:THB", -amount), ("bob", amount)]));
    let (attempt, elsewhere) = (("T", Some(Xid::default())), effect(&[("alice", elsewhere)]));
    Difference::missing(
        "b",
        attempt.0,
        attempt.1,
        withheld.as_ref().map(legs::effect_legs),
        &elsewhere.movements,
        is_whole,
    )
}

#[test]
fn each_difference_comes_with_the_transfer_that_settles_it_if_there_is_one() {
    let undo = |movements: &[(&str, i64)]| Difference::not_decided("b", &effect(movements), Vec::new());
    let with = |from, to, money| {
        vec![format!(
            "covenant transfer --from b/{from} --to b/{to} --amount {money} --id correction:b:T"
        )]
    };
    let pay = |from, to| with(from, to, "5 --currency THB");
    let three_legs = "covenant correct --participant b --leg 'credit al 7 THB' --leg 'debit bob 3 THB' --leg 'debit carol 4 THB' --id correction:b:T";
    let to_fill_in = with("FROM", "TO", "AMOUNT --currency CURRENCY");
    for (mut one, expected) in [
        (undo(&[("@clearing:THB", -5), ("bob", 5)]), pay("bob", CLEARING)),
        (undo(&[("@clearing:THB", 5), ("bob", -5)]), pay(CLEARING, "bob")),
        (undo(&[("al", -5), ("bob", 5)]), pay("bob", "al")),
        (
            undo(&[("al", -7), ("bob", 3), ("carol", 4)]),
            vec![three_legs.to_owned()],
        ),
        (missing(None, -5, true), pay(CLEARING, "ACCOUNT")),
        (missing(None, 5, true), pay("ACCOUNT", CLEARING)),
        (missing(Some(5), -5, true), pay(CLEARING, "bob")),
        (missing(None, 0, true), to_fill_in),
        (missing(None, 0, false), vec![]),
    ] {
        one.settle_by(one.correction(1).unwrap(), "");
        assert_eq!(
            Vec::from_iter(one.next.iter().map(ToString::to_string)),
            expected,
            "{}",
            one.detail
        );
    }
    assert!(missing(None, 0, true).detail.contains("ask its caller"));
    assert!(missing(None, 0, false).detail.contains("name its other ledgers"));
}

#[test]
fn what_may_be_settled_comes_with_the_entries_to_look_at_and_without_a_transfer() {
    let mut one = missing(Some(5), 0, true);
    one.look_first("correction:b:T", Some("http://b:1"));
    one.then_forget("");
    assert_eq!((one.correction, one.next.len()), (None, 2));
    assert_eq!(
        one.next[0].to_string(),
        "covenant entries --ledger http://b:1 --account bob"
    );
    assert!(one.next[1].to_string().starts_with("covenant heuristic forget "));
}

#[test]
fn every_correction_has_an_id_that_may_be_sent() {
    let long = "x".repeat(MAX_ID_BYTES);
    assert!(correction(&long, "a", 16).len() <= MAX_ID_BYTES);
    assert_ne!(correction(&long, "a", 1), correction(&long, "b", 1));
    assert_ne!(correction(&long, "a", 1), correction(&long, "a", 2));
    assert_eq!(correction("T", "a", 1), "correction:a:T");
    assert_eq!(correction("T", "a", 2), "correction:a:T:2");
    for id in [
        "o/1/do",
        "correction:a:o/1/do",
        "correction:a:correction:a:o/1/do:2:3",
    ] {
        assert_eq!(original(id), "o/1/do");
    }
}
