//! Failovers, restores and clones of the log's PostgreSQL (H12, H14).

use covenant_tests::databases::{Dump, Standby};
use covenant_tests::etcd::owner;
use covenant_tests::faults::proxy::Proxy;

use super::*;

/// Waits until a write under the present settings has reached the standby, and c2 has read it.
async fn is_known_to_be_synchronous(site: &Site) -> Result<()> {
    site.commit("synchronous").await?;
    let end = "SELECT (entries #>> '{state:head,value}')::json ->> 'offset' FROM covenant_log.document WHERE part = 'state'";
    let end = site.log.number(end).await?;
    let has_it = format!(
        "SELECT count(*) FROM covenant_log.document, jsonb_each(entries) \
         WHERE key = 'member:{}' AND ((value ->> 'value')::json #>> '{{durable,offset}}')::bigint >= {end}",
        site.members[1].url()
    );
    eventually(async || {
        (site.log.number(&has_it).await? == 1)
            .then_some(())
            .context("c2 is behind")
    })
    .await
}

/// It need not be 1 after the start, because a machine that stalls for a lease begins a new term.
async fn term(site: &Site) -> Result<f64> {
    site.members[0].json(0, "cluster list").await?.number("term")
}

#[tokio::test]
async fn h12_a_standby_goes_on_after_a_synchronous_failover_and_a_new_process_needs_one_command() -> Result<()>
{
    let (mut site, standby) = tokio::try_join!(Site::start(|c1| c1), Standby::new())?;
    standby.follow(&site.log, true).await?;
    is_known_to_be_synchronous(&site).await?;
    let fail_over = async |site: &Site| {
        site.log.kill().await?;
        standby.0.kill().await?;
        standby.take_over(&site.log).await
    };
    site.members[1].process().pause()?;
    site.members[0].kill()?;
    fail_over(&site).await?;
    site.members[1].process().go_on()?;
    owner(&[site.members[1].launch()]).await?;
    site.commit("after").await?;

    standby.follow(&site.log, true).await?;
    site.lose_coordinators()?;
    fail_over(&site).await?;
    site.members[0].restart().await?;
    let c1 = &site.members[0];
    let accept = command_for(c1, "LOG_MOVED").await?;
    c1.json(0, "log accept --reason test --dry-run")
        .await?
        .has("doubt=MOVED accepted=false")?;
    c1.json(6, "log accept --reason test --yes --etag 1")
        .await?
        .has("error.code=OTHER_STATE")?;
    accept.json(0).await?.has("doubt=MOVED accepted=true")?;
    c1.json(0, "log accept --reason again --yes")
        .await?
        .has("doubt=NONE accepted=false")?;
    assert_eq!(
        c1.json(0, "audit list").await?.column("entries", "order")?,
        ["AcceptLog"]
    );
    c1.exits(0, "audit verify").await?;
    c1.json(0, &format!("tx get {}", id("after")))
        .await?
        .has("outcome=COMMITTED")?;
    site.commit("accepted").await
}

#[tokio::test]
async fn h12_the_owner_goes_on_after_an_asynchronous_failover_that_lost_nothing() -> Result<()> {
    let (site, standby) = tokio::try_join!(Site::start(|c1| c1), Standby::new())?;
    standby.follow(&site.log, false).await?;
    site.commit("before").await?;
    let before = term(&site).await?;
    // A clean stop sends the standby everything.
    site.log.stop().await?;
    standby.0.stop().await?;
    standby.take_over(&site.log).await?;
    site.commit("after").await?;
    assert_eq!(site.complete().await?, 0);
    assert_eq!(term(&site).await?, before + 1.0);
    Ok(())
}

