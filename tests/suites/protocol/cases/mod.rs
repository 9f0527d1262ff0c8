//! Faults that users of other coordinators reported; `docs/internals/cases.md` says which test covers which case.

mod retention;
mod sessions;
mod stops;

use std::collections::BTreeSet;
use std::path::Path;

use covenant_client::{Error, Outcome, Refusal, RefusalKind, unix_now};
use covenant_journal::{Force, HeadRef, Journal, Options, Records};
use covenant_proto::log::v1::CoordinatorRecordKind;
use covenant_proto::v1::StateFilter;
use covenant_rules::{Incarnation, Lineage, Xid};
use covenant_tests::checks::{Caller, Told};
use covenant_tests::offline::disk_bytes;
use covenant_tests::prelude::*;
use covenant_tests::snapshot::transactions;
use futures_util::future::try_join_all;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The transfers of a small load.
const LOAD: usize = 50;

/// A kind that no version knows.
const UNKNOWN_KIND: u8 = 250;

/// How long a coordinator that was asked to stop waits for what is under way.
const DRAIN: Duration = Duration::from_secs(1);

/// The descriptors that a server gets in the test of idle connections, and how many connections it is given.
const DESCRIPTORS: usize = 256;
const IDLE_CONNECTIONS: usize = 500;

/// Descriptors that may be unused when no connection can be taken any more.
const SPARE_DESCRIPTORS: usize = 4;

/// Transfers at the same time; the caller of each, with what it was told.
async fn load(cluster: &Cluster, transfers: Vec<Transfer>) -> Result<Vec<Caller>> {
    let call = async |transfer: Transfer| Ok(transfer.caller(Told::from(&cluster.execute(&transfer).await?)));
    try_join_all(transfers.into_iter().map(call)).await
}

/// A cluster whose ledger B dies when it hears the first decision: what was decided then waits for it.
async fn committing(transfers: usize) -> Result<(Cluster, Vec<Caller>, BTreeSet<String>)> {
    let plan = Plan::new()?
        .with(Who::LedgerB, |launch| launch.crash_at("p.decision.received"))
        .with(Who::Coordinator, |launch| {
            launch.variable("COVENANT_SESSIONS__DRAIN_MS", DRAIN.as_millis())
        });
    let mut cluster = plan.start().await?;
    let asked = (0..transfers).map(|n| Transfer::new(format!("T{n}"), 1_000).within(Duration::from_secs(2)));
    let callers = load(&cluster, asked.collect()).await?;
    cluster.ledger_b.died_at("p.decision.received").await?;
    let open = in_state(&cluster, StateFilter::Committing).await?;
    ensure!(!open.is_empty(), "nothing waits for the ledger that died");
    Ok((cluster, callers, open))
}

async fn in_state(cluster: &Cluster, state: StateFilter) -> Result<BTreeSet<String>> {
    let listed = transactions(cluster.client(), state).await?;
    Ok(listed.into_iter().map(|view| view.transaction_id).collect())
}

#[tokio::test]
async fn a_restarted_coordinator_shows_exactly_what_it_owes() -> Result<()> {
    let (mut cluster, callers, open) = committing(LOAD).await?;
    cluster.coordinator.kill_and_restart().await?;
    let after = in_state(&cluster, StateFilter::Committing).await?;
    ensure!(after == open, "before: {open:?}, after: {after:?}");
    cluster.ledger_b.restart().await?;
    cluster.check(&callers).await?;
    cluster.stop_and_check_logs().await
}

/// Appends two records that no coordinator can read: a COMMIT of garbage and one of an unknown kind.
fn append_unreadable(data_dir: &Path) -> Result<()> {
    let journal = Journal::open(data_dir, Options::new("coordinator"))?.journal;
    let xid = Xid {
        lineage: Lineage(7),
        incarnation: Incarnation { counter: 1, bits: 9 },
        seq: 1,
    };
    let mut records = Records::new();
    for (kind, id) in [
        (u8::try_from(i32::from(CoordinatorRecordKind::Commit))?, "GARBAGE"),
        (UNKNOWN_KIND, "NEWER"),
    ] {
        let head = HeadRef {
            kind,
            xid: Some(&xid.to_bytes()),
            transaction_id: Some(id),
        };
        records.push(head, Force::Now, b"\xff\xff\xff");
    }
    journal.append(&records);
    Ok(journal.close()?)
}

