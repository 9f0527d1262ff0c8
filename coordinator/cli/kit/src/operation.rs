//! Encodes operations for the demo ledger.

use covenant_proto::ledger::v1::{Assertion, Direction, Leg, Operation};
use prost::Message;

/// Adds each amount to its account; a negative amount is a debit.
pub fn post(amounts: &[(&str, i64)], currency: &str) -> Vec<u8> {
    let mut operation = Operation::default();
    for &(account, amount) in amounts {
        let direction = if amount < 0 {
            Direction::Debit
        } else {
            Direction::Credit
        };
        operation.legs.push(Leg {
            account: account.to_owned(),
            direction: direction.into(),
            amount: amount.abs(),
            currency: currency.to_owned(),
        });
    }
    operation.encode_to_vec()
}

/// Only reads the account, so the ledger votes READ_ONLY.
pub fn read(account: &str, currency: &str) -> Vec<u8> {
    let mut operation = Operation::default();
    operation.assertions.push(Assertion {
        account: account.to_owned(),
        at_least: 0,
        currency: currency.to_owned(),
    });
    operation.encode_to_vec()
}
