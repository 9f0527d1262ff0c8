//! SagaService: starts, shows, cancels and resolves sagas. Their views are built here, outside the loop.
//!
//! A request is checked against the saga's latest record on the loop, so nothing comes between the check and the
//! request.

use covenant_codec::{Audited, MAX_OPERATOR_WHY_BYTES, trace};
use covenant_proto::log::v1::SagaStart;
use covenant_proto::v1::saga_service_server::SagaService;
use covenant_proto::v1::*;
use covenant_rules::{Noted, OutcomeKind, coordinator};
use covenant_saga::{
    Ask, MAX_RESULT_BYTES, Order, Refusal, Saga, SagaId, SagaRecord, is_repeat, with_safe_repeats,
};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::sync::oneshot;
use tonic::{Code, Request, Response, Status};

use super::{history_queries, saga_listing};
use crate::clock::{timestamp, unix_millis};
use crate::driver::{Driver, Handle};
use crate::grpc::databases::branch_lists;
use crate::grpc::operators::admin;
use crate::grpc::watch::changes;
use crate::grpc::{Rpc, convert, page};
use crate::monitoring::needs;
use crate::refusal::{self, invalid, unreadable};

#[derive(Clone)]
pub(crate) struct SagaApi {
    pub(crate) handle: Handle,
}

/// A request for the saga machine, and its audit entry.
pub(super) struct Prepared(pub(super) Ask, pub(super) Option<Vec<u8>>);

impl SagaApi {
    /// `prepare` runs on the loop and sees the saga's latest record, so nothing comes between its checks and the request.
    pub(super) async fn ask(
        &self,
        id: &SagaId,
        wait: bool,
        prepare: impl FnOnce(&mut Driver, Option<&SagaRecord>) -> Result<Prepared, Status> + Send + 'static,
    ) -> Result<SagaRecord, Status> {
        let ((waiter, reply), own) = (oneshot::channel(), id.clone());
        let work = move |driver: &mut Driver| {
            driver.check_takes_work()?;
            let known = driver.sagas.latest(&own).map_err(unreadable)?;
            let Prepared(ask, audit) = prepare(driver, known.as_ref())?;
            driver.check_may_ask_saga(&own, known.is_some(), &ask)?;
            driver.ask_saga(
                own,
                known,
                ask,
                crate::sagas::Asking { waiter, waits: wait },
                audit,
            );
            Ok(())
        };
        self.handle.call(work).await?;
        reply
            .await
            .map_err(|_| refusal::unanswered())?
            .map_err(|why| refused(id, &why))
    }

    /// Starts a saga, or answers a repeat. `complete` gives the definition that a new saga gets.
    pub(super) async fn start(
        &self,
        request: Request<StartSagaRequest>,
        complete: fn(SagaDefinition) -> SagaDefinition,
    ) -> Rpc<StartSagaResponse> {
        let headers = convert::trace_context(request.metadata());
        let peer = covenant_net::Peer::of(&request);
        let request = request.into_inner();
        let id = saga_id(&request.saga_id)?;
        let missing = || {
            invalid(
                "created",
                "it is required: the time at which the caller first used this id",
            )
        };
        let created_unix_ms = convert::created(request.created)?.ok_or_else(missing)?;
        let asked = request.definition.unwrap_or_default();
        let mut definition = complete(asked.clone());
        covenant_saga::check(&definition).map_err(|why| invalid("definition", why))?;
        branch_lists::refuse_in_saga(&definition)?;
        let mut context = trace::from_context(request.trace.or(headers).as_ref());
        let prepare = move |driver: &mut Driver, known: Option<&SagaRecord>| {
            if let Some(known) = known {
                let own = Saga::of(known).start().definition.clone();
                definition = own.filter(|own| is_repeat(&asked, own)).unwrap_or(asked);
            } else {
                super::http_access::check(driver, &peer, &request.saga_id, &definition)?;
                check_is_new(driver, &request.saga_id, created_unix_ms)?;
            }
            let mut start = SagaStart {
                definition: Some(definition),
                created_unix_ms,
                ..SagaStart::default()
            };
            if let (Some(_), Noted(Some(own))) = (&driver.services.spans, &mut context)
                && own.sampled
            {
                start.parent_span = own.span_id;
                std::sync::Arc::make_mut(own).span_id = covenant_trace::new_span_id();
            }
            start.trace = trace::context(&context);
            Ok(Prepared(Ask::Start(Box::new(start)), None))
        };
        let saga = Some(Saga::of(&self.ask(&id, request.wait, prepare).await?).view());
        Ok(Response::new(StartSagaResponse { saga }))
    }

    async fn get(&self, id: SagaId) -> Result<Saga, Status> {
        Ok(Saga::of(
            &self.handle.call(move |driver| find(driver, &id)).await?,
        ))
    }
}

