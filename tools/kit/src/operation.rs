//! Encodes operations for the demo ledger, and the event of a transfer.

use covenant_proto::ledger::v1::{Assertion, Direction, Leg, Operation};
use covenant_proto::v1::Event;
use prost::Message;

/// Encodes an operation that adds each amount (in minor units) to its account. A negative amount is a debit.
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
            ..Leg::default()
        });
    }
    operation.encode_to_vec()
}

/// Encodes an operation that only reads the account, so the ledger votes READ_ONLY.
pub fn read(account: &str, currency: &str) -> Vec<u8> {
    let mut operation = Operation::default();
    operation.assertions.push(Assertion {
        account: account.to_owned(),
        at_least: 0,
        currency: currency.to_owned(),
    });
    operation.encode_to_vec()
}

/// The event of a transfer. `from` and `to` are `PARTICIPANT/ACCOUNT`, and `from` is the subject.
pub fn transfer_completed(from: &str, to: &str, amount: i64, currency: &str) -> Event {
    #[derive(serde::Serialize)]
    struct Data<'a> {
        from: &'a str,
        to: &'a str,
        amount: i64,
        currency: &'a str,
    }
    let data = Data {
        from,
        to,
        amount,
        currency,
    };
    Event {
        r#type: "TransferCompleted".to_owned(),
        subject: from.to_owned(),
        content_type: "application/json".to_owned(),
        data: serde_json::to_vec(&data)
            .expect("texts and a number are JSON")
            .into(),
        ..Event::default()
    }
}
