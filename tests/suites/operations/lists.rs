//! A list with commas, given to a flag that is meant to be repeated, works or is refused.

use covenant_tests::prelude::*;

#[tokio::test]
async fn a_list_with_commas_is_never_taken_for_one_value() -> Result<()> {
    for (line, way) in [
        ("ledger --name a --open alice=5:THB,bob=0:THB", "repeat the flag"),
        ("saga start --stored order --set a=1,b=2", "a --set of its own"),
        (
            "reconcile --ledger a=http://127.0.0.1:1,b=http://127.0.0.1:2",
            "repeat the flag",
        ),
        (
            "page --participant a=http://127.0.0.1:1,b=http://127.0.0.1:2",
            "repeat the flag",
        ),
        (
            "serve --database a=postgres://u@127.0.0.1:1/a,b=postgres://u@127.0.0.1:1/b",
            "another database follows",
        ),
    ] {
        let directory = scratch()?;
        covenant(line).dir(&directory).exits(2).await?.says(&[way])?;
    }
    let cluster = Cluster::start().await?;
    let file = cluster.directory().join("gift.yaml");
    let events = "[{type: Alpha, subject: s}, {type: Beta, subject: s}, {type: Gamma, subject: s}]";
    std::fs::write(
        &file,
        format!("transfer: {{from: ledger-a/alice, to: ledger-b/bob, amount: 1}}\nevents: {events}"),
    )?;
    cluster.covenant("tx run").arg(file).exits(0).await?;
    cluster
        .exits(0, "event tail --type Alpha,Gamma")
        .await?
        .prints(&["Alpha", "Gamma"])
}
