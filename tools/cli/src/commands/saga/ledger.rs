//! Encodes a definition file's shorthands for ledgers: transfer, reserve, post, release and version.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_client::v1::StepBranch;
use covenant_ledger::Currency;
use covenant_proto::ledger::v1::{Direction, Leg, Operation};
use prost::Message;
use serde::{Deserialize, Deserializer};

use super::value::{millis, parsed};
use crate::parse::{self, AccountPath, CLEARING};

const MAX_RESERVATION: Duration = Duration::from_secs(366 * 86_400);

/// Declares a value that is read with this parser.
macro_rules! scalar {
    ($name:ident($inner:ty), $parse:expr) => {
        struct $name($inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                parsed(from, $parse).map(Self)
            }
        }
    };
}

scalar!(Account(AccountPath), parse::transfer_path);
scalar!(Amount(i64), parse::amount);
scalar!(Code(Currency), parse::currency);
scalar!(Reservation(String), parse::transaction_id);

/// `transfer`, or with a reservation `post`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Transfer {
    from: Account,
    to: Account,
    amount: Amount,
    reservation: Option<Reservation>,
    currency: Option<Code>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Reserve {
    account: Account,
    amount: Amount,
    reservation: Reservation,
    #[serde(deserialize_with = "millis")]
    expires_after: u64,
    currency: Option<Code>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Release {
    account: Account,
    reservation: Reservation,
    currency: Option<Code>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Version {
    account: Account,
    is: u64,
    currency: Option<Code>,
}

/// The operation of each ledger in one transaction.
#[derive(Default)]
pub(super) struct Operations(BTreeMap<String, Operation>);

impl Operations {
    /// `out` is how the money leaves: by a debit, or by posting a reservation.
    pub(super) fn transfer(&mut self, one: Transfer, out: Direction) -> Result<(), String> {
        if one.from.0 == one.to.0 {
            return Err(format!(
                "`from` and `to` are both {}; give two accounts",
                one.to.0
            ));
        }
        if one.reservation.is_some() != (out == Direction::Post) {
            return Err("`post` needs a `reservation`, and `transfer` takes none".into());
        }
        let leg = self.leg(one.from, out, &one.currency)?;
        leg.amount = one.amount.0;
        leg.reservation = one.reservation.map(|name| name.0).unwrap_or_default();
        self.leg(one.to, Direction::Credit, &one.currency)?.amount = one.amount.0;
        Ok(())
    }

    pub(super) fn reserve(&mut self, one: Reserve) -> Result<(), String> {
        let lasts = Duration::from_millis(one.expires_after);
        if lasts > MAX_RESERVATION {
            return Err(format!(
                "`expires-after` is {}; give at most 366d",
                parse::age_text(one.expires_after)
            ));
        }
        let leg = self.leg(one.account, Direction::Reserve, &one.currency)?;
        leg.amount = one.amount.0;
        leg.reservation = one.reservation.0;
        leg.expires_after = lasts.try_into().ok();
        Ok(())
    }

    pub(super) fn release(&mut self, one: Release) -> Result<(), String> {
        self.leg(one.account, Direction::Release, &one.currency)?
            .reservation = one.reservation.0;
        Ok(())
    }

    pub(super) fn version(&mut self, one: Version) -> Result<(), String> {
        self.leg(one.account, Direction::AssertVersion, &one.currency)?
            .version = one.is;
        Ok(())
    }

    fn leg(
        &mut self,
        Account(at): Account,
        direction: Direction,
        currency: &Option<Code>,
    ) -> Result<&mut Leg, String> {
        if at.account == CLEARING {
            return Err(format!(
                "{at} is only for corrections with `covenant transfer`; give an ordinary account"
            ));
        }
        let legs = &mut self.0.entry(at.participant).or_default().legs;
        let index = legs.len();
        legs.push(Leg {
            account: at.account,
            direction: direction.into(),
            currency: currency.as_ref().map_or("THB", |code| code.0.as_str()).into(),
            ..Leg::default()
        });
        Ok(&mut legs[index])
    }

    pub(super) fn into_branches(self) -> Vec<StepBranch> {
        let branch = |(participant, operation): (String, Operation)| StepBranch {
            participant,
            operation: operation.encode_to_vec().into(),
            append_result: String::new(),
        };
        self.0.into_iter().map(branch).collect()
    }
}
