//! The calls of KeyService: the business keys of transactions.

use std::time::Duration;

use covenant_proto::v1::key_service_client::KeyServiceClient;
use covenant_proto::v1::{FindKeyRequest, FindKeyResponse, GetKeysRequest, UsedKey};

use super::Operators;
use super::databases::or_none;
use crate::Error;
use crate::link::bounded;

impl Operators {
    /// The keys that the coordinator knows of at most 1,000 transactions. The list is empty in the same cases as that of
    /// [`Operators::databases`].
    pub async fn keys(&self, transaction_ids: Vec<String>, timeout: Duration) -> Result<Vec<UsedKey>, Error> {
        let request = GetKeysRequest { transaction_ids };
        let call = async |to, until| {
            KeyServiceClient::new(to)
                .get_keys(bounded(request.clone(), until))
                .await
        };
        let answer = self.link.ask(timeout, call).await;
        or_none(answer.map(|answer| answer.into_inner().keys))
    }

    /// What the coordinator and the databases know about a key. A database may take 10 s.
    pub async fn find_key(&self, key: &str, timeout: Duration) -> Result<FindKeyResponse, Error> {
        let call = async |to, until| {
            KeyServiceClient::new(to)
                .find_key(bounded(FindKeyRequest { key: key.to_owned() }, until))
                .await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner())
    }
}
