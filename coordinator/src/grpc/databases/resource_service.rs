//! ResourceService: checks a replica's scan of an XA resource, and waits for the fences that it causes.

use covenant_codec::ids;
use covenant_losses::Scan;
use covenant_net::Peer;
use covenant_proto::v1::resource_service_server::ResourceService;
use covenant_proto::v1::{ScanResourceRequest, ScanResourceResponse};
use tonic::{Request, Response};

use super::agent_service::line;
use super::database_service::DatabaseApi;
use crate::clock::{timestamp, unix_millis};
use crate::databases::MAX_REPORTED_BRANCHES;
use crate::driver::{Driver, Scanned};
use crate::grpc::{Rpc, convert};
use crate::refusal::invalid;

const SCAN_HEADER: &str = "covenant-scan";

/// Reads the header. A later library may add words.
fn described(header: &str) -> Scan {
    let value = |key| header.split(' ').find_map(|word| word.strip_prefix(key));
    Scan {
        address: line(value("at=").unwrap_or_default()),
        after: value("after=").and_then(|text| text.parse().ok()),
        is_last: value("last") == Some(""),
        ..Scan::default()
    }
}

#[tonic::async_trait]
impl ResourceService for DatabaseApi {
    async fn scan_resource(&self, request: Request<ScanResourceRequest>) -> Rpc<ScanResourceResponse> {
        let header = request
            .metadata()
            .get(SCAN_HEADER)
            .and_then(|text| text.to_str().ok());
        let described = described(header.unwrap_or_default());
        let (peer, ScanResourceRequest { resource, scan }) = (Peer::of(&request), request.into_inner());
        let name = convert::name("resource", &resource)?;
        peer.require_database(name.as_str())?;
        if let Some(count) = scan.as_ref().map(|scan| scan.branches.len())
            && count > MAX_REPORTED_BRANCHES
        {
            let why = format!("there are {count}; give at most {MAX_REPORTED_BRANCHES}");
            return Err(invalid("scan.branches", why));
        }
        let own = name.clone();
        let ask = move |driver: &mut Driver| {
            driver.register_resource(&own)?;
            let Some(mut scan) = scan else { return Ok(None) };
            if !scan.problem.is_empty() {
                driver.scan_failed(&own, &line(&scan.problem));
                return Ok(None);
            }
            for one in &mut scan.branches {
                (one.xa_id, one.error) = (line(&one.xa_id), line(&one.error));
            }
            Ok(Some(driver.ask_about(&own, scan.branches)))
        };
        let asked = self.0.call(ask).await?;
        let (is_scan, mut answered) = (asked.is_some(), Vec::new());
        for one in asked.into_iter().flatten() {
            let answer = match one.answer {
                Some(Ok(pending)) => Some(pending.wait().await),
                Some(Err(refusal)) => Some(Err(refusal)),
                None => None,
            };
            answered.push(Scanned {
                given: one.given,
                listed: one.listed,
                answer,
            });
        }
        let answer = move |driver: &mut Driver| {
            let instructions = is_scan.then(|| driver.answer_scan(&name, described, answered));
            Ok(ScanResourceResponse {
                log: Some(ids::lineage(driver.machine.lineage())),
                now: Some(timestamp(unix_millis())),
                ..instructions.unwrap_or_default()
            })
        };
        self.0.call(answer).await.map(Response::new)
    }
}
