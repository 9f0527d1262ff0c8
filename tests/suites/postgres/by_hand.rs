//! Somebody ends a prepared transaction in the database itself, behind the participant's back. That is a decision by hand: if the
//! real one is another it is damage, found when that arrives, shown beside the outcome, and kept until it is forgotten.

use std::sync::Arc;

use covenant_client::Outcome;
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use tokio::task::JoinHandle;
use tokio_postgres::Client;

use super::processes::plan;

const AMOUNT: i64 = 1_000;

/// `T`, of which ledger B voted YES, and ledger A is stopped and did not.
struct Waiting {
    /// Stopped when nobody has it any more.
    _server: Arc<Postgres>,
    cluster: Cluster,
    database: Client,
    /// The name of B's prepared transaction.
    gid: String,
    caller: JoinHandle<Result<Outcome, covenant_client::Error>>,
}

impl Waiting {
    async fn new(name: &str, timeout: Duration) -> Result<Self> {
        let server = Postgres::shared()?;
        let mut cluster = plan(&server, name, &[Who::LedgerB]).await?.start().await?;
        let database = connect(cluster.ledger_b.launch().database().unwrap()).await?;
        cluster.ledger_a.process().pause()?;
        let caller = cluster.send(Transfer::new("T", AMOUNT).within(timeout).transaction());
        let prepared = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
        let gid = eventually(async || Ok(database.query_one(prepared, &[]).await?.get(0))).await?;
        // Ended by hand before it is seen as prepared, the branch would vote NO.
        eventually(async || {
            cluster
                .ledger_b
                .json(0, "in-doubt")
                .await?
                .has("branches.0.state=PREPARED")
        })
        .await?;
        Ok(Self {
            _server: server,
            cluster,
            database,
            gid,
            caller,
        })
    }

    /// What a database's administrator does to locks that nobody seems to need.
    async fn by_hand(&self, what: &str) -> Result<()> {
        let statement = format!("{what} PREPARED '{}'", self.gid);
        Ok(self.database.batch_execute(&statement).await?)
    }
}

async fn bob(cluster: &Cluster) -> Result<(i64, i64)> {
    let ledger = cluster.ledger(Who::LedgerB).await?;
    let bob = ledger.accounts.iter().find(|account| account.account == "bob");
    let bob = bob.context("bob has an account")?;
    Ok((bob.posted, bob.pending_credit))
}

