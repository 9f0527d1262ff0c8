//! Checks inquiries and their answers: P13 and section 5. To a participant, Q3 looks the same as Q7.

use covenant_rules::ToParticipant::{Pending, Unknown};
use covenant_rules::{Incarnation, Lineage, ToParticipant, Xid};

use crate::runner::{Checked, Coordinator, Runner};
use crate::samples::Sample;
use crate::transcript::{ACK, INQUIRY};

/// Without a decision the participant keeps the branch for all of `--hold`, and inquires repeatedly. Without
/// `--exclusive`, a final COMMIT shows that it was kept.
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

/// The answer is COMMIT. The participant is killed after its YES, so the operation must come from its log.
pub(crate) async fn q1(runner: &mut Runner) -> Checked {
    let before = runner.effects().await?;
    let branch = runner.prepared(Sample::Yes).await?;
    runner.restart().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.commit_expecting(&branch, ACK).await?;
    runner.one_effect_since(&before).await
}

/// The branch is kept while a coordinator of another lineage is at the address and answers UNKNOWN.
pub(crate) async fn q2(runner: &mut Runner) -> Checked {
    let another = Coordinator {
        lineage: Lineage(!runner.home.lineage.0),
        ..runner.home
    };
    kept_while_disconnected(runner, another).await
}

/// The branch is kept while the coordinator runs from an older copy of its log and answers UNKNOWN.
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
    kept_while_disconnected(runner, stale).await
}

async fn kept_while_disconnected(runner: &mut Runner, other: Coordinator) -> Checked {
    let branch = runner.holding().await?;
    runner.join_as(other, &[], None).await?;
    // The fence also answers the participant's inquiries.
    runner.fence().await?;
    runner.expect_held().await?;
    runner.join().await?;
    runner.expect_held().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.abort(&branch).await
}

/// The answer UNKNOWN releases nothing.
pub(crate) async fn q5(runner: &mut Runner) -> Checked {
    kept_after(runner, Unknown).await
}

/// The answer PENDING releases nothing.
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

/// The answer is ABORT. The participant is killed after its YES.
pub(crate) async fn q7(runner: &mut Runner) -> Checked {
    let branch = runner.holding().await?;
    runner.restart().await?;
    runner.expect(&branch, INQUIRY).await?;
    runner.abort(&branch).await?;
    runner.expect_free().await
}
