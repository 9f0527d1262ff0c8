//! What the page shows of an XA resource. The Java library's tests run the command against real scans.

use covenant_agent::BranchId;
use covenant_agent::xa::{self, Tag, XaId};
use covenant_client::v1::resource_service_client::ResourceServiceClient;
use covenant_client::v1::transaction_service_client::TransactionServiceClient;
use covenant_client::v1::{self, ListedBranch, ResourceScan, ScanResourceRequest};
use covenant_rules::TransactionId;
use covenant_tests::prelude::*;

use super::{Visitor, crashing};

const ID: &str = "0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn the_page_shows_a_resource_as_not_proven_and_its_texts_as_text() -> Result<()> {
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
    shows("/in-doubt", "x-injected").await
}
