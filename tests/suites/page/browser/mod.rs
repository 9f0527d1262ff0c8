//! The page in a real Chromium. A test runs several cases in one browser, because starting one is slow.

mod admin;
#[cfg(feature = "long")]
mod long;
mod looks;
mod waits;

use covenant_tests::browser::Browser;
use covenant_tests::prelude::*;

const DONE: &str = "Done, in the name of anne";
const MANUAL: &str = "Decided manually, in the name of anne";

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
