//! Starts and follows sagas, and commits in one phase (protocol.md, section 13).

use std::time::Duration;

use covenant_proto::v1::action_service_client::ActionServiceClient;
use covenant_proto::v1::definition_service_client::DefinitionServiceClient;
use covenant_proto::v1::history_service_client::HistoryServiceClient;
use covenant_proto::v1::saga_service_client::SagaServiceClient;
use covenant_proto::v1::*;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::{Client, Error, Link, MAX_RESPONSE_BYTES, bounded};

/// The sagas of one coordinator. Cheap to clone. Each call is repeated until it has an answer or `timeout` ends.
///
/// After [`Error::Unanswered`] a change may have been made: send the same request again.
#[derive(Clone)]
pub struct Sagas {
    link: Link,
}

/// An open stream of changes.
pub struct SagaWatch {
    link: Link,
    stream: Streaming<WatchSagasResponse>,
}

fn stub(channel: Channel) -> SagaServiceClient<Channel> {
    SagaServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

impl Client {
    /// The same coordinator's sagas.
    #[must_use]
    pub fn sagas(&self) -> Sagas {
        Sagas {
            link: self.link().clone(),
        }
    }

    /// Commits at one participant without preparing. Only DONE, REFUSED and CANCELLED are final; otherwise send it again.
    pub async fn execute_one_phase(
        &self,
        request: &ExecuteOnePhaseRequest,
        timeout: Duration,
    ) -> Result<ActionAnswer, Error> {
        let sends = std::sync::atomic::AtomicU32::new(0);
        let call = async |to, until| {
            sends.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            ActionServiceClient::new(to)
                .execute_one_phase(bounded(request.clone(), until))
                .await
        };
        let response = self.link().order(timeout, call).await?;
        let mut answer = response.into_inner().answer.unwrap_or_default();
        // NOT_DONE and IMPOSSIBLE describe only the last send; an earlier one may have run.
        if sends.into_inner() > 1
            && matches!(
                answer.outcome(),
                ActionOutcome::NotDone | ActionOutcome::Impossible
            )
        {
            answer.set_outcome(ActionOutcome::Unknown);
        }
        Ok(answer)
    }
}

impl Sagas {
    /// Starts a saga, or returns its state if its id is known.
    pub async fn start(&self, request: &StartSagaRequest, timeout: Duration) -> Result<Saga, Error> {
        let call = async |to, until| stub(to).start_saga(bounded(request.clone(), until)).await;
        let answer = self.link.order(timeout, call).await?.into_inner();
        Ok(answer.saga.unwrap_or_default())
    }

    /// Like [`Sagas::start`], with a definition that the coordinator stores.
    pub async fn start_stored(
        &self,
        request: &StartStoredSagaRequest,
        timeout: Duration,
    ) -> Result<Saga, Error> {
        let call = async |to, until| {
            DefinitionServiceClient::new(to)
                .start_stored_saga(bounded(request.clone(), until))
                .await
        };
        let started = self.link.order(timeout, call).await?.into_inner();
        Ok(started.saga.unwrap_or_default())
    }

    /// Stores a version of a definition. It is safe to repeat.
    pub async fn store_definition(
        &self,
        request: &StoreDefinitionRequest,
        timeout: Duration,
    ) -> Result<StoreDefinitionResponse, Error> {
        let call = async |to, until| {
            DefinitionServiceClient::new(to)
                .store_definition(bounded(request.clone(), until))
                .await
        };
        Ok(self.link.order(timeout, call).await?.into_inner())
    }

    /// Lists the stored definitions, or returns one.
    pub async fn definitions(
        &self,
        request: &ListDefinitionsRequest,
        timeout: Duration,
    ) -> Result<Vec<StoredDefinition>, Error> {
        let call = async |to, until| {
            DefinitionServiceClient::new(to)
                .list_definitions(bounded(request.clone(), until))
                .await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner().definitions)
    }

    /// A saga and its definition.
    pub async fn get(&self, saga_id: &str, timeout: Duration) -> Result<(Saga, SagaDefinition), Error> {
        let call = async |to, until| {
            stub(to)
                .get_saga(bounded(
                    GetSagaRequest {
                        saga_id: saga_id.into(),
                    },
                    until,
                ))
                .await
        };
        let found = self.link.ask(timeout, call).await?.into_inner();
        Ok((
            found.saga.unwrap_or_default(),
            found.definition.unwrap_or_default(),
        ))
    }

    /// Lists one page of sagas.
    pub async fn list(
        &self,
        request: &ListSagasRequest,
        timeout: Duration,
    ) -> Result<ListSagasResponse, Error> {
        let call = async |to, until| stub(to).list_sagas(bounded(request.clone(), until)).await;
        Ok(self.link.ask(timeout, call).await?.into_inner())
    }

    /// Watches one saga, starting with its present state. An empty id watches all sagas from now on.
    pub async fn watch(&self, saga_id: &str, timeout: Duration) -> Result<SagaWatch, Error> {
        let call = async |to, _| {
            stub(to)
                .watch_sagas(self.link.request(WatchSagasRequest {
                    saga_id: saga_id.into(),
                }))
                .await
        };
        Ok(SagaWatch {
            stream: self.link.ask(timeout, call).await?.into_inner(),
            link: self.link.clone(),
        })
    }

    /// Makes a saga compensate, unless its pivot may be done.
    pub async fn cancel(&self, saga_id: &str, reason: &str, timeout: Duration) -> Result<Saga, Error> {
        let request = CancelSagaRequest {
            saga_id: saga_id.into(),
            reason: reason.into(),
        };
        let call = async |to, until| stub(to).cancel_saga(bounded(request.clone(), until)).await;
        let answer = self.link.order(timeout, call).await?.into_inner();
        Ok(answer.saga.unwrap_or_default())
    }

    /// Runs an admin command. Its etag keeps it from being carried out twice.
    pub async fn resolve(
        &self,
        request: &ResolveSagaRequest,
        timeout: Duration,
    ) -> Result<ResolveSagaResponse, Error> {
        let call = async |to, until| stub(to).resolve_saga(bounded(request.clone(), until)).await;
        Ok(self.link.order(timeout, call).await?.into_inner())
    }

    /// Brings back a saga that only its participants remember. It is safe to repeat.
    pub async fn recover(
        &self,
        request: &RecoverSagaRequest,
        timeout: Duration,
    ) -> Result<RecoverSagaResponse, Error> {
        let call = async |to, until| stub(to).recover_saga(bounded(request.clone(), until)).await;
        Ok(self.link.order(timeout, call).await?.into_inner())
    }

    /// Lists one page of the ids that participants and services remember.
    pub async fn history(
        &self,
        request: &ListHistoryRequest,
        timeout: Duration,
    ) -> Result<ListHistoryResponse, Error> {
        let call = async |to, until| {
            let mut stub = HistoryServiceClient::new(to);
            stub.list_history(bounded(request.clone(), until)).await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner())
    }
}

impl SagaWatch {
    /// The next change. After an error the stream has ended: watch again.
    pub async fn next(&mut self) -> Result<Saga, Error> {
        let ended = || Err(Status::unavailable("the coordinator ended the stream"));
        let frame = self.stream.message().await.transpose().unwrap_or_else(ended);
        Ok(frame
            .map_err(|status| self.link.stream_failed(status))?
            .saga
            .unwrap_or_default())
    }
}
