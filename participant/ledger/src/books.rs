//! Holds all accounts of a ledger; the only code that changes a balance.
//!
//! Double entry: the amounts of every opening and every branch add up to 0 per currency, so the posted balances always
//! do too. A prepared debit is subtracted from what is available. A prepared credit is checked for overflow together
//! with all others, and becomes available only when posted. A prepared assertion is a minimum for what is available.
//! So whichever prepared branches commit, no customer's account goes below 0 and no balance overflows 64 bits.
//!
//! The books do not know branches: a caller that holds movements must later post or release the same ones.

mod checks;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use foldhash::HashMap;

use crate::account::{Account, AccountName, Currency, OpenSpec};
use crate::operation::{Movement, Movements};
use crate::refusal::Refusal;

/// The maximum number of accounts in one ledger, system accounts included.
pub const MAX_ACCOUNTS: usize = 1_000_000;

/// What posting did to one account.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Posted {
    /// The account.
    pub account: AccountName,
    /// What was added, in minor units; negative for a debit.
    pub amount: i64,
    /// The balance after it.
    pub balance_after: i64,
}

/// Why an account was not opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenRefusal {
    /// The name is taken, by an account of this currency.
    #[error("the account {0} exists already, in {1}")]
    Exists(AccountName, Currency),
    /// The opening amount is below 0.
    #[error("the opening amount of {0} is {1}; it must be at least 0")]
    Negative(AccountName, i64),
    /// The opening account of the currency would go below `i64::MIN`.
    #[error("opening {0} with {1} takes the opening account of {2} below {min}", min = i64::MIN)]
    Overflow(AccountName, i64, Currency),
    /// The ledger has [`MAX_ACCOUNTS`] accounts.
    #[error(
        "this ledger has {0} accounts; the bound MAX_ACCOUNTS is {MAX_ACCOUNTS}; accounts are never removed: use another ledger"
    )]
    TooMany(usize),
}

/// Why an account was not closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CloseRefusal {
    /// There is no such account.
    #[error("this ledger has no account {0}")]
    NotFound(AccountName),
    /// Its balance is not 0.
    #[error("the account {0} has a balance of {1}; it must be 0 to be closed")]
    NotEmpty(AccountName, i64),
    /// A prepared branch holds something on it.
    #[error("the account {0} is held by a prepared branch or a reservation; wait until it ends")]
    Held(AccountName),
}

/// All accounts of a ledger.
#[derive(Clone, Debug, Default)]
pub struct Books {
    /// In order of creation. Accounts are never removed, so each keeps its index (its *place*).
    accounts: Vec<(AccountName, Account)>,
    /// The version of each account, at the same index.
    versions: Vec<u64>,
    places: HashMap<AccountName, usize>,
    /// Sorted names, for paging.
    names: BTreeSet<AccountName>,
}

/// Ignores the order in which the accounts were created.
impl PartialEq for Books {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.after(None).eq(other.after(None))
    }
}

impl Eq for Books {}

