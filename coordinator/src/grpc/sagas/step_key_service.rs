//! StepKeyService: lists the keys of a saga's HTTP steps, as their services get them.

use covenant_proto::v1::step_key_service_server::StepKeyService;
use covenant_proto::v1::{ListStepKeysRequest, ListStepKeysResponse};
use covenant_saga::Saga;
use tonic::{Request, Response};

use super::saga_service::{SagaApi, find, saga_id};
use crate::driver::Driver;
use crate::grpc::Rpc;

#[tonic::async_trait]
impl StepKeyService for SagaApi {
    async fn list_step_keys(&self, request: Request<ListStepKeysRequest>) -> Rpc<ListStepKeysResponse> {
        let id = saga_id(&request.get_ref().saga_id)?;
        let read =
            move |driver: &mut Driver| Ok((find(driver, &id)?, driver.services.http.services.key_lengths()));
        let (record, lengths) = self.handle.call(read).await?;
        let keys = Saga::of(&record).sent_keys(&lengths);
        Ok(Response::new(ListStepKeysResponse { keys }))
    }
}
