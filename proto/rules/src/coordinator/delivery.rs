//! Sends COMMIT, and repeats it with backoff and whenever the participant joins (C9, C11).

use super::{Coordinator, Effect, State};
use crate::{Backoff, Name, ToParticipant, Xid};

impl Coordinator {
    /// C9, C11: sends COMMIT to the unresolved YES voters that have a session, or to `only` one of them.
    pub(super) fn send_commits(&mut self, xid: Xid, only: Option<&Name>) {
        if self.is_paused(xid) {
            return;
        }
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        assert!(
            transaction.state == State::Committing,
            "COMMIT of {xid} in {:?}",
            transaction.state
        );
        let mut sent = false;
        for branch in &mut transaction.branches {
            let name = &branch.participant;
            let is_due = branch.voted_yes() && !branch.resolved && only.is_none_or(|only| only == name);
            let Some(lineage) = branch.lineage.filter(|_| is_due) else {
                continue;
            };
            let known = self.participants.get(name);
            let session = known.and_then(|known| known.sessions.get(&lineage).copied());
            if let Some(session) = session.filter(|_| !self.durable.decided_manually(xid, name, lineage)) {
                let message = ToParticipant::Commit(xid);
                self.effects.push(Effect::Send { session, message });
                branch.deliveries = branch.deliveries.saturating_add(1);
                branch.times.told(self.now);
                sent = true;
            }
        }
        // Keep a running timer: a participant that rejoins repeatedly must not delay the others' retries.
        if sent && transaction.timer.is_none() {
            self.arm_retry(xid);
        }
    }

    /// Sends COMMIT at once on an admin command, and restarts the backoff.
    pub(super) fn deliver_now(&mut self, xid: Xid) {
        self.set_timer(xid, None);
        if let Some(transaction) = self
            .transactions
            .get_mut(&xid)
            .filter(|t| t.state == State::Committing)
        {
            transaction.delivery = 0;
            self.send_commits(xid, None);
        }
    }

    fn arm_retry(&mut self, xid: Xid) {
        let backoff = Backoff {
            base_ms: self.limits.retry_base_ms,
            cap_ms: self.limits.retry_cap_ms,
        };
        let Some(transaction) = self.transactions.get_mut(&xid) else {
            return;
        };
        let pause = backoff.pause(xid, "", transaction.delivery);
        transaction.delivery = transaction.delivery.saturating_add(1);
        self.set_timer(xid, Some(self.now + pause));
    }
}
