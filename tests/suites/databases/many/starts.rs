//! Starts with hundreds of databases, and without the many that a coordinator had.

use super::*;
use crate::databases::agent::LONG;

#[tokio::test(flavor = "multi_thread")]
async fn reconcile_names_each_of_many_databases_that_have_commits_and_are_away() -> Result<()> {
    const USED: usize = COUNT - 2;
    let mut crowd = Crowd::plain("60s").await?;
    for at in 0..USED {
        crowd
            .insert(at, 1, LONG)
            .await?
            .execute()
            .await?
            .is("COMMITTED")?;
    }
    crowd.coordinator.stop_cleanly().await?;
    let bare = crowd.coordinator.launch().without("--database");
    let bare = bare.without("--idle-check-period").start().await?;
    let report = bare.json(1, "reconcile").await?;
    let mut named = report.column("differences", "participant")?;
    named.sort_unstable();
    let used = crowd.servers.iter().flat_map(|all| &all[..USED]);
    assert_eq!(named, Vec::from_iter(used.map(|one| one.name.as_str())));
    Ok(())
}

#[cfg(feature = "long")]
mod long {
    use covenant_tests::databases::STOCK;

    use super::*;

    const NAMES: usize = 300;

    #[tokio::test(flavor = "multi_thread")]
    async fn a27_all_join_without_a_flood_and_the_one_that_a_commit_waits_for_comes_early() -> Result<()> {
        let (directory, server) = (
            scratch()?,
            Database::mysql(STOCK, &["max_connections=1000"]).await?,
        );
        // One schema may have several names. These start before its own.
        let with = |launch: Launch, at| launch.argument(format!("--database=name{at:03}={}", server.url()));
        let launch = (1..NAMES)
            .fold(Launch::coordinator(directory.path())?, with)
            .with_database(&server);
        let client = Client::with_link(launch.link()?);
        let mut coordinator = launch.crash_at("c.commit.forced").start().await?;
        let all_join = async |coordinator: &Server| {
            wait_until("all to join", 6 * WAIT_LIMIT, async || {
                let status = coordinator.json(0, "status").await?;
                ensure!(status.list("databases")?.len() == NAMES, "not all have reported");
                status.has(&format!("joined={NAMES}"))
            })
            .await
        };
        all_join(&coordinator).await?;
        let mut transaction = Manual::begin(&client, LONG)?;
        let id = transaction.prepare(&server, "SELECT 1").await?;
        let request = transaction.transaction()?;
        tokio::select! {
            died = coordinator.died_at("c.commit.forced") => died?,
            answer = client.execute(&request, WAIT_LIMIT) => bail!("{answer:?}"),
        }
        // Now only the coordinator knows that this database is awaited.
        server.commit_manually(&id).await?;
        coordinator.respawn_as(&coordinator.launch().plain())?;
        coordinator.wait_ready().await?;
        all_join(&coordinator).await?;
        let log = coordinator.process().stderr();
        let mut joins = log.iter().filter(|line| line.contains("the agent has joined"));
        let place = joins
            .position(|line| line.contains(STOCK))
            .context("it has not joined")?;
        ensure!(place < NAMES / 4, "it was number {place}");
        transaction.outcome().await?.is("COMMITTED")?;

        let most = server
            .rows("SHOW GLOBAL STATUS LIKE 'Max_used_connections'")
            .await?;
        let most: usize = most[0][1].parse()?;
        ensure!(most < NAMES + 50, "there were {most} connections at once");
        Ok(())
    }
}
