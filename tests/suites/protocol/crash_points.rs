//! Every crash point of section 9: a process dies there while a transfer is under way, comes back without any caller's
//! help, and everything ends within 5 s: S1, S4, S9, S11, S14 and S15 hold, and the same id sent again changes the money
//! at most once. Each point is reached under both presumptions, in a log that also has a transfer under presumed abort.
//!
//! It cannot show what a power cut does: the page cache outlives a killed process, so what was written and not forced is
//! still there. It does not run two crashes at once. The points of heuristics are reached by an operator's commands in
//! `by_hand.rs` (`Reached::ByHand`).

use covenant_client::Presumption;
use covenant_fault::{CrashPoint, PRESUMED_COMMIT_POINTS};
use covenant_tests::checks::{Caller, Told};
use covenant_tests::load::Load;
use covenant_tests::old_log;
use covenant_tests::prelude::*;
use futures_util::{StreamExt, stream};

/// How many clusters run at the same time.
const AT_ONCE: usize = 4;

/// How long an answer that was on its way when a process died may take to arrive.
const LAST_ANSWER: Duration = Duration::from_millis(300);

/// A checkpoint after so many records, for the points inside one.
const CHECKPOINT_RECORDS: u64 = 40;

/// What a transfer does that reaches the point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Path {
    /// Both ledgers vote YES.
    Commit,
    /// Ledger A refuses, ledger B has voted YES or is about to.
    Overdraft,
}

/// What the coordinator says of the id before anybody sends it again. NOT_FOUND: the crash came before the decision.
type After = &'static str;

