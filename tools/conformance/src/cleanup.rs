//! Brings the participant to a clean state before each rule and after the run.

use std::collections::BTreeSet;

use covenant_rules::{Decision, ToParticipant, Xid};

use crate::runner::{Checked, Coordinator, Runner, broken};
use crate::samples::Sample;
use crate::transcript::{ACK, INQUIRY, NO, Received, Who};

/// The maximum number of unfinished branches named in an error message.
const MAX_NAMED: usize = 10;

/// The maximum number of restarts during clean-up. ABORTED is not forced, so a kill may bring a branch back until a
/// later force covers it.
const MAX_LOOKS: usize = 5;

impl Runner {
    /// Before a rule: makes sure that the participant runs, has a session and has answered everything.
    pub(crate) async fn begin(&mut self) -> Checked {
        self.transcript.take();
        self.unseen.clear();
        self.aside.clear();
        self.over.clear();
        self.first_seq = self.next_seq;
        if let Some(status) = self.process.ended() {
            self.note(Who::Runner, "restarts the participant", &status.to_string());
            self.respawn()?;
        }
        if !self.is_at_home() {
            self.join().await?;
        }
        // A kill may have brought aborted branches back. Their inquiries are answered here.
        self.fence().await
    }

    /// Aborts the branches that a failed script left open.
    pub(crate) async fn abort_leftovers(&mut self) -> Checked {
        let open: Vec<ToParticipant> = self
            .attempts
            .iter()
            .filter(|(xid, decision)| {
                let is_committed = **decision == Some(Decision::Commit);
                xid.lineage == self.home.lineage && xid.seq >= self.first_seq && !is_committed
            })
            .map(|(xid, _)| ToParticipant::Abort(*xid))
            .collect();
        self.begin().await?;
        self.send(&open).await?;
        self.fence().await
    }

    /// Commits one `--yes`, or returns the NO that it got.
    pub(crate) async fn try_commit(&mut self) -> Checked<Option<Received>> {
        let (branch, vote) = self.vote_on(Sample::Yes).await?;
        if vote.is(NO) {
            return Ok(Some(vote));
        }
        self.commit_expecting(&branch, ACK).await?;
        Ok(None)
    }

    /// Ends every attempt of this run.
    pub(crate) async fn leave_nothing(&mut self) -> Checked {
        // The first attempt is a --no, which holds nothing, and no second one has begun.
        if self.next_seq <= 2 {
            return Ok(());
        }
        for decision in self.attempts.values_mut() {
            decision.get_or_insert(Decision::Abort);
        }
        let mut left = BTreeSet::new();
        for _ in 0..MAX_LOOKS {
            self.over.clear();
            self.restart().await?;
            left = self.unfinished().await?;
            if left.is_empty() {
                return Ok(());
            }
            // Only the coordinator that began an attempt may decide it, so act as each of those in turn.
            let foreign = left.iter().filter(|xid| xid.lineage != self.home.lineage);
            for (lineage, incarnation) in
                BTreeSet::from_iter(foreign.map(|xid| (xid.lineage, xid.incarnation)))
            {
                let other = Coordinator { lineage, incarnation };
                self.join_as(other, &[], None).await?;
                self.fence().await?;
            }
            self.join().await?;
            // A commit forces the aborts before it. If it fails, the next round still checks.
            let _ = self.try_commit().await;
        }
        let named = Vec::from_iter(left.iter().take(MAX_NAMED).map(Xid::to_string)).join(", ");
        broken(format!("it still asks about {} branches: {named}", left.len()))
    }

    /// Returns this run's attempts that the participant still inquires about or reports, and answers those messages.
    async fn unfinished(&mut self) -> Checked<BTreeSet<Xid>> {
        self.fence().await?;
        let (mut left, mut forget) = (BTreeSet::new(), Vec::new());
        for reply in &self.aside {
            if self.attempts.contains_key(&reply.xid) && (reply.is(INQUIRY) || reply.is_report()) {
                left.insert(reply.xid);
                forget.extend(reply.is_report().then_some(ToParticipant::Forget(reply.xid)));
            }
        }
        if !forget.is_empty() {
            self.send(&forget).await?;
        }
        Ok(left)
    }
}
