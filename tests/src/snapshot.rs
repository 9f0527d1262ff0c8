//! Reads all that a cluster shows: the coordinator's transactions and the ledgers' accounts, entries and holds.
//!
//! A snapshot takes several calls, so judge balances only when the cluster is quiet.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use covenant_client::{Client, View};
use covenant_proto::ledger::v1::ledger_service_client::LedgerServiceClient;
use covenant_proto::ledger::v1::{
    Account, Entry, Hold, ListAccountsRequest, ListEntriesRequest, ListHoldsRequest,
};
use covenant_proto::v1::{ListSagasRequest, Saga, SagaState, StateFilter};
use tonic::transport::{Channel, Endpoint};

use crate::wait::wait_until;

const PAGE_SIZE: u32 = 1_000;

/// The most pages of one list that are read.
const MAX_PAGES: usize = 1_000;

/// How long one call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long sagas may take to end once every process is back. A step may first pause for a minute.
const SAGAS_TIMEOUT: Duration = Duration::from_secs(90);

/// A ledger's contents, as its API reports them.
#[derive(Clone, Debug)]
pub struct LedgerView {
    /// The name under which it joined.
    pub name: String,
    /// All its accounts, including system accounts.
    pub accounts: Vec<Account>,
    /// The entries of all its accounts, newest first within an account.
    pub entries: Vec<Entry>,
    /// What prepared branches hold.
    pub holds: Vec<Hold>,
}

/// A cluster's state, as its APIs report it.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Every transaction that the coordinator lists.
    pub transactions: Vec<View>,
    /// Its ledgers.
    pub ledgers: Vec<LedgerView>,
}

impl Snapshot {
    /// The first account with this name in any ledger.
    pub fn account(&self, name: &str) -> Result<&Account> {
        let mut accounts = self.ledgers.iter().flat_map(|ledger| &ledger.accounts);
        accounts
            .find(|account| account.account == name)
            .with_context(|| format!("no account {name}"))
    }
}

/// Reads one ledger.
pub struct LedgerReader {
    name: String,
    client: LedgerServiceClient<Channel>,
}

impl LedgerReader {
    /// A reader of the ledger of this name at this address; nothing is sent yet.
    pub fn new(name: &str, url: &str) -> Result<Self> {
        let channel = Endpoint::from_shared(url.to_owned())?
            .connect_timeout(CALL_TIMEOUT)
            .timeout(CALL_TIMEOUT)
            .connect_lazy();
        Ok(Self {
            name: name.to_owned(),
            client: LedgerServiceClient::new(channel),
        })
    }

    /// A reader of a ledger that the test starts, with TLS if it has it.
    pub fn of(name: &str, launch: &crate::Launch) -> Result<Self> {
        let mut reader = Self::new(name, &format!("http://{}", launch.address()))?;
        if launch.called_with.is_some() {
            reader.client = LedgerServiceClient::new(launch.link()?.channel());
        }
        Ok(reader)
    }

    /// Reads all accounts, entries and holds.
    pub async fn view(&self) -> Result<LedgerView> {
        let accounts = self.accounts().await?;
        let mut entries = Vec::new();
        for account in &accounts {
            entries.extend(self.entries(&account.account).await?);
        }
        Ok(LedgerView {
            name: self.name.clone(),
            accounts,
            entries,
            holds: self.holds().await?,
        })
    }

    /// Its accounts, including system accounts.
    pub async fn accounts(&self) -> Result<Vec<Account>> {
        let mut client = self.client.clone();
        pages(async move |page_token| {
            let request = ListAccountsRequest {
                page_size: PAGE_SIZE,
                page_token,
                include_system: true,
            };
            let page = client.list_accounts(request).await?.into_inner();
            Ok((page.accounts, page.next_page_token))
        })
        .await
    }

    /// The entries of an account, newest first.
    pub async fn entries(&self, account: &str) -> Result<Vec<Entry>> {
        let mut client = self.client.clone();
        pages(async move |page_token| {
            let request = ListEntriesRequest {
                account: account.to_owned(),
                page_size: PAGE_SIZE,
                page_token,
            };
            let page = client.list_entries(request).await?.into_inner();
            Ok((page.entries, page.next_page_token))
        })
        .await
    }

    /// What prepared branches hold, oldest first.
    pub async fn holds(&self) -> Result<Vec<Hold>> {
        let mut client = self.client.clone();
        pages(async move |page_token| {
            let page = client
                .list_holds(ListHoldsRequest {
                    page_size: PAGE_SIZE,
                    page_token,
                })
                .await?
                .into_inner();
            Ok((page.holds, page.next_page_token))
        })
        .await
    }
}

/// Every transaction that a coordinator lists in this state.
pub async fn transactions(client: &Client, state: StateFilter) -> Result<Vec<View>> {
    pages(async |page_token: String| {
        let page = client.list(state, PAGE_SIZE, &page_token, CALL_TIMEOUT).await?;
        Ok((page.transactions, page.next_page_token))
    })
    .await
}

/// Every saga that a coordinator lists in one of these states.
pub async fn sagas(client: &Client, states: &[SagaState]) -> Result<Vec<Saga>> {
    pages(async |page_token| {
        let request = ListSagasRequest {
            states: states.iter().map(|state| (*state).into()).collect(),
            page_size: PAGE_SIZE,
            page_token,
            ..ListSagasRequest::default()
        };
        let page = client.sagas().list(&request, CALL_TIMEOUT).await?;
        Ok((page.sagas, page.next_page_token))
    })
    .await
}

/// Waits until every saga has ended or is STUCK.
pub async fn wait_for_sagas(client: &Client) -> Result<()> {
    let moving = [
        SagaState::Running,
        SagaState::ForwardOnly,
        SagaState::Compensating,
    ];
    wait_until("every saga to end", SAGAS_TIMEOUT, async || {
        let open = sagas(client, &moving).await?;
        ensure!(open.is_empty(), "{} are open: {:?}", open.len(), open[0]);
        Ok(())
    })
    .await
}

async fn pages<T>(mut page: impl AsyncFnMut(String) -> Result<(Vec<T>, String)>) -> Result<Vec<T>> {
    let mut all = Vec::new();
    let mut token = String::new();
    for _ in 0..MAX_PAGES {
        let (items, next) = page(token).await?;
        all.extend(items);
        if next.is_empty() {
            return Ok(all);
        }
        token = next;
    }
    bail!("a list has more than {MAX_PAGES} pages of {PAGE_SIZE}")
}
