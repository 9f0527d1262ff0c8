//! Checks what a participant recovers after a kill (section 2).

use tokio::time::Instant;

use crate::runner::{Checked, Runner, broken};
use crate::samples::Sample;
use crate::transcript::{ACK, NO};

/// How often the participant is killed between a COMMIT and its ACK.
const KILLS: u32 = 10;

/// The lineage stays, the incarnation rises and has new random bits.
pub(crate) async fn identity(runner: &mut Runner) -> Checked {
    let mut before = runner.last_hello()?;
    for _ in 0..2 {
        let now = runner.restart().await?;
        if (&now.name, now.lineage) != (&before.name, before.lineage) {
            return broken(format!(
                "{} of lineage {} came back as {} of lineage {}",
                before.name, before.lineage, now.name, now.lineage
            ));
        }
        if now.incarnation.counter <= before.incarnation.counter {
            return broken(format!(
                "incarnation {} came after {}; expected a higher one",
                now.incarnation.counter, before.incarnation.counter
            ));
        }
        if now.incarnation.bits == before.incarnation.bits {
            return broken("two starts have the same random bits");
        }
        before = now;
    }
    Ok(())
}

/// Holds are back before new work is taken: a rival PREPARE in the same frame as Welcome gets NO.
pub(crate) async fn holds(runner: &mut Runner) -> Checked {
    let branch = runner.prepared(Sample::Exclusive).await?;
    runner.expect_held().await?;
    runner.crash()?;
    let other = runner.branch(Sample::Exclusive)?;
    runner.join_as(runner.home, &[other.prepare()], None).await?;
    runner.expect(&other, NO).await?;
    runner.abort(&branch).await?;
    runner.expect_free().await
}

/// The effect and COMMITTED are one write: after a kill between COMMIT and ACK, repeating COMMIT leaves exactly one
/// effect. The kills are spread over the measured time of an ACK.
pub(crate) async fn atomic(runner: &mut Runner) -> Checked {
    runner.needs_a_probe("whether a kill during COMMIT leaves one effect")?;
    runner.effects().await?;
    let branch = runner.prepared(Sample::Yes).await?;
    let sent = Instant::now();
    runner.commit_expecting(&branch, ACK).await?;
    let step = sent.elapsed() / KILLS;
    for kill in 0..KILLS {
        let before = runner.effects().await?;
        let branch = runner.prepared(Sample::Yes).await?;
        runner.commit(&branch).await?;
        // Tokio's timer counts whole milliseconds, and a COMMIT is often faster.
        let _ = tokio::task::spawn_blocking(move || std::thread::sleep(step * kill)).await;
        runner.restart().await?;
        runner.commit_expecting(&branch, ACK).await?;
        runner.one_effect_since(&before).await?;
    }
    runner.noted = Some(format!(
        "killed {KILLS} times, up to {:.1?} after COMMIT",
        step * (KILLS - 1)
    ));
    Ok(())
}
