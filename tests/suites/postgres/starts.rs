//! `covenant ledger --postgres` where it can never work, or not any more: it ends at once, says why and what to do, and with the
//! exit code that the README gives for it.

use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;

use super::processes::plan;
use super::shop::END_SESSIONS;

/// Far less than a start waits for a server that is starting, and more than a debug build needs.
const AT_ONCE: Duration = Duration::from_secs(10);

pub(crate) async fn refuses(url: &str, exit: i32, words: &[&str]) -> Result<()> {
    let (nobody, _reserved) = free_port()?;
    let line = format!("ledger --name x --listen 127.0.0.1:0 --coordinator http://{nobody} --postgres");
    let start = covenant(line).arg(url).timeout(AT_ONCE);
    let start = start.env("PGPASSWORD", "").env("PGPASSFILE", "");
    start.exits(exit).await?.says(words)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_can_never_work_is_refused_at_once() -> Result<()> {
    let server = Postgres::shared()?;
    let url = server.database("address").await?;
    refuses("", 2, &["give postgresql://"]).await?;
    refuses(&format!("{url}&sslmode=on"), 2, &["verify-full"]).await?;
    refuses(&server.server.url("nowhere"), 2, &["nowhere"]).await?;
    refuses(&server.server.url_as("nobody", "address"), 5, &["nobody"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_rights_is_refused_with_the_grant_that_is_missing() -> Result<()> {
    let server = Postgres::shared()?;
    let client = connect(&server.database("rights").await?).await?;
    client
        .batch_execute(
            "CREATE ROLE owns LOGIN; CREATE ROLE lacks LOGIN; REVOKE CONNECT ON DATABASE rights FROM PUBLIC",
        )
        .await?;
    let url = server.server.url_as("lacks", "rights");
    // Each grant is what the refusal before it asked for; after them nothing is missing.
    let database = [
        "GRANT CONNECT ON DATABASE rights TO lacks",
        "GRANT CREATE ON DATABASE rights TO lacks",
    ];
    for grant in database {
        refuses(&url, 5, &[grant]).await?;
        client.batch_execute(grant).await?;
    }
    client
        .batch_execute("CREATE SCHEMA covenant AUTHORIZATION owns")
        .await?;
    let member = "GRANT owns TO lacks";
    refuses(&url, 5, &[member]).await?;
    client.batch_execute(member).await?;
    let (directory, (nobody, _reserved)) = (scratch()?, free_port()?);
    let launch = Launch::ledger("x", directory.path(), &format!("http://{nobody}"))?.in_database(&url);
    launch.start().await?.stop_cleanly().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ledger_whose_place_was_taken_ends_at_once_and_says_so() -> Result<()> {
    let server = Postgres::shared()?;
    let mut cluster = plan(&server, "taken", &[Who::LedgerB]).await?.start().await?;
    let url = server.server.url("taken_ledgerb");
    // It is stopped, or cut off, and its sessions with it; somebody starts it elsewhere; it comes back.
    cluster.ledger_b.process().pause()?;
    connect(&url).await?.batch_execute(END_SESSIONS).await?;
    let directory = cluster.directory().join("elsewhere");
    let launch = Launch::ledger(LEDGER_B, &directory, &cluster.coordinator.url())?.in_database(&url);
    let mut other = launch.start().await?;
    cluster.ledger_b.process().go_on()?;
    let ended = cluster.ledger_b.process().finished(AT_ONCE).await?;
    ended.exits(6)?.says(&["and replaced this one"])?;
    other.stop_cleanly().await
}