/// How a point is reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reached {
    /// By one transfer, in these processes one after the other.
    Transfer(Path, &'static [Who], After),
    /// At the start after a crash at this point, which left the transfer unfinished.
    Start(CrashPoint, &'static [Who], After),
    /// By many transfers, whichever is under way then.
    Load(&'static [Who]),
    /// By the first transfer after the number of outcomes reached its bound.
    Retention,
    /// By an operator, in another test.
    ByHand,
}

const COORDINATOR: &[Who] = &[Who::Coordinator];
const BOTH: &[Who] = &[Who::LedgerA, Who::LedgerB];
const YES_VOTER: &[Who] = &[Who::LedgerB];

fn plan(point: CrashPoint, presumption: Presumption) -> Reached {
    use CrashPoint as At;
    use Reached::{ByHand, Load, Retention, Start, Transfer};
    let coordinator = |path, after| Transfer(path, COORDINATOR, after);
    match point {
        At::PAckSent if presumption == Presumption::Commit => Transfer(Path::Overdraft, YES_VOTER, "ABORTED"),
        At::CExecuteReceived | At::CPrepareSentSome | At::CVotesAll => coordinator(Path::Commit, "NOT_FOUND"),
        // A killed process leaves what it wrote in the page cache, so the decision is found.
        At::CCommitAppended | At::CCommitForced | At::CCommitSentSome | At::CAcksAll | At::CEndAppended => {
            coordinator(Path::Commit, "COMMITTED")
        }
        // The messages wait for nothing: here they leave before the record is handed to the journal.
        At::CAbortSentSome => coordinator(Path::Overdraft, "NOT_FOUND"),
        At::CAbortAppended | At::CAbortForced => coordinator(Path::Overdraft, "ABORTED"),
        At::CRetainedForced => Retention,
        At::CStartSynced | At::CReplayMid => Start(At::CCommitForced, COORDINATOR, "COMMITTED"),
        At::CCheckpointMid => Load(COORDINATOR),
        At::PPrepareReceived
        | At::PPreparedAppended
        | At::PPreparedForced
        | At::PVoteSent
        | At::PDecisionReceived
        | At::PCommittedAppended
        | At::PCommittedForced
        | At::PAckSent => Transfer(Path::Commit, BOTH, "COMMITTED"),
        At::PAbortedAppended => Transfer(Path::Overdraft, YES_VOTER, "ABORTED"),
        At::PStartSynced | At::PReplayMid => Start(At::PVoteSent, BOTH, "COMMITTED"),
        At::PCheckpointMid => Load(YES_VOTER),
        At::CHeuristicForced | At::CForgetForced | At::PHeuristicForced | At::PForgottenForced => ByHand,
    }
}

#[tokio::test]
async fn every_crash_point_is_survived() {
    every_crash_point(Presumption::Abort, 2).await;
}

#[tokio::test]
async fn every_crash_point_is_survived_under_presumed_commit() -> Result<()> {
    every_crash_point(Presumption::Commit, 1).await;
    let [appended, forced, settled] = PRESUMED_COMMIT_POINTS;
    for (point, path, after) in [
        (appended, Path::Commit, "NOT_FOUND"),
        (forced, Path::Commit, "NOT_FOUND"),
        (settled, Path::Overdraft, "ABORTED"),
    ] {
        let (mut cluster, transfer) = (Cluster::crashing(Who::Coordinator, point).await?, transfer(path));
        let callers = until_death(
            &mut cluster,
            point,
            Who::Coordinator,
            (&transfer, Presumption::Commit),
        )
        .await?;
        cluster.coordinator.restart().await?;
        afterwards(cluster, &transfer, callers, after)
            .await
            .context(point)?;
    }
    Ok(())
}

/// Tries each point in at most so many of the processes that have it.
async fn every_crash_point(presumption: Presumption, processes: usize) {
    let rows = CrashPoint::ALL.iter().flat_map(|&point| {
        let who = match plan(point, presumption) {
            Reached::Transfer(_, who, _) | Reached::Start(_, who, _) | Reached::Load(who) => who,
            Reached::Retention => COORDINATOR,
            Reached::ByHand => &[],
        };
        who.iter().take(processes).map(move |&who| async move {
            run(point, who, presumption)
                .await
                .context(format!("{point} at {who:?}"))
        })
    });
    let mut failed: Vec<_> = stream::iter(rows).buffer_unordered(AT_ONCE).collect().await;
    failed.retain(Result::is_err);
    assert!(failed.is_empty(), "{failed:?}");
}

async fn run(point: CrashPoint, who: Who, presumption: Presumption) -> Result<()> {
    let (first, path, after) = match plan(point, presumption) {
        Reached::Transfer(path, _, after) => (point, path, after),
        Reached::Start(first, _, after) => (first, Path::Commit, after),
        Reached::Load(_) => return under_load(point, who, presumption).await,
        Reached::Retention => return at_retention(point, who, presumption).await,
        Reached::ByHand => bail!("{point} is not reached here"),
    };
    let mut cluster = Cluster::crashing(who, &format!("{first}:T")).await?;
    let transfer = transfer(path);
    let callers = until_death(&mut cluster, first.name(), who, (&transfer, presumption)).await?;
    let server = cluster.server(who);
    if first != point {
        server.respawn_as(&server.launch().plain().crash_at(point.name()))?;
        server.died_at(point.name()).await?;
        ensure!(server.process().stdout().is_empty(), "it said that it was ready");
    }
    server.restart().await?;
    afterwards(cluster, &transfer, callers, after).await
}

fn transfer(path: Path) -> Transfer {
    let amount = match path {
        Path::Commit => 100_000,
        Path::Overdraft => 2 * OPENING,
    };
    Transfer::new("T", amount)
}

/// Commits one transfer, sends this one and waits until the process dies at the point; the caller then goes away.
async fn until_death(
    cluster: &mut Cluster,
    at: &str,
    who: Who,
    (sent, presumption): (&Transfer, Presumption),
) -> Result<Vec<Caller>> {
    let warm_up = cluster.commits(&Transfer::new("W", 1_000)).await?;
    cluster.presume(presumption);
    let mut call = cluster.send(sent.transaction());
    cluster.server(who).died_at(at).await?;
    let told = match tokio::time::timeout(LAST_ANSWER, &mut call).await {
        Ok(answer) => Told::from(&answer??),
        Err(_) => Told::Nothing,
    };
    call.abort();
    Ok(vec![warm_up, sent.caller(told)])
}

/// Everything ends without a caller; then the same id is sent again.
async fn afterwards(cluster: Cluster, sent: &Transfer, mut callers: Vec<Caller>, after: After) -> Result<()> {
    let before = cluster.check(&callers).await?.account("bob")?.posted;
    let found = cluster.client().get(&sent.id, Some(sent.created), WAIT_LIMIT);
    found.await?.is(after)?;

    cluster.wait_joined().await?;
    let (again, fits) = (cluster.execute(sent).await?, sent.amount < OPENING);
    again.is(if fits { "COMMITTED" } else { "ABORTED" })?;
    callers.push(sent.caller(Told::from(&again)));
    cluster.check(&callers).await?;
    let is_first_effect = fits && after == "NOT_FOUND";
    let moved = if is_first_effect { sent.amount } else { 0 };
    cluster.ends_with(before + moved).await
}

/// Transfers until the process dies; each of them is then sent again.
async fn under_load(point: CrashPoint, who: Who, presumption: Presumption) -> Result<()> {
    let plan = Plan::new()?.with(who, |launch| launch.checkpoint_after(CHECKPOINT_RECORDS));
    let mut cluster = plan.crash_at(who, point.name()).start().await?;
    cluster.presume(presumption);
    let load = Load::start(&cluster, 16, Duration::from_secs(2), Duration::ZERO);
    cluster.server(who).died_at(point.name()).await?;
    let sent = load.end().await;
    cluster.server(who).restart().await?;
    cluster.check(&sent).await?;
    cluster.wait_joined().await?;
    cluster.presume(Presumption::Abort);
    for caller in &sent {
        let mut again = Transfer::new(&caller.id, 1);
        again.created = caller.created;
        cluster.commits(&again).await?;
    }
    cluster.check(&[]).await?;
    ensure!(cluster.bob().await? == i64::try_from(sent.len())?);
    Ok(())
}

/// The coordinator's log holds an outcome from an hour ago, and has room for one more.
async fn at_retention(point: CrashPoint, who: Who, presumption: Presumption) -> Result<()> {
    let plan = Plan::new()?.set("retention.max_retained_outcomes", 2);
    let an_hour_ago = covenant_client::unix_now() - 3_600_000;
    old_log::write(plan.coordinator.data_dir(), &[("OLD".into(), an_hour_ago)])?;
    let mut cluster = plan.crash_at(who, point.name()).start().await?;
    let transfer = transfer(Path::Commit);
    let callers = until_death(&mut cluster, point.name(), who, (&transfer, presumption)).await?;
    cluster.server(who).restart().await?;
    ensure!(cluster.quiet(QUIET_TIMEOUT).await?.account("bob")?.posted == 1_000);
    let old = cluster.client().get("OLD", Some(an_hour_ago), WAIT_LIMIT).await?;
    old.is("EXPIRED")?;
    // The mark is durable, so there is room: the id that ran into the bound commits.
    afterwards(cluster, &transfer, callers, "NOT_FOUND").await
}

#[tokio::test]
async fn a_point_that_is_not_reached_fails_and_says_so() -> Result<()> {
    let mut cluster = Cluster::crashing(Who::Coordinator, "c.abort.forced:T").await?;
    cluster.commits(&Transfer::new("T", 1_000)).await?;
    let process = cluster.coordinator.process();
    let died = process.died_at("c.abort.forced", LAST_ANSWER).await;
    assert_eq!(died.unwrap_err().to_string(), "c.abort.forced was not reached");
    cluster.outcome("T").await?.is("COMMITTED")
}