/// The coordinator knows what was done at B and that it is damage, until an operator forgets it.
async fn is_damage_until_forgotten(cluster: &mut Cluster, what: &str, outcome: &str) -> Result<()> {
    let damage =
        format!("heuristics.0.participant=ledger-b heuristics.0.what={what} heuristics.0.damage=true");
    cluster.shows(0, "heuristic list", &damage).await?;
    let audit = cluster.ledger_b.json(0, "audit list").await?;
    audit.has(&format!("entries.0.after=HEURISTIC_{what}"))?;
    ensure!(audit.text("entries.0.actor")? == "a user of the database");
    cluster
        .shows(1, "status", "needs.0.code=HEURISTIC_DAMAGE")
        .await?;
    let shown = cluster.json(0, "tx get T").await?;
    shown.has(&format!("outcome={outcome} heuristic={what}"))?;
    let done = if what == "COMMIT" { AMOUNT } else { 0 };
    assert_eq!(bob(cluster).await?, (done, 0));
    // Another start neither loses it nor does it again.
    cluster.ledger_b.kill()?;
    cluster.ledger_b.restart().await?;
    assert_eq!(bob(cluster).await?, (done, 0));
    cluster.wait_joined().await?;
    cluster.json(0, "heuristic list").await?.has(&damage)?;
    let forget = "heuristic forget T --participant ledger-b --reason corrected --yes";
    cluster.covenant(forget).await?.exits(0)?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.covenant("status").await?.exits(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_prepared_by_hand_against_abort_is_damage() -> Result<()> {
    let mut waiting = Waiting::new("hand_commit", Duration::from_secs(3)).await?;
    waiting.by_hand("COMMIT").await?;
    let outcome = waiting.caller.await??;
    ensure!(matches!(outcome, Outcome::Aborted(_)), "{outcome:?}");
    waiting.cluster.ledger_a.process().go_on()?;
    is_damage_until_forgotten(&mut waiting.cluster, "COMMIT", "ABORTED").await
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_prepared_by_hand_while_the_participant_is_down_is_damage_too() -> Result<()> {
    let mut waiting = Waiting::new("hand_down", Duration::from_secs(3)).await?;
    waiting.cluster.ledger_b.kill()?;
    waiting.by_hand("COMMIT").await?;
    let outcome = waiting.caller.await??;
    ensure!(matches!(outcome, Outcome::Aborted(_)), "{outcome:?}");
    waiting.cluster.ledger_a.process().go_on()?;
    waiting.cluster.ledger_b.restart().await?;
    is_damage_until_forgotten(&mut waiting.cluster, "COMMIT", "ABORTED").await
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_prepared_by_hand_against_commit_is_damage_at_once() -> Result<()> {
    let mut waiting = Waiting::new("hand_abort", Duration::from_secs(60)).await?;
    waiting.by_hand("ROLLBACK").await?;
    waiting.cluster.ledger_a.process().go_on()?;
    let outcome = waiting.caller.await??;
    ensure!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    is_damage_until_forgotten(&mut waiting.cluster, "ABORT", "COMMITTED").await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_done_by_hand_as_it_was_decided_is_no_damage() -> Result<()> {
    let mut waiting = Waiting::new("hand_right", Duration::from_secs(60)).await?;
    waiting.cluster.ledger_b.kill()?;
    waiting.by_hand("COMMIT").await?;
    waiting.cluster.ledger_b.restart().await?;
    // Nobody knows yet whether it was right.
    assert_eq!(bob(&waiting.cluster).await?, (0, AMOUNT));
    waiting.cluster.ledger_a.process().go_on()?;
    let outcome = waiting.caller.await??;
    ensure!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    waiting.cluster.quiet(QUIET_TIMEOUT).await?;
    assert_eq!(bob(&waiting.cluster).await?, (AMOUNT, 0));
    waiting.cluster.covenant("status").await?.exits(0)?;
    waiting.cluster.stop_and_check_logs().await
}

/// What somebody does who takes the table for rubbish.
const DELETE_ANNOUNCED: &str = "DELETE FROM covenant.announced";

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_whose_announcement_was_deleted_is_posted_and_holds_nothing() -> Result<()> {
    let mut waiting = Waiting::new("hand_delete", Duration::from_secs(60)).await?;
    waiting.database.batch_execute(DELETE_ANNOUNCED).await?;
    waiting.cluster.ledger_a.process().go_on()?;
    let outcome = waiting.caller.await??;
    ensure!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    waiting.cluster.quiet(QUIET_TIMEOUT).await?;
    assert_eq!(bob(&waiting.cluster).await?, (AMOUNT, 0));
    waiting.cluster.stop_and_check_logs().await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_was_rolled_back_by_hand_as_well_is_damage_and_not_asked_for_for_ever() -> Result<()> {
    let mut waiting = Waiting::new("hand_both", Duration::from_secs(60)).await?;
    waiting.by_hand("ROLLBACK").await?;
    waiting.database.batch_execute(DELETE_ANNOUNCED).await?;
    waiting.cluster.ledger_a.process().go_on()?;
    let outcome = waiting.caller.await??;
    ensure!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    is_damage_until_forgotten(&mut waiting.cluster, "ABORT", "COMMITTED").await
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_are_kept_in_the_database_and_a_changed_row_is_found() -> Result<()> {
    let mut waiting = Waiting::new("hand_audit", WAIT_LIMIT).await?;
    waiting.caller.abort();
    waiting.cluster.coordinator.kill()?;
    let ledger = &waiting.cluster.ledger_b;
    let resolve = "branch resolve T --abort --reason lost --actor anne --yes";
    ledger.exits(0, resolve).await?;
    let audit = ledger.json(0, "audit list").await?;
    audit.row("entries", "actor=anne transaction_id=T after=HEURISTIC_ABORT")?;
    ledger.exits(0, "audit verify").await?;
    let forged = "UPDATE covenant.audit SET item = replace(item::text, encode('anne', 'hex'), encode('bert', 'hex'))::bytea";
    ensure!(waiting.database.execute(forged, &[]).await? == 1);
    ledger.exits(1, "audit verify").await.map(drop)
}
