//! Every coordinator loses its directory at the same moment (H11, H13).

use covenant_client::v1::SagaState;
use covenant_tests::databases::{Snapshot, start_pgbouncer};
use covenant_tests::load::Load;
use covenant_tests::server::free_port;

use super::*;
use crate::sagas::played::{pay, reaches, saga, start};

#[tokio::test]
async fn h11_the_database_alone_has_the_whole_log_also_behind_a_pooler() -> Result<()> {
    let (log, directory, pooler) = (Database::postgres("orders", &[]).await?, scratch()?, free_port()?);
    let _pooler = start_pgbouncer(&log, directory.path(), pooler.0).await?;
    let plan = Plan::new()?.sharing(&log.url_at(pooler.0), 2)?;
    let plan = plan
        .set("cluster.keep_bytes", 64 << 10)
        .set("log.checkpoint_records", 50);
    let mut cluster = plan.set("cluster.lease_ms", LEASE_MS).start().await?;
    let first = cluster.commits(&Transfer::new("first", 1)).await?;
    let load = Load::start(&cluster, 2, 2 * WAIT_LIMIT, Duration::from_millis(5));
    let start = "SELECT min(position) FROM covenant_log.batch";
    for _ in 0..2 {
        // The kills come while batches are being folded.
        let before = log.number(start).await?;
        eventually(async || {
            (log.number(start).await? > before)
                .then_some(())
                .context("nothing is folded")
        })
        .await?;
        for number in 0..2 {
            cluster.member(number).kill()?;
            std::fs::remove_dir_all(cluster.member(number).data_dir())?;
        }
        cluster.member(0).restart().await?;
        cluster
            .member(0)
            .says(&["loading the log from its database"])
            .await?;
        cluster.member(1).restart().await?;
        load.advance(20).await?;
    }
    cluster.check(&[load.end().await, vec![first]].concat()).await?;
    cluster.outcome("first").await?.is("COMMITTED")?;
    cluster.complete().await?;
    cluster.shows(0, "status", "total_needs=0").await?;
    cluster.stop().await?;
    let out = covenant(format!("log copy --yes --from {} --to out", log.url_at(pooler.0)));
    out.dir(&directory).exits(0).await?;
    covenant("log verify --data-dir out")
        .dir(&directory)
        .exits(0)
        .await
        .map(drop)
}

/// A call reports only its last try, and its own deadline may cut that one off.
async fn must_wait<T: std::fmt::Debug>(call: impl AsyncFn() -> T) -> Result<()> {
    eventually(async || contains(&format!("{:?}", call().await), &["could not be asked"])).await
}

