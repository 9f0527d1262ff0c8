//! Lets libraries attest their branches, and checks each vote that an agent gives without a look (A26).
//!
//! Any move can come between the prepare and that vote, so the other checks see what it leads to.

use covenant_agent::attestation::{self, Attestation, Judge};
use covenant_agent::progress::Row;
use covenant_agent::{BranchId, Event, xa};
use covenant_rules::Millis;

use crate::world::{Checked, Plant, World};

/// A run with accidents takes a millisecond for each move.
const MAX_AGE: Millis = 100;
const ROLE: u32 = 10;

/// A library's attestation, and the facts behind it.
#[derive(Clone, Debug)]
pub(crate) struct Attested {
    attestation: Attestation,
    at: Millis,
    server: u64,
    row: Row,
}

impl World {
    fn spell(&self, server: u64) -> String {
        (server * u64::from(!self.has(Plant::AttestAnyServer))).to_string()
    }

    /// What a library reads when it has prepared a branch in this database, or in an exact clone of it.
    pub(crate) fn attest(&self, database: usize, branch: &BranchId, is_clone: bool) -> Option<Attested> {
        let row = self.databases[database].row(branch.log);
        let row = row.filter(|_| self.setup.attests)?;
        let server = if is_clone {
            u64::MAX
        } else {
            self.accidents.0.servers[database]
        };
        let text = attestation::row(
            row.incarnation,
            row.position,
            row.marks.low_water,
            &self.spell(server),
        );
        Some(Attested {
            attestation: Attestation::new(self.now, ROLE, &text),
            at: self.now,
            server,
            row,
        })
    }

    /// The judge of a session that begins now.
    pub(crate) fn judge(&self, database: usize) -> Judge {
        let max_age = if self.has(Plant::AttestationNeverAges) {
            Millis::MAX
        } else {
            MAX_AGE
        };
        let mut judge = Judge::new(max_age, ROLE, self.spell(self.accidents.0.servers[database]));
        judge.note_clock(self.now, self.now);
        judge
    }

    /// Shows an event to the agent's judge. Returns whether it is a PREPARE that needs no look.
    pub(crate) fn is_attested(&mut self, agent: usize, event: &Event) -> Checked<bool> {
        let process = &mut self.agents[agent];
        let (database, Some(session)) = (process.database, &mut process.session.0) else {
            return Ok(false);
        };
        let branch = match event {
            Event::Prepare { branches, .. } => &branches[0],
            Event::Commit { xid, .. } => {
                session.judge.note_commit(*xid, self.now);
                return Ok(false);
            }
            _ => return Ok(false),
        };
        let application = self
            .applications
            .iter()
            .find(|one| one.named[database] == *branch);
        let Some(attested) = application.and_then(|one| one.attested.0[database].clone()) else {
            return Ok(false);
        };
        let (number, stored) = (branch.number | xa::ROOT_BITS, session.progress.stored());
        let of_root = [BranchId {
            number,
            ..branch.clone()
        }];
        if (session
            .judge
            .accept(Some(attested.attestation), &of_root, stored, self.now))
        .is_err()
        {
            self.see("attestation doubted");
            return Ok(false);
        }
        if attested.server != self.accidents.0.servers[database] {
            return Err("another server's attestation was accepted");
        }
        if self.now > attested.at + MAX_AGE || stored.check(Some(attested.row)).is_err() {
            return Err("an attestation was accepted that is old, or of a database that had gone back");
        }
        self.see(match self.databases[database].prepared().contains(branch) {
            true => "attestation accepted",
            false => "attestation accepted after an accident",
        });
        Ok(true)
    }
}
