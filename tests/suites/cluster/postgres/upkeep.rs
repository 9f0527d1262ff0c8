//! The periodic work around a log in PostgreSQL: its logins, its connections, and who may keep the log (H10).

use covenant_tests::databases::USER;
use covenant_tests::etcd::owner;

use super::*;

#[tokio::test]
async fn status_says_that_no_coordinator_could_log_in_to_the_log_again() -> Result<()> {
    let site = Site::start(|c1| c1).await?;
    site.log.admin(&format!("ALTER ROLE {USER} NOLOGIN")).await?;
    wait_until("both logins to fail", 3 * WAIT_LIMIT, async || {
        let status = site.members[0].json(1, "status").await?;
        contains(
            &status["needs"].to_string(),
            &["LOG_LOGIN_FAILS", "c1 cannot", "c2 cannot", "not permitted"],
        )
    })
    .await?;
    site.log.admin(&format!("ALTER ROLE {USER} LOGIN")).await?;
    eventually(async || site.members[0].exits(0, "status").await.map(drop)).await
}

/// Watches for longer than the timeout of any call, and returns the age of the oldest statement that waited, in
/// seconds, and the most that waited at once.
async fn waiting(server: &Database) -> Result<(i64, i64)> {
    let of_ours = format!("FROM pg_stat_activity WHERE usename = '{USER}' AND wait_event_type = 'Lock'");
    let age = format!("SELECT coalesce(max(extract(epoch FROM now() - query_start)), 0)::int8 {of_ours}");
    let (mut oldest, mut most, began) = (0, 0, std::time::Instant::now());
    while began.elapsed() < WAIT_LIMIT {
        oldest = oldest.max(server.number(&age).await?);
        most = most.max(server.number(&format!("SELECT count(*) {of_ours}")).await?);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok((oldest, most))
}

#[tokio::test]
async fn a_lock_on_the_tables_leaves_no_session_waiting_for_a_client_that_has_gone() -> Result<()> {
    let site = Site::start(|c1| c1).await?;
    let (mut on_log, mut on_orders) = (site.log.session().await?, site.orders.session().await?);
    on_log.run("BEGIN; LOCK TABLE covenant_log.document").await?;
    on_orders.run("BEGIN; LOCK TABLE covenant_agent.identity").await?;
    let seen = tokio::try_join!(waiting(&site.log), waiting(&site.orders))?;
    for (oldest, most) in [seen.0, seen.1] {
        ensure!(oldest < 10 && (1..=16).contains(&most), "{seen:?}");
    }
    drop((on_log, on_orders));
    site.complete().await?;
    site.commit("after").await
}

#[tokio::test]
async fn h10_a_coordinator_of_another_site_is_refused_by_the_check_and_gives_the_log_back() -> Result<()> {
    let mut site = Site::start(|c1| c1).await?;
    site.commit("before").await?;
    site.members[1].stop_cleanly().await?;
    let (other, url) = (site.orders.another("staging").await?, site.log.url());
    let check = |database: &str| {
        covenant(format!(
            "config check --data-dir new --log {url} --database {database}"
        ))
        .dir(&site.directory)
    };
    let (same_name, other_name) = (format!("orders={}", other.url()), other.named_url());
    for (database, why) in [
        (&same_name, "another database under this name"),
        (&other_name, "other databases, such as orders"),
    ] {
        eventually(async || check(database).exits(1).await?.prints(&[why])).await?;
    }
    check(&site.orders.named_url()).exits(0).await?;

    let bare = site.members[0]
        .launch()
        .without("--database")
        .without("orders=")
        .without("stock=");
    let staging = bare
        .sibling("staging")?
        .argument(format!("--database={same_name}"));
    let extra = site.orders.another("extra").await?;
    let staging = staging.with_database(&extra).start().await?;
    need(&site.members[0], "STANDBY_LACKS_DATABASE").await?;
    // It takes the log only when nobody else has wanted it for two leases.
    site.members[0].stop_cleanly().await?;
    let stopped = std::time::Instant::now();
    owner(&[staging.launch()]).await?;
    ensure!(stopped.elapsed() > Duration::from_millis(LEASE_MS));
    eventually(async || describe(&Client::new(&staging.url())?, "extra").await).await?;
    site.members[0].restart().await?;
    staging
        .says(&["hands the log over", "cannot serve the database"])
        .await?;
    owner(&[site.members[0].launch()]).await?;
    site.commit("after").await
}
