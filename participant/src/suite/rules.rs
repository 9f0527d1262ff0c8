//! Checks the rules of the contract, one function each.

use covenant_rules::participant::RecoveredState::{Committed, Forgotten, Heuristic, Prepared};
use covenant_rules::{Decision, NoReason, Vote};

use super::subject::{COORDINATOR, Subject};
use crate::Resource;

impl<R: Resource, F: AsyncFn() -> R> Subject<'_, R, F> {
    pub(super) async fn rc1_completion_is_durability(&mut self) {
        self.rule = "RC1: a YES survives a restart, with its operation";
        let (xid, operation) = (self.prepared().await.xid, self.samples.yes.clone());
        self.restart().await;
        self.check(self.recovered(xid), Some(Prepared { operation }));
        // Commit one recovered branch and one new branch.
        for xid in [xid, self.prepared().await.xid] {
            let before = self.state();
            self.commit(xid).await;
            assert_ne!(self.state(), before, "RC1: a completed commit has its effect");
        }
        let after = self.state();
        for rule in ["RC1: a commit survives a restart", "RC7: a replay applies once"] {
            self.rule = rule;
            self.restart().await;
            self.check((self.recovered(xid), &self.state()), (Some(Committed), &after));
        }
    }

    pub(super) async fn rc2_calls_are_repeatable(&mut self) {
        self.rule = "RC2: prepare again is YES again, and still one branch";
        let branch = self.prepared().await;
        self.check(self.prepare(&branch).await, Vote::Yes);
        self.check(self.in_doubt().await.len(), 1);
        self.rule = "RC2: commit again has no second effect, also after a restart";
        self.commit(branch.xid).await;
        let after = self.state();
        self.commit(branch.xid).await;
        self.check(&self.state(), &after);
        self.restart().await;
        self.commit(branch.xid).await;
        self.check(&self.state(), &after);
        self.rule = "RC2: abort again changes nothing";
        let xid = self.prepared().await.xid;
        self.abort(xid).await;
        self.abort(xid).await;
        self.check(self.state(), after);
        self.rule = "RC2: resolve again and forget again change nothing";
        let xid = self.prepared().await.xid;
        self.resolve(xid, Decision::Commit).await;
        let after = self.state();
        self.resolve(xid, Decision::Commit).await;
        self.check(&self.state(), &after);
        self.forget(xid).await;
        self.forget(xid).await;
        self.check(self.state(), after);
    }

    pub(super) async fn rc5_holds_survive(&mut self) {
        self.rule = "RC5: in_doubt() lists what is prepared and nothing else";
        let (first, aborted) = (self.prepared().await.xid, self.prepared().await.xid);
        let held = [first, self.prepared().await.xid].into();
        self.abort(aborted).await;
        self.check(&self.in_doubt().await, &held);
        self.restart().await;
        // An aborted branch may be back: its ABORTED is lazy (RC6).
        let listed = self.in_doubt().await;
        assert!(listed.is_superset(&held), "RC5: a restart keeps what is in doubt");
        for xid in listed {
            self.abort(xid).await;
        }
    }

    pub(super) async fn rc5_a_prepared_branch_excludes(&mut self) {
        let Some(exclusive) = &self.samples.exclusive else {
            return;
        };
        let holder = self.branch(exclusive);
        assert_eq!(self.prepare(&holder).await, Vote::Yes, "the sample `exclusive`");
        for restarted in [false, true] {
            if restarted {
                self.restart().await;
            }
            let other = self.branch(exclusive);
            let refused = matches!(self.prepare(&other).await, Vote::No(_));
            assert!(
                refused,
                "RC5: a prepared branch holds (after a restart: {restarted})"
            );
        }
        self.abort(holder.xid).await;
        let other = self.branch(exclusive);
        assert_eq!(self.prepare(&other).await, Vote::Yes, "RC6: an abort releases");
        self.abort(other.xid).await;
    }

    pub(super) async fn rc6_abort_leaves_nothing(&mut self) {
        self.rule = "RC6: an abort, also of an unknown branch, leaves no effect and nothing in doubt";
        let (before, branch) = (self.state(), self.prepared().await);
        let retry = self.retry(&branch);
        for xid in [branch.xid, retry.xid] {
            self.abort(xid).await;
            self.check((&self.state(), self.in_doubt().await.len()), (&before, 0));
        }
        self.rule = "RC6: a retry of an aborted transaction can prepare";
        self.check(self.prepare(&retry).await, Vote::Yes);
        self.abort(retry.xid).await;
    }

    pub(super) async fn rc9_once_per_transaction(&mut self) {
        let (committed, by_hand) = (self.prepared().await, self.prepared().await);
        self.commit(committed.xid).await;
        self.resolve(by_hand.xid, Decision::Commit).await;
        for after in ["its effect", "a new low-water mark", "a restart"] {
            for branch in [&committed, &by_hand] {
                let retry = self.retry(branch);
                match self.prepare(&retry).await {
                    Vote::No(reason) if &*reason.code == NoReason::DUPLICATE_TRANSACTION => {}
                    vote => panic!("RC9: after {after} a retry is a duplicate, not {vote:?}"),
                }
            }
            self.restart().await;
            self.raise_low_water_mark();
        }
        self.forget(by_hand.xid).await;
    }

    pub(super) async fn rc10_low_water_marks_drop_no_doubt_and_no_heuristic(&mut self) {
        self.rule = "RC10: a low-water mark never drops a branch in doubt or a heuristic";
        let (doubt, by_hand) = (self.prepared().await.xid, self.prepared().await.xid);
        self.resolve(by_hand, Decision::Abort).await;
        let floor = self.raise_low_water_mark();
        // Forces whatever was lazy, on a store that appends in order.
        let later = self.prepared().await.xid;
        self.restart().await;
        self.check(matches!(self.recovered(doubt), Some(Prepared { .. })), true);
        self.check(self.recovered(by_hand), Some(Heuristic(Decision::Abort)));
        self.rule = "RC10: no stored low-water mark is higher than the one that was given";
        let mut stored = self.recovered.floors.iter();
        self.check(stored.find(|(of, is)| *of == COORDINATOR && *is > floor), None);
        self.commit(doubt).await;
        self.abort(later).await;
        self.forget(by_hand).await;
    }

    pub(super) async fn rc11_heuristics_last_until_forgotten(&mut self) {
        for (what, committed) in [(Decision::Commit, true), (Decision::Abort, false)] {
            self.rule = "RC11: a manual decision has its effect and ends the doubt";
            let (before, xid) = (self.state(), self.prepared().await.xid);
            self.resolve(xid, what).await;
            let after = self.state();
            self.check((after != before, self.in_doubt().await.len()), (committed, 0));
            self.rule = "RC11: a heuristic survives a restart";
            self.restart().await;
            self.check(self.recovered(xid), Some(Heuristic(what)));
            self.rule = "RC11: forgetting undoes nothing, and keeps whether there was an effect";
            self.forget(xid).await;
            self.restart().await;
            self.check(self.recovered(xid), Some(Forgotten { committed }));
            self.check(self.state(), after);
        }
    }

    pub(super) async fn rc12_no_and_read_only_leave_no_trace(&mut self) {
        self.rule = "RC12: NO and READ_ONLY hold nothing, write nothing and have no effect";
        let (before, no) = (self.state(), self.branch(&self.samples.no));
        let vote = self.prepare(&no).await;
        assert!(matches!(vote, Vote::No(_)), "the sample `no` votes {vote:?}");
        let read_only = self.samples.read_only.as_ref().map(|sample| self.branch(sample));
        if let Some(read) = &read_only {
            assert_eq!(self.prepare(read).await, Vote::ReadOnly, "the sample `read_only`");
        }
        self.check(self.in_doubt().await.len(), 0);
        self.restart().await;
        for branch in read_only.into_iter().chain([no]) {
            self.check(self.recovered(branch.xid), None);
        }
        self.check(self.state(), before);
    }

    pub(super) async fn rc13_identity_and_positions(&mut self) {
        for position in [1_000, 7] {
            let mut branch = self.branch(&self.samples.yes);
            branch.position = position;
            assert_eq!(self.prepare(&branch).await, Vote::Yes, "the sample `yes`");
            self.commit(branch.xid).await;
        }
        self.rule = "RC13: each start has the same lineage, a higher counter and new bits";
        let before = self.recovered.identity;
        self.restart().await;
        let after = self.recovered.identity;
        self.check(after.lineage, before.lineage);
        self.check(after.incarnation.counter > before.incarnation.counter, true);
        self.check(after.incarnation.bits != before.incarnation.bits, true);
        self.rule = "RC13: the highest position stored in PREPARED comes back";
        let positions = self.recovered.positions.iter();
        let highest = positions.filter(|(of, _)| *of == COORDINATOR).max();
        self.check(highest, Some(&(COORDINATOR, 1_000)));
    }
}
