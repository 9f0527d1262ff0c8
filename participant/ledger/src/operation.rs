//! Defines the operation of a branch and computes its net effect on each account.
//!
//! A leg debits or credits an account. An assertion requires a minimum available amount. [`Movements`] is the net
//! effect: one signed amount per account, balanced to 0 per currency by the clearing account. It depends only on the
//! operation, never on balances, so replay computes the same result.

use crate::account::{AccountName, Currency};
use crate::limits::{MAX_ASSERTIONS, MAX_LEGS};
use crate::refusal::Refusal;

/// Which way a leg goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// From the account.
    Debit,
    /// To the account.
    Credit,
}

/// One movement that an operation asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leg {
    /// A customer's account.
    pub account: AccountName,
    /// Debit or credit.
    pub direction: Direction,
    /// Minor units, above 0.
    pub amount: i64,
    /// The account's currency.
    pub currency: Currency,
}

/// A condition: the account has at least this much available.
///
/// In an operation without legs it is checked once and promises nothing (P5). With legs it is checked after the
/// branch's own debits but before its credits, and it *holds*: while the branch is prepared, no other branch may take
/// the account below it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assertion {
    /// A customer's account.
    pub account: AccountName,
    /// Minor units.
    pub at_least: i64,
    /// The account's currency.
    pub currency: Currency,
}

/// The payload of a branch, decoded: at most `MAX_LEGS` legs and `MAX_ASSERTIONS` assertions, not both empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Operation {
    /// The debits and credits.
    pub legs: Vec<Leg>,
    /// The conditions that must be true.
    pub assertions: Vec<Assertion>,
}

/// The change to one account if a branch commits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Movement {
    /// The account, maybe a clearing account.
    pub account: AccountName,
    /// Its currency.
    pub currency: Currency,
    /// Minor units added to it; negative for a debit, never 0, never `i64::MIN`.
    pub amount: i64,
}

/// The net effect of an operation, and the assertions that hold while it is prepared.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Movements {
    /// One per account, sorted by account; they add up to 0 per currency.
    pub movements: Vec<Movement>,
    /// The assertions, in the order given.
    pub assertions: Vec<Assertion>,
}

impl Movements {
    /// Computes the net effect of an operation.
    ///
    /// # Errors
    /// A [`Refusal`] if the operation cannot be done whatever the balances are: MALFORMED_OPERATION,
    /// AMOUNT_NOT_POSITIVE, SAME_ACCOUNT, CURRENCY_MISMATCH, OVERFLOW.
    pub fn of(operation: &Operation) -> Result<Self, Refusal> {
        let Operation { legs, assertions } = operation;
        if legs.is_empty() && assertions.is_empty() {
            return Err(Refusal::Empty);
        }
        if legs.len() > MAX_LEGS {
            return Err(Refusal::TooManyLegs(legs.len()));
        }
        if assertions.len() > MAX_ASSERTIONS {
            return Err(Refusal::TooManyAssertions(assertions.len()));
        }
        // At most 64 amounts of at most 2^63, so i128 cannot overflow and a linear search is fast enough.
        let mut sums = Vec::with_capacity(legs.len() + 1);
        for leg in legs {
            add_leg(&mut sums, leg)?;
        }
        let customers = sums.len();
        for at in 0..customers {
            let (_, currency, sum) = sums[at];
            match sums[customers..].iter_mut().find(|(_, of, _)| *of == currency) {
                Some((_, _, other_side)) => *other_side -= sum,
                None => sums.push((AccountName::clearing(currency), currency, -sum)),
            }
        }
        let moved = sums.into_iter().filter(|(_, _, sum)| *sum != 0);
        let mut movements = moved
            .map(|(account, currency, sum)| movement(account, currency, sum))
            .collect::<Result<Vec<_>, _>>()?;
        movements.sort_by(|one, other| one.account.cmp(&other.account));
        Ok(Self {
            movements,
            assertions: assertions.clone(),
        })
    }

    /// Whether it moves no money (P5).
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.movements.is_empty()
    }
}

/// Builds a movement. It refuses `i64::MIN`, which cannot be negated.
fn movement(account: AccountName, currency: Currency, sum: i128) -> Result<Movement, Refusal> {
    match i64::try_from(sum) {
        Ok(amount) if amount != i64::MIN => Ok(Movement {
            account,
            currency,
            amount,
        }),
        Ok(_) | Err(_) => Err(Refusal::SumOverflow { account, sum }),
    }
}

fn add_leg(sums: &mut Vec<(AccountName, Currency, i128)>, leg: &Leg) -> Result<(), Refusal> {
    if leg.amount <= 0 {
        return Err(Refusal::AmountNotPositive {
            account: leg.account.clone(),
            amount: leg.amount,
        });
    }
    let amount = match leg.direction {
        Direction::Debit => -i128::from(leg.amount),
        Direction::Credit => i128::from(leg.amount),
    };
    let Some((_, currency, sum)) = sums.iter_mut().find(|(account, ..)| *account == leg.account) else {
        sums.push((leg.account.clone(), leg.currency, amount));
        return Ok(());
    };
    if *currency != leg.currency {
        let (held, asked) = (*currency, leg.currency);
        return Err(Refusal::CurrencyMismatch {
            account: leg.account.clone(),
            held,
            asked,
        });
    }
    if (*sum > 0) != (amount > 0) {
        return Err(Refusal::SameAccount(leg.account.clone()));
    }
    *sum += amount;
    Ok(())
}
