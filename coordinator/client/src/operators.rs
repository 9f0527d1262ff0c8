//! The client of OperatorService: status, lists, admin commands and the audit.

mod databases;
mod holds;
mod keys;
mod losses;

use std::time::Duration;

use covenant_proto::v1::operator_service_client::OperatorServiceClient;
use covenant_proto::v1::{
    DescribeTransactionRequest, DescribeTransactionResponse, FindTransactionsRequest, GetFiguresRequest,
    GetFiguresResponse, GetStatusRequest, GetStatusResponse, HeuristicStatus, ListAuditRequest,
    ListAuditResponse, ListHeuristicsRequest, ListHeuristicsResponse, ListParticipantsRequest,
    ListParticipantsResponse, ListQuarantinedRequest, ListQuarantinedResponse, ListUndecidableRequest,
    ListUndecidableResponse, OperateRequest, OperateResponse, Participant, Transaction,
};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::link::bounded;
use crate::{Client, Error, Link, MAX_RESPONSE_BYTES, bounds};

type Service = OperatorServiceClient<Channel>;

/// The operator's client of one coordinator. Cheap to clone.
///
/// Each call retries for at most `timeout`, and fails with [`Error::NeverSent`], [`Error::Refused`],
/// [`Error::WrongServer`] or [`Error::Unanswered`].
#[derive(Clone)]
pub struct Operators {
    link: Link,
}

impl Client {
    /// The operator's client of the same coordinator.
    #[must_use]
    pub fn operators(&self) -> Operators {
        Operators {
            link: self.link().clone(),
        }
    }
}

impl Operators {
    async fn ask<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        request: Q,
        timeout: Duration,
        call: impl Fn(Service, Request<Q>) -> F,
    ) -> Result<A, Error> {
        let call = |channel, until| call(operators(channel), bounded(request.clone(), until));
        Ok(self.link.ask(timeout, call).await?.into_inner())
    }

    /// The coordinator's status, and what needs an operator. That includes branches in doubt, and disconnected
    /// participants, for longer than `in_doubt_after`.
    pub async fn status(
        &self,
        in_doubt_after: Duration,
        timeout: Duration,
    ) -> Result<GetStatusResponse, Error> {
        let request = GetStatusRequest {
            in_doubt_after: prost_types::Duration::try_from(in_doubt_after).ok(),
        };
        let call = |mut service: Service, request| async move { service.get_status(request).await };
        self.ask(request, timeout, call).await
    }

    /// One transaction with its times and what each branch waits for.
    ///
    /// # Errors
    /// As every call, and [`Error::OutOfBounds`].
    pub async fn describe(&self, id: &str, timeout: Duration) -> Result<DescribeTransactionResponse, Error> {
        bounds::check_id(id)?;
        let request = DescribeTransactionRequest {
            transaction_id: id.to_owned(),
        };
        let call = |mut service: Service, request| async move { service.describe_transaction(request).await };
        self.ask(request, timeout, call).await
    }

    /// Looks up at most 256 ids, and returns their transactions in the same order.
    pub async fn find(&self, ids: Vec<String>, timeout: Duration) -> Result<Vec<Transaction>, Error> {
        let request = FindTransactionsRequest { transaction_ids: ids };
        let call = |mut service: Service, request| async move { service.find_transactions(request).await };
        Ok(self.ask(request, timeout, call).await?.transactions)
    }

    /// Every participant that ever joined, one page of at most `page_size` (0: 100, at most 1000).
    pub async fn participants(
        &self,
        page_size: u32,
        page_token: &str,
        timeout: Duration,
    ) -> Result<ListParticipantsResponse, Error> {
        let request = ListParticipantsRequest {
            page_size,
            page_token: page_token.to_owned(),
            name: String::new(),
        };
        self.list_participants(request, timeout).await
    }

    /// The participant with this name, if it ever joined.
    pub async fn participant(&self, name: &str, timeout: Duration) -> Result<Option<Participant>, Error> {
        let request = ListParticipantsRequest {
            name: name.to_owned(),
            ..ListParticipantsRequest::default()
        };
        let mut page = self.list_participants(request, timeout).await?;
        // For the server, an empty name means all participants.
        Ok(page.participants.pop().filter(|one| one.name == name))
    }

    async fn list_participants(
        &self,
        request: ListParticipantsRequest,
        timeout: Duration,
    ) -> Result<ListParticipantsResponse, Error> {
        let call = |mut service: Service, request| async move { service.list_participants(request).await };
        self.ask(request, timeout, call).await
    }

    /// One page of the branches that were decided by hand or lost, and are not forgotten.
    pub async fn heuristics(
        &self,
        request: &ListHeuristicsRequest,
        timeout: Duration,
    ) -> Result<ListHeuristicsResponse, Error> {
        let call = |mut service: Service, request| async move { service.list_heuristics(request).await };
        self.ask(request.clone(), timeout, call).await
    }

    /// All pages of [`Operators::heuristics`]; the coordinator's `max_heuristics` bounds them.
    pub async fn all_heuristics(&self, timeout: Duration) -> Result<Vec<HeuristicStatus>, Error> {
        let mut request = ListHeuristicsRequest {
            page_size: 1_000,
            page_token: String::new(),
        };
        let mut all = Vec::new();
        loop {
            let page = self.heuristics(&request, timeout).await?;
            all.extend(page.heuristics);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Stored records that do not decode: one page.
    pub async fn quarantined(
        &self,
        request: &ListQuarantinedRequest,
        timeout: Duration,
    ) -> Result<ListQuarantinedResponse, Error> {
        let call = |mut service: Service, request| async move { service.list_quarantined(request).await };
        self.ask(request.clone(), timeout, call).await
    }

    /// One page of the branches that participants have reported and that the coordinator's log cannot decide.
    pub async fn undecidable(
        &self,
        request: &ListUndecidableRequest,
        timeout: Duration,
    ) -> Result<ListUndecidableResponse, Error> {
        let call = |mut service: Service, request| async move { service.list_undecidable(request).await };
        self.ask(request.clone(), timeout, call).await
    }

    /// Runs an admin command or, with `validate_only`, returns what it would do.
    ///
    /// # Errors
    /// [`Error::NeverSent`] and [`Error::Refused`]: it was not carried out. [`Error::Unanswered`]: it may have been; look
    /// again. [`Error::WrongServer`].
    pub async fn operate(
        &self,
        request: &OperateRequest,
        timeout: Duration,
    ) -> Result<OperateResponse, Error> {
        let call = async |to, until| operators(to).operate(bounded(request.clone(), until)).await;
        Ok(self.link.order(timeout, call).await?.into_inner())
    }

    /// One page of the audit of admin commands, oldest first.
    pub async fn audit(
        &self,
        request: &ListAuditRequest,
        timeout: Duration,
    ) -> Result<ListAuditResponse, Error> {
        let call = |mut service: Service, request| async move { service.list_audit(request).await };
        self.ask(*request, timeout, call).await
    }

    /// The coordinator's counters of log writes and messages since its start.
    pub async fn figures(&self, timeout: Duration) -> Result<GetFiguresResponse, Error> {
        let call = |mut service: Service, request| async move { service.get_figures(request).await };
        self.ask(GetFiguresRequest {}, timeout, call).await
    }
}

fn operators(channel: Channel) -> Service {
    OperatorServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}
