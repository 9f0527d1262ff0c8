//! A request with a bad id, size, count, amount or time is refused with the field, its value and the bound.
//!
//! One request of each kind; the codec's own tests try random ones.

use covenant_client::{Branch, Error, Refusal, RefusalKind, Transaction};
use covenant_codec::{MAX_EXECUTE_BYTES, MAX_OPERATION_BYTES};
use covenant_proto::v1::transaction_service_client::TransactionServiceClient;
use covenant_tests::call_stream::request;
use covenant_tests::prelude::*;

use super::goes_on;

/// The coordinator refuses it with these words. It is sent without the client, which checks bounds itself.
async fn refused(cluster: &Cluster, transaction: &Transaction, words: &[&str]) -> Result<Refusal> {
    let mut raw = TransactionServiceClient::connect(cluster.coordinator.url()).await?;
    let status = raw.execute(request(transaction)).await.err();
    let refusal = Refusal::from_status(&status.context("it was taken")?).context("no refusal")?;
    assert_eq!(refusal.kind, RefusalKind::InvalidArgument);
    contains(&refusal.message, words)?;
    Ok(refusal)
}

#[test]
fn the_client_has_the_bounds_of_the_codec_and_the_rules() {
    assert_eq!(covenant_client::MAX_ID_BYTES, covenant_rules::MAX_ID_BYTES);
    assert_eq!(covenant_client::MAX_BRANCHES, covenant_codec::MAX_BRANCHES);
    assert_eq!(covenant_client::MAX_OPERATION_BYTES, MAX_OPERATION_BYTES);
    assert_eq!(covenant_client::MAX_EXECUTE_BYTES, MAX_EXECUTE_BYTES);
}

#[tokio::test]
async fn bad_ids_are_refused_by_coordinator_client_and_command_with_their_bound() -> Result<()> {
    let cluster = Cluster::start().await?;
    for (id, words) in [
        ("", "1 to 128"),
        (&"x".repeat(129), "128"),
        ("a\nb", "printable"),
        ("a\u{7f}", "printable"),
        ("caf\u{e9}", "printable"),
    ] {
        let refusal = refused(&cluster, &Transfer::new(id, 1).transaction(), &[words]).await?;
        assert_eq!(refusal.metadata["field"], "transaction_id");
        let got = cluster.client().get(id, None, WAIT_LIMIT).await;
        ensure!(matches!(got, Err(Error::Refused(_) | Error::OutOfBounds { .. })));
        for command in ["tx get", "tx abort", &format!("{TRANSFER} --amount 1 --id")] {
            cluster
                .exits(2, &format!("{command} '{id}'"))
                .await?
                .says(&[words])?;
        }
    }
    cluster.commits(&Transfer::new("x".repeat(128), 1)).await?;
    cluster.commits(&Transfer::new("~ with spaces !", 1)).await?;
    goes_on(cluster).await
}

#[tokio::test]
async fn a_bad_account_name_or_amount_is_a_usage_error_before_anything_is_sent() -> Result<()> {
    let cluster = Cluster::start().await?;
    let line = format!("{TRANSFER} --id T --amount");
    let long = line.replace("alice", &"a".repeat(MAX_OPERATION_BYTES));
    let ran = cluster.exits(2, &format!("{long} 1")).await?;
    ran.says(&["MAX_ACCOUNT_NAME_BYTES is 64"])?;
    for amount in ["0", "-5", "1.50", "ten", "9223372036854775808"] {
        let ran = cluster.exits(2, &format!("{line} {amount}")).await?;
        ran.says(&[amount, "minor units", "1 to 9223372036854775807"])?;
    }
    cluster.outcome("T").await?.is("NOT_FOUND")
}

#[tokio::test]
async fn too_large_too_many_and_twice_are_refused_with_the_bound() -> Result<()> {
    let cluster = Cluster::start().await?;
    let many = |count: usize, bytes: usize| {
        let branches = (0..count).map(|n| Branch::new(format!("p{n}"), vec![0; bytes]));
        Transfer::new("T", 1).with_branches(branches.collect())
    };
    let named = |names: [&str; 2]| {
        Transfer::new("T", 1).with_branches(names.map(|name| Branch::new(name, vec![0])).into())
    };
    let full = MAX_OPERATION_BYTES;
    for (transaction, words) in [
        (many(0, 1), ["branches", "1 to 128"]),
        (many(129, 1), ["129", "max_branches is 128"]),
        (many(1, full + 1), ["MAX_OPERATION_BYTES", "32768"]),
        (many(33, full), ["MAX_EXECUTE_BYTES", "1048576"]),
        (many(128, full), ["MAX_EXECUTE_BYTES", "1048576"]),
        (named([LEDGER_A, LEDGER_A]), [LEDGER_A, "twice"]),
        (named([LEDGER_A, "a/b"]), ["participant", "no '/'"]),
    ] {
        refused(&cluster, &transaction, &words).await?;
    }
    // The client does not send these. The last two are more than the coordinator would read.
    for (transaction, words) in [
        (many(0, 1), &["0 branches", "1 to 128"][..]),
        (many(129, 1), &["129 branches", "MAX_BRANCHES"]),
        (many(1, full + 1), &["p0", "32769", "MAX_OPERATION_BYTES"]),
        (many(33, full), &["1081344", "MAX_EXECUTE_BYTES", "1048576"]),
        (many(129, 64 << 10), &["MAX_BRANCHES"]),
        (many(1, 8 << 20), &["8388608", "32768"]),
    ] {
        match cluster.send(transaction).await? {
            Err(error @ Error::OutOfBounds { .. }) => contains(&error.to_string(), words)?,
            other => bail!("{words:?}: {other:?}"),
        }
    }
    cluster.outcome("T").await?.is("NOT_FOUND")?;
    goes_on(cluster).await
}

#[tokio::test]
async fn a_deadline_and_a_time_out_of_bounds_are_refused() -> Result<()> {
    let cluster = Cluster::start().await?;
    let mut ahead = Transfer::new("T", 1).transaction();
    ahead.created += 120_000;
    let told = refused(&cluster, &ahead, &["60000"]).await?;
    assert_eq!(told.reason, "CREATED_AHEAD");
    assert_eq!(told.message.matches('Z').count(), 2, "it names both times");
    let late = Transfer::new("T", 1).within(Duration::from_secs(61));
    refused(&cluster, &late.transaction(), &["61000", "max_deadline_ms 60000"]).await?;
    goes_on(cluster).await
}
