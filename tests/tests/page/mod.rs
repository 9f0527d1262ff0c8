//! The operators' page, with real servers.

mod browser;
mod http;

use covenant_tests::prelude::*;
use covenant_tests::relay::{event, publish};

/// Runs `covenant notify` until `notifications.db` in the cluster's directory has a push for E/1 without a recipient.
async fn undeliverable(cluster: &Cluster) -> Result<()> {
    let people = "account,name,email,push_token\nledger-a/other,,,token";
    std::fs::write(cluster.directory().join("people.csv"), people)?;
    // Nothing is pushed, so any address of ours will do.
    let notify = cluster.covenant("notify --recipients people.csv").arg("--push");
    let mut notify = notify
        .arg(cluster.ledger_a.url())
        .dir(cluster.directory())
        .spawn()?;
    notify.first_line(PATIENCE).await?;
    let mut paid = event("ledger-a/alice", 0);
    paid.r#type = "TransferCompleted".into();
    paid.data = r#"{"from":"ledger-a/alice","to":"ledger-b/bob","amount":1,"currency":"THB"}"#.into();
    publish(cluster, "E", &[paid]).await?;
    let list = || covenant("notification list").dir(cluster.directory());
    eventually(async || list().await?.prints(&["NO_RECIPIENT"])).await
}
