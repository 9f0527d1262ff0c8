//! Encodes and decodes the operation of a branch, `covenant.ledger.v1.Operation`.
//!
//! A malformed payload is a NO vote with MALFORMED_OPERATION, never an error. [`Movements::of`](crate::Movements::of)
//! does the remaining checks that need no balances.

use covenant_proto::ledger::v1 as proto;
use prost::Message;

use crate::account::AccountName;
use crate::limits::{MAX_ASSERTIONS, MAX_LEGS};
use crate::operation::{Assertion, Direction, Leg, Operation};
use crate::refusal::Refusal;

/// Reads a payload of debits, credits and assertions. It refuses legs of any other direction.
///
/// # Errors
/// A [`Refusal`] with the code MALFORMED_OPERATION.
pub fn decode(payload: &[u8]) -> Result<Operation, Refusal> {
    operation(&message(payload)?)
}

pub(crate) fn message(payload: &[u8]) -> Result<proto::Operation, Refusal> {
    let operation =
        proto::Operation::decode(payload).map_err(|error| Refusal::Undecodable(error.to_string()))?;
    // Check the counts first: a payload of 32 KiB may have thousands.
    if operation.legs.len() > MAX_LEGS {
        return Err(Refusal::TooManyLegs(operation.legs.len()));
    }
    if operation.assertions.len() > MAX_ASSERTIONS {
        return Err(Refusal::TooManyAssertions(operation.assertions.len()));
    }
    Ok(operation)
}

pub(crate) fn operation(operation: &proto::Operation) -> Result<Operation, Refusal> {
    Ok(Operation {
        legs: operation.legs.iter().map(leg).collect::<Result<_, _>>()?,
        assertions: operation
            .assertions
            .iter()
            .map(assertion)
            .collect::<Result<_, _>>()?,
    })
}

/// Writes a payload; the inverse of [`decode`].
#[must_use]
pub fn encode(operation: &Operation) -> Vec<u8> {
    let leg = |leg: &Leg| proto::Leg {
        account: leg.account.to_string(),
        direction: match leg.direction {
            Direction::Debit => proto::Direction::Debit.into(),
            Direction::Credit => proto::Direction::Credit.into(),
        },
        amount: leg.amount,
        currency: leg.currency.to_string(),
        ..proto::Leg::default()
    };
    let assertion = |assertion: &Assertion| proto::Assertion {
        account: assertion.account.to_string(),
        at_least: assertion.at_least,
        currency: assertion.currency.to_string(),
    };
    let legs = operation.legs.iter().map(leg).collect();
    proto::Operation {
        emit_events: false,
        legs,
        assertions: operation.assertions.iter().map(assertion).collect(),
    }
    .encode_to_vec()
}

fn leg(leg: &proto::Leg) -> Result<Leg, Refusal> {
    let account = AccountName::new(&leg.account)?;
    let direction = match proto::Direction::try_from(leg.direction) {
        Ok(proto::Direction::Debit) => Direction::Debit,
        Ok(proto::Direction::Credit) => Direction::Credit,
        Ok(_) | Err(_) => return Err(Refusal::Direction(account, leg.direction)),
    };
    if !leg.reservation.is_empty() || leg.expires_after.is_some() || leg.version != 0 {
        let why =
            format!("the {direction:?} leg on {account} takes no reservation, expires_after or version");
        return Err(Refusal::Undecodable(why));
    }
    Ok(Leg {
        account,
        direction,
        amount: leg.amount,
        currency: leg.currency.parse()?,
    })
}

fn assertion(assertion: &proto::Assertion) -> Result<Assertion, Refusal> {
    Ok(Assertion {
        account: AccountName::new(&assertion.account)?,
        at_least: assertion.at_least,
        currency: assertion.currency.parse()?,
    })
}
