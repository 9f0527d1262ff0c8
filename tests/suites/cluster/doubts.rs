//! A standby takes over from a dead owner without its lease, and never from a living one.

use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use covenant_tests::store::Store;

use super::take_over::LONG_LEASE_MS;

/// Waits until the standby has a new connection through this line, and an answer on it.
async fn is_watched(line: &Proxy, (connections, bytes): (u64, u64)) -> Result<()> {
    eventually(async || {
        let passed = line.passed();
        // The greetings and the request are shorter.
        ensure!(passed.0 > connections && passed.1 > bytes + 290, "{passed:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn h9_an_owner_behind_a_firewall_keeps_the_log_and_a_dead_one_loses_it_before_its_lease() -> Result<()>
{
    let store = Store::start().await?;
    let plan = Plan::new()?
        .sharing(&store.url(), 2)?
        .set("cluster.lease_ms", LONG_LEASE_MS);
    let line = Proxy::start(plan.coordinator.address()).await?;
    let advertise = format!("--advertise={}", line.url());
    let mut owner = plan.coordinator.clone().argument(advertise).start().await?;
    let mut standby = plan.others[0].start().await?;
    is_watched(&line, (0, 0)).await?;

    line.cut(Cut::Refuse);
    let doubt = eventually(async || store.revision("doubt")).await?;
    // The standby is refused twice a second, so this takes several times as long as a doubt may stay unanswered.
    eventually(async || {
        ensure!(line.met() >= 5 && store.revision("owner")? > doubt);
        Ok(())
    })
    .await?;
    owner.json(0, "cluster list").await?.has("term=1")?;
    assert_eq!(store.revision("doubt")?, doubt);

    let passed = line.passed();
    line.heal(Cut::Refuse);
    is_watched(&line, passed).await?;
    owner.kill()?;
    standby.says(&["this coordinator owns the log"]).await?;
    standby.exits(0, "tx list").await?;
    standby.stop_cleanly().await
}
