//! Takes the log back together with the database on whose server it is, while no coordinator runs (H13, H15).

use covenant_agent::{Undecided, Verdict};
use covenant_rules::{Lsn, Name};

use crate::database::State;
use crate::moves::Fault;
use crate::world::{Checked, DEADLINE_MS, Phase, Plant, World, lineage, name};

/// The log's end is in doubt.
#[derive(Clone, Debug)]
pub(crate) struct Unchecked {
    /// Where it ended when the doubt began.
    end: Lsn,
    /// The database that has not gone back.
    pub(crate) witness: usize,
    /// The databases that have shown their proofs to this start.
    asked: [bool; 2],
}

impl World {
    pub(crate) fn is_unchecked(&self) -> bool {
        self.accidents.0.unchecked.is_some()
    }

    /// Whether the agents are told no position and no low-water mark.
    pub(crate) fn withholds_progress(&self, server: usize) -> bool {
        server == 0 && self.is_unchecked() && !self.has(Plant::TellProgressUnchecked)
    }

    pub(crate) fn may_go_back(&self) -> bool {
        self.setup.shares_a_server && self.databases.len() == 2 && !self.has_forgotten
    }

    /// While the log is unchecked, only the coordinator and the connections fail.
    pub(crate) fn fits_unchecked(&self, fault: &Fault) -> bool {
        !self.is_unchecked() || matches!(fault, Fault::Restart(_) | Fault::Disconnect(_))
    }

    pub(crate) fn go_back(&mut self, at: usize, copy: usize) -> Checked {
        let end = self.accidents.0.log_ends[at][copy];
        self.restore_database(at, copy, true);
        let log = self.servers[0].machine.lineage();
        self.accidents.0.gone_back = Some((at, log, self.databases[at].marks_of(log).low_water));
        self.accidents.0.servers[at] += 1;
        (self.backup, self.now) = (None, self.now + DEADLINE_MS + 1);
        self.end_sessions(|process| process.server == 0 || process.database == at)?;
        self.accidents.0.unchecked = Some(Unchecked {
            end: end as Lsn,
            witness: 1 - at,
            asked: [false; 2],
        });
        self.replace_server(self.servers[0].put_back(end, self.now))?;
        (self.applications.iter_mut()).for_each(|one| one.phase = Phase::Gone);
        self.note_lost_log();
        // What could cover the loss up must get its chance.
        self.budget.sweeps += 4;
        self.accidents.0.was_put_back = true;
        // A lost decision that is in no database any more is as if it had never been made.
        let committed = self
            .databases
            .iter()
            .flat_map(|one| one.those(|one| one.state == State::Committed));
        let committed = Vec::from_iter(committed.map(|id| id.transaction_id));
        let server = &self.servers[0];
        (self.decided)
            .retain(|id| committed.contains(&id.transaction_id) || server.has_retained(&id.transaction_id));
        Ok(())
    }

    /// A coordinator starts on the log, and must ask every database again.
    pub(crate) fn begin_unchecked(&mut self) {
        let forgets_end = self.has(Plant::ForgetDoubtedEnd);
        if let Some(unchecked) = &mut self.accidents.0.unchecked {
            unchecked.asked = [false; 2];
            let server = &mut self.servers[0];
            if !forgets_end {
                server.beside.0.rules.lost_tail.begin_at(unchecked.end);
            }
        }
    }

    /// The agent is about to say Hello.
    pub(crate) fn show_proofs(&mut self, at: usize, name: &Name) {
        let server = &self.servers[0];
        let mut proofs = self.databases[at].proofs();
        proofs.retain(|id| id.log == server.machine.lineage());
        let mut verdicts =
            (proofs.iter()).filter_map(|id| Some(Verdict::of_listed(id, &server.view(self.now, id)?, name)));
        let is_unexplained =
            |one| matches!(one, Verdict::Undecided(Undecided::NotFound) | Verdict::InProgress);
        if self.is_unchecked() && verdicts.any(is_unexplained) {
            self.servers[0]
                .beside
                .0
                .rules
                .lost_tail
                .note_unexplained_proof(name);
        }
    }

    /// The agent has said Hello.
    pub(crate) fn note_asked(&mut self, at: usize) {
        let server = &mut self.servers[0];
        if let Some(unchecked) = &mut self.accidents.0.unchecked {
            server
                .beside
                .0
                .rules
                .lost_tail
                .forget_unexplained_proof(&name(at));
            unchecked.asked[at] = true;
            if unchecked.asked == [true; 2] && !server.machine.is_suspect() {
                self.accidents.0.unchecked = None;
            }
        }
    }

    /// The coordinator has stored that the log has gone back.
    pub(crate) fn renew_lineage(&mut self) -> Checked {
        self.see("log that has gone back renewed");
        self.accidents.0.unchecked = None;
        if self.has(Plant::KeepLineage) {
            return Ok(());
        }
        self.replace_server(self.servers[0].restored(lineage(9), self.now))
    }
}