#[tonic::async_trait]
impl SagaService for SagaApi {
    type WatchSagasStream = BoxStream<'static, Result<WatchSagasResponse, Status>>;

    async fn start_saga(&self, request: Request<StartSagaRequest>) -> Rpc<StartSagaResponse> {
        self.start(request, with_safe_repeats).await
    }

    async fn get_saga(&self, request: Request<GetSagaRequest>) -> Rpc<GetSagaResponse> {
        let saga = self.get(saga_id(&request.get_ref().saga_id)?).await?;
        let timeout = history_queries::timeout_for(request.metadata());
        let memory = self.memory(&request.get_ref().saga_id, &saga, timeout).await?;
        Ok(page::answer(GetSagaResponse {
            saga: Some(saga.view_with(memory.as_ref())),
            definition: saga.start().definition.clone(),
        }))
    }

    async fn list_sagas(&self, request: Request<ListSagasRequest>) -> Rpc<ListSagasResponse> {
        let list = move |driver: &mut Driver| saga_listing::page(&driver.sagas, request.get_ref());
        let (found, next_page_token) = self.handle.call(list).await?;
        let sagas = found.iter().map(|record| Saga::of(record).view()).collect();
        Ok(page::answer(ListSagasResponse {
            sagas,
            next_page_token,
        }))
    }

    async fn watch_sagas(&self, request: Request<WatchSagasRequest>) -> Rpc<Self::WatchSagasStream> {
        let wanted = request.into_inner().saga_id;
        let id = (!wanted.is_empty()).then(|| saga_id(&wanted)).transpose()?;
        let begin = |driver: &mut Driver| {
            Ok((
                id.map(|id| find(driver, &id)).transpose()?,
                driver.sagas.changes.subscribe(),
            ))
        };
        let (present, later) = self.handle.call(begin).await?;
        let all = stream::iter(present.map(Ok)).chain(changes(later));
        let records =
            all.try_filter(move |record| std::future::ready(wanted.is_empty() || record.saga_id == wanted));
        Ok(Response::new(
            records
                .map_ok(|record| WatchSagasResponse {
                    saga: Some(Saga::of(&record).view()),
                })
                .boxed(),
        ))
    }

    async fn cancel_saga(&self, request: Request<CancelSagaRequest>) -> Rpc<CancelSagaResponse> {
        let (peer, request) = (covenant_net::Peer::of(&request), request.into_inner());
        at_most("reason", request.reason.len(), MAX_OPERATOR_WHY_BYTES)?;
        let (id, ask) = (saga_id(&request.saga_id)?, Ask::Cancel(request.reason));
        let prepare = move |driver: &mut Driver, _: Option<&SagaRecord>| {
            super::http_access::check_open(driver, &peer, &request.saga_id).map(|()| Prepared(ask, None))
        };
        let saga = Some(Saga::of(&self.ask(&id, false, prepare).await?).view());
        Ok(Response::new(CancelSagaResponse { saga }))
    }

    async fn resolve_saga(&self, mut request: Request<ResolveSagaRequest>) -> Rpc<ResolveSagaResponse> {
        request.get_mut().actor = admin::actor(&request, &request.get_ref().actor)?;
        let timeout = history_queries::timeout_for(request.metadata());
        let request = request.into_inner();
        let id = saga_id(&request.saga_id)?;
        let by = admin::operator(&request.actor, &request.reason)?;
        let mut command = command(&request)?;
        self.handle.call(|driver| check_log_is_whole(driver)).await?;
        let mut saga = self.get(id.clone()).await?;
        if matches!(command.what, SagaOrder::Retry | SagaOrder::TurnBack) {
            command.memory = self.memory(&id, &saga, timeout).await?;
        }
        if let Some(memory) = &mut command.memory {
            memory.is_vouched_for = command.has_evidence;
        }
        let consequence = saga.consequence(&command).map_err(|why| refused(&id, &why))?;
        if !request.etag.is_empty() && request.etag != saga.etag() {
            return Err(admin::etag_mismatch());
        }
        if !request.validate_only {
            let evidence = if request.evidence.is_empty() {
                ""
            } else {
                "; evidence: "
            };
            let entry = Audited {
                at: unix_millis(),
                by: &by,
                order: &format!("Saga{:?}", command.what),
                transaction_id: Some(&convert::transaction_id(&id)?),
                xid: None,
                participants: &[],
                before: &format!("STUCK: {}", saga.problem().1),
                after: &format!("{consequence}{evidence}{}", request.evidence),
            };
            let prepared = Prepared(Ask::Order(command), Some(entry.encode()));
            let prepare = move |driver: &mut Driver, latest: Option<&SagaRecord>| {
                check_log_is_whole(driver)?;
                let is_same = latest.is_some_and(|latest| Saga::of(latest).etag() == request.etag);
                is_same.then_some(prepared).ok_or_else(admin::etag_mismatch)
            };
            saga = Saga::of(&self.ask(&id, false, prepare).await?);
        }
        Ok(Response::new(ResolveSagaResponse {
            saga: Some(saga.view()),
            consequence,
        }))
    }

