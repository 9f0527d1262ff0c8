//! Asks the databases whether a log in PostgreSQL has lost its end, and lets fences wait for their answers (H13).
//!
//! A lost COMMIT looks like an id that was never used. A fence would then roll back the branches that are still prepared.

use std::collections::BTreeSet;

use covenant_agent::{BranchId, Undecided, Verdict};
use covenant_rules::coordinator::Execute;
use covenant_rules::{Lineage, Name, TransactionId, UnixMillis, Xid};
use covenant_saga::Ask;
use tonic::{Code, Status};

use crate::driver::Driver;
use crate::refusal;

/// The most names in a message.
const MAX_NAMED: usize = 5;

impl Driver {
    pub(crate) fn is_unchecked(&self) -> bool {
        (self.lifecycle.leadership.as_ref()).is_some_and(|leadership| leadership.is_unchecked())
    }

    /// The participants that the log knows, and the databases of this process. The log may have lost one of those.
    fn to_be_asked(&self) -> BTreeSet<Name> {
        let known = self.machine.participants_after(None);
        let known = known
            .filter(|one| one.lineage != Lineage::NOBODY)
            .map(|one| one.name);
        let own = self
            .lifecycle
            .leadership
            .iter()
            .flat_map(|it| it.member().database_names());
        known
            .chain(own.filter_map(|name| Name::new(&name).ok()))
            .collect()
    }

    fn runs_agent_of(&self, name: &Name) -> bool {
        let leadership = self.lifecycle.leadership.as_ref();
        leadership.is_some_and(|it| it.member().database_names().contains(&name.to_string()))
    }

    /// An agent has begun to join. A name that is not awaited could only fill the memory.
    pub(crate) fn expect_proofs(&mut self, name: &Name) {
        if self.is_unchecked() && (self.identity(name).is_some() || self.runs_agent_of(name)) {
            self.databases.asked.note_agent(name);
        }
    }

    pub(in crate::driver) fn before_hello(&mut self, name: &Name) {
        if self.runs_agent_of(name) {
            self.databases.asked.note_agent(name);
        }
        // What this start has appended must not hide the position of any participant (A13).
        self.databases.losses.lost_tail.note_agent(&self.machine, name);
    }

    pub(in crate::driver) fn after_hello(&mut self, name: &Name) {
        if self.identity(name).is_some() || self.runs_agent_of(name) {
            self.databases.asked.note_hello(name);
        }
        self.databases.losses.lost_tail.forget_unexplained_proof(name);
        self.end_cold_start_if_asked();
    }

    /// Whether the abort of an attempt without a record cannot be presumed yet (Q7).
    pub(in crate::driver) fn may_have_lost(&self, xid: Xid) -> bool {
        xid.incarnation != self.machine.incarnation() && self.wait_for_proofs().is_err()
    }

    /// Why fences wait, if they do.
    pub(crate) fn why_fences_wait(&self) -> Option<String> {
        let mut unasked = self.is_unchecked().then(|| self.to_be_asked())?;
        unasked.retain(|name| !self.databases.asked.has(name));
        let mut names = Vec::from_iter(unasked.iter().take(MAX_NAMED).map(Name::to_string)).join(", ");
        if unasked.len() > MAX_NAMED {
            names += &format!(" and {} more", unasked.len() - MAX_NAMED);
        }
        (!unasked.is_empty()).then(|| {
            format!(
                "no running coordinator knew the log's end, and {names} could not be asked about it yet. Until then, no \
                 earlier id without an outcome is aborted, and earlier sagas wait. Bring each back, with an agent of \
                 this version"
            )
        })
    }

    pub(in crate::driver) fn end_cold_start_if_asked(&mut self) {
        let is_over = match self.machine.is_suspect() {
            // SUSPECT fences nothing either, and neither does the log after it for the ids of this time.
            true => self.machine.durable_state().suspect.is_some(),
            false => self.why_fences_wait().is_none(),
        };
        if let Some(leadership) = self.lifecycle.leadership.as_ref().filter(|_| is_over) {
            leadership.mark_checked();
        }
    }

    /// Fails if an abort would fence an id that the log may have lost.
    pub(crate) fn check_may_abort(
        &mut self,
        id: &TransactionId,
        created: Option<UnixMillis>,
    ) -> Result<(), Status> {
        let latest = self.machine.latest_of_earlier();
        if !self.is_unchecked()
            || created.is_some_and(|created| created > latest)
            || self.retained(id)?.is_some()
        {
            return Ok(());
        }
        self.wait_for_proofs()
    }

    /// Fails if this may be the repeat of a transaction that the log has lost. Without the vote of a database that is
    /// away, it would abort.
    pub(crate) fn check_may_run(&mut self, execute: &Execute) -> Result<(), Status> {
        let is_unasked =
            |(name, _): &(Name, _)| self.identity(name).is_some() && !self.databases.asked.has(name);
        if self.is_unchecked()
            && execute.created <= self.clock.started_at
            && execute.branches.iter().any(is_unasked)
            && self.retained(&execute.transaction_id)?.is_none()
        {
            return self.wait_for_proofs();
        }
        Ok(())
    }

    /// Fails if this would change a paused saga, or may repeat the start of one that the log has lost.
    pub(crate) fn check_may_ask_saga(&self, id: &str, is_known: bool, ask: &Ask) -> Result<(), Status> {
        match ask {
            Ask::Start(start) if !is_known && start.created_unix_ms <= self.clock.started_at => {
                self.wait_for_proofs()
            }
            Ask::Start(_) => Ok(()),
            _ if self.sagas.machine.is_paused(id) => {
                let ending = || {
                    refusal::new(
                        Code::Unavailable,
                        "FENCES_WAIT",
                        "the wait is just ending; try again",
                    )
                };
                Err(self.wait_for_proofs().err().unwrap_or_else(ending))
            }
            _ => Ok(()),
        }
    }

    fn wait_for_proofs(&self) -> Result<(), Status> {
        let why = self.why_fences_wait().filter(|_| !self.machine.is_suspect());
        why.map_or(Ok(()), |why| {
            Err(refusal::new(Code::Unavailable, "FENCES_WAIT", why))
        })
    }

    /// Looks for a proof whose commit the log does not have. The agent's Hello then makes the coordinator SUSPECT.
    pub(crate) fn explain_proofs(
        &mut self,
        name: &Name,
        proofs: &[BranchId],
        is_last: bool,
    ) -> Result<(), Status> {
        for branch in proofs
            .iter()
            .filter(|branch| branch.log == self.machine.lineage())
            .collect::<Vec<_>>()
        {
            let view = self.transaction_of(branch)?.view;
            let is_unexplained = match Verdict::of_listed(branch, &view, name) {
                Verdict::Undecided(Undecided::NotFound) | Verdict::InProgress => true,
                // An earlier abort with a proof is a manual commit, which has been reported as such (A7).
                Verdict::Rollback => view
                    .xid
                    .is_some_and(|xid| xid.incarnation == self.machine.incarnation()),
                Verdict::Commit(_) | Verdict::Undecided(_) => false,
            };
            if is_unexplained && self.databases.losses.lost_tail.note_unexplained_proof(name) {
                let transaction_id = branch.transaction_id.as_str();
                tracing::error!(code = "SUSPECT", database = %name, transaction_id, "a database has a commit that the log has lost");
            }
        }
        if is_last {
            self.databases.asked.note_proofs(name);
        }
        Ok(())
    }
}