#[tokio::test]
async fn h14_a_failover_that_loses_a_delivered_commit_aborts_nothing_and_the_replica_takes_its_place()
-> Result<()> {
    let (mut site, standby) = tokio::try_join!(Site::start(crashing), Standby::new())?;
    standby.follow(&site.log, false).await?;
    site.commit("before").await?;
    // Both standbys lag: that of the coordinator, and that of the database.
    site.members[1].process().pause()?;
    standby.fall_behind(&site.log).await?;
    site.commit_half().await?;
    // Its replica gets the last batch. Without databases, it cannot finish the transaction.
    let bare = site.members[0]
        .launch()
        .plain()
        .without("--database")
        .without("orders=")
        .without("stock=");
    site.members[0].respawn_as(&bare)?;
    owner(&[&bare]).await?;
    site.members[0].kill()?;
    site.log.kill().await?;
    standby.take_over(&site.log).await?;

    site.members[1].process().go_on()?;
    eventually(async || contains(&site.members[1].launch().cluster().await?.problem, &["LOG_MOVED"])).await?;
    assert_eq!(
        site.orders.prepared().await?.len() + site.stock.prepared().await?.len(),
        1
    );
    let whole = site.members[1].launch().sibling("c1")?;
    site.members[0].respawn_as(&whole)?;
    let c1 = whole.url();
    eventually(async || {
        contains(
            &site.members[1].launch().cluster().await?.problem,
            &[&format!("--endpoint {c1}")],
        )
    })
    .await?;
    let refused = site.members[1].json(6, "log accept --reason test --yes").await?;
    refused.has("error.code=NOT_ACCEPTED")?;
    let accept = command_for(&site.members[1], "LOG_WENT_BACK").await?;
    accept.json(0).await?.has("doubt=WENT_BACK accepted=true")?;
    need(&site.members[0], "SUSPECT").await?;
    site.stock.nothing_prepared().await?;
    assert_eq!(
        site.stock
            .number("SELECT count(*) FROM item WHERE id = 'lost'")
            .await?,
        1
    );

    // The other member has the rewritten log, and so has the database alone.
    site.complete().await?;
    site.lose_coordinators()?;
    site.members[1].restart().await?;
    need(&site.members[1], "SUSPECT").await?;
    site.members[1]
        .json(0, &format!("tx get {}", id("lost")))
        .await?
        .has("outcome=COMMITTED")?;
    let audit = site.members[1].json(0, "audit list").await?;
    audit.row("entries", "order=AcceptLog before=WENT_BACK").map(drop)
}

#[tokio::test]
async fn h12_a_coordinator_on_a_clone_decides_nothing_for_the_originals_databases() -> Result<()> {
    let site = Site::start(|c1| c1).await?;
    site.commit("before").await?;
    let (dump, copy) = (Dump::of(&site.log).await?, site.log.another("copy").await?);
    dump.load(&copy).await?;
    let (order, before) = (site.prepare("open", WAIT_LIMIT).await?, term(&site).await?);
    // A snapshot of the volume differs from its original in nothing but its address, like a server behind a proxy.
    let elsewhere = Proxy::start(site.log.address).await?;
    let c1 = site.members[0].launch().without("--log");
    for (name, url, why) in [
        ("dump", copy.url(), "from a dump"),
        (
            "snapshot",
            site.log.url_at(elsewhere.address()),
            "a clone or a new address",
        ),
    ] {
        let mut clone = c1.sibling(name)?.argument(format!("--log={url}")).start().await?;
        clone.says(&["LOG_MOVED", why]).await?;
        ensure!(!clone.launch().is_owner().await?);
        let members = clone.launch().cluster().await?.members;
        ensure!(
            members
                .iter()
                .all(|one| one.role() != covenant_client::v1::MemberRole::Owner)
        );
        clone.stop_cleanly().await?;
        let out = covenant(format!("log copy --yes --from {url} --to out")).dir(&site.directory);
        out.exits(6).await?.says(&["may lack decisions"])?;
    }
    order.execute().await?.is("COMMITTED")?;
    assert_eq!(term(&site).await?, before);
    Ok(())
}