    async fn recover_saga(&self, mut request: Request<RecoverSagaRequest>) -> Rpc<RecoverSagaResponse> {
        request.get_mut().actor = admin::actor(&request, &request.get_ref().actor)?;
        Ok(Response::new(self.recover(request.into_inner()).await?))
    }
}

fn command(request: &ResolveSagaRequest) -> Result<Order, Status> {
    let ResolveSagaRequest {
        actor,
        reason,
        evidence,
        ..
    } = request;
    at_most("evidence", evidence.len(), MAX_OPERATOR_WHY_BYTES)?;
    at_most("result", request.result.len(), MAX_RESULT_BYTES)?;
    if request.etag.is_empty() && !request.validate_only {
        return Err(invalid(
            "etag",
            "it is required: the etag of the state that you read",
        ));
    }
    let note = match request.order() {
        SagaOrder::Unspecified => return Err(invalid("order", "it is required")),
        SagaOrder::Done if evidence.trim().is_empty() => {
            return Err(invalid(
                "evidence",
                "it is required: the evidence that the step was done",
            ));
        }
        SagaOrder::Done => format!("{actor}: {reason}; evidence: {evidence}"),
        _ => format!("{actor}: {reason}"),
    };
    Ok(Order {
        what: request.order(),
        step: request.step.clone(),
        note,
        result: request.result.to_vec(),
        memory: None,
        has_evidence: !evidence.trim().is_empty(),
    })
}

/// Refuses during and just after SUSPECT: no step could run, and the former coordinator may still run the saga.
fn check_log_is_whole(driver: &Driver) -> Result<(), Status> {
    let refused = |reason, why: &str| refusal::new(Code::FailedPrecondition, reason, why);
    if driver.machine.is_suspect() {
        return Err(refused(
            "SUSPECT",
            "the log is SUSPECT, so no saga runs; see `covenant status`",
        ));
    }
    needs::runs_new_ids(&driver.machine).map_err(|why| refused("SUSPECT_CLEARED", &why))
}

/// Checks that a saga without a record never ran. It looks up the first step's id, so that R3 to R5 apply (G12).
fn check_is_new(driver: &mut Driver, id: &str, created: u64) -> Result<(), Status> {
    check_log_is_whole(driver)?;
    if driver.machine.drained().any(|whom| whom.is_none()) {
        return Err(refusal::by_machine(coordinator::Refusal::Drained(None)));
    }
    let first = driver.get(convert::transaction_id(&format!("{id}/1/do"))?, Some(created))?;
    let since = driver.sagas.ended.retained_since().max(first.view.retained_since);
    let why = match first.view.outcome {
        OutcomeKind::NotFound if created >= since => return Ok(()),
        OutcomeKind::NotFound | OutcomeKind::Expired => format!(
            "it was first requested before {}, and older records have expired; look for its steps at the participants. \
             Only if the id was never sent before, send it again with the current time as `created`",
            timestamp(since)
        ),
        OutcomeKind::Unknown => convert::transaction(&first).detail,
        _ => format!("the transaction {id}/1/do exists"),
    };
    let why = format!("saga {id} may have run before, and is not started: {why}");
    Err(refusal::new(Code::FailedPrecondition, "SAGA_MAY_HAVE_RUN", why))
}

pub(super) fn find(driver: &Driver, id: &str) -> Result<SagaRecord, Status> {
    let saga = driver.sagas.get(id).map_err(unreadable)?;
    saga.ok_or_else(|| refused(id, &Refusal::NotFound))
}

pub(super) fn saga_id(text: &str) -> Result<SagaId, Status> {
    covenant_saga::saga_id(text).map_err(|why| invalid("saga_id", why))
}

pub(super) fn at_most(field: &str, bytes: usize, most: usize) -> Result<(), Status> {
    (bytes <= most).ok_or_else(|| invalid(field, format!("it has {bytes} bytes; give at most {most}")))
}

pub(super) fn refused(id: &str, why: &Refusal) -> Status {
    let (code, reason) = match why {
        Refusal::Full(bound, value) => return refusal::exhausted(bound, value, &why.to_string()),
        Refusal::NotFound => (Code::NotFound, "NOT_FOUND"),
        Refusal::OtherDefinition => (Code::AlreadyExists, "OTHER_CONTENT"),
        Refusal::PastPivot(_) => (Code::FailedPrecondition, "PAST_PIVOT"),
        Refusal::OtherState(_) => (Code::FailedPrecondition, "OTHER_STATE"),
    };
    refusal::new(code, reason, format!("saga {id}: {why}"))
}
