//! A standby under TLS finishes a transaction under presumed commit, for a ledger that returns only after the takeover.
//!
//! `take_over.rs` has more crash points, with both ledgers running and a standby that starts after the crash.

use covenant_client::Presumption;
use covenant_tests::prelude::*;
use covenant_tests::store::Store;

use super::take_over::LONG_LEASE_MS;

/// Lets the owner die at `point` while both ledgers are prepared. Returns when the other coordinator has taken over and
/// ledger A has learnt the outcome. Ledger B is down.
async fn take_over_at(cluster: &mut Cluster, store: &Store, sent: &Transfer, point: &str) -> Result<()> {
    let owner = cluster.complete().await?;
    cluster.wait_joined().await?;
    let call = cluster.send(sent.transaction());
    cluster.member(owner).died_at(point).await?;
    call.abort();
    for who in [Who::LedgerA, Who::LedgerB] {
        ensure!(
            !cluster.ledger(who).await?.holds.is_empty(),
            "{who:?} is not prepared"
        );
    }
    cluster.ledger_b.kill()?;
    store.end_lease()?;
    ensure!(cluster.owner().await? == 1 - owner);
    eventually(async || {
        ensure!(cluster.ledger(Who::LedgerA).await?.holds.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_takeover_aborts_before_the_decision_and_commits_after_it() -> Result<()> {
    let store = Store::start().await?;
    let mut plan = Plan::new()?
        .with_tls()?
        .sharing(&store.url(), 2)?
        .set("cluster.lease_ms", LONG_LEASE_MS)
        .set("cluster.wait_for_lease", true);
    plan.others[0] = plan.others[0]
        .clone()
        .watched()?
        .crash_at("c.commit.forced:decided");
    let mut cluster = plan
        .crash_at(Who::Coordinator, "c.votes.all:undecided")
        .start()
        .await?;
    cluster.presume(Presumption::Commit);
    let [undecided, decided] =
        [("undecided", 1), ("decided", 20)].map(|(id, amount)| Transfer::new(id, amount).within(WAIT_LIMIT));

    // Without the record from before PREPARE, the new owner would presume that this one has committed.
    take_over_at(&mut cluster, &store, &undecided, "c.votes.all").await?;
    let kept = [("covenant_unacknowledged_aborts", 1.0)];
    eventually(async || cluster.others[0].samples().await?.are(&kept)).await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    ensure!(cluster.check(&[]).await?.account("bob")?.posted == 0);

    cluster.coordinator.restart().await?;
    take_over_at(&mut cluster, &store, &decided, "c.commit.forced").await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    ensure!(cluster.check(&[]).await?.account("bob")?.posted == 20);

    // A viewer may list the lock waits, and a monitor gets the status without them.
    let [viewer, monitor] = ["viewer v --token", "monitor m --token"].map(|who| cluster.pki().issue(who));
    let (viewer, monitor) = (viewer?, monitor?);
    for (token, expected) in [(&viewer, "lock_waits.problems=[]"), (&monitor, "lock_waits=null")] {
        eventually(async || {
            cluster
                .covenant("status -o json")
                .tls(token)
                .await?
                .json()?
                .has(expected)
        })
        .await?;
    }
    let shown = cluster.covenant("tx get decided").tls(&viewer).json(0).await?;
    shown.has("outcome=COMMITTED presumption=COMMIT")
}
