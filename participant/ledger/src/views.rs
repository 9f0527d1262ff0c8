//! Converts accounts, entries, holds and effects to their gRPC messages.

use std::time::{Duration, UNIX_EPOCH};

use covenant_codec::ids;
use covenant_proto::ledger::v1 as proto;
use covenant_proto::v1::BranchState;
use prost::Message;
use prost_types::Timestamp;

use crate::account::{Account, AccountName, Currency};
use crate::effect::Effect;
use crate::entry::Entry;
use crate::operation::Movement;
use crate::read::{Held, Hold};

pub(crate) fn show_effect(effect: &Effect, operation: &[u8]) -> proto::Effect {
    use proto::Direction::{Post, Release, Reserve};
    let mut legs = proto::Operation::decode(operation).unwrap_or_default().legs;
    legs.retain(|leg| matches!(leg.direction(), Reserve | Post | Release));
    let movement = |one: &Movement| proto::Movement {
        account: one.account.to_string(),
        currency: one.currency.to_string(),
        amount: one.amount,
    };
    proto::Effect {
        xid: Some(ids::xid(effect.xid)),
        transaction_id: effect.transaction_id.to_string(),
        movements: effect.movements.iter().map(movement).collect(),
        prepared_at: Some(timestamp(effect.prepared_at)),
        reservation_legs: legs,
        note: proto::CorrectionNote::decode(operation).unwrap_or_default().note,
    }
}

pub(crate) fn show_account(name: &AccountName, account: &Account) -> proto::Account {
    proto::Account {
        account: name.to_string(),
        currency: account.currency.to_string(),
        posted: account.posted,
        pending_debit: account.pending_debit,
        pending_credit: account.pending_credit,
        available: account.available(),
        closed: account.closed,
        reserved: 0,
        version: None,
    }
}

pub(crate) fn show_entry(name: &AccountName, currency: Currency, entry: &Entry) -> Option<proto::Entry> {
    let line = entry.line(name.as_str())?;
    let (xid, transaction_id) = match &entry.cause {
        Some((xid, transaction_id)) => (Some(ids::xid(*xid)), transaction_id.to_string()),
        None => (None, String::new()),
    };
    Some(proto::Entry {
        transaction_id,
        xid,
        account: name.to_string(),
        currency: currency.to_string(),
        amount: line.amount,
        balance_after: line.balance_after,
        posted_at: (entry.committed_at != 0).then(|| timestamp(entry.committed_at)),
        held_for: entry
            .held_for_ms()
            .and_then(|ms| Duration::from_millis(ms).try_into().ok()),
    })
}

pub(crate) fn show_hold(hold: &Hold) -> proto::Hold {
    let (direction, amount, at_least) = match hold.held {
        Held::Amount(amount) if amount < 0 => (proto::Direction::Debit, -amount, None),
        Held::Amount(amount) => (proto::Direction::Credit, amount, None),
        Held::AtLeast(at_least) => (proto::Direction::Unspecified, 0, Some(at_least)),
    };
    proto::Hold {
        xid: Some(ids::xid(hold.xid)),
        transaction_id: hold.transaction_id.to_string(),
        account: hold.account.to_string(),
        currency: hold.currency.to_string(),
        direction: direction.into(),
        amount,
        at_least,
        since: Some(timestamp(hold.since)),
        state: BranchState::Prepared.into(),
    }
}

pub(crate) fn timestamp(unix_ms: u64) -> Timestamp {
    (UNIX_EPOCH + Duration::from_millis(unix_ms)).into()
}
