//! Section 5: what became of my branch? P13, and the answers by the row that gives them.
//!
//! Q3 answers as Q7 does, so nothing of its own can be seen of it.

use covenant_rules::ToParticipant::{Pending, Unknown};
use covenant_rules::{Incarnation, Lineage, ToParticipant, Xid};

use crate::runner::{Checked, Coordinator, Runner};
use crate::samples::Sample;
use crate::transcript::{ACK, INQUIRY};

/// No decision and no answer: it holds on, for as long as `--hold` asks, and asks more than once. What cannot be seen to be
/// held can still be committed.
pub(crate) async fn p13(runner: &mut Runner) -> Checked {
    let branch = runner.holding().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.hold(&branch).await?;
    if runner.samples.operation(Sample::Exclusive).is_some() {
        runner.expect_held().await?;
        return runner.abort(&branch).await;
    }
    let before = runner.effects().await?;
    runner.commit_expecting(&branch, ACK).await?;
    runner.one_effect_since(&before).await
}

/// COMMIT. The participant was killed since its YES, so the operation must come from its log.
pub(crate) async fn q1(runner: &mut Runner) -> Checked {
    let before = runner.effects().await?;
    let branch = runner.prepared(Sample::Yes).await?;
    runner.restart().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.commit_expecting(&branch, ACK).await?;
    runner.one_effect_since(&before).await
}

/// A coordinator with another log is at the address for a while. If it is asked, it answers UNKNOWN.
pub(crate) async fn q2(runner: &mut Runner) -> Checked {
    let another = Coordinator {
        lineage: Lineage(!runner.home.lineage.0),
        ..runner.home
    };
    kept_while_away(runner, another).await
}

/// The coordinator's log was put back to an earlier state for a while. If it is asked, it answers UNKNOWN.
pub(crate) async fn q4(runner: &mut Runner) -> Checked {
    let Incarnation { counter, bits } = runner.home.incarnation;
    let earlier = Incarnation {
        counter: counter - 1,
        bits: !bits,
    };
    let stale = Coordinator {
        incarnation: earlier,
        ..runner.home
    };
    kept_while_away(runner, stale).await
}

async fn kept_while_away(runner: &mut Runner, other: Coordinator) -> Checked {
    let branch = runner.holding().await?;
    runner.join_as(other, &[], None).await?;
    // Its inquiries are answered on the way.
    runner.fence().await?;
    runner.expect_held().await?;
    runner.join().await?;
    runner.expect_held().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.abort(&branch).await
}

/// UNKNOWN: nobody may say now.
pub(crate) async fn q5(runner: &mut Runner) -> Checked {
    kept_after(runner, Unknown).await
}

/// PENDING: not decided.
pub(crate) async fn q6(runner: &mut Runner) -> Checked {
    kept_after(runner, Pending).await
}

async fn kept_after(runner: &mut Runner, answer: fn(Xid) -> ToParticipant) -> Checked {
    let branch = runner.holding().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.send(&[answer(branch.xid)]).await?;
    runner.expect_held().await?;
    runner.expect_new_inquiry(&branch).await?;
    runner.abort(&branch).await
}

/// ABORT. The participant was killed since its YES.
pub(crate) async fn q7(runner: &mut Runner) -> Checked {
    let branch = runner.holding().await?;
    runner.restart().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.abort(&branch).await?;
    runner.expect_free().await
}
