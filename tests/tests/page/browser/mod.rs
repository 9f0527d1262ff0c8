//! The page in a real Chromium. A test runs several cases in one browser, because starting one is slow.

mod admin;
mod looks;
mod situations;

use covenant_tests::browser::Browser;
use covenant_tests::prelude::*;
use covenant_tests::relay::{SECRET, Webhook};

const DONE: &str = "Done, in the name of anne";
const MANUAL: &str = "Decided manually, in the name of anne";

/// A saga's last step, which ledger B refuses until bob has 9,000.00.
const FEE: &str = "do: {transfer: {from: ledger-b/bob, to: ledger-a/alice, amount: 900000}}";

/// Signs in to a page that runs beside the cluster.
async fn visit(browser: &Browser, cluster: &Cluster) -> Result<Process> {
    let ledgers = cluster.ledger_flags().replace("--ledger", "--participant");
    browser
        .visit(covenant("page --server").arg(cluster.endpoints()).words(ledgers))
        .await
}

/// Confirms the dry run that is open. `typed` is what the form asks the operator to type.
async fn confirm(browser: &Browser, typed: &str, result: &str) -> Result<()> {
    browser.sees(&["Nothing has been done yet"]).await?;
    if !typed.is_empty() {
        browser.fill("confirm", typed).await?;
    }
    browser.submit("reason", "drill").await?;
    browser.sees(&[result]).await
}

/// Clicks its way to an admin command, and runs it.
async fn run_command(browser: &Browser, way: &str, typed: &str, result: &str) -> Result<()> {
    browser.go(way).await?;
    confirm(browser, typed, result).await.context(way.to_owned())
}

async fn finds(browser: &Browser, way: &str, texts: &[&str]) -> Result<()> {
    browser.go(way).await?;
    browser.sees(texts).await
}

/// Starts a saga that pays bob and then takes one more step, and waits until it is in this state.
async fn saga(cluster: &Cluster, id: &str, step: &str, state: &str) -> Result<()> {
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

fn relay(cluster: &Cluster, hook: &Webhook) -> Cmd {
    let relay = cluster
        .covenant("relay --consumer mail")
        .args(["--to", &hook.url]);
    relay
        .env("COVENANT_WEBHOOK_SECRET", SECRET)
        .env("NO_PROXY", "127.0.0.1")
}
