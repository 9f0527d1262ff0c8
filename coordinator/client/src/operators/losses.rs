//! The calls of LossService: the commits that databases have lost, and the evidence of a lost decision.

use std::time::Duration;

use covenant_proto::v1::loss_service_client::LossServiceClient;
use covenant_proto::v1::{
    AskDatabasesRequest, DatabaseEvidence, ListLossesRequest, Loss, SettleLossesRequest,
};
use tonic::transport::Channel;

use super::Operators;
use super::databases::or_none;
use crate::link::bounded;
use crate::{Error, MAX_RESPONSE_BYTES};

/// The most transactions that one call asks about.
const MAX_ASKED: usize = 1_000;

impl Operators {
    /// All losses that no operator has settled, sorted by id and database. The list is empty in the same cases as that
    /// of [`Operators::databases`].
    pub async fn all_losses(&self, timeout: Duration) -> Result<Vec<Loss>, Error> {
        let mut request = ListLossesRequest {
            page_size: 1_000,
            page_token: String::new(),
        };
        let mut all = Vec::new();
        loop {
            let call = async |to, until| service(to).list_losses(bounded(request.clone(), until)).await;
            let answer = self.link.ask(timeout, call).await;
            let page = or_none(answer.map(tonic::Response::into_inner))?;
            all.extend(page.losses);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Takes losses off the list, and returns the ids that were on it. With `validate_only`, it changes nothing.
    ///
    /// # Errors
    /// As [`Operators::operate`].
    pub async fn settle_losses(
        &self,
        request: &SettleLossesRequest,
        timeout: Duration,
    ) -> Result<Vec<String>, Error> {
        let call = async |to, until| service(to).settle_losses(bounded(request.clone(), until)).await;
        Ok(self.link.order(timeout, call).await?.into_inner().settled)
    }

    /// Asks every database for proofs and keys of the transactions of these branches. A database answers once for every
    /// 1,000 branches, and may take 10 s. The list is empty in the same cases as that of [`Operators::databases`].
    pub async fn ask_databases(
        &self,
        xa_ids: &[String],
        timeout: Duration,
    ) -> Result<Vec<DatabaseEvidence>, Error> {
        let mut all = Vec::new();
        for xa_ids in xa_ids.chunks(MAX_ASKED) {
            let call = |channel, until| {
                let xa_ids = xa_ids.to_vec();
                let request = bounded(AskDatabasesRequest { xa_ids }, until);
                async move { service(channel).ask_databases(request).await }
            };
            let answer = self.link.ask(timeout, call).await;
            all.extend(or_none(answer.map(tonic::Response::into_inner))?.databases);
        }
        Ok(all)
    }
}

fn service(channel: Channel) -> LossServiceClient<Channel> {
    LossServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}
