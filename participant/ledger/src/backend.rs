//! The trait through which [`LedgerService`](crate::LedgerService) reaches a ledger, on a journal or in a database.

use std::ops::Bound;

use covenant_codec::AuditLink;
use covenant_proto::ledger::v1 as proto;
use covenant_rules::{TransactionId, Xid};

use crate::account::{Account, AccountName, Currency, OpenSpec};
use crate::effect::{EffectPage, Operations};
use crate::entry::Entry;
use crate::error::Error;
use crate::read::{Hold, HoldPlace};
use crate::store::Ledger;
use crate::views::{show_account, timestamp};

/// Counters of writes to a ledger's log. They only rise while its process runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// The number of forces.
    pub forces: u64,
    /// The number of records.
    pub records: u64,
    /// The size of the records, in bytes.
    pub bytes: u64,
}

/// One page of an account's entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryPage {
    /// The account's currency.
    pub currency: Currency,
    /// Newest first; each has at least the account's own line.
    pub entries: Vec<Entry>,
    /// The number of the next page's first entry; `None` on the last page.
    pub next: Option<u64>,
}

/// A ledger behind the service. It returns only durable data; any call fails if its store cannot be read.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Opens an account unless it exists. Returns the account and whether this call opened it.
    ///
    /// # Errors
    /// [`Error::Open`], also for an account of that name in another currency.
    fn open_account(&self, spec: &OpenSpec) -> impl Future<Output = Result<(Account, bool), Error>> + Send;

    /// Closes an account with a balance of 0 and no holds. Closing it again succeeds.
    ///
    /// # Errors
    /// [`Error::Close`].
    fn close_account(&self, name: &AccountName) -> impl Future<Output = Result<Account, Error>> + Send;

    /// One account.
    ///
    /// # Errors
    /// [`Error::NoAccount`].
    fn account(&self, name: &AccountName) -> impl Future<Output = Result<Account, Error>> + Send;

    /// Lists up to `limit` accounts after the name `after`, sorted by name.
    fn accounts(
        &self,
        after: Option<AccountName>,
        limit: usize,
        with_system: bool,
    ) -> impl Future<Output = Result<Vec<(AccountName, Account)>, Error>> + Send;

    /// Converts accounts that were just read to their gRPC form. The default omits reservations and versions.
    fn show(
        &self,
        accounts: Vec<(AccountName, Account)>,
    ) -> impl Future<Output = Result<Vec<proto::Account>, Error>> + Send {
        let shown = accounts.iter().map(|(name, account)| show_account(name, account));
        std::future::ready(Ok(shown.collect()))
    }

    /// Lists up to `limit` entries of an account, newest first, starting at number `from` or at the newest.
    ///
    /// # Errors
    /// [`Error::NoAccount`]; [`Error::NoSuchPlace`] if `from` is no entry of the account.
    fn entries(
        &self,
        account: &AccountName,
        from: Option<u64>,
        limit: usize,
    ) -> impl Future<Output = Result<EntryPage, Error>> + Send;

    /// Lists up to `limit` holds after the cursor `after`, oldest branch first. Also returns the last hold's cursor.
    fn holds(
        &self,
        after: Option<HoldPlace>,
        limit: usize,
    ) -> impl Future<Output = Result<(Vec<Hold>, Option<HoldPlace>), Error>> + Send;

    /// Lists up to `limit` effects, newest first, starting at the cursor `from` or at the newest.
    ///
    /// # Errors
    /// [`Error::NoSuchPage`] for an invalid cursor.
    fn effects(
        &self,
        from: Option<Vec<u8>>,
        limit: usize,
    ) -> impl Future<Output = Result<EffectPage, Error>> + Send;

    /// Finds the effects of these transactions, by any attempt (P2), and which of these exact attempts were aborted by
    /// hand.
    fn effects_of(
        &self,
        attempts: Vec<(Xid, TransactionId)>,
    ) -> impl Future<Output = Result<EffectPage, Error>> + Send;

    /// Calls [`Self::effects_of`] or, without attempts, [`Self::effects`], and adds the operations that the ledger has
    /// kept. The default adds none.
    fn effects_with_operations(
        &self,
        attempts: Vec<(Xid, TransactionId)>,
        from: Option<Vec<u8>>,
        limit: usize,
    ) -> impl Future<Output = Result<(EffectPage, Operations), Error>> + Send {
        async move {
            let page = if attempts.is_empty() {
                self.effects(from, limit).await?
            } else {
                self.effects_of(attempts).await?
            };
            Ok((page, Operations::new()))
        }
    }

    /// Lists up to `limit` open reservations after the account and name `after`, of the transactions whose id begins
    /// with `id_prefix`. The default has none.
    fn reservations(
        &self,
        _id_prefix: String,
        _after: Option<(AccountName, String)>,
        _limit: usize,
    ) -> impl Future<Output = Result<Vec<proto::Reservation>, Error>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// Lists up to `limit` admin commands, starting at number `from`.
    fn audit(&self, from: u64, limit: usize) -> impl Future<Output = Result<Vec<AuditLink>, Error>> + Send;

    /// Returns the counters of writes to the log.
    fn figures(&self) -> impl Future<Output = Result<Figures, Error>> + Send;

    /// Names the log if the figures also count what other ledgers write to it. By default the log is the ledger's own.
    fn shared_log(&self) -> impl Future<Output = Result<Option<String>, Error>> + Send {
        std::future::ready(Ok(None))
    }
}

