//! Presumed commit as callers and operators see it. Its crash points are in `crash_points.rs`.

use covenant_client::{Presumption, unix_now};
use covenant_proto::v1::transaction_service_client::TransactionServiceClient;
use covenant_proto::v1::{Branch, ExecuteRequest};
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, only_rogue};

/// `T` has committed under presumed commit, and ledger B died after its YES.
async fn with_ledger_b_prepared(plan: Plan) -> Result<Cluster> {
    let mut cluster = plan.crash_at(Who::LedgerB, "p.vote.sent:T").start().await?;
    let line = format!("{TRANSFER} --amount 700 --id T --presumption commit");
    cluster.json(0, &line).await?.has("presumption=COMMIT")?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.shows(0, "tx get T", "state=COMMITTED in_doubt=0").await?;
    Ok(cluster)
}

#[tokio::test]
async fn the_answer_names_the_presumption_and_only_presumed_commit_raises_the_format() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let transfer = |more: &str| format!("{TRANSFER} --amount 1 {more}");
    cluster
        .json(0, &transfer("--id A"))
        .await?
        .has("presumption=ABORT")?;
    let waits = transfer("--presumption commit --wait completed");
    cluster
        .exits(0, &waits)
        .await?
        .says(&["ran under presumed abort"])?;
    let repeats = transfer("--id A --presumption commit");
    cluster.json(0, &repeats).await?.has("presumption=ABORT")?;
    // This participant speaks only version 1 of the protocol.
    let mut rogue = Rogue::at(&cluster).await?;
    cluster.presume(Presumption::Commit);
    let call = cluster.send(only_rogue(Transfer::new("R", 1)));
    rogue.prepare().await?;
    cluster.client().abort("R", None, WAIT_LIMIT).await?;
    ensure!(call.await??.view().context("no view")?.presumption() == Presumption::Abort);
    drop(rogue);

    let line = transfer("--id C --presumption commit");
    cluster.json(0, &line).await?.has("presumption=COMMIT")?;
    cluster.coordinator.kill_and_restart().await?;
    cluster
        .exits(0, "tx show C")
        .await?
        .prints(&["PRESUMPTION", "do not acknowledge"])?;
    cluster
        .json(0, "tx get C")
        .await?
        .has("outcome=COMMITTED presumption=COMMIT")?;
    // Nothing is ever presumed for a caller.
    cluster.outcome("never sent").await?.is("NOT_FOUND")?;
    cluster.ends_with(3).await
}

#[tokio::test]
async fn the_metadata_chooses_for_one_call_and_another_word_is_refused() -> Result<()> {
    let cluster = Cluster::start().await?;
    let mut service = TransactionServiceClient::new(cluster.coordinator.launch().channel().await?);
    let mut execute = async |word: &str| {
        let branches = Transfer::new(word, 1).transaction().branches.into_iter();
        let branches = branches.map(|one| Branch {
            participant: one.participant,
            operation: one.operation,
        });
        let mut request = tonic::Request::new(ExecuteRequest {
            transaction_id: word.into(),
            created: Some(covenant_client::to_timestamp(unix_now())),
            branches: branches.collect(),
            ..ExecuteRequest::default()
        });
        request
            .metadata_mut()
            .insert("covenant-presumption", word.parse()?);
        let answer = service.execute(request).await?.into_inner().transaction;
        anyhow::Ok(answer.context("no transaction")?.presumption())
    };
    ensure!(execute("commit").await? == Presumption::Commit);
    ensure!(execute("abort").await? == Presumption::Abort);
    let refused = execute("maybe").await.err().context("it was run")?;
    contains(
        &refused.to_string(),
        &["covenant-presumption", "maybe", "abort or commit"],
    )?;
    cluster.ends_with(2).await
}

#[tokio::test]
async fn a_ledger_that_returns_after_the_outcome_has_expired_is_told_commit() -> Result<()> {
    let mut cluster = with_ledger_b_prepared(Plan::new()?).await?;
    cluster.coordinator.stop_cleanly().await?;
    // A later retention cutoff stands for the days that have passed.
    covenant_tests::old_log::expire_before(&cluster.coordinator.data_dir(), unix_now() + 1)?;
    cluster.coordinator.restart().await?;
    cluster.outcome("T").await?.is("NOT_FOUND")?;
    cluster.ledger_b.restart().await?;
    eventually(async || {
        ensure!(cluster.bob().await? == 700);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn reconcile_proposes_no_correction_for_a_branch_that_is_still_prepared() -> Result<()> {
    let mut cluster = with_ledger_b_prepared(Plan::new()?).await?;
    // The ledger answers calls, but cannot reach its coordinator.
    let nobody = std::net::TcpListener::bind("127.0.0.1:0")?;
    let connected = cluster.ledger_b.launch().plain();
    let cut_off = connected
        .clone()
        .joining(&format!("http://{}", nobody.local_addr()?));
    cluster.ledger_b.respawn_as(&cut_off)?;
    cluster.ledger_b.wait_ready().await?;
    ensure!(cluster.bob().await? == 0);
    let report = cluster.reconcile().await?;
    let skipped =
        "skipped.count=1 skipped.branches.0.transaction_id=T skipped.branches.0.participant=ledger-b";
    report.json()?.has(skipped)?;
    report.says(&["1 prepared branch was too young to judge"])?;
    report.exits(0)?;
    cluster.ledger_b.kill()?;
    cluster.ledger_b.respawn_as(&connected)?;
    cluster.ledger_b.wait_ready().await?;
    cluster.ends_with(700).await
}
