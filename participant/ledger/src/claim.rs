//! Decodes the legs that reserve, post, release or assert a version, called *claims* here.
//!
//! The public [`decode`](crate::decode) refuses these legs, so a ledger that is built on it cannot ignore them by accident.

use std::sync::Arc;
use std::time::Duration;

use covenant_proto::ledger::v1::{self as proto, Direction};
use covenant_rules::NoReason;

use crate::account::{AccountName, Currency};
use crate::operation::{Assertion, Movements};
use crate::refusal::Refusal;
use crate::wire;

const MAX_NAME_BYTES: usize = 128;
const MAX_DAYS: u64 = 366;

/// One leg that is neither a debit nor a credit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Claim {
    pub(crate) account: AccountName,
    pub(crate) currency: Currency,
    /// The reservation's name; empty for a version.
    pub(crate) name: Arc<str>,
    pub(crate) amount: i64,
    pub(crate) kind: ClaimKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClaimKind {
    Reserve { lasts_ms: u64 },
    Post,
    Release,
    Version(u64),
}

/// The movements and claims of an encoded operation. A POST is a claim and also a debit.
pub(crate) fn decode(payload: &[u8]) -> Result<(Movements, Vec<Claim>), NoReason> {
    let mut message = wire::message(payload)?;
    let mut claims = Vec::<Claim>::new();
    for leg in std::mem::take(&mut message.legs) {
        let Some(claim) = claim(&leg)? else {
            message.legs.push(leg);
            continue;
        };
        if claims
            .iter()
            .any(|other| other.account == claim.account && other.name == claim.name)
        {
            return Err(malformed(
                &leg,
                "names the same reservation or version as another leg; give one",
            ));
        }
        if claim.kind == ClaimKind::Post {
            message.legs.push(proto::Leg {
                direction: Direction::Debit.into(),
                reservation: String::new(),
                ..leg
            });
        }
        claims.push(claim);
    }
    let mut movements = match Movements::of(&wire::operation(&message)?) {
        Err(Refusal::Empty) if !claims.is_empty() => Movements::default(),
        other => other?,
    };
    // Asserting at least 0 checks the account and its currency, keeps it open, and shows the branch in ListHolds.
    let unmoved = claims.iter().filter(|claim| claim.kind != ClaimKind::Post);
    movements.assertions.extend(unmoved.map(|claim| Assertion {
        account: claim.account.clone(),
        at_least: 0,
        currency: claim.currency,
    }));
    Ok((movements, claims))
}

fn claim(leg: &proto::Leg) -> Result<Option<Claim>, NoReason> {
    let kind = match leg.direction() {
        Direction::Unspecified | Direction::Debit | Direction::Credit => return Ok(None),
        Direction::Reserve => ClaimKind::Reserve {
            lasts_ms: lasts_ms(leg)?,
        },
        Direction::Post => ClaimKind::Post,
        Direction::Release => ClaimKind::Release,
        Direction::AssertVersion => ClaimKind::Version(leg.version),
    };
    let account = AccountName::new(&leg.account).map_err(Refusal::from)?;
    let (name, amount) = (leg.reservation.as_str(), leg.amount);
    let is_reserve = leg.direction() == Direction::Reserve;
    let is_version = leg.direction() == Direction::AssertVersion;
    let has_amount = is_reserve || kind == ClaimKind::Post;
    for (field, is_stray) in [
        ("amount", amount != 0 && !has_amount),
        ("reservation", !name.is_empty() && is_version),
        ("expires_after", leg.expires_after.is_some() && !is_reserve),
        ("version", leg.version != 0 && !is_version),
    ] {
        if is_stray {
            return Err(malformed(leg, &format!("takes no {field}; leave it out")));
        }
    }
    if has_amount && amount <= 0 {
        return Err(Refusal::AmountNotPositive { account, amount }.into());
    }
    let is_name =
        (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_version && !is_name {
        let rule = format!("1 to {MAX_NAME_BYTES} printable ASCII characters without space");
        return Err(malformed(
            leg,
            &format!("needs a reservation of {rule}, not `{name:.64}`"),
        ));
    }
    Ok(Some(Claim {
        account,
        currency: leg.currency.parse().map_err(Refusal::from)?,
        name: name.into(),
        amount,
        kind,
    }))
}

fn lasts_ms(leg: &proto::Leg) -> Result<u64, NoReason> {
    let given = leg.expires_after.unwrap_or_default();
    match u64::try_from(Duration::try_from(given).unwrap_or_default().as_millis()) {
        Ok(ms) if (1..=MAX_DAYS * 86_400_000).contains(&ms) => Ok(ms),
        _ => Err(malformed(
            leg,
            &format!("has expires_after {given}; give 1 ms to {MAX_DAYS} days"),
        )),
    }
}

fn malformed(leg: &proto::Leg, what: &str) -> NoReason {
    let detail = format!("the {:?} leg on {:.64} {what}", leg.direction(), leg.account);
    NoReason::new("MALFORMED_OPERATION", &detail)
}
