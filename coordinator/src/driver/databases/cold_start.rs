//! Refuses the requests that must wait during a cold start, and compares the databases' proofs with the log (H13).

use covenant_agent::{BranchId, Undecided, Verdict, xa};
use covenant_rules::coordinator::Execute;
use covenant_rules::{Floor, Lsn, Name, TransactionId, UnixMillis};
use covenant_saga::Ask;
use tonic::{Code, Status};

use crate::clock::unix_millis;
use crate::driver::Driver;
use crate::refusal;

impl Driver {
    /// The low-water mark and the position that this participant may store.
    pub(crate) fn progress_for(&self, name: &Name) -> (Floor, Lsn) {
        if self.cold_start.withholds_progress && self.databases.losses.lost_tail.is_agent(name) {
            return (Floor::default(), 0);
        }
        (
            self.feed.losses.low_water(&self.machine, name, unix_millis),
            self.machine.position(),
        )
    }

    /// An idle agent must get the position too, because it is about to delete the proofs of its commits in this time.
    pub(in crate::driver) fn tell_agents_once_checked(&mut self) {
        if self.cold_start.withholds_progress && self.cold_start.end.doubted().is_none() {
            self.cold_start.withholds_progress = false;
            self.tell_agents_the_position();
        }
    }

    /// Whether this name is known to be a database's, even if its agent has not joined this start.
    pub(crate) fn is_database(&self, name: &Name) -> bool {
        let agents = &self.databases.agents;
        let has_agent = agents.report(name).is_some() && !self.machine.is_resource(name);
        has_agent || agents.used.contains(name) || self.cold_start.own_databases().any(|own| own == *name)
    }

    /// Fails if an abort would fence an id that the log may have lost.
    pub(crate) fn check_may_abort(
        &mut self,
        id: &TransactionId,
        created: Option<UnixMillis>,
    ) -> Result<(), Status> {
        let latest = self.machine.latest_of_earlier();
        if !self.cold_start.is_unchecked()
            || created.is_some_and(|created| created > latest)
            || self.retained(id)?.is_some()
        {
            return Ok(());
        }
        self.cold_start.wait_for_proofs(&self.machine)
    }

    /// Fails if this may be the repeat of a transaction that the log has lost. Without the vote of a database that is
    /// away, it would abort. A new id repeats one if it has the same key.
    pub(crate) fn check_may_run(&mut self, execute: &Execute) -> Result<(), Status> {
        let is_unasked = |(name, _): &(Name, _)| {
            self.roster().identity(name).is_some() && !self.cold_start.has_asked(name)
        };
        let has_key = |(_, operation): &(Name, std::sync::Arc<[u8]>)| xa::read_key(operation).is_some();
        if self.cold_start.is_unchecked()
            && (execute.created <= self.clock.started_at || execute.branches.iter().any(has_key))
            && execute.branches.iter().any(is_unasked)
            && self.retained(&execute.transaction_id)?.is_none()
        {
            return self.cold_start.wait_for_proofs(&self.machine);
        }
        Ok(())
    }

    /// Fails if this would change a paused saga, or may repeat the start of one that the log has lost.
    pub(crate) fn check_may_ask_saga(&self, id: &str, is_known: bool, ask: &Ask) -> Result<(), Status> {
        match ask {
            Ask::Start(start) if !is_known && start.created_unix_ms <= self.clock.started_at => {
                self.cold_start.wait_for_proofs(&self.machine)
            }
            Ask::Start(_) => Ok(()),
            _ if self.sagas.machine.is_paused(id) => {
                self.cold_start.wait_for_proofs(&self.machine)?;
                let why = "the wait is just ending; try again";
                Err(refusal::new(Code::Unavailable, "FENCES_WAIT", why))
            }
            _ => Ok(()),
        }
    }

    /// Looks for a proof whose commit the log does not have. The agent's Hello then makes the coordinator SUSPECT.
    pub(crate) fn explain_proofs(
        &mut self,
        name: &Name,
        proofs: &[BranchId],
        is_last: bool,
    ) -> Result<(), Status> {
        let log = self.machine.lineage();
        for branch in proofs.iter().filter(|branch| branch.log == log) {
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
            self.cold_start.note_proofs(name);
        }
        Ok(())
    }
}
