//! Opens and closes accounts, and lists accounts, entries and holds. Only durable data is returned.

use covenant_codec::AuditLink;
use covenant_journal::Link;
use covenant_rules::{TransactionId, UnixMillis, Xid};

use crate::account::{Account, AccountName, Currency, OpenSpec};
use crate::branch::PreparedBranch;
use crate::entry::Entry;
use crate::error::Error;
use crate::operation::{Assertion, Movement};
use crate::record::Quarantined;
use crate::store::Ledger;

/// What a prepared branch holds on one account.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Held {
    /// The amount that the branch will add, in minor units; negative for a debit.
    Amount(i64),
    /// The minimum that must stay available, in minor units.
    AtLeast(i64),
}

/// One hold of a prepared branch on one account.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hold {
    /// The attempt.
    pub xid: Xid,
    /// The id that the caller gave the transaction.
    pub transaction_id: TransactionId,
    /// The account, maybe a clearing account.
    pub account: AccountName,
    /// Its currency.
    pub currency: Currency,
    /// What is held.
    pub held: Held,
    /// When the branch was prepared, by the wall clock.
    pub since: UnixMillis,
}

impl Hold {
    /// Lists up to `limit` holds of these branches after the cursor `after`, oldest branch first. Also returns the last
    /// hold's cursor.
    #[must_use]
    pub fn page(
        mut branches: Vec<PreparedBranch<'_>>,
        after: Option<HoldPlace>,
        limit: usize,
    ) -> (Vec<Self>, Option<HoldPlace>) {
        let begun = after.map(|place| (place.since, place.xid));
        branches.retain(|branch| Some((branch.prepared_at, branch.xid)) >= begun);
        // Every branch has at least one hold, but the first branch's may all be on earlier pages.
        if branches.len() > limit + 1 {
            branches.select_nth_unstable_by_key(limit, |branch| (branch.prepared_at, branch.xid));
            branches.truncate(limit + 1);
        }
        branches.sort_unstable_by_key(|branch| (branch.prepared_at, branch.xid));
        let all = branches.iter().flat_map(lines);
        let lines = all.filter(|(place, _)| Some(*place) > after).take(limit);
        let (places, holds): (Vec<HoldPlace>, Vec<Self>) = lines.unzip();
        (holds, places.last().copied())
    }
}

/// A cursor in the list of holds. The next page begins after this hold.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HoldPlace {
    /// When the branch was prepared.
    pub since: UnixMillis,
    /// The attempt.
    pub xid: Xid,
    /// The index of the hold within its branch, from 0.
    pub line: u32,
}

impl Ledger {
    /// Opens an account unless it exists. Returns the account and whether this call opened it.
    ///
    /// # Errors
    /// [`Error::Open`], also for an account of that name in another currency; [`Error::Backlogged`].
    pub async fn open_account(&self, spec: &OpenSpec) -> Result<(Account, bool), Error> {
        let at = self.inner.now();
        let (opened, lsn) = self.inner.change(|live| {
            let opened = live.open_account(spec, at)?;
            Ok::<_, Error>((opened.is_some(), opened.unwrap_or(live.appended())))
        })?;
        self.inner.wait_durable(lsn).await;
        let name = spec.account.clone();
        Ok((self.read(move |ledger| ledger.account(&name)).await?, opened))
    }

    /// Closes an account with a balance of 0 and no holds. Closing it again succeeds.
    ///
    /// # Errors
    /// [`Error::Close`], [`Error::Backlogged`].
    pub async fn close_account(&self, name: &AccountName) -> Result<Account, Error> {
        self.expire().await?;
        let lsn = self.inner.change(|live| live.close_account(name))?;
        self.inner.wait_durable(lsn).await;
        let name = name.clone();
        self.read(move |ledger| ledger.account(&name)).await
    }

    /// Ends the reservations that have expired, and waits until readers see that.
    pub(crate) async fn expire(&self) -> Result<(), Error> {
        let now = self.inner.now();
        let lsn = self
            .inner
            .change(|live| live.expire(now).map(|()| live.last_expiry))?;
        self.inner.wait_durable(lsn).await;
        Ok(())
    }

