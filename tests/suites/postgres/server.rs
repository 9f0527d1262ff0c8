//! The server itself: how it is set, and what its end does to branches.

use covenant_participant::Resource;
use covenant_tests::postgres::SETTINGS;
use covenant_tests::prelude::*;

use super::shop::*;
use super::starts::refuses;

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_would_lose_or_not_prepare_is_refused_with_what_to_set() -> Result<()> {
    let mut shop = Shop::alone(&["fsync=off"]).await?;
    refuses(&shop.url, 6, &["fsync = off", "set it to on"]).await?;
    shop.server().stop();
    shop.server().start_with(&[])?;
    let default = ["max_prepared_transactions = 0", "restart the server"];
    refuses(&shop.url, 6, &default).await?;
    shop.server().stop();
    shop.server().start_with(&["max_prepared_transactions=20"])?;
    shop.run("ALTER ROLE ALL SET synchronous_commit TO off").await?;
    let participant = shop.start().await?;
    let waits = participant
        .lend()
        .await?
        .query_one("SHOW synchronous_commit", &[])
        .await?;
    ensure!(waits.get::<_, &str>(0) == "on");
    prepares(&participant, 1..=1, SALE).await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_prepared_outlives_the_kill_of_the_server_and_of_the_participant() -> Result<()> {
    let mut shop = Shop::alone(SETTINGS).await?;
    let participant = shop.start().await?;
    prepares(&participant, 1..=3, SALE).await?;
    participant.commit(xid(1)).await?;
    let kill = |shop: &mut Shop| shop.server().kill().and_then(|()| shop.server().start());
    kill(&mut shop)?;
    // Nobody would settle the first one again: that was durable when its commit was done.
    assert_eq!(shop.count("covenant.announced").await?, 2);
    // The same process goes on: its first calls find dead connections, and say that they do not know.
    eventually(async || Ok(participant.commit(xid(2)).await?)).await?;
    kill(&mut shop)?;
    drop(participant);
    let participant = shop.start().await?;
    let in_doubt = participant.in_doubt().await?;
    assert_eq!(in_doubt.iter().map(|one| one.xid).collect::<Vec<_>>(), [xid(3)]);
    participant.commit(xid(3)).await?;
    assert_eq!(shop.count("shop.sale").await?, 3);
    assert_eq!(shop.prepared().await?, 0);
    Ok(())
}
