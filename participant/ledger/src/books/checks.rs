//! Says whether the accounts can take a transfer. It changes nothing.

use super::Books;
use crate::account::{Account, AccountName, Currency};
use crate::operation::{Movement, Movements};
use crate::refusal::Refusal;

fn debit_of(movements: &Movements, account: &AccountName) -> i64 {
    let own = movements.movements.iter().find(|one| one.account == *account);
    own.map_or(0, |one| (-one.amount).max(0))
}

fn check_debit(account: &Account, movement: &Movement) -> Result<(), Refusal> {
    let name = &movement.account;
    let pending = i128::from(account.pending_debit) - i128::from(movement.amount);
    let left = i128::from(account.posted) - pending;
    if !name.is_system() {
        let must_stay = account.floors.last().map_or(0, |least| (*least).max(0));
        if left < i128::from(must_stay) {
            return Err(Refusal::InsufficientFunds {
                account: name.clone(),
                currency: account.currency,
                available: account.available(),
                must_stay,
                debit: -movement.amount,
            });
        }
    }
    if left < i128::from(i64::MIN) || pending > i128::from(i64::MAX) {
        return Err(Refusal::Overflow {
            account: name.clone(),
            posted: account.posted,
            pending: account.pending_debit,
            amount: i128::from(movement.amount),
            bound: i64::MIN,
        });
    }
    Ok(())
}

fn check_credit(account: &Account, movement: &Movement) -> Result<(), Refusal> {
    let pending = i128::from(account.pending_credit) + i128::from(movement.amount);
    let full = i128::from(account.posted) + pending;
    if full > i128::from(i64::MAX) || pending > i128::from(i64::MAX) {
        return Err(Refusal::Overflow {
            account: movement.account.clone(),
            posted: account.posted,
            pending: account.pending_credit,
            amount: i128::from(movement.amount),
            bound: i64::MAX,
        });
    }
    Ok(())
}

impl Books {
    /// Checks whether a branch can be prepared, with its own debits counted as held.
    ///
    /// # Errors
    /// The first [`Refusal`] found, which becomes the NO vote. Customers' accounts are checked first, by name, then
    /// clearing accounts, then the assertions in the order given.
    pub fn check(&self, movements: &Movements) -> Result<(), Refusal> {
        let of = |system: bool| {
            movements
                .movements
                .iter()
                .filter(move |one| one.account.is_system() == system)
        };
        for movement in of(false).chain(of(true)) {
            let account = self.usable(&movement.account, movement.currency)?;
            if movement.amount < 0 {
                check_debit(account, movement)?;
            } else {
                check_credit(account, movement)?;
            }
        }
        for assertion in &movements.assertions {
            let account = self.usable(&assertion.account, assertion.currency)?;
            let debit = debit_of(movements, &assertion.account);
            // Checked above: the debit is covered, so this stays at or above 0.
            let available = account.available() - debit;
            if available < assertion.at_least {
                let (account, at_least) = (assertion.account.clone(), assertion.at_least);
                return Err(Refusal::AssertionFailed {
                    account,
                    available,
                    at_least,
                });
            }
        }
        Ok(())
    }

    pub(crate) fn usable(&self, name: &AccountName, asked: Currency) -> Result<&Account, Refusal> {
        let account = self
            .get(name.as_str())
            .ok_or_else(|| Refusal::AccountNotFound(name.clone()))?;
        if account.closed {
            return Err(Refusal::AccountClosed(name.clone()));
        }
        if account.currency != asked {
            return Err(Refusal::CurrencyMismatch {
                account: name.clone(),
                held: account.currency,
                asked,
            });
        }
        Ok(account)
    }
}
