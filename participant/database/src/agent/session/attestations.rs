//! Gives the judge of attestations its clock, and tells the operator if it accepts none (A26).
//!
//! An *attestation* is a library's word that its branch is prepared. It saves the *look*, the agent's own query before
//! a vote.

use std::time::Duration;

use covenant_agent::BranchId;
use covenant_agent::attestation::{Attestation, Doubt, Judge};
use covenant_agent::progress::Stored;
use covenant_rules::{Millis, ToCoordinator, UnixMillis, Xid};
use tokio::time::Instant;

/// After so many votes in a row have needed a look, the log says why.
const MANY_LOOKS: u64 = 100;

pub(super) struct Attestations {
    /// There is none if the agent always looks.
    judge: Option<Judge>,
    began: Instant,
    looks_in_a_row: u64,
}

impl Attestations {
    pub(super) fn new(judge: Option<Judge>) -> Self {
        Self {
            judge,
            began: Instant::now(),
            looks_in_a_row: 0,
        }
    }

    fn time_of(&self, moment: Instant) -> Millis {
        Duration::as_millis(&(moment - self.began)) as Millis
    }

    /// The OID of the agent's role, if it accepts attestations.
    pub(super) fn role(&self) -> Option<u32> {
        self.judge.as_ref().map(Judge::role)
    }

    pub(super) fn note_clock(&mut self, coordinator: UnixMillis, asked: Instant) {
        let asked = self.time_of(asked);
        if let Some(judge) = &mut self.judge {
            judge.note_clock(coordinator, asked);
        }
    }

    /// Notes that a COMMIT has arrived. If it stays unacknowledged for long, the agent looks again for every vote.
    pub(super) fn note_commit(&mut self, xid: Xid) {
        let now = self.time_of(Instant::now());
        if let Some(judge) = &mut self.judge {
            judge.note_commit(xid, now);
        }
    }

    pub(super) fn note_sent(&mut self, message: &ToCoordinator) {
        if let Some(judge) = &mut self.judge {
            judge.note_sent(message);
        }
    }

    /// Whether the vote for this operation needs no look.
    pub(super) fn accept(&mut self, operation: &[u8], branches: &[BranchId], stored: Stored) -> bool {
        let Some(judge) = &self.judge else { return false };
        let now = self.time_of(Instant::now());
        let Err(doubt) = judge.accept(Attestation::read(operation), branches, stored, now) else {
            self.looks_in_a_row = 0;
            return true;
        };
        self.looks_in_a_row += 1;
        if self.looks_in_a_row == MANY_LOOKS {
            let why = explain(doubt);
            tracing::info!(
                "{MANY_LOOKS} votes in a row have needed a look at the database; for the last one, {why}"
            );
        }
        false
    }
}

fn explain(doubt: Doubt) -> &'static str {
    match doubt {
        Doubt::Missing => {
            "there was no attestation: the application needs a current library and SELECT on covenant_agent.mark"
        }
        Doubt::Stale => "the attestation was older than agents.max_attestation_age_ms",
        Doubt::Different => "the attestation did not match the agent's server, database or marks",
        Doubt::Unconfirmed => "an earlier commit was not confirmed",
    }
}
