//! Cases about sessions: what they repeat, and lines that fall silent.

use std::time::Instant;

use covenant_participant::config::{DIAL_CAP_MS, KEEP_ALIVE_INTERVAL_MS, KEEP_ALIVE_TIMEOUT_MS};
use covenant_proto::v1::ParticipantMessage;
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_rules::RepeatedLines;
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, hello, with_rogue};
use tokio::task::JoinSet;

/// The participants that repeat themselves, and how often each does each thing.
const PARTICIPANTS: u64 = 14;
const REPEATED: u64 = 50;

#[tokio::test]
async fn what_thousands_of_sessions_repeat_has_few_lines() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let before = cluster.coordinator.process().stderr().len();
    let began = Instant::now();
    let mut repeating = JoinSet::new();
    for participant in 0..PARTICIPANTS {
        let client = ParticipantServiceClient::connect(cluster.coordinator.url()).await?;
        repeating.spawn(async move {
            let join = async |name: &str, connection| {
                Rogue::join_over(client.clone(), hello(name, connection)).await
            };
            let (replaced, failing) = (
                format!("replaced-{participant}"),
                format!("failing-{participant}"),
            );
            let mut last = None;
            for connection in 1..=REPEATED {
                let taken = join(LEDGER_A, connection).await;
                ensure!(taken.is_err(), "another lineage took the name");
                last = Some(join(&replaced, connection).await?);
                let mut rogue = join(&failing, connection).await?;
                rogue.say(vec![ParticipantMessage::default()]).await?;
                rogue.ended().await?;
            }
            drop(last);
            Ok(())
        });
    }
    while let Some(repeated) = repeating.join_next().await {
        repeated??;
    }
    let said = cluster.coordinator.process().stderr().split_off(before);
    let kinds = [
        "a session was refused",
        "joined",
        "replaced by a newer session",
        "the session broke",
    ];
    for kind in kinds {
        let lines = said.iter().filter(|line| line.contains(kind)).count();
        ensure!(lines > 0, "nobody is told: {kind}");
    }
    // A period may have begun before.
    let periods = 2 + began.elapsed().as_millis() as u64 / RepeatedLines::<()>::PERIOD_MS;
    let most = kinds.len() as u64 * RepeatedLines::<()>::MAX * periods;
    ensure!(
        said.len() as u64 <= most,
        "{} lines, more than {most}; the last is {:?}",
        said.len(),
        said.last()
    );
    cluster.stop_and_check_logs().await
}

/// How long a silent line may go unnoticed, on either side of it.
const KEEP_ALIVE: Duration = Duration::from_millis(KEEP_ALIVE_INTERVAL_MS + KEEP_ALIVE_TIMEOUT_MS);

/// How long a dial may be put off, and what a busy machine and a debug build take beside.
const BACK_OFF: Duration = Duration::from_millis(DIAL_CAP_MS + 2_000);

#[tokio::test]
async fn a_commit_passes_a_line_that_fell_silent_within_keep_alive_and_back_off() -> Result<()> {
    let plan = Plan::new()?;
    let line = Proxy::start(plan.coordinator.address()).await?;
    let directory = plan.directory().join(LEDGER_B);
    let behind = Launch::ledger(LEDGER_B, &directory, &line.url())?.open("bob=0:THB");
    let cluster = plan.with(Who::LedgerB, |_| behind).start().await?;
    let mut rogue = Rogue::at(&cluster).await?;
    let caller = cluster.send(with_rogue(Transfer::new("T", 10)));
    let xid = rogue.prepare().await?;
    let voted = "branches.1.participant=ledger-b branches.1.state=PREPARED";
    cluster.shows(0, "tx show T", voted).await?;

    line.cut(Cut::HoldBoth);
    rogue.yes(xid).await?;
    rogue.commit(xid).await?;
    caller.await??.is("COMMITTED")?;
    wait_until("the silence to be noticed", KEEP_ALIVE + BACK_OFF, async || {
        let shown = cluster.json(0, "participant show ledger-b").await?;
        shown.has("joined=false")
    })
    .await?;
    let holds = cluster.ledger(Who::LedgerB).await?.holds;
    ensure!(!holds.is_empty(), "COMMIT came through a silent line");

    line.heal(Cut::HoldBoth);
    wait_until("COMMIT", KEEP_ALIVE + BACK_OFF, async || {
        let ledger = cluster.ledger(Who::LedgerB).await?;
        ensure!(ledger.holds.is_empty(), "it holds {:?}", ledger.holds);
        Ok(())
    })
    .await?;
    let world = cluster.quiet(QUIET_TIMEOUT).await?;
    assert_eq!(world.account("bob")?.posted, 10);
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_ledger_that_died_in_doubt_is_back_on_another_port_and_finishes() -> Result<()> {
    let cluster = Cluster::with_ledger_b_in_doubt(100).await?;
    let launch = Launch::ledger(LEDGER_B, &cluster.ledger_b.data_dir(), &cluster.coordinator.url())?;
    let mut moved = launch.start().await?;
    moved.ready().has("in_doubt=1")?;
    cluster.shows(0, "tx get T", "state=COMMITTED").await?;
    let listed = covenant("accounts --ledger").arg(moved.url()).json(0).await?;
    listed.row("accounts", "account=bob posted=100 pending_credit=0")?;
    moved.stop_cleanly().await
}