impl Books {
    /// The account of that name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Account> {
        self.find(name).map(|(_, account)| account)
    }

    fn find(&self, name: &str) -> Option<&(AccountName, Account)> {
        self.places.get(name).map(|place| &self.accounts[*place])
    }

    /// The accounts after that name, or all, sorted by name.
    pub fn after(&self, name: Option<&str>) -> impl Iterator<Item = (&AccountName, &Account)> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        let names = self.names.range::<str, _>((from, Bound::Unbounded));
        let found = names.filter_map(|name| self.find(name.as_str()));
        found.map(|(name, account)| (name, account))
    }

    /// How many accounts there are, system accounts included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.accounts.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    /// Checks whether an account can be opened.
    ///
    /// # Errors
    /// [`OpenRefusal`] says why not, with the bound.
    pub fn check_open(&self, spec: &OpenSpec) -> Result<(), OpenRefusal> {
        let (account, currency, opening) = (&spec.account, spec.currency, spec.opening);
        if let Some(known) = self.get(account.as_str()) {
            return Err(OpenRefusal::Exists(account.clone(), known.currency));
        }
        if opening < 0 {
            return Err(OpenRefusal::Negative(account.clone(), opening));
        }
        let system_accounts = [AccountName::opening(currency), AccountName::clearing(currency)];
        let missing = system_accounts
            .iter()
            .filter(|name| self.get(name.as_str()).is_none())
            .count();
        if self.len() + missing + 1 > MAX_ACCOUNTS {
            return Err(OpenRefusal::TooMany(self.len()));
        }
        let issued = self
            .get(system_accounts[0].as_str())
            .map_or(0, |account| account.posted);
        match issued.checked_sub(opening) {
            Some(_) => Ok(()),
            None => Err(OpenRefusal::Overflow(account.clone(), opening, currency)),
        }
    }

    /// Opens an account, and the system accounts of its currency if they are missing.
    ///
    /// # Errors
    /// As [`Books::check_open`]; nothing changed then.
    pub fn open(&mut self, spec: &OpenSpec) -> Result<Vec<Posted>, OpenRefusal> {
        self.check_open(spec)?;
        let (account, currency, opening) = (&spec.account, spec.currency, spec.opening);
        let from = AccountName::opening(currency);
        for name in [account, &from, &AccountName::clearing(currency)] {
            if self.get(name.as_str()).is_none() {
                self.put(name.clone(), Account::empty(currency));
            }
        }
        if opening == 0 {
            return Ok(Vec::new());
        }
        let mut sides = [(from, -opening), (account.clone(), opening)];
        sides.sort();
        let post = |(account, amount)| Posted {
            balance_after: add(self.account_mut(&account), &account, amount),
            account,
            amount,
        };
        Ok(sides.map(post).to_vec())
    }

    /// Checks whether an account can be closed. One that is already closed passes.
    ///
    /// # Errors
    /// [`CloseRefusal`] says why not.
    pub(crate) fn check_close(&self, name: &AccountName) -> Result<(), CloseRefusal> {
        let account = self.get(name.as_str()).filter(|_| !name.is_system());
        let account = account.ok_or_else(|| CloseRefusal::NotFound(name.clone()))?;
        if account.is_held() {
            return Err(CloseRefusal::Held(name.clone()));
        }
        if account.posted != 0 {
            return Err(CloseRefusal::NotEmpty(name.clone(), account.posted));
        }
        Ok(())
    }

    /// Closes an account for new branches, for ever.
    ///
    /// # Errors
    /// As `Books::check_close`; nothing changed then.
    pub fn close(&mut self, name: &AccountName) -> Result<(), CloseRefusal> {
        self.check_close(name)?;
        self.account_mut(name).closed = true;
        Ok(())
    }

    /// Checks a branch and holds what it needs to commit: debits, credits, asserted minimums.
    ///
    /// # Errors
    /// As [`Books::check`]; nothing is held then.
    pub fn hold(&mut self, movements: &Movements) -> Result<(), Refusal> {
        self.check(movements)?;
        if !movements.is_read_only() {
            self.hold_checked(movements, &[]);
        }
        Ok(())
    }

    /// Returns the indexes of the movements' accounts, to save lookups in hold and post. Also replaces each name with
    /// the books' own `Arc`, so that names compare by pointer.
    pub(crate) fn places(&self, movements: &mut Movements) -> Vec<usize> {
        let place = |movement: &mut Movement| {
            let place = self.place(&movement.account, None);
            movement.account = self.accounts[place].0.clone();
            place
        };
        movements.movements.iter_mut().map(place).collect()
    }

    /// Holds for a branch that was already checked. `places` are the indexes of its accounts, or empty.
    pub(crate) fn hold_checked(&mut self, movements: &Movements, places: &[usize]) {
        for (at, movement) in movements.movements.iter().enumerate() {
            let account = self.account_at(&movement.account, places.get(at));
            if movement.amount < 0 {
                account.pending_debit -= movement.amount;
            } else {
                account.pending_credit += movement.amount;
            }
        }
        for assertion in &movements.assertions {
            let minimums = &mut self.account_mut(&assertion.account).floors;
            let at = minimums.partition_point(|least| *least <= assertion.at_least);
            minimums.insert(at, assertion.at_least);
        }
    }

    /// Releases what [`Books::hold`] held.
    pub fn release(&mut self, movements: &Movements) {
        if !movements.is_read_only() {
            self.release_checked(movements);
        }
    }

    /// Releases what [`Books::hold_checked`] held.
    pub(crate) fn release_checked(&mut self, movements: &Movements) {
        for movement in &movements.movements {
            release_one(self.account_mut(&movement.account), movement);
        }
        self.release_minimums(movements);
    }

    fn release_minimums(&mut self, movements: &Movements) {
        for assertion in &movements.assertions {
            let minimums = &mut self.account_mut(&assertion.account).floors;
            let at = minimums.binary_search(&assertion.at_least);
            minimums.remove(at.expect("a prepared branch keeps its asserted minimum"));
        }
    }

    /// Turns what [`Books::hold`] held into balances; one line per account, sorted by account.
    pub fn post(&mut self, movements: &Movements) -> Vec<Posted> {
        if movements.is_read_only() {
            return Vec::new();
        }
        let mut posted = Vec::with_capacity(movements.movements.len());
        self.post_each(movements, &[], |account, movement| {
            posted.push(Posted {
                account: movement.account.clone(),
                amount: movement.amount,
                balance_after: account.posted,
            });
        });
        posted
    }

    /// Posts each movement, in order of name, and calls `after` on its account. `places` as for
    /// [`Books::hold_checked`].
    pub(crate) fn post_each(
        &mut self,
        movements: &Movements,
        places: &[usize],
        mut after: impl FnMut(&mut Account, &Movement),
    ) {
        let mut sum = 0;
        for (at, movement) in movements.movements.iter().enumerate() {
            let place = self.place(&movement.account, places.get(at));
            self.versions[place] += 1;
            let account = &mut self.accounts[place].1;
            release_one(account, movement);
            add(account, &movement.account, movement.amount);
            after(account, movement);
            sum += i128::from(movement.amount);
        }
        assert!(sum == 0, "a branch's amounts add up to {sum}, not to 0");
        self.release_minimums(movements);
    }

    /// The sum of the posted balances per currency; each should be 0.
    #[must_use]
    pub fn totals(&self) -> BTreeMap<Currency, i128> {
        let mut totals = BTreeMap::new();
        for (_, account) in &self.accounts {
            *totals.entry(account.currency).or_default() += i128::from(account.posted);
        }
        totals
    }

    /// Inserts or replaces an account, without checks.
    pub fn put(&mut self, name: AccountName, account: Account) {
        if let Some(place) = self.places.get(&name) {
            self.accounts[*place].1 = account;
            return;
        }
        self.places.insert(name.clone(), self.accounts.len());
        self.names.insert(name.clone());
        self.accounts.push((name, account));
        self.versions.push(0);
    }

    /// How many branches have changed the balance of an existing account.
    pub(crate) fn version(&self, name: &AccountName) -> u64 {
        self.versions[self.places[name]]
    }

    pub(crate) fn set_version(&mut self, name: &AccountName, version: u64) {
        self.versions[self.places[name]] = version;
    }

    /// Sets the number of an account's newest entry and returns the previous one.
    pub fn link(&mut self, name: &AccountName, entry: u64) -> Option<u64> {
        self.account_mut(name).last_entry.replace(entry)
    }

    pub(crate) fn account_mut(&mut self, name: &AccountName) -> &mut Account {
        self.account_at(name, None)
    }

    fn account_at(&mut self, name: &AccountName, place: Option<&usize>) -> &mut Account {
        let place = self.place(name, place);
        &mut self.accounts[place].1
    }

    /// Returns the account's index, using the hint `place` if it is correct.
    fn place(&self, name: &AccountName, place: Option<&usize>) -> usize {
        let is_there = |place: &usize| self.accounts.get(*place).is_some_and(|(at, _)| at.is(name));
        // The account was checked to exist, and none is ever removed.
        place
            .copied()
            .filter(is_there)
            .unwrap_or_else(|| self.places[name])
    }
}

fn release_one(account: &mut Account, movement: &Movement) {
    let pending = if movement.amount < 0 {
        &mut account.pending_debit
    } else {
        &mut account.pending_credit
    };
    *pending -= movement.amount.abs();
    assert!(
        *pending >= 0,
        "{} has less pending than one branch holds",
        movement.account
    );
}

/// Adds an amount that was already checked, and returns the new balance.
fn add(account: &mut Account, name: &AccountName, amount: i64) -> i64 {
    let after = account.posted.checked_add(amount);
    account.posted = after.expect("holds were checked against overflow");
    assert!(
        name.is_system() || account.available() >= 0,
        "{name} would go below 0"
    );
    account.posted
}
