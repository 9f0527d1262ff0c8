//! What the page shows of an XA resource, and how long proofs wait for one.
//! The Java library's tests run the command against real scans.

use covenant_agent::BranchId;
use covenant_agent::xa::{self, Tag, XaId};
use covenant_client::v1::resource_service_client::ResourceServiceClient;
use covenant_client::v1::transaction_service_client::TransactionServiceClient;
use covenant_client::v1::{self, ListedBranch, ResourceScan, ScanResourceRequest};
use covenant_rules::TransactionId;
use covenant_tests::databases::Databases;
use covenant_tests::prelude::*;

use super::{LONG, Visitor, crashing, prepared};

const ID: &str = "0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn a_resource_is_shown_as_not_proven_with_its_texts_as_text_and_proofs_wait_for_it() -> Result<()> {
    let databases = crashing(false).await?;
    let mut replica = ResourceServiceClient::connect(databases.coordinator.url()).await?;
    let scan = |branches| ScanResourceRequest {
        resource: "broker".to_owned(),
        scan: Some(ResourceScan {
            problem: String::new(),
            branches,
        }),
    };
    let about = replica.scan_resource(scan(Vec::new())).await?.into_inner();
    let now = about.now.context("no time")?;
    let created = u64::try_from(now.seconds)? * 1_000;
    let branch = BranchId {
        log: covenant_codec::ids::from_lineage(about.log.context("no log")?),
        transaction_id: TransactionId::new(ID)?,
        created,
        deadline: created + 60_000,
        number: 1,
    };
    let list = xa::write_resource_list(std::slice::from_ref(&branch)).context("no list")?;
    let commit = v1::ExecuteRequest {
        transaction_id: ID.to_owned(),
        created: Some(covenant_client::to_timestamp(created)),
        branches: vec![v1::Branch {
            participant: "broker".to_owned(),
            operation: list.into(),
        }],
        ..Default::default()
    };
    TransactionServiceClient::connect(databases.coordinator.url())
        .await?
        .execute(commit)
        .await?;
    let anne = Visitor::sign_in(&databases).await?;
    let shows = async |path: &str, text: &str| {
        let page = anne.get(path).await?;
        ensure!(
            page.contains(text) && !page.contains("<x-injected>"),
            "{text} is not in {page}"
        );
        Ok(())
    };
    shows(&format!("/transaction?id={ID}"), "not proven: an XA resource").await?;

    let listed = ListedBranch {
        xa_id: XaId {
            branch,
            tag: Tag::of("broker"),
        }
        .to_string(),
        error: "<x-injected>".to_owned(),
        ..Default::default()
    };
    replica.scan_resource(scan(vec![listed])).await?;
    shows("/participant?name=broker", "It is connected").await?;
    shows("/", "XA resource, not proven").await?;
    shows("/in-doubt", "x-injected").await?;
    keeps_proofs(&databases).await
}

/// A10, X9: the proofs stay until a later scan of the branch's own broker lacks it.
async fn keeps_proofs(databases: &Databases) -> Result<()> {
    let replica = ResourceServiceClient::connect(databases.coordinator.url()).await?;
    let scan = async |address: &str| {
        let mut request = tonic::Request::new(ScanResourceRequest {
            resource: "queue".to_owned(),
            scan: Some(ResourceScan::default()),
        });
        let header = format!("at={address} after={}", covenant_client::unix_now());
        request.metadata_mut().insert("covenant-scan", header.parse()?);
        anyhow::Ok(replica.clone().scan_resource(request).await?)
    };
    let mut half = prepared(databases, None, 1, LONG).await?;
    let list =
        xa::write_resource_list(std::slice::from_ref(&half.branches[0].1.branch)).context("no list")?;
    half.operations.push(covenant_client::Branch::new("queue", list));
    scan("own:1").await?;
    half.execute().await?.is("COMMITTED")?;
    let later = prepared(databases, None, 2, LONG).await?;
    scan("other:1").await?;
    later.execute().await?.is("COMMITTED")?;
    let has_proofs = async |expected: &[&str]| {
        let found = databases
            .orders
            .rows("SELECT left(xa_id, 32) FROM covenant_agent.proof")
            .await?
            .concat();
        ensure!(found == expected, "the proofs are {found:?}");
        Ok(())
    };
    eventually(async || has_proofs(&[&half.id]).await).await?;
    scan("own:1").await?;
    eventually(async || has_proofs(&[]).await).await
}