#[tokio::test]
async fn an_unreadable_record_is_quarantined_and_all_others_finish() -> Result<()> {
    let (mut cluster, callers, open) = committing(20).await?;
    cluster.coordinator.kill()?;
    cluster.coordinator.process().exited(WAIT_LIMIT).await?;
    append_unreadable(cluster.coordinator.launch().data_dir())?;
    cluster.coordinator.restart().await?;
    ensure!(in_state(&cluster, StateFilter::Committing).await? == open);
    for id in ["GARBAGE", "NEWER"] {
        cluster
            .client()
            .get(id, Some(unix_now()), WAIT_LIMIT)
            .await?
            .is("UNKNOWN")?;
    }
    cluster.coordinator.says(&["quarantined"]).await?;
    cluster.ledger_b.restart().await?;
    cluster.check(&callers).await?;
    Ok(())
}

#[tokio::test]
async fn whatever_comes_at_the_deadline_there_is_one_decision() -> Result<()> {
    let cluster = Cluster::start().await?;
    let mut callers = Vec::new();
    // The deadlines sweep from 1 ms to seconds, past the time that a transfer takes here; every third is also aborted.
    for round in 0..12_u64 {
        let transfers: Vec<Transfer> = (0..25_u64)
            .map(|n| {
                Transfer::new(format!("D{round}-{n}"), 10).within(Duration::from_millis(if n == 23 {
                    5_000
                } else {
                    1 + n * (1 + round)
                }))
            })
            .collect();
        let mut aborts = JoinSet::new();
        for transfer in transfers.iter().step_by(3).cloned() {
            let client = cluster.client().clone();
            aborts.spawn(async move {
                tokio::time::sleep(transfer.timeout).await;
                client
                    .abort(&transfer.id, Some(transfer.created), WAIT_LIMIT)
                    .await
            });
        }
        callers.extend(load(&cluster, transfers).await?);
        while let Some(aborted) = aborts.join_next().await {
            let outcome = aborted??;
            ensure!(
                outcome.is_final() || matches!(outcome, Outcome::InProgress(_)),
                "an abort at the deadline is answered {}",
                outcome.word()
            );
        }
    }
    for told in [Told::Committed, Told::Aborted] {
        ensure!(
            callers.iter().any(|caller| caller.told == told),
            "nobody was told {told:?}: the deadlines are not near the decisions"
        );
    }
    cluster.check(&callers).await?;
    Ok(())
}

#[tokio::test]
async fn a_callers_clock_decides_nothing() -> Result<()> {
    let cluster = Cluster::start().await?;
    let mut callers = Vec::new();
    for (id, created) in [("AHEAD", unix_now() + 50_000), ("BEHIND", unix_now() - 3_000)] {
        let transfer = Transfer {
            created,
            ..Transfer::new(id, 10)
        };
        callers.push(cluster.commits(&transfer).await?);
    }
    cluster.check(&callers).await?;
    Ok(())
}

#[tokio::test]
async fn looking_aborts_nothing() -> Result<()> {
    let cluster = Cluster::start().await?;
    let working = async {
        for round in 0..4 {
            let transfers = (0..LOAD).map(|n| Transfer::new(format!("L{round}-{n}"), 10));
            let callers = load(&cluster, transfers.collect()).await?;
            ensure!(
                callers.iter().all(|caller| caller.told == Told::Committed),
                "one was not committed: {callers:?}"
            );
        }
        Ok(())
    };
    let mut looks = 0;
    let looking = async {
        loop {
            transactions(cluster.client(), StateFilter::InDoubt).await?;
            transactions(cluster.client(), StateFilter::InProgress).await?;
            looks += 1;
        }
    };
    let ended: Result<()> = tokio::select! {
        worked = working => worked,
        failed = looking => failed,
    };
    ensure!(looks > 0, "nobody looked while they ran");
    ended
}

#[tokio::test]
async fn a_participant_that_lost_its_log_is_a_hazard_and_never_an_ordinary_success() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    std::fs::remove_dir_all(cluster.ledger_b.data_dir())?;
    cluster.ledger_b.restart().await?;
    let shown = cluster.shows(0, "tx get T", "heuristic=HAZARD").await?;
    let lost = shown.row("branches", "participant=ledger-b")?;
    assert_ne!(lost.text("state")?, "COMMITTED");
    Ok(())
}

