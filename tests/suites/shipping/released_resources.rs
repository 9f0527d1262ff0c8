//! A log of release c4536543 still decides the branches of its XA resource.
//! `tests/fixtures/write-c4536543` wrote the fixture and shows what is in it.

use covenant_client::v1::resource_service_client::ResourceServiceClient;
use covenant_client::v1::{ListedBranch, ResourceScan, ScanResourceRequest};
use covenant_tests::prelude::*;

use super::released::unpack;
use super::released_losses::start;
use super::released_sites::FIXTURE;

#[tokio::test]
async fn a_scan_commits_only_what_the_release_decided_and_a_mismatch_stays_known() -> Result<()> {
    let fixture = unpack(FIXTURE)?;
    let branches = std::fs::read_to_string(fixture.path().join("branches"))?;
    let [committed, mismatched, unsent] = Vec::from_iter(branches.lines())[..] else {
        bail!("{branches}");
    };
    let (coordinator, _) = start(fixture.path(), "resources", 1, &[]).await?;
    let mismatch = format!(
        "code=HEURISTIC_DAMAGE participant=broker transaction_id={}",
        &mismatched[..32]
    );
    coordinator.json(1, "status").await?.row("needs", &mismatch)?;

    let listed = [committed, unsent].map(|id| ListedBranch {
        xa_id: id.to_owned(),
        ..Default::default()
    });
    let request = ScanResourceRequest {
        resource: "broker".to_owned(),
        scan: Some(ResourceScan {
            problem: String::new(),
            branches: listed.into(),
        }),
    };
    let mut replica = ResourceServiceClient::connect(coordinator.url()).await?;
    eventually(async || {
        let told = replica.scan_resource(request.clone()).await?.into_inner();
        ensure!(
            told.commit == [committed] && told.roll_back == [unsent],
            "{told:?}"
        );
        Ok(())
    })
    .await
}
