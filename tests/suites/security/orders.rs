//! The audit trail names who gave an order by identity, with what was typed beside it.

use covenant_tests::prelude::*;

const BY_ANNE: &str = "--reason why --actor anne --yes";

/// Gets stuck, because bob has less.
const STUCK: &str = "steps: [{name: fee, must-succeed: true, do: {transfer: {from: ledger-b/bob, to: ledger-a/alice, amount: 999}}}]";

/// Gives the order as `admin`, and checks the entry that it adds.
async fn audited(server: &Server, order: &str) -> Result<()> {
    let entries = async || anyhow::Ok(server.json(0, "audit list").await?.list("entries")?.clone());
    let before = entries().await?.len();
    let ran = server.covenant(order).words(BY_ANNE).await?;
    let entry = entries().await?.get(before).context(ran)?.clone();
    entry.has("actor=admin reason=why")?;
    contains(
        entry.text("authenticated_by")?,
        &["certificate ", "; typed: anne"],
    )
}

#[tokio::test]
async fn orders_on_transactions_sagas_consumers_and_branches_are_audited_by_identity() -> Result<()> {
    let plan = Plan::new()?.with_tls()?;
    let mut cluster = plan.crash_at(Who::LedgerB, "p.vote.sent:T").start().await?;
    std::fs::write(cluster.directory().join("saga"), STUCK)?;
    cluster
        .covenant("saga start saga --id S --wait")
        .dir(cluster.directory())
        .exits(8)
        .await?;
    let relay = cluster.covenant("relay --consumer shop --to -").spawn()?;
    cluster
        .shows(0, "event consumer list", "consumers.0.name=shop")
        .await?;
    drop(relay);
    cluster.commits(&Transfer::new("T", 1)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.shows(0, "tx show T", "transaction.in_doubt=1").await?;
    for order in [
        "saga resolve skip S",
        "event consumer reset shop --to oldest",
        "event consumer delete shop",
        "tx pause T",
        "tx resume T",
        "tx retry T",
        "participant drain ledger-a",
        "coordinator drain",
    ] {
        audited(&cluster.coordinator, order).await?;
    }
    let before = cluster.json(0, "audit list").await?;
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await?;
    audited(&cluster.ledger_b, "branch resolve T --abort").await?;
    cluster.ledger_b.exits(0, "audit verify").await?;
    cluster.coordinator.restart().await?;
    assert_eq!(cluster.json(0, "audit list").await?, before);
    cluster
        .shows(0, "heuristic list", "heuristics.0.damage=true")
        .await?;
    audited(&cluster.coordinator, "heuristic forget T --participant ledger-b").await?;
    cluster.exits(0, "audit verify").await.map(drop)
}

#[tokio::test]
async fn nothing_that_is_typed_passes_for_an_identity() -> Result<()> {
    let plan = Plan::new()?.with_tls()?.set("insecure", true);
    let token = plan.pki().issue("operator olga --token")?;
    let server = plan.coordinator.start().await?;
    let imitation = "admin (certificate 1f; typed: admin)";
    let drain = format!(
        "coordinator drain --reason why --yes --endpoint http://{} --actor",
        server.launch().address()
    );
    covenant(&drain).arg(imitation).exits(2).await?.says(&["actor"])?;
    covenant(&drain).arg("admin").exits(0).await?;
    // The longest that may be typed, so that it is cut.
    let typed = format!("{imitation}{}", "é".repeat(110));
    server
        .covenant("coordinator undrain --reason why --yes")
        .arg("--actor")
        .arg(typed)
        .tls(&token)
        .exits(0)
        .await?;

    let audit = server.json(0, "audit list").await?;
    assert_eq!(audit.column("entries", "actor")?, ["admin", "olga"]);
    assert_eq!(audit.text("entries.0.authenticated_by").unwrap_or_default(), "");
    let hash = covenant_net::token_hash(std::fs::read_to_string(token.join("token"))?.trim());
    let expected = format!("token {}; typed: {imitation}é", &hash[..12]);
    ensure!(
        audit.text("entries.1.authenticated_by")?.starts_with(&expected),
        "{audit}"
    );
    Ok(())
}
