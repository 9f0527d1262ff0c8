//! ActionService: the sessions of services, their completions, and one-phase commit.

use std::sync::Arc;

use covenant_codec::{MAX_OPERATION_BYTES, trace};
use covenant_net::{Peer, Role, Visitor};
use covenant_proto::frames::{FrameQueue, FrameStream};
use covenant_proto::log::v1::SagaRecord;
use covenant_proto::v1::action_service_server::ActionService;
use covenant_proto::v1::*;
use covenant_rules::coordinator::Refusal;
use covenant_saga::{Ask, Key, MAX_RESULT_BYTES};
use tonic::{Request, Response, Status, Streaming};

use super::saga_service::{Prepared, SagaApi, at_most};
use crate::driver::{Driver, Handle, Pending};
use crate::grpc::HELLO_TIMEOUT;
use crate::grpc::databases::branch_lists;
use crate::grpc::{Rpc, convert};
use crate::refusal::{self, invalid};
use crate::sagas::actions::{self, Asker, Outgoing};

/// Bounded because every checkpoint stores the barrier of each service name.
const MAX_SERVICES: usize = 16_384;

#[tonic::async_trait]
impl ActionService for SagaApi {
    type ServeActionsStream = FrameStream<Outgoing>;

    async fn serve_actions(
        &self,
        request: Request<Streaming<ServeActionsRequest>>,
    ) -> Rpc<Self::ServeActionsStream> {
        let (handle, queue) = (self.handle.clone(), FrameQueue::<Outgoing>::default());
        let stream = queue.stream();
        // The session outlives this handler.
        tokio::spawn(async move {
            let visitor = request.extensions().get::<Arc<Visitor>>().cloned();
            let ended = session(&handle, &queue, Peer::of(&request), visitor, request.into_inner()).await;
            let status = ended
                .err()
                .unwrap_or_else(|| Status::ok("the service ended the session"));
            actions::end(&queue, status);
        });
        Ok(Response::new(stream))
    }

    async fn complete_action(&self, request: Request<CompleteActionRequest>) -> Rpc<CompleteActionResponse> {
        let peer = Peer::of(&request);
        let CompleteActionRequest { key, answer } = request.into_inner();
        let key = Key::parse(&key)
            .ok_or_else(|| invalid("key", "give the key of a saga's action, such as order-7/2/do"))?;
        let answer =
            answer.filter(|one| matches!(one.outcome(), ActionOutcome::Done | ActionOutcome::Refused));
        let answer = answer.ok_or_else(|| invalid("answer", "give the outcome DONE or REFUSED"))?;
        at_most("answer.result", answer.result.len(), MAX_RESULT_BYTES)?;
        let id = key.saga.clone();
        let prepare = move |_: &mut Driver, known: Option<&SagaRecord>| {
            // The machine refuses a key that names no action.
            let saga = known.map(covenant_saga::Saga::of);
            if let Some(service) = saga.as_ref().and_then(|saga| saga.service(&key)) {
                peer.require_name(Role::Participant, service)?;
            }
            Ok(Prepared(Ask::Complete(key, answer), None))
        };
        self.ask(&id, false, prepare).await?;
        self.handle.outlast_hold().await?;
        Ok(Response::new(CompleteActionResponse {}))
    }

    async fn execute_one_phase(
        &self,
        request: Request<ExecuteOnePhaseRequest>,
    ) -> Rpc<ExecuteOnePhaseResponse> {
        let trace = trace::context(&trace::from_context(
            convert::trace_context(request.metadata()).as_ref(),
        ));
        let ExecuteOnePhaseRequest {
            transaction_id: key,
            participant,
            operation,
            cancel,
        } = request.into_inner();
        let id = convert::transaction_id(&key)?;
        let name = convert::name("participant", &participant)?;
        if Key::parse(&key).is_some() {
            return Err(invalid(
                "transaction_id",
                format!("{id} has the form of a saga's step; choose another"),
            ));
        }
        at_most("operation", operation.len(), MAX_OPERATION_BYTES)?;
        branch_lists::refuse("operation", &operation)?;
        let action = Action {
            key,
            operation,
            cancel,
            trace,
            ..Action::default()
        };
        let (caller, pending) = Pending::new();
        let deliver = move |driver: &mut Driver| {
            driver.lifecycle.check_not_stopping()?;
            let mut drained = driver.machine.drained();
            if let Some(whom) = drained.find(|whom| whom.is_none_or(|whom| *whom == name)) {
                return Err(refusal::by_machine(Refusal::Drained(whom.cloned())));
            }
            driver
                .services
                .deliver(&participant, action, 0, Asker::OnePhase(caller));
            Ok(())
        };
        self.handle.call(deliver).await?;
        Ok(Response::new(ExecuteOnePhaseResponse {
            answer: Some(pending.wait().await?),
        }))
    }
}

/// HTTP/2 reports a connection that this server has cut like any other that broke.
fn why_left(visitor: Option<&Visitor>, end: &Result<(), Status>) -> String {
    let broke = end.as_ref().err().map(refusal::root_cause);
    let why = visitor.and_then(Visitor::why_cut).or(broke.as_deref());
    format!("{:.256}", why.unwrap_or("it ended its session"))
}

async fn session(
    handle: &Handle,
    queue: &FrameQueue<Outgoing>,
    peer: Peer,
    visitor: Option<Arc<Visitor>>,
    mut frames: Streaming<ServeActionsRequest>,
) -> Result<(), Status> {
    let missing = || {
        invalid(
            "hello",
            format!("the first frame must carry it, within {HELLO_TIMEOUT:?}"),
        )
    };
    let first = tokio::time::timeout(HELLO_TIMEOUT, frames.message())
        .await
        .map_err(|_| missing())??;
    let hello = first.and_then(|frame| frame.hello).ok_or_else(missing)?;
    convert::name("hello.name", &hello.name)?;
    peer.require_name(Role::Participant, &hello.name)?;
    if !(1..=64).contains(&hello.barrier.len()) {
        return Err(invalid(
            "hello.barrier",
            format!("it has {} bytes; give 1 to 64", hello.barrier.len()),
        ));
    }
    let (queue, name) = (queue.clone(), hello.name.clone());
    let join = |driver: &mut Driver| {
        let known = &driver.sagas.barriers;
        if known.len() >= MAX_SERVICES && !known.contains_key(&hello.name) {
            let why = "too many service names are registered";
            return Err(refusal::exhausted("MAX_SERVICES", MAX_SERVICES, why));
        }
        let id = driver.services.join(hello.clone(), queue)?;
        driver.note_barrier(hello.name, hello.barrier);
        Ok(id)
    };
    let id = handle.call(join).await?;
    loop {
        let (answers, end) = match frames.message().await {
            Ok(Some(frame)) => (frame.answers, None),
            end => (Vec::new(), Some(end.map(drop))),
        };
        let left = end
            .as_ref()
            .map(|end| (name.clone(), why_left(visitor.as_deref(), end)));
        // Answers must not be refused, so the session waits for a slot in the queue.
        let place = handle.calls.reserve().await.map_err(|_| refusal::stopping())?;
        let take = move |driver: &mut Driver| {
            for one in answers {
                driver
                    .services
                    .answered(id, one.number, one.answer.unwrap_or_default());
            }
            if let Some((name, why)) = left {
                driver.services.health.why_left.insert(name, why);
                driver.services.leave(id);
            }
            Ok(())
        };
        Handle::call_with(place, take).await?;
        if let Some(end) = end {
            return end;
        }
    }
}