#[tokio::test]
async fn h13_fences_wait_for_a_database_whose_proof_then_shows_that_the_log_went_back() -> Result<()> {
    let mut site = Site::start(crashing).await?;
    site.commit("before").await?;
    site.members[1].kill()?;
    // With a position beyond the copy's end, A13 would notice the loss without any proof.
    let stored = "SELECT max(log_position) FROM covenant_agent.mark WHERE tag = ";
    let stored = format!("{stored}'{}'", covenant_agent::xa::Tag::of("orders"));
    let copy = Snapshot::of(&site.log).await?;
    let position = site.orders.number(&stored).await?;
    let order = site.commit_half().await?;
    for database in [&site.orders, &site.stock] {
        let lower = format!(
            "UPDATE covenant_agent.mark SET log_position = {position} WHERE log_position > {position} AND log_position < 1000000"
        );
        database.admin(&lower).await?;
    }
    site.lose_coordinators()?;
    copy.restore(&site.log).await?;
    let admit = async |is_allowed: bool| {
        let sql = format!("ALTER DATABASE orders ALLOW_CONNECTIONS {is_allowed}");
        site.stock.admin(&sql).await
    };
    admit(false).await?;
    site.members[0].restart().await?;
    eventually(async || {
        contains(
            &need(&site.members[0], "FENCES_WAIT").await?,
            &["and orders could not"],
        )
    })
    .await?;

    // The successor has seen that owner alive, and must wait all the same.
    site.members[1].restart().await?;
    site.complete().await?;
    site.members[0]
        .exits(0, "cluster hand-over --reason test --yes")
        .await?;
    eventually(async || {
        contains(
            &need(&site.members[1], "FENCES_WAIT").await?,
            &["and orders could not"],
        )
    })
    .await?;
    let (repeat, patience) = (order.transaction()?, Duration::from_millis(500));
    must_wait(async || site.client.execute(&repeat, patience).await).await?;
    must_wait(async || site.client.abort(&order.id, Some(order.created), patience).await).await?;
    let mut new = Manual::begin(&site.client, WAIT_LIMIT)?;
    new.prepare(&site.stock, "INSERT INTO item VALUES ('new')")
        .await?;
    new.execute().await?.is("COMMITTED")?;
    // Its agent has asked for a fence, and has got none.
    need(&site.members[1], "BRANCH_STUCK").await?;
    order.outcome().await?.is("NOT_FOUND")?;

    admit(true).await?;
    need(&site.members[1], "SUSPECT").await?;
    site.members[1]
        .says(&["a database has a commit that the log has lost"])
        .await?;
    assert_eq!(site.stock.prepared().await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn h13_a_whole_log_is_not_suspect_and_an_operator_can_end_the_wait() -> Result<()> {
    let mut site = Site::start(|c1| c1).await?;
    site.commit("proven").await?;
    let mut orphan = Manual::begin(&site.client, Duration::from_secs(2))?;
    orphan.prepare(&site.stock, "SELECT 1").await?;
    site.lose_coordinators()?;
    site.stock
        .admin("ALTER DATABASE orders ALLOW_CONNECTIONS false")
        .await?;
    site.members[0].restart().await?;
    let c1 = &site.members[0];
    need(c1, "BRANCH_STUCK").await?;
    c1.json(0, "log accept --reason test --yes")
        .await?
        .has("accepted=false")?;
    need(c1, "FENCES_WAIT").await?;
    let accepted = c1
        .json(0, "log accept --without-proofs --reason gone --yes")
        .await?;
    accepted.has("doubt=UNCHECKED accepted=true")?;
    site.stock.nothing_prepared().await?;
    orphan.outcome().await?.is("ABORTED")?;
    c1.json(0, "audit list")
        .await?
        .row("entries", "order=AcceptLog reason=gone")?;
    site.stock
        .admin("ALTER DATABASE orders ALLOW_CONNECTIONS true")
        .await?;
    site.commit("later").await
}

/// Kills every process, deletes the coordinator's directory, and starts it without its ledgers.
async fn start_cold(cluster: &mut Cluster, restored: Option<(Snapshot, &Database)>) -> Result<()> {
    for who in [Who::Coordinator, Who::LedgerA, Who::LedgerB] {
        if !cluster.server(who).process().has_ended()? {
            cluster.server(who).kill()?;
        }
    }
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    if let Some((copy, log)) = restored {
        copy.restore(log).await?;
    }
    cluster.coordinator.restart().await?;
    need(&cluster.coordinator, "FENCES_WAIT").await.map(drop)
}

#[tokio::test]
async fn h13_earlier_sagas_wait_and_then_go_on_or_are_stuck_if_the_log_went_back() -> Result<()> {
    let log = Database::postgres("log", &[]).await?;
    let plan = Plan::new()?.sharing(&log.url(), 1)?;
    let mut cluster = plan.set("cluster.lease_ms", LEASE_MS).start().await?;
    let paying = |id: &str, attempts| {
        let mut step = pay(10);
        (step.attempts, step.timeout_ms) = (attempts, 200);
        saga(id, &[step])
    };
    let (early, lost) = (paying("early", 1_000), paying("lost", 1_000));
    cluster.server(Who::LedgerB).kill()?;
    start(&cluster, &early).await?;
    let mut copy = Some(Snapshot::of(&log).await?);
    for (is_restored, end) in [(false, SagaState::Completed), (true, SagaState::Stuck)] {
        start_cold(&mut cluster, copy.take_if(|_| is_restored).zip(Some(&log))).await?;
        let (sagas, patience) = (cluster.client().sagas(), Duration::from_millis(300));
        let before = start(&cluster, &early).await?;
        // A new saga makes all its tries meanwhile.
        let new = format!("new-{is_restored}");
        start(&cluster, &paying(&new, 3)).await?;
        reaches(&cluster, &new, "Compensated: Failed").await?;
        assert_eq!(start(&cluster, &early).await?, before);
        must_wait(async || sagas.cancel("early", "", patience).await).await?;
        must_wait(async || sagas.start(&lost, patience).await).await?;
        for who in [Who::LedgerA, Who::LedgerB] {
            cluster.server(who).restart().await?;
        }
        eventually(async || {
            let (early, _) = cluster.client().sagas().get("early", WAIT_LIMIT).await?;
            ensure!(early.state() == end, "{early:?}");
            Ok(())
        })
        .await?;
    }
    assert_eq!(cluster.bob().await?, 10);
    Ok(())
}