/// Reads run on threads that may block.
impl Backend for Ledger {
    async fn open_account(&self, spec: &OpenSpec) -> Result<(Account, bool), Error> {
        Self::open_account(self, spec).await
    }

    async fn close_account(&self, name: &AccountName) -> Result<Account, Error> {
        Self::close_account(self, name).await
    }

    async fn account(&self, name: &AccountName) -> Result<Account, Error> {
        let name = name.clone();
        self.read(move |ledger| ledger.account(&name)).await
    }

    async fn accounts(
        &self,
        after: Option<AccountName>,
        limit: usize,
        with_system: bool,
    ) -> Result<Vec<(AccountName, Account)>, Error> {
        self.read(move |ledger| ledger.accounts(after.as_ref(), limit, with_system))
            .await
    }

    async fn show(&self, accounts: Vec<(AccountName, Account)>) -> Result<Vec<proto::Account>, Error> {
        self.expire().await?;
        // Read the accounts again, so that balance and version come from the same moment.
        let read = move |ledger: &Self| {
            let state = &ledger.inner.durable()?.state;
            let shown = accounts.iter().filter_map(|(name, _)| {
                let mut shown = show_account(name, state.books.get(name.as_str())?);
                shown.reserved = state.reservations.reserved(name);
                shown.pending_debit -= shown.reserved;
                shown.version = Some(state.books.version(name));
                Some(shown)
            });
            Ok(shown.collect())
        };
        self.read(read).await
    }

    async fn entries(
        &self,
        account: &AccountName,
        from: Option<u64>,
        limit: usize,
    ) -> Result<EntryPage, Error> {
        let name = account.clone();
        let read = move |ledger: &Self| {
            let currency = ledger.account(&name)?.currency;
            let (entries, next) = ledger.entries(&name, from, limit)?;
            Ok(EntryPage {
                currency,
                entries,
                next,
            })
        };
        self.read(read).await
    }

    async fn holds(
        &self,
        after: Option<HoldPlace>,
        limit: usize,
    ) -> Result<(Vec<Hold>, Option<HoldPlace>), Error> {
        self.read(move |ledger| ledger.holds(after, limit)).await
    }

    async fn effects(&self, from: Option<Vec<u8>>, limit: usize) -> Result<EffectPage, Error> {
        self.read(move |ledger| ledger.effects(from.as_deref(), limit))
            .await
    }

    async fn effects_of(&self, attempts: Vec<(Xid, TransactionId)>) -> Result<EffectPage, Error> {
        self.read(move |ledger| ledger.effects_of(&attempts)).await
    }

    async fn effects_with_operations(
        &self,
        attempts: Vec<(Xid, TransactionId)>,
        from: Option<Vec<u8>>,
        limit: usize,
    ) -> Result<(EffectPage, Operations), Error> {
        let read = move |ledger: &Self| {
            let mut operations = Operations::new();
            let page = if attempts.is_empty() {
                ledger.read_effects(from.as_deref(), limit, &mut operations)?
            } else {
                ledger.find_effects(&attempts, &mut operations)?
            };
            Ok((page, operations))
        };
        self.read(read).await
    }

    async fn reservations(
        &self,
        id_prefix: String,
        after: Option<(AccountName, String)>,
        limit: usize,
    ) -> Result<Vec<proto::Reservation>, Error> {
        self.expire().await?;
        let read = move |ledger: &Self| {
            let state = &ledger.inner.durable()?.state;
            let from = after.map_or(Bound::Unbounded, |(account, name)| {
                Bound::Excluded((account, name.into()))
            });
            let behind = state
                .reservations
                .committed
                .range::<crate::reservations::Key, _>((from, Bound::Unbounded));
            let shown = behind.filter_map(|(key @ (account, name), one)| {
                let id = one.made_by.as_ref().map_or("", TransactionId::as_str);
                let id = Some(id).filter(|id| id.starts_with(&id_prefix))?;
                Some(proto::Reservation {
                    account: account.to_string(),
                    name: name.to_string(),
                    amount: one.amount,
                    currency: state.books.get(account.as_str())?.currency.to_string(),
                    expires_at: Some(timestamp(one.expires_at)),
                    transaction_id: id.to_owned(),
                    in_use: state.reservations.is_locked(key),
                })
            });
            Ok(shown.take(limit).collect())
        };
        self.read(read).await
    }

    async fn audit(&self, from: u64, limit: usize) -> Result<Vec<AuditLink>, Error> {
        self.read(move |ledger| ledger.audit(from, limit)).await
    }

    async fn figures(&self) -> Result<Figures, Error> {
        let stats = self.log_stats();
        Ok(Figures {
            forces: stats.forces,
            records: stats.records,
            bytes: stats.bytes,
        })
    }
}