#[tokio::test]
async fn a_slow_participant_commits_once_within_the_callers_deadline() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_b.process().pause()?;
    let patient = cluster.send(Transfer::new("PATIENT", 10).transaction());
    let hasty = Transfer::new("HASTY", 10).within(Duration::from_millis(300));
    cluster.execute(&hasty).await?.is("ABORTED")?;
    cluster.ledger_b.process().go_on()?;
    patient.await??.is("COMMITTED")?;
    cluster.ends_with(10).await
}

#[tokio::test]
async fn starting_again_and_again_takes_no_disk() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let caller = cluster.commits(&Transfer::new("T", 10)).await?;
    let mut seen = Vec::new();
    for _ in 0..30 {
        for who in [Who::Coordinator, Who::LedgerB] {
            cluster.server(who).kill_and_restart().await?;
        }
        seen.push(disk_bytes(cluster.directory())?);
    }
    let (early, late) = (seen[9], seen[29]);
    ensure!(
        late <= early + early / 4,
        "the disk grows with each start: {seen:?}"
    );
    cluster.wait_joined().await?;
    cluster.check(&[caller]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_stop_with_a_branch_in_doubt_ends_in_time_and_the_next_start_goes_on() -> Result<()> {
    let (mut cluster, callers, open) = committing(5).await?;
    ensure!(cluster.coordinator.stop().await?.code() == Some(8));
    cluster.coordinator.restart().await?;
    ensure!(in_state(&cluster, StateFilter::Committing).await? == open);
    cluster.ledger_a.stop_cleanly().await?;
    cluster.ledger_a.restart().await?;
    cluster.ledger_b.restart().await?;
    let world = cluster.quiet(QUIET_TIMEOUT * 2).await?;
    let committed = callers.iter().filter(|caller| caller.told == Told::Committed);
    ensure!(world.account("bob")?.posted == 1_000 * i64::try_from(committed.count())?);
    cluster.check(&callers).await?;
    Ok(())
}

#[tokio::test]
async fn a_hundred_calls_of_one_id_have_one_effect_and_those_past_the_bound_ran_nothing() -> Result<()> {
    let cluster = Cluster::start().await?;
    let transfer = Transfer::new("T", 1_000);
    let mut committed = 0;
    for call in [(); 100].map(|()| cluster.send(transfer.transaction())) {
        match call.await? {
            Ok(Outcome::Committed(_)) => committed += 1,
            Err(Error::Refused(Refusal {
                kind: RefusalKind::ResourceExhausted { bound, .. },
                ..
            })) => ensure!(bound == "max_attached_callers", "the bound is {bound}"),
            other => bail!("one was answered {other:?}"),
        }
    }
    ensure!(committed >= 64, "only {committed} were attached");
    cluster.commits(&transfer).await?;
    cluster.ends_with(1_000).await
}

#[tokio::test]
async fn idle_connections_beyond_the_descriptors_stop_no_work_and_go_by() -> Result<()> {
    let limit = format!("--nofile={DESCRIPTORS}");
    let plan = Plan::new()?.with(Who::Coordinator, |launch| launch.under(&["prlimit", &limit]));
    let mut cluster = plan.start().await?;
    let mut callers = vec![cluster.commits(&Transfer::new("BEFORE", 10)).await?];
    let address = cluster.coordinator.url().replace("http://", "");
    let descriptors = format!("/proc/{}/fd", cluster.coordinator.process().id());
    let mut idle = Vec::new();
    eventually(async || {
        // Those beyond the listener's queue are not even taken by the operating system.
        let connect = |_| tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(&address));
        let connected = futures_util::future::join_all((idle.len()..IDLE_CONNECTIONS).map(connect)).await;
        idle.extend(connected.into_iter().flatten().flatten());
        ensure!(std::fs::read_dir(&descriptors)?.count() + SPARE_DESCRIPTORS >= DESCRIPTORS);
        ensure!(idle.len() > DESCRIPTORS);
        Ok(())
    })
    .await?;
    callers.push(cluster.commits(&Transfer::new("MEANWHILE", 10)).await?);
    drop(idle);
    let again = cluster.json(0, "tx get MEANWHILE").await?;
    again.has("outcome=COMMITTED")?;
    ensure!(!cluster.coordinator.process().has_ended()?);
    cluster.check(&callers).await?;
    cluster.stop_and_check_logs().await
}
