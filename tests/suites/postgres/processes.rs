//! `covenant ledger --postgres` beside a ledger on a journal: transfers both ways, crashes of the process at every point that it
//! has, and of the database itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use covenant_client::Outcome;
use covenant_tests::checks::{Caller, Told};
use covenant_tests::postgres::{Postgres, SETTINGS, connect};
use covenant_tests::prelude::*;
use tokio::task::JoinSet;

/// The callers while the database is killed, and how often it is.
const CALLERS: usize = 8;
const KILLS: usize = 3;

/// The transfers that commit before each kill and after the last.
const MORE: usize = 100;

/// The usual cluster, with one ledger or both in databases of this server.
pub(crate) async fn plan(server: &Postgres, name: &str, in_databases: &[Who]) -> Result<Plan> {
    let mut plan = Plan::new()?;
    for who in in_databases {
        let url = server.database(&format!("{name}_{who:?}").to_lowercase()).await?;
        plan = plan.with(*who, |launch| launch.in_database(&url));
    }
    Ok(plan)
}

fn back(id: &str, amount: i64) -> Transfer {
    let there = Transfer::new(id, amount);
    Transfer {
        from: there.to.clone(),
        to: there.from.clone(),
        ..there
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_go_both_ways_between_a_journal_and_a_database() -> Result<()> {
    let server = Postgres::shared()?;
    for (name, who) in [("to", Who::LedgerB), ("from", Who::LedgerA)] {
        let cluster = plan(&server, name, &[who]).await?.start().await?;
        let callers = vec![
            cluster.commits(&Transfer::new("T1", 100_000)).await?,
            cluster.commits(&back("T2", 30_000)).await?,
        ];
        let refused = cluster.execute(&back("T3", 999_999)).await?;
        ensure!(matches!(refused, Outcome::Aborted(_)), "{refused:?}");
        let world = cluster.check(&callers).await?;
        assert_eq!(world.account("bob")?.posted, 70_000);
        // The command shows it like any other ledger.
        let url = cluster.ledger_b.url();
        let entries = covenant(format!("entries --ledger {url} --account bob"));
        let entries = entries.exits(0).await?;
        assert_eq!(entries.stdout.lines().count(), 3, "{}", entries.stdout);
        cluster.stop_and_check_logs().await?;
    }
    Ok(())
}

/// Where the process of a ledger in a database may die during a transfer that commits, and during one that does not.
const COMMITTING: [&str; 8] = [
    "p.prepare.received",
    "p.prepared.appended",
    "p.prepared.forced",
    "p.vote.sent",
    "p.decision.received",
    "p.committed.appended",
    "p.committed.forced",
    "p.ack.sent",
];

#[tokio::test(flavor = "multi_thread")]
async fn every_crash_point_of_the_process_is_survived() -> Result<()> {
    let server = Postgres::shared()?;
    let points = COMMITTING.iter().map(|point| (*point, 100_000));
    let aborting = [("p.aborted.appended", 1_000_000)];
    for (number, (point, amount)) in points.chain(aborting).enumerate() {
        let survived = survive(&server, &format!("point_{number}"), point, amount).await;
        survived.with_context(|| point.to_owned())?;
    }
    Ok(())
}

async fn survive(server: &Postgres, name: &str, point: &str, amount: i64) -> Result<()> {
    let plan = plan(server, name, &[Who::LedgerB]).await?;
    let mut cluster = plan.crash_at(Who::LedgerB, &format!("{point}:T")).start().await?;
    let transfer = Transfer::new("T", amount);
    let caller = cluster.send(transfer.transaction());
    cluster.ledger_b.died_at(point).await?;
    // The next start dies while it looks at what was left, if something was; the one after that ends it.
    let again = cluster.ledger_b.launch().plain().crash_at("p.start.synced");
    cluster.ledger_b.respawn_as(&again)?;
    cluster.ledger_b.died_at("p.start.synced").await?;
    cluster.ledger_b.restart().await?;
    let outcome = caller.await??;
    let commits = point != "p.aborted.appended";
    ensure!(matches!(outcome, Outcome::Committed(_)) == commits, "{outcome:?}");
    let told = Caller {
        id: transfer.id.clone(),
        created: transfer.created,
        told: Told::from(&outcome),
    };
    let world = cluster.check(&[told]).await?;
    assert_eq!(world.account("bob")?.posted, if commits { amount } else { 0 });
    cluster.stop_and_check_logs().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_is_killed_under_load_loses_nothing_and_leaves_nothing_prepared() -> Result<()> {
    let mut server = Postgres::new(SETTINGS)?;
    let cluster = plan(&server, "load", &[Who::LedgerB]).await?.start().await?;
    let (stop, committed) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let client = cluster.client().clone();
        let (stop, committed) = (Arc::clone(&stop), Arc::clone(&committed));
        callers.spawn(async move {
            let mut sent = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let id = format!("L{caller}-{}", sent.len());
                let transfer = if sent.len() % 3 == 2 {
                    back(&id, 1)
                } else {
                    Transfer::new(&id, 1)
                };
                let answer = client.execute(&transfer.transaction(), WAIT_LIMIT).await;
                let told = answer.as_ref().map_or(Told::Nothing, Told::from);
                committed.fetch_add(usize::from(told == Told::Committed), Ordering::Relaxed);
                sent.push((transfer, told));
            }
            sent
        });
    }
    for _ in 0..KILLS {
        wait_for_commits(&committed, MORE).await?;
        server.server.kill()?;
        server.server.start()?;
    }
    wait_for_commits(&committed, MORE).await?;
    stop.store(true, Ordering::Relaxed);
    let sent: Vec<(Transfer, Told)> = callers.join_all().await.into_iter().flatten().collect();
    let told: Vec<Caller> = (sent.iter())
        .map(|(transfer, told)| Caller {
            id: transfer.id.clone(),
            created: transfer.created,
            told: *told,
        })
        .collect();
    cluster.quiet(QUIET_TIMEOUT).await?;
    let world = cluster.check(&told).await?;
    let mut bob = 0;
    for (transfer, told) in &sent {
        if *told == Told::Committed {
            bob += if transfer.to.ledger == LEDGER_B { 1 } else { -1 };
        }
    }
    println!("{} transfers, bob has {bob}", sent.len());
    assert_eq!(world.account("bob")?.posted, bob);
    let client = connect(&server.server.url("load_ledgerb")).await?;
    for left in ["pg_prepared_xacts", "covenant.announced"] {
        let count: i64 = client
            .query_one(&format!("SELECT count(*) FROM {left}"), &[])
            .await?
            .get(0);
        assert_eq!(count, 0, "{left}");
    }
    cluster.stop_and_check_logs().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ledger_whose_database_is_away_is_not_ready_until_it_is_back() -> Result<()> {
    let mut server = Postgres::new(SETTINGS)?;
    let mut plan = plan(&server, "ready", &[Who::LedgerB]).await?;
    plan.ledger_b = plan.ledger_b.watched()?;
    let cluster = plan.start().await?;
    cluster
        .ledger_b
        .wait_readiness(200, "[+] database_answers")
        .await?;
    server.server.kill()?;
    cluster
        .ledger_b
        .wait_readiness(503, "[-] database_answers")
        .await?;
    server.server.start()?;
    cluster.ledger_b.wait_readiness(200, "[+] database_answers").await
}

/// How many starts meet the death of the database, each so much later than the one before.
const STARTS: u32 = 8;
const LATER: Duration = Duration::from_millis(40);

#[tokio::test(flavor = "multi_thread")]
async fn a_start_during_which_the_database_dies_begins_anew() -> Result<()> {
    let mut server = Postgres::new(SETTINGS)?;
    let mut cluster = plan(&server, "starts", &[Who::LedgerB]).await?.start().await?;
    for start in 0..STARTS {
        cluster.ledger_b.kill()?;
        cluster.ledger_b.respawn()?;
        tokio::time::sleep(LATER * start).await;
        server.server.kill()?;
        server.server.start()?;
        let ready = cluster.ledger_b.wait_ready().await;
        ready.with_context(|| format!("killed after {:?}", LATER * start))?;
    }
    let told = cluster.commits(&Transfer::new("T", 100_000)).await?;
    let world = cluster.check(&[told]).await?;
    assert_eq!(world.account("bob")?.posted, 100_000);
    cluster.stop_and_check_logs().await
}

/// Waits until so many more callers were told COMMITTED.
async fn wait_for_commits(committed: &AtomicUsize, more: usize) -> Result<()> {
    let enough = committed.load(Ordering::Relaxed) + more;
    wait_until("more commits", Duration::from_secs(30), async || {
        let now = committed.load(Ordering::Relaxed);
        ensure!(now >= enough, "{now}, not {enough}");
        Ok(())
    })
    .await
}
