//! Votes on a branch (P2, P4, P5, P6). The server and the simulation both enter through [`Live::vote`].

use std::sync::Arc;

use covenant_codec::MAX_OPERATION_BYTES;
use covenant_participant::Branch;
use covenant_rules::{Lsn, NoReason, Noted, UnixMillis, Vote};

use crate::branch::Phase;
use crate::claim::{self, Claim};
use crate::error::Error;
use crate::live::{Live, wrong_state};
use crate::log::{Backlog, Log};
use crate::operation::Movements;
use crate::record::{Prepared, Record};
use crate::refusal::Refusal;
use crate::wire;

impl<L: Log> Live<L> {
    /// Checks a branch and, for a YES, holds what it needs and appends PREPARED.
    ///
    /// Returns the vote and the LSN that must be durable before the vote is sent, which is 0 for a NO.
    pub(crate) fn vote(&mut self, asked: &Branch, at: UnixMillis) -> Result<(Vote, Lsn), Error> {
        self.expire(at)?;
        if self.is_repeat(asked)? {
            // Waiting for the last appended record also covers the branch's own.
            return Ok((Vote::Yes, self.appended()));
        }
        if let Some(refusal) = self.early_refusal(asked)? {
            return Ok((Vote::No(refusal.into()), 0));
        }
        // `covenant status` shows the text of a NO with this code.
        if let Some(why) = self.log.why_gone() {
            return Ok((Vote::No(NoReason::new(Refusal::DiskFull.code(), &why)), 0));
        }
        let (mut movements, claims) = match self.check(&asked.operation) {
            Ok(checked) => checked,
            Err(reason) => return Ok((Vote::No(reason), 0)),
        };
        if movements.is_read_only() && claims.is_empty() {
            return Ok((Vote::ReadOnly, self.appended()));
        }
        let prepared = Prepared {
            xid: asked.xid,
            transaction_id: asked.transaction_id.clone(),
            operation: Arc::clone(&asked.operation),
            places: Noted(self.state.books.places(&mut movements)),
            movements,
            claims,
            position: asked.position,
            prepared_at: at,
            trace: asked.trace.clone(),
        };
        Ok((Vote::Yes, self.append(Record::Prepared(Arc::new(prepared)))?))
    }

    /// Ends the reservations that have expired. It appends a record, so that replay needs no clock.
    pub(crate) fn expire(&mut self, now: UnixMillis) -> Result<(), Error> {
        if self.state.reservations.due(now).is_some() {
            self.last_expiry = self.append(Record::Expired(now))?;
        }
        Ok(())
    }

    /// Whether the branch is already prepared with the same operation. Any other known branch is an error.
    pub(crate) fn is_repeat(&self, asked: &Branch) -> Result<bool, Error> {
        let Some(branch) = self.state.branches.get(&asked.xid) else {
            return Ok(false);
        };
        match &branch.phase {
            Phase::Prepared(prepared) if prepared.operation == asked.operation => Ok(true),
            _ => Err(wrong_state(asked.xid, branch, "prepare this operation")),
        }
    }

    /// Returns a reason to vote NO that can be found without decoding the operation.
    pub(crate) fn early_refusal(&self, asked: &Branch) -> Result<Option<Refusal>, Error> {
        if let Some(effect) = self.effect_of(&asked.transaction_id)? {
            return Ok(Some(Refusal::DuplicateTransaction {
                transaction_id: asked.transaction_id.clone(),
                xid: effect,
            }));
        }
        if let Some(Backlog { waiting, bound }) = self.log.backlog() {
            return Ok(Some(Refusal::Exhausted { waiting, bound }));
        }
        if self.log.is_full() {
            return Ok(Some(Refusal::DiskFull));
        }
        let (bytes, bound) = (asked.operation.len(), MAX_OPERATION_BYTES);
        Ok((bytes > bound).then_some(Refusal::TooLarge { bytes, bound }))
    }

    /// Decodes an operation, and checks it against the balances, the reservations and the asserted versions.
    fn check(&self, operation: &[u8]) -> Result<(Movements, Vec<Claim>), NoReason> {
        // Plain debits and credits need only the balances, unless a prepared branch asserts a version.
        if !self.state.reservations.has_pins() {
            match self.check_plain(operation) {
                // A leg is neither a debit nor a credit, so it may be a claim.
                Err(Refusal::Direction(..)) => {}
                checked => return Ok((checked?, Vec::new())),
            }
        }
        let (movements, claims) = claim::decode(operation)?;
        self.state
            .reservations
            .check(&self.state.books, &movements, &claims)?;
        Ok((movements, claims))
    }

    /// Decodes an operation without claims, and checks it against the balances.
    pub(crate) fn check_plain(&self, operation: &[u8]) -> Result<Movements, Refusal> {
        let movements = Movements::of(&wire::decode(operation)?)?;
        self.state.books.check(&movements)?;
        Ok(movements)
    }
}