    /// Reads on a blocking thread: a checkpoint may hold the durable state's lock, and old entries are on disk.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let ledger = self.clone();
        let reading = tokio::task::spawn_blocking(move || read(&ledger));
        reading.await.map_err(Error::ReadEnded)?
    }

    /// One account.
    ///
    /// # Errors
    /// [`Error::NoAccount`].
    pub fn account(&self, name: &AccountName) -> Result<Account, Error> {
        let durable = self.inner.durable()?;
        let account = durable.state.books.get(name.as_str()).cloned();
        account.ok_or_else(|| Error::NoAccount(name.clone()))
    }

    /// Lists up to `limit` accounts after the name `after`, sorted by name.
    ///
    /// # Errors
    /// [`Error::Record`] if a durable record cannot be applied.
    pub fn accounts(
        &self,
        after: Option<&AccountName>,
        limit: usize,
        with_system: bool,
    ) -> Result<Vec<(AccountName, Account)>, Error> {
        let durable = self.inner.durable()?;
        let behind = durable.state.books.after(after.map(AccountName::as_str));
        let asked = behind.filter(|(name, _)| with_system || !name.is_system());
        Ok(asked
            .take(limit)
            .map(|(name, account)| (name.clone(), account.clone()))
            .collect())
    }

    /// Lists up to `limit` entries of an account, newest first, starting at number `from` or at the newest. Also
    /// returns the next entry's number.
    ///
    /// # Errors
    /// [`Error::NoAccount`]; [`Error::NoSuchPlace`] if `from` is no entry of the account; [`Error::Journal`] and
    /// [`Error::Entry`] if the archive is corrupt.
    pub fn entries(
        &self,
        account: &AccountName,
        from: Option<u64>,
        limit: usize,
    ) -> Result<(Vec<Entry>, Option<u64>), Error> {
        self.inner.durable()?.entries(account, from, limit)
    }

    /// Lists up to `limit` holds after the cursor `after`, oldest branch first. Also returns the last hold's cursor.
    ///
    /// # Errors
    /// [`Error::Record`] if a durable record cannot be applied.
    pub fn holds(
        &self,
        after: Option<HoldPlace>,
        limit: usize,
    ) -> Result<(Vec<Hold>, Option<HoldPlace>), Error> {
        let durable = self.inner.durable()?;
        Ok(Hold::page(durable.state.prepared().collect(), after, limit))
    }

    /// Lists up to `limit` admin commands, starting at number `from`.
    ///
    /// # Errors
    /// [`Error::Journal`] if it cannot be read.
    pub fn audit(&self, from: u64, limit: usize) -> Result<Vec<AuditLink>, Error> {
        let links = self.journal().chain().read(from, limit)?;
        let link = |link: Link| AuditLink {
            number: link.number,
            hash: link.hash,
            order: link.item,
        };
        Ok(links.into_iter().map(link).collect())
    }

    /// Lists the stored records that did not decode, at this start or at earlier ones.
    ///
    /// # Errors
    /// [`Error::Record`] if a durable record cannot be applied.
    pub fn quarantined(&self) -> Result<Vec<Quarantined>, Error> {
        Ok(self.inner.durable()?.state.quarantined.clone())
    }
}

fn lines<'a>(branch: &PreparedBranch<'a>) -> impl Iterator<Item = (HoldPlace, Hold)> + use<'a> {
    let PreparedBranch {
        xid,
        transaction_id,
        movements,
        prepared_at: since,
    } = *branch;
    let hold = move |account: &AccountName, currency, held| Hold {
        xid,
        transaction_id: transaction_id.clone(),
        account: account.clone(),
        currency,
        held,
        since,
    };
    let movement = move |one: &Movement| hold(&one.account, one.currency, Held::Amount(one.amount));
    let assertion = move |one: &Assertion| hold(&one.account, one.currency, Held::AtLeast(one.at_least));
    let moved = movements.movements.iter().map(movement);
    let all = moved.chain(movements.assertions.iter().map(assertion));
    (0..)
        .zip(all)
        .map(move |(line, hold)| (HoldPlace { since, xid, line }, hold))
}
