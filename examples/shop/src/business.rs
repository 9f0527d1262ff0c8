//! Defines the shop's prices, counts and transfers. Changes are relative, so a lost or repeated one shows in the books.

use covenant_client::Branch;
use covenant_client::v1::Event;
use rusqlite::Connection;

use crate::ledger;

/// The price of a meal, in minor units of THB.
pub const PRICE: i64 = 300;

/// What a customer gets for a meal that was cooked and not delivered.
pub const CREDIT: i64 = 50;

/// The portions in a new shop's stock.
pub const STOCK: i64 = 1_000;

/// Each service, the one thing that it counts, and how many it has at first.
pub(crate) const SERVICES: [(&str, &str, i64); 6] = [
    ("orders", "orders", 0),
    ("payments", "authorized", 0),
    ("inventory", "stock", STOCK),
    ("kitchen", "cooked", 0),
    ("delivery", "deliveries", 0),
    ("messages", "notified", 0),
];

/// Changes a service's count; false if it would fall below zero.
pub(crate) fn add(tx: &Connection, change: i64) -> rusqlite::Result<bool> {
    let sql = "UPDATE books SET count = count + ?1 WHERE count + ?1 >= 0";
    Ok(tx.execute(sql, [change])? == 1)
}

type Account = (&'static str, &'static str);

const CUSTOMER: Account = ("ledger-a", "alice");
const ESCROW: Account = ("ledger-b", "escrow");
pub(crate) const SHOP: Account = ("ledger-b", "shop");

/// From, to, and the amount.
#[derive(Clone, Copy)]
pub(crate) struct Transfer(Account, Account, i64);

pub(crate) const PAY: Transfer = Transfer(CUSTOMER, ESCROW, PRICE);
pub(crate) const REFUND: Transfer = Transfer(ESCROW, CUSTOMER, PRICE);
pub(crate) const SETTLE: Transfer = Transfer(ESCROW, SHOP, PRICE);
pub(crate) const GIVE_CREDIT: Transfer = Transfer(SHOP, CUSTOMER, CREDIT);

impl Transfer {
    pub(crate) fn branches(self) -> Vec<Branch> {
        let Self((source, from), (target, to), amount) = self;
        let branch = |name, legs: &[_]| Branch::new(name, ledger::post(legs));
        if source == target {
            return vec![branch(source, &[(from, -amount), (to, amount)])];
        }
        vec![
            branch(source, &[(from, -amount)]),
            branch(target, &[(to, amount)]),
        ]
    }

    pub(crate) fn event(self) -> Event {
        let [from, to] = [self.0, self.1].map(|(name, account)| format!("{name}/{account}"));
        let (amount, currency) = (self.2, ledger::CURRENCY);
        // The names are constants of this file, so they need no escaping.
        let data = format!(r#"{{"from":"{from}","to":"{to}","amount":{amount},"currency":"{currency}"}}"#);
        Event {
            r#type: "TransferCompleted".into(),
            subject: from,
            content_type: "application/json".into(),
            data: data.into(),
            ..Event::default()
        }
    }
}
