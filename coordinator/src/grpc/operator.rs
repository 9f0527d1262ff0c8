//! OperatorService: what operators see.

use covenant_codec::AuditLink;
use covenant_journal::Link;
use covenant_proto::v1::operator_service_server::OperatorService;
use covenant_proto::v1::{
    DescribeTransactionRequest, DescribeTransactionResponse, FindTransactionsRequest,
    FindTransactionsResponse, GetFiguresRequest, GetFiguresResponse, GetStatusRequest, GetStatusResponse,
    ListAuditRequest, ListAuditResponse, ListHeuristicsRequest, ListHeuristicsResponse,
    ListParticipantsRequest, ListParticipantsResponse, ListQuarantinedRequest, ListQuarantinedResponse,
    LogFigures, OperateRequest, OperateResponse,
};
use covenant_rules::TransactionId;
use futures_util::future::try_join_all;
use tonic::{Request, Response, Status};

use super::{convert, orders, page, shown, status};
use crate::input::{Call, Handle, Refused};
use crate::listing::{HeuristicQuery, ParticipantQuery, QuarantineQuery};
use crate::overview::TOO_LONG_MS;

/// The most transactions that one call looks up: each takes a place in the queue of calls.
const MAX_FOUND: usize = 256;

pub(crate) struct OperatorApi {
    handle: Handle,
    store: String,
}

impl OperatorApi {
    pub(crate) fn new(handle: Handle, store: String) -> Self {
        Self { handle, store }
    }
}

#[tonic::async_trait]
impl OperatorService for OperatorApi {
    async fn get_status(
        &self,
        request: Request<GetStatusRequest>,
    ) -> Result<Response<GetStatusResponse>, Status> {
        let in_doubt_after_ms = match request.into_inner().in_doubt_after {
            Some(given) => convert::millis("in_doubt_after", given)?,
            None => TOO_LONG_MS,
        };
        let status = self
            .handle
            .call(|answer| Call::Status {
                in_doubt_after_ms,
                answer,
            })
            .await;
        Ok(Response::new(shown::status(
            &status.map_err(status::refused)?,
            &self.store,
        )))
    }

    async fn describe_transaction(
        &self,
        request: Request<DescribeTransactionRequest>,
    ) -> Result<Response<DescribeTransactionResponse>, Status> {
        let transaction_id = convert::transaction_id(&request.into_inner().transaction_id)?;
        let detail = self
            .handle
            .call(|answer| Call::Describe {
                transaction_id,
                answer,
            })
            .await
            .map_err(status::refused)?;
        Ok(Response::new(shown::detail(&detail)))
    }

    async fn find_transactions(
        &self,
        request: Request<FindTransactionsRequest>,
    ) -> Result<Response<FindTransactionsResponse>, Status> {
        let ids = request.into_inner().transaction_ids;
        if ids.len() > MAX_FOUND {
            let why = format!("{} ids are asked for; the bound is {MAX_FOUND}", ids.len());
            return Err(status::invalid("transaction_ids", why));
        }
        let ids: Vec<TransactionId> = ids
            .iter()
            .map(|id| convert::transaction_id(id))
            .collect::<Result<_, _>>()?;
        let found = try_join_all(ids.into_iter().map(|transaction_id| {
            self.handle.ask(|caller| Call::Get {
                transaction_id,
                created: None,
                caller,
            })
        }));
        let found = found.await.map_err(status::refused)?;
        Ok(page::answer(FindTransactionsResponse {
            transactions: found.iter().map(|view| convert::transaction(view)).collect(),
        }))
    }

    async fn list_participants(
        &self,
        request: Request<ListParticipantsRequest>,
    ) -> Result<Response<ListParticipantsResponse>, Status> {
        let request = request.into_inner();
        let query = ParticipantQuery {
            page_size: page::size(request.page_size),
            after: page::decode_name(&request.page_token).map_err(status::refused)?,
            name: match &*request.name {
                "" => None,
                given => Some(convert::name("name", given)?),
            },
        };
        let page = self
            .handle
            .call(|answer| Call::Participants { query, answer })
            .await;
        let page = page.map_err(status::refused)?;
        Ok(page::answer(ListParticipantsResponse {
            participants: page.rows.iter().map(shown::participant).collect(),
            next_page_token: page
                .next
                .map_or_else(String::new, |name| name.as_str().to_owned()),
        }))
    }

    async fn list_heuristics(
        &self,
        request: Request<ListHeuristicsRequest>,
    ) -> Result<Response<ListHeuristicsResponse>, Status> {
        let request = request.into_inner();
        let query = HeuristicQuery {
            page_size: page::size(request.page_size),
            after: page::decode_branch(&request.page_token).map_err(status::refused)?,
        };
        let page = self
            .handle
            .call(|answer| Call::Heuristics { query, answer })
            .await;
        let page = page.map_err(status::refused)?;
        Ok(page::answer(ListHeuristicsResponse {
            heuristics: page.rows.iter().map(shown::heuristic).collect(),
            next_page_token: page.next.as_ref().map_or_else(String::new, page::encode_branch),
        }))
    }

    async fn list_quarantined(
        &self,
        request: Request<ListQuarantinedRequest>,
    ) -> Result<Response<ListQuarantinedResponse>, Status> {
        let request = request.into_inner();
        let query = QuarantineQuery {
            page_size: page::size(request.page_size),
            skip: page::decode_count(&request.page_token).map_err(status::refused)?,
        };
        let page = self
            .handle
            .call(|answer| Call::Quarantined { query, answer })
            .await;
        let page = page.map_err(status::refused)?;
        Ok(page::answer(ListQuarantinedResponse {
            records: page.rows.iter().map(shown::quarantined).collect(),
            next_page_token: page.next.map_or_else(String::new, |skip| skip.to_string()),
        }))
    }

    async fn operate(&self, request: Request<OperateRequest>) -> Result<Response<OperateResponse>, Status> {
        let request = orders::request(request.into_inner())?;
        let brings = self.handle.call(|answer| Call::Operate { request, answer }).await;
        Ok(Response::new(orders::response(&brings.map_err(status::refused)?)))
    }

    async fn list_audit(
        &self,
        request: Request<ListAuditRequest>,
    ) -> Result<Response<ListAuditResponse>, Status> {
        let ListAuditRequest { from, page_size } = request.into_inner();
        let audit = self.handle.call(|answer| Call::Audit { answer }).await;
        let audit = audit.map_err(status::refused)?;
        // It reads from the disk.
        let reading = tokio::task::spawn_blocking(move || audit.read(from, page::size(page_size)));
        let read = reading
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        let links = read.map_err(|error| status::refused(Refused::Archive(error.into())))?;
        let entry = |link: Link| AuditLink {
            number: link.number,
            hash: link.hash,
            order: link.item,
        };
        Ok(page::answer(ListAuditResponse {
            entries: links.into_iter().map(|link| entry(link).to_wire()).collect(),
        }))
    }

    async fn get_figures(
        &self,
        _request: Request<GetFiguresRequest>,
    ) -> Result<Response<GetFiguresResponse>, Status> {
        let figures = self.handle.call(|answer| Call::Figures { answer }).await;
        let figures = figures.map_err(status::refused)?;
        Ok(Response::new(GetFiguresResponse {
            log: Some(LogFigures {
                forces: figures.log.forces,
                records: figures.log.records,
                bytes: figures.log.bytes,
            }),
            messages_sent: figures.messages_sent,
            messages_received: figures.messages_received,
        }))
    }
}
