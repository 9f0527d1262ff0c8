//! Serves `covenant.ledger.v1.LedgerService` and `ReservationService`: opens and closes accounts, and shows only durable data.
//!
//! A caller that disconnects undoes nothing: what was appended stays.

use covenant_codec::{AuditLink, ids};
use covenant_proto::ledger::v1 as proto;
use covenant_proto::ledger::v1::ledger_service_server::LedgerService as Service;
use covenant_proto::ledger::v1::reservation_service_server::ReservationService;
use covenant_proto::v1::LogFigures;
use covenant_rules::{TransactionId, Xid};
use tonic::{Request, Response, Status};

use crate::account::{AccountName, OpenSpec};
use crate::backend::Backend;
use crate::effect::{Effect, MAX_ATTEMPTS};
use crate::page::{self, PageError};
use crate::store::Ledger;
use crate::views::{show_effect, show_entry, show_hold};

/// The gRPC service over one ledger; clones are cheap and share it.
#[derive(Clone)]
pub struct LedgerService<L = Ledger> {
    ledger: L,
}

impl<L: Backend> LedgerService<L> {
    /// The service of this ledger, to be put into a `LedgerServiceServer` and a `ReservationServiceServer`.
    #[must_use]
    pub fn new(ledger: L) -> Self {
        Self { ledger }
    }
}

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl<L: Backend> Service for LedgerService<L> {
    async fn open_account(
        &self,
        request: Request<proto::OpenAccountRequest>,
    ) -> Reply<proto::OpenAccountResponse> {
        let request = request.into_inner();
        let spec = OpenSpec {
            account: AccountName::new(&request.account)?,
            currency: request.currency.parse()?,
            opening: request.opening_amount,
        };
        let (account, opened) = self.ledger.open_account(&spec).await?;
        let account = self.ledger.show(vec![(spec.account, account)]).await?.pop();
        Ok(Response::new(proto::OpenAccountResponse { account, opened }))
    }

    async fn close_account(
        &self,
        request: Request<proto::CloseAccountRequest>,
    ) -> Reply<proto::CloseAccountResponse> {
        let name = AccountName::any(&request.into_inner().account)?;
        let account = self.ledger.close_account(&name).await?;
        Ok(Response::new(proto::CloseAccountResponse {
            account: self.ledger.show(vec![(name, account)]).await?.pop(),
        }))
    }

    async fn get_account(
        &self,
        request: Request<proto::GetAccountRequest>,
    ) -> Reply<proto::GetAccountResponse> {
        let name = AccountName::any(&request.into_inner().account)?;
        let account = self.ledger.account(&name).await?;
        Ok(Response::new(proto::GetAccountResponse {
            account: self.ledger.show(vec![(name, account)]).await?.pop(),
        }))
    }

    async fn list_accounts(
        &self,
        request: Request<proto::ListAccountsRequest>,
    ) -> Reply<proto::ListAccountsResponse> {
        let request = request.into_inner();
        let size = page::size(request.page_size)?;
        let after = page::place(&request.page_token, page::read_account)?;
        // Fetch one extra to learn whether there is a next page.
        let mut found = self
            .ledger
            .accounts(after, size + 1, request.include_system)
            .await?;
        let more = found.len() > size;
        found.truncate(size);
        let last = found.last().filter(|_| more);
        let next_page_token = last.map(|(name, _)| name.to_string()).unwrap_or_default();
        let accounts = self.ledger.show(found).await?;
        Ok(Response::new(proto::ListAccountsResponse {
            accounts,
            next_page_token,
        }))
    }

    async fn list_entries(
        &self,
        request: Request<proto::ListEntriesRequest>,
    ) -> Reply<proto::ListEntriesResponse> {
        let request = request.into_inner();
        let name = AccountName::any(&request.account)?;
        let size = page::size(request.page_size)?;
        let from = page::place(&request.page_token, page::read_entry)?;
        let page = self.ledger.entries(&name, from, size).await?;
        let show = |entry| show_entry(&name, page.currency, entry);
        let entries = page.entries.iter().filter_map(show).collect();
        let next_page_token = page.next.map(|next| next.to_string()).unwrap_or_default();
        Ok(Response::new(proto::ListEntriesResponse {
            entries,
            next_page_token,
        }))
    }

    async fn list_holds(&self, request: Request<proto::ListHoldsRequest>) -> Reply<proto::ListHoldsResponse> {
        let request = request.into_inner();
        let size = page::size(request.page_size)?;
        let after = page::place(&request.page_token, page::read_hold)?;
        let (holds, last) = self.ledger.holds(after, size).await?;
        let next_page_token = match last {
            // If a full page happens to be the last, the next one is empty.
            Some(last) if holds.len() == size => page::write_hold(&last),
            Some(_) | None => String::new(),
        };
        Ok(Response::new(proto::ListHoldsResponse {
            holds: holds.iter().map(show_hold).collect(),
            next_page_token,
        }))
    }

    async fn list_effects(
        &self,
        request: Request<proto::ListEffectsRequest>,
    ) -> Reply<proto::ListEffectsResponse> {
        let request = request.into_inner();
        let attempts = attempts(request.attempts)?;
        let (from, size) = if attempts.is_empty() {
            let size = page::size(request.page_size)?;
            (page::place(&request.page_token, page::read_hex)?, size)
        } else {
            (None, 0)
        };
        let (page, operations) = self.ledger.effects_with_operations(attempts, from, size).await?;
        let show =
            |effect: &Effect| show_effect(effect, operations.get(&effect.xid).map_or(&[], Vec::as_slice));
        Ok(Response::new(proto::ListEffectsResponse {
            effects: page.effects.iter().map(show).collect(),
            withheld: page.withheld.iter().map(show).collect(),
            next_page_token: page.next.as_deref().map(page::write_hex).unwrap_or_default(),
        }))
    }

    async fn list_audit(&self, request: Request<proto::ListAuditRequest>) -> Reply<proto::ListAuditResponse> {
        let request = request.into_inner();
        let size = page::size(request.page_size)?;
        let links = self.ledger.audit(request.from, size).await?;
        Ok(Response::new(proto::ListAuditResponse {
            entries: links.iter().map(AuditLink::to_wire).collect(),
        }))
    }

    async fn get_figures(
        &self,
        _request: Request<proto::GetFiguresRequest>,
    ) -> Reply<proto::GetFiguresResponse> {
        let figures = self.ledger.figures().await?;
        let log = LogFigures {
            forces: figures.forces,
            records: figures.records,
            bytes: figures.bytes,
        };
        Ok(Response::new(proto::GetFiguresResponse {
            log: Some(log),
            shared_log: self.ledger.shared_log().await?.unwrap_or_default(),
        }))
    }
}

