//! Puts a cluster into the kinds of trouble that the page shows.

use covenant_tests::prelude::*;
use covenant_tests::relay::{SECRET, Webhook, event, has_letters, publish};

/// A text that would become an element if the page did not escape it.
pub(super) const MARKUP: &str = "\"'><x-injected>&lt;";

/// A saga's last step, which ledger B refuses until bob has 9,000.00.
pub(super) const FEE: &str = "do: {transfer: {from: ledger-b/bob, to: ledger-a/alice, amount: 900000}}";

/// Over TLS: a dead letter, a stuck and a compensated saga, a drained ledger, and T100 in doubt at one that is cut off.
pub(super) async fn troubled() -> Result<Cluster> {
    let mut plan = Plan::new()?
        .with_tls()?
        .crash_at(Who::LedgerB, "p.vote.sent:T100");
    for (name, url) in [(LEDGER_A, plan.ledger_a.url()), (LEDGER_B, plan.ledger_b.url())] {
        plan.coordinator = plan
            .coordinator
            .argument(format!("--page-participant={name}={url}"));
    }
    let notifications = plan.pki().0.with_file_name("notifications.db");
    let notifications = format!("--page-notifications={}", notifications.display());
    plan.coordinator = plan
        .coordinator
        .argument("--page=127.0.0.1:0")
        .argument(notifications);
    plan.pki().issue("operator anne --token")?;
    plan.pki().issue("viewer vera --token")?;
    let (mut cluster, hook) = (plan.start().await?, Webhook::start("http", "*=422").await?);
    publish(&cluster, MARKUP, &[event(MARKUP, 200)]).await?;
    let relay = relay(&cluster, &hook).spawn()?;
    has_letters(&cluster, "mail", &format!("{MARKUP}/1=Dead"))
        .await
        .with_context(|| relay.tail())?;
    undeliverable(&cluster).await?;
    saga(
        &cluster,
        "order-1",
        &format!("{FEE}, must-succeed: true"),
        "STUCK",
    )
    .await?;
    saga(&cluster, "order-2", &format!("{FEE}, undo: none"), "COMPENSATED").await?;
    cluster
        .commits(&Transfer::new("0123456789abcdef".repeat(4), 1).completed())
        .await?;
    cluster.commits(&Transfer::new("T100", 100_000)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    // No coordinator answers at that address.
    cluster.ledger_b = cluster
        .ledger_b
        .launch()
        .plain()
        .joining(&cluster.ledger_a.url())
        .start()
        .await?;
    cluster
        .covenant("participant drain ledger-a --yes")
        .args(["--reason", MARKUP])
        .exits(0)
        .await?;
    Ok(cluster)
}

/// Runs `covenant notify` until `notifications.db` in the cluster's directory has a push for E/1 without a recipient.
pub(super) async fn undeliverable(cluster: &Cluster) -> Result<()> {
    let people = "account,name,email,push_token\nledger-a/other,,,token";
    std::fs::write(cluster.directory().join("people.csv"), people)?;
    // Nothing is pushed, so any address of ours will do.
    let notify = cluster.covenant("notify --recipients people.csv").arg("--push");
    let mut notify = notify
        .arg(cluster.ledger_a.url())
        .dir(cluster.directory())
        .spawn()?;
    notify.first_line(WAIT_LIMIT).await?;
    let mut paid = event("ledger-a/alice", 0);
    paid.r#type = "TransferCompleted".into();
    paid.data = r#"{"from":"ledger-a/alice","to":"ledger-b/bob","amount":1,"currency":"THB"}"#.into();
    publish(cluster, "E", &[paid]).await?;
    let list = || covenant("notification list").dir(cluster.directory());
    eventually(async || list().await?.prints(&["NO_RECIPIENT"])).await
}

/// Starts a saga that pays bob and then takes one more step, and waits until it is in this state.
pub(super) async fn saga(cluster: &Cluster, id: &str, step: &str, state: &str) -> Result<()> {
    let pay = "do: {transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: 100}}, \
               undo: {transfer: {from: ledger-b/bob, to: ledger-a/alice, amount: 100}}";
    let file = cluster.directory().join("saga.yaml");
    std::fs::write(
        &file,
        format!("owner: finance\nsteps: [{{name: pay, {pay}}}, {{name: fee, {step}}}]"),
    )?;
    cluster
        .covenant("saga start")
        .args(["--id", id])
        .arg(file)
        .await?;
    let get = async || cluster.covenant("saga get -o json").arg(id).await?.json();
    eventually(async || get().await?.has(&format!("state={state} steps.0.do.state=DONE"))).await
}

pub(super) fn relay(cluster: &Cluster, hook: &Webhook) -> Cmd {
    let relay = cluster
        .covenant("relay --consumer mail")
        .args(["--to", &hook.url]);
    relay
        .env("COVENANT_WEBHOOK_SECRET", SECRET)
        .env("NO_PROXY", "127.0.0.1")
}
