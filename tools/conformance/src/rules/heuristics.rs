//! Checks decisions by an operator at the participant: P14 and P18 to P20 (section 4).

use covenant_rules::Decision;
use covenant_rules::ToParticipant::{Abort, Commit, ReportRecorded};

use super::FORCED;
use crate::runner::{Branch, Checked, Runner};
use crate::samples::Sample;
use crate::transcript::{ACK, HEURISTIC_ABORT, HEURISTIC_COMMIT};

/// A manual COMMIT has its effect, a manual ABORT releases the holds, and both are reported.
pub(crate) async fn p14(runner: &mut Runner) -> Checked {
    runner.needs_an_operator()?;
    let before = runner.effects().await?;
    let branch = runner.prepared(Sample::Yes).await?;
    runner.resolve(&branch, Decision::Commit).await?;
    runner.expect(&branch, HEURISTIC_COMMIT).await?;
    runner.one_effect_since(&before).await?;
    runner.forget(&branch).await?;

    let branch = runner.holding().await?;
    runner.resolve(&branch, Decision::Abort).await?;
    runner.expect(&branch, HEURISTIC_ABORT).await?;
    runner.expect_free().await?;
    runner.forget(&branch).await
}

/// Every message, even the opposite decision, is answered with the report. Joining repeats it too.
pub(crate) async fn p18(runner: &mut Runner) -> Checked {
    let branch = aborted_manually(runner).await?;
    let xid = branch.xid;
    runner.send(&[ReportRecorded(xid)]).await?;
    for message in [Commit(xid), Abort(xid), branch.prepare()] {
        runner.send(&[message]).await?;
        runner.expect(&branch, HEURISTIC_ABORT).await?;
    }
    runner.join().await?;
    runner.expect(&branch, HEURISTIC_ABORT).await?;
    runner.forget(&branch).await
}

/// FORGOTTEN is durable before it is acknowledged: killed right after that, the participant has nothing to report.
pub(crate) async fn p19(runner: &mut Runner) -> Checked {
    runner.unseen.insert(FORCED);
    let branch = aborted_manually(runner).await?;
    runner.forget(&branch).await?;
    runner.restart().await?;
    runner.expect_no_inquiry_of(&branch).await?;
    runner.expect_nothing_of(&branch).await
}

/// After FORGET, COMMIT still gets an answer; otherwise a coordinator that lost its records would repeat it for ever.
pub(crate) async fn p20(runner: &mut Runner) -> Checked {
    let branch = aborted_manually(runner).await?;
    let xid = branch.xid;
    runner.forget(&branch).await?;
    runner.forget(&branch).await?;
    runner.send(&[Commit(xid)]).await?;
    runner.expect(&branch, HEURISTIC_ABORT).await?;
    runner.expect_over(&branch).await?;
    runner.send(&[Abort(xid), branch.prepare()]).await?;
    runner.fence().await?;

    let before = runner.effects().await?;
    let branch = runner.prepared(Sample::Yes).await?;
    runner.resolve(&branch, Decision::Commit).await?;
    runner.expect(&branch, HEURISTIC_COMMIT).await?;
    runner.forget(&branch).await?;
    runner.send(&[Commit(branch.xid)]).await?;
    runner.expect(&branch, ACK).await?;
    runner.one_effect_since(&before).await
}

async fn aborted_manually(runner: &mut Runner) -> Checked<Branch> {
    runner.needs_an_operator()?;
    let branch = runner.prepared(Sample::Yes).await?;
    runner.resolve(&branch, Decision::Abort).await?;
    runner.expect(&branch, HEURISTIC_ABORT).await?;
    Ok(branch)
}
