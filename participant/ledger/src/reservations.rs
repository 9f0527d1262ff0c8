//! Keeps the reservations of a ledger, and the account versions that prepared branches have asserted.
//!
//! The books count what is reserved as a pending debit, so all their checks cover it. A prepared branch locks each
//! reservation that it names against other branches and against expiry. All times come from records, never from a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use covenant_rules::participant::RESOURCE_EXHAUSTED;
use covenant_rules::{NoReason, TransactionId, UnixMillis};

use crate::account::AccountName;
use crate::books::Books;
use crate::claim::{Claim, ClaimKind};
use crate::operation::{Movement, Movements};

/// The maximum number of reservations in one ledger, including those of prepared branches.
pub const MAX_RESERVATIONS: usize = 100_000;

/// The account and the name of a reservation.
pub(crate) type Key = (AccountName, Arc<str>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Reservation {
    pub(crate) amount: i64,
    pub(crate) expires_at: UnixMillis,
    /// The transaction that made it; `None` if it comes from an older release's checkpoint.
    pub(crate) made_by: Option<TransactionId>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Reservations {
    pub(crate) committed: BTreeMap<Key, Reservation>,
    /// The number of reservations that prepared branches will add.
    prepared: usize,
    locked: BTreeSet<Key>,
    /// The committed reservations that are not locked.
    by_expiry: BTreeSet<(UnixMillis, Key)>,
    /// The part of each account's pending debit that is reserved.
    reserved: BTreeMap<AccountName, i64>,
    /// How many prepared branches assert the version of each account.
    pins: BTreeMap<AccountName, i64>,
}

impl Reservations {
    pub(crate) fn reserved(&self, account: &AccountName) -> i64 {
        self.reserved.get(account).copied().unwrap_or(0)
    }

    /// Whether a prepared branch names this reservation.
    pub(crate) fn is_locked(&self, key: &Key) -> bool {
        self.locked.contains(key)
    }

    pub(crate) fn has_pins(&self) -> bool {
        !self.pins.is_empty()
    }

    /// Checks whether a branch can be prepared.
    pub(crate) fn check(
        &self,
        books: &Books,
        movements: &Movements,
        claims: &[Claim],
    ) -> Result<(), NoReason> {
        let moved = movements.movements.iter().map(|one| &one.account);
        if let Some(account) = moved.clone().find(|account| self.pins.contains_key(*account)) {
            return Err(conflict(&format!("asserts the version of {account}")));
        }
        // The legs of one branch draw on the same funds, so they are tried together on a copy of their accounts.
        let mut trial = Books::default();
        for name in moved.chain(movements.assertions.iter().map(|one| &one.account)) {
            if let Some(account) = books.get(name.as_str()) {
                trial.put(name.clone(), account.clone());
            }
        }
        let mut count = self.committed.len() + self.prepared;
        for claim in claims {
            self.check_claim(books, claim)?;
            match claim.kind {
                ClaimKind::Reserve { .. } if count >= MAX_RESERVATIONS => {
                    let detail = format!(
                        "the bound MAX_RESERVATIONS, {MAX_RESERVATIONS}, is reached; post or release some"
                    );
                    return Err(NoReason::new(RESOURCE_EXHAUSTED, &detail));
                }
                ClaimKind::Reserve { .. } => {
                    count += 1;
                    trial.hold(&as_debit(claim))?;
                }
                ClaimKind::Post => trial.account_mut(&claim.account).pending_debit -= claim.amount,
                ClaimKind::Release | ClaimKind::Version(_) => {}
            }
        }
        Ok(trial.check(movements)?)
    }

    fn check_claim(&self, books: &Books, claim: &Claim) -> Result<(), NoReason> {
        let key @ (account, name) = &key(claim);
        let held = books.usable(account, claim.currency)?;
        if self.locked.contains(key) {
            return Err(conflict(&format!("uses the reservation {name} of {account}")));
        }
        let (asked, version) = (claim.amount, books.version(account));
        let is_moving = held.pending_credit != 0 || held.pending_debit != self.reserved(account);
        let (code, detail) = match (claim.kind, self.committed.get(key)) {
            (ClaimKind::Reserve { .. }, Some(_)) => (
                "RESERVATION_EXISTS",
                format!("{account} has a reservation {name} already; use another name"),
            ),
            (ClaimKind::Post, None) => (
                "RESERVATION_NOT_FOUND",
                format!("{account} has no reservation {name}: it expired, ended or was never made"),
            ),
            (ClaimKind::Post, Some(&Reservation { amount, .. })) if asked > amount => (
                "RESERVATION_EXCEEDED",
                format!("the reservation {name} of {account} is {amount}; post at most that, not {asked}"),
            ),
            // A prepared branch may still raise the version to the asserted one, so a retry may succeed.
            (ClaimKind::Version(asserted), _) if is_moving && asserted >= version => {
                return Err(conflict(&format!("may change the version of {account}")));
            }
            (ClaimKind::Version(asserted), _) if asserted != version => (
                "VERSION_MISMATCH",
                format!("{account} has version {version}, not {asserted}; read the account again"),
            ),
            _ => return Ok(()),
        };
        Err(NoReason::new(code, &detail))
    }

    /// Takes what a checked claim needs to commit.
    pub(crate) fn hold(&mut self, books: &mut Books, claim: &Claim) {
        match claim.kind {
            ClaimKind::Version(_) => return add(&mut self.pins, &claim.account, 1),
            ClaimKind::Reserve { .. } => {
                self.prepared += 1;
                self.set_aside(books, &claim.account, claim.amount);
            }
            // The branch's debit holds this part from now on.
            ClaimKind::Post => self.set_aside(books, &claim.account, -claim.amount),
            ClaimKind::Release => {}
        }
        if let Some(found) = self.committed.get(&key(claim)) {
            self.by_expiry.remove(&(found.expires_at, key(claim)));
        }
        self.locked.insert(key(claim));
    }

    /// Undoes [`Self::hold`].
    pub(crate) fn abort(&mut self, books: &mut Books, claim: &Claim) {
        match claim.kind {
            ClaimKind::Version(_) => return add(&mut self.pins, &claim.account, -1),
            ClaimKind::Reserve { .. } => {
                self.prepared -= 1;
                self.set_aside(books, &claim.account, -claim.amount);
            }
            ClaimKind::Post => self.set_aside(books, &claim.account, claim.amount),
            ClaimKind::Release => {}
        }
        if let Some(found) = self.committed.get(&key(claim)) {
            self.by_expiry.insert((found.expires_at, key(claim)));
        }
        self.locked.remove(&key(claim));
    }

    /// Carries out a held claim, after the movements of its branch were posted.
    pub(crate) fn commit(
        &mut self,
        books: &mut Books,
        claim: &Claim,
        id: &TransactionId,
        prepared_at: UnixMillis,
    ) {
        self.abort(books, claim);
        match claim.kind {
            ClaimKind::Reserve { lasts_ms } => {
                let reservation = Reservation {
                    amount: claim.amount,
                    expires_at: prepared_at.saturating_add(lasts_ms),
                    made_by: Some(id.clone()),
                };
                self.insert(books, key(claim), reservation);
            }
            ClaimKind::Post | ClaimKind::Release => self.remove(books, key(claim)),
            ClaimKind::Version(_) => {}
        }
    }

    /// Returns an unlocked reservation that has expired by `until`.
    pub(crate) fn due(&self, until: UnixMillis) -> Option<&Key> {
        let (expires_at, key) = self.by_expiry.first()?;
        (*expires_at <= until).then_some(key)
    }

    pub(crate) fn expire(&mut self, books: &mut Books, until: UnixMillis) {
        while let Some(key) = self.due(until).cloned() {
            self.remove(books, key);
        }
    }

    pub(crate) fn insert(&mut self, books: &mut Books, key: Key, reservation: Reservation) {
        self.set_aside(books, &key.0, reservation.amount);
        self.by_expiry.insert((reservation.expires_at, key.clone()));
        self.committed.insert(key, reservation);
    }

    fn remove(&mut self, books: &mut Books, key: Key) {
        if let Some(found) = self.committed.remove(&key) {
            self.set_aside(books, &key.0, -found.amount);
            self.by_expiry.remove(&(found.expires_at, key));
        }
    }

    fn set_aside(&mut self, books: &mut Books, account: &AccountName, amount: i64) {
        books.account_mut(account).pending_debit += amount;
        add(&mut self.reserved, account, amount);
    }
}

fn key(claim: &Claim) -> Key {
    (claim.account.clone(), Arc::clone(&claim.name))
}

fn as_debit(claim: &Claim) -> Movements {
    Movements {
        movements: vec![Movement {
            account: claim.account.clone(),
            currency: claim.currency,
            amount: -claim.amount,
        }],
        assertions: Vec::new(),
    }
}

/// Changes an account's sum, and removes it at 0.
fn add(sums: &mut BTreeMap<AccountName, i64>, account: &AccountName, amount: i64) {
    let sum = sums.remove(account).unwrap_or(0) + amount;
    if sum != 0 {
        sums.insert(account.clone(), sum);
    }
}

fn conflict(does: &str) -> NoReason {
    NoReason::new(
        "CONFLICT",
        &format!("a prepared branch {does}; try again when it has ended"),
    )
}
