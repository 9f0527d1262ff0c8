//! Votes on a branch, with reservations and asserted versions taken into account.

use covenant_participant::Branch;
use covenant_rules::{Lsn, NoReason, UnixMillis, Vote};

use crate::claim::{self, Claim};
use crate::error::Error;
use crate::live::{Live, Voted};
use crate::operation::Movements;
use crate::record::Record;
use crate::refusal::Refusal;

impl Live {
    /// The vote, and the record that must be durable before it leaves.
    pub(crate) fn vote(&mut self, asked: &Branch, at: UnixMillis) -> Result<(Vote, Lsn), Error> {
        self.expire(at)?;
        if !self.state.reservations.has_pins() {
            // Fast path for debits and credits. A claim fails it with `Direction`, and takes the full check below.
            match self.prepare(asked, at)? {
                Voted::No(Refusal::Direction(..)) => {}
                voted => return Ok(voted.told()),
            }
        } else if let Some(voted) = self.early_vote(asked)? {
            return Ok(voted.told());
        }
        match self.check_with_claims(&asked.operation) {
            Ok((movements, claims)) => Ok(self.accept(asked, movements, claims, at)?.told()),
            Err(reason) => Ok((Vote::No(reason), 0)),
        }
    }

    /// Ends the reservations that have expired. It appends a record, so that replay needs no clock.
    pub(crate) fn expire(&mut self, now: UnixMillis) -> Result<(), Error> {
        if self.state.reservations.due(now).is_some() {
            self.last_expiry = self.append(Record::Expired(now))?;
        }
        Ok(())
    }

    fn check_with_claims(&self, operation: &[u8]) -> Result<(Movements, Vec<Claim>), NoReason> {
        let (movements, claims) = claim::decode(operation)?;
        self.state
            .reservations
            .check(&self.state.books, &movements, &claims)?;
        Ok((movements, claims))
    }
}
