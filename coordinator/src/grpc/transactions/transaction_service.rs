//! TransactionService: executes, looks up, lists, watches and aborts transactions for callers.
//!
//! A caller that hangs up does not abort its transaction.

use std::sync::Arc;

use covenant_net::Peer;
use covenant_proto::v1::transaction_service_server::TransactionService;
use covenant_proto::v1::*;
use covenant_rules::Limits;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost_types::Timestamp;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use super::execute_many;
use super::listing::{self, Filter};
use super::submit;
use crate::driver::{Driver, Handle, Pending};
use crate::grpc::page::{self, Cursor};
use crate::grpc::watch::changes;
use crate::grpc::{Rpc, convert};
use crate::refusal;
use crate::transactions::callers::Caller;

pub(crate) struct TransactionApi {
    pub(crate) handle: Handle,
    pub(crate) limits: Arc<Limits>,
    pub(crate) call_streams: Arc<Semaphore>,
}

impl TransactionApi {
    async fn get(&self, id: &str, created: Option<Timestamp>) -> Result<Transaction, Status> {
        let (id, created) = (convert::transaction_id(id)?, convert::created(created)?);
        let get = move |driver: &mut Driver| {
            let view = driver.get(id, created)?;
            Ok(convert::with_losses(&view, created, driver.facts().losses))
        };
        self.handle.call(get).await
    }
}

type Watch = BoxStream<'static, Result<WatchTransactionsResponse, Status>>;

#[tonic::async_trait]
impl TransactionService for TransactionApi {
    type ExecuteManyStream = execute_many::Frames;
    type WatchTransactionsStream = Watch;

    async fn execute(&self, request: Request<ExecuteRequest>) -> Rpc<ExecuteResponse> {
        let (peer, headers) = (Peer::of(&request), convert::trace_context(request.metadata()));
        let presumption = convert::presumption(request.metadata())?;
        let mut request = request.into_inner();
        request.trace = request.trace.or(headers);
        let execute = convert::execute(request, presumption, &self.limits)?;
        let (sender, pending) = Pending::new();
        submit::execute(&self.handle, &peer, execute, Caller::Unary(sender));
        let transaction = Some(convert::executed(&pending.wait().await?));
        Ok(Response::new(ExecuteResponse { transaction }))
    }

    async fn execute_many(
        &self,
        request: Request<Streaming<ExecuteManyRequest>>,
    ) -> Rpc<execute_many::Frames> {
        let place = Arc::clone(&self.call_streams).try_acquire_owned().map_err(|_| {
            let what = "too many streams of calls are open";
            refusal::exhausted("MAX_CALL_STREAMS", execute_many::MAX_CALL_STREAMS, what)
        })?;
        let (handle, limits) = (self.handle.clone(), Arc::clone(&self.limits));
        let frames = execute_many::answer(handle, limits, request, place)?;
        Ok(Response::new(frames))
    }

    async fn get_transaction(&self, request: Request<GetTransactionRequest>) -> Rpc<GetTransactionResponse> {
        let request = request.into_inner();
        let transaction = Some(self.get(&request.transaction_id, request.created).await?);
        Ok(Response::new(GetTransactionResponse { transaction }))
    }

    async fn list_transactions(
        &self,
        request: Request<ListTransactionsRequest>,
    ) -> Rpc<ListTransactionsResponse> {
        let request = request.into_inner();
        let (filter, size) = (Filter::new(&request)?, page::size(request.page_size));
        let from = page::decode(&request.page_token, Cursor::parse)?.unwrap_or(Cursor::Running(None));
        let list = move |driver: &mut Driver| listing::page(driver, &filter, size, from);
        let (found, next) = self.handle.call(list).await?;
        Ok(page::answer(ListTransactionsResponse {
            transactions: found.iter().map(convert::transaction).collect(),
            next_page_token: next.map_or_else(String::new, Cursor::token),
        }))
    }

    async fn watch_transactions(&self, request: Request<WatchTransactionsRequest>) -> Rpc<Watch> {
        let wanted = request.into_inner().transaction_id;
        // Subscribe before reading the present state, so that no change is missed in between.
        let changes = changes(self.handle.changes.subscribe());
        let present = match &*wanted {
            "" => None,
            id => Some(Ok(self.get(id, None).await?)),
        };
        let changes = changes.try_filter(move |change| {
            std::future::ready(wanted.is_empty() || change.view.transaction_id.as_str() == wanted)
        });
        let all = stream::iter(present).chain(changes.map_ok(|change| convert::transaction(&change)));
        let responses = all.map_ok(|one| WatchTransactionsResponse {
            transaction: Some(one),
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn abort_transaction(
        &self,
        request: Request<AbortTransactionRequest>,
    ) -> Rpc<AbortTransactionResponse> {
        let (peer, request) = (Peer::of(&request), request.into_inner());
        let id = convert::transaction_id(&request.transaction_id)?;
        let created = convert::created(request.created)?;
        let abort = move |driver: &mut Driver| {
            crate::grpc::sagas::http_access::check_step(driver, &peer, id.as_str())?;
            driver.abort(id, created, covenant_rules::AbortReason::Caller)
        };
        let pending = self.handle.call(abort).await?;
        let transaction = Some(convert::looked_up(&pending.wait().await?, created));
        Ok(Response::new(AbortTransactionResponse { transaction }))
    }
}