#[tonic::async_trait]
impl<L: Backend> ReservationService for LedgerService<L> {
    async fn list_reservations(
        &self,
        request: Request<proto::ListReservationsRequest>,
    ) -> Reply<proto::ListReservationsResponse> {
        let request = request.into_inner();
        let size = page::size(request.page_size)?;
        let after = page::place(&request.page_token, page::read_reservation)?;
        // Fetch one extra to learn whether there is a next page.
        let mut reservations = self
            .ledger
            .reservations(request.id_prefix, after, size + 1)
            .await?;
        let more = reservations.len() > size;
        reservations.truncate(size);
        let last = reservations.last().filter(|_| more);
        let next_page_token = last.map(|last| format!("{}/{}", last.account, last.name));
        Ok(Response::new(proto::ListReservationsResponse {
            reservations,
            next_page_token: next_page_token.unwrap_or_default(),
        }))
    }
}

fn attempts(asked: Vec<proto::Attempt>) -> Result<Vec<(Xid, TransactionId)>, PageError> {
    if asked.len() > MAX_ATTEMPTS {
        return Err(PageError::Attempts(asked.len()));
    }
    let attempt = |one: proto::Attempt| {
        let id = TransactionId::new(&one.transaction_id).ok();
        let known = one.xid.map(ids::from_xid).zip(id);
        known.ok_or(PageError::Attempt(one.transaction_id))
    };
    asked.into_iter().map(attempt).collect()
}
