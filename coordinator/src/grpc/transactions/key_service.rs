//! KeyService: tells operators the key of a transaction, and what became of a key.
//!
//! The databases are asked too. Only they know a commit that used one database, or whose outcome has expired.

use std::ops::Bound;

use covenant_agent::xa::{KEY_QUESTION, MAX_KEY_BYTES};
use covenant_proto::v1::key_service_server::KeyService;
use covenant_proto::v1::*;
use tonic::{Request, Response, Status};

use super::listing::{self, Filter, MAX_SCANNED};
use crate::driver::{Driver, Handle};
use crate::grpc::databases::loss_service::ask_all;
use crate::grpc::page::{self, Cursor};
use crate::grpc::{Rpc, convert};
use crate::refusal::invalid;

const MAX_IDS: usize = 1_000;

/// How many transactions a search looks at, and how many it returns.
const MAX_SEARCHED: usize = 100_000;
const MAX_FOUND: usize = 100;

pub(crate) struct KeyApi(pub(crate) Handle);

#[tonic::async_trait]
impl KeyService for KeyApi {
    async fn get_keys(&self, request: Request<GetKeysRequest>) -> Rpc<GetKeysResponse> {
        let ids = request.into_inner().transaction_ids;
        if ids.len() > MAX_IDS {
            let why = format!("{} ids are asked for; the bound is {MAX_IDS}", ids.len());
            return Err(invalid("transaction_ids", why));
        }
        let read = move |driver: &mut Driver| {
            let mut keys = Vec::new();
            for transaction_id in ids {
                let view = driver.get(convert::transaction_id(&transaction_id)?, None)?.view;
                keys.extend(
                    driver
                        .databases
                        .keys
                        .of(&view)
                        .map(|key| UsedKey { key, transaction_id }),
                );
            }
            Ok(GetKeysResponse { keys })
        };
        self.0.call(read).await.map(page::answer)
    }

    async fn find_key(&self, request: Request<FindKeyRequest>) -> Rpc<FindKeyResponse> {
        let key = request.into_inner().key;
        if !(1..=MAX_KEY_BYTES).contains(&key.len()) || key.contains('\0') {
            return Err(invalid(
                "key",
                format!("give 1 to {MAX_KEY_BYTES} bytes without NUL"),
            ));
        }
        let mut databases = ask_all(&self.0, vec![format!("{KEY_QUESTION}{key}")], false).await?;
        for one in &mut databases {
            one.keys.retain(|row| !row.transaction_id.is_empty());
        }
        let transaction_ids = search(&self.0, key).await?;
        Ok(Response::new(FindKeyResponse {
            transaction_ids,
            databases,
        }))
    }
}

/// Each page is a call of its own, so transactions go on meanwhile.
async fn search(handle: &Handle, key: String) -> Result<Vec<String>, Status> {
    let (mut ids, mut next) = (Vec::new(), Some(Cursor::Running(None)));
    for _ in 0..MAX_SEARCHED / MAX_SCANNED {
        let Some(from) = next.filter(|_| ids.len() < MAX_FOUND) else {
            break;
        };
        let (filter, found) = (Filter::of_key(key.clone()), MAX_FOUND - ids.len());
        let (page, after) = handle
            .call(move |driver| listing::page(driver, &filter, found, from))
            .await?;
        ids.extend(page.iter().map(|one| one.view.transaction_id.to_string()));
        next = after;
    }
    let lost = move |driver: &mut Driver| {
        let losses = driver.feed.losses.open_from(Bound::Unbounded);
        ids.extend(losses.filter(|one| one.key == key).map(|one| one.id.clone()));
        // A transaction that ends during the search is on two pages.
        let mut seen = std::collections::BTreeSet::new();
        ids.retain(|id| seen.len() < MAX_FOUND && seen.insert(id.clone()));
        Ok(ids)
    };
    handle.call(lost).await
}
