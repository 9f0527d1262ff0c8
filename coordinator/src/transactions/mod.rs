//! Keeps what transactions need beside their state machine: callers, participants' sessions and finished outcomes.
//!
//! Nothing here decides an outcome. It holds what the machine has decided, until it is delivered or expires.

pub(crate) mod archive;
pub(crate) mod callers;
pub(crate) mod corruption;
mod early;
pub(crate) mod reply;
pub(crate) mod reply_queue;
pub(crate) mod send_queue;
pub(crate) mod sessions;
pub(crate) mod unconfirmed;

use std::collections::BTreeSet;

use covenant_rules::coordinator::RequestId;
use covenant_rules::{Millis, Name, Xid};
use foldhash::HashMap;

use crate::{Error, config};
use archive::OutcomeArchive;
use callers::Caller;
use unconfirmed::UnconfirmedAborts;

pub(crate) struct Transactions {
    pub(crate) archive: OutcomeArchive,
    /// Whether the archive may still have outcomes to expire.
    pub(crate) expiring: bool,
    pub(crate) unconfirmed: UnconfirmedAborts,
    /// Who waits for the machine's reply to each request.
    pub(crate) callers: HashMap<RequestId, Caller>,
    /// For commits that have not ended, the databases that have said that they are visible.
    pub(crate) visible: HashMap<Xid, BTreeSet<Name>>,
    last_request: RequestId,
    /// The default deadline of a transaction, and the longest.
    pub(crate) deadline_ms: (Millis, Millis),
}

impl Transactions {
    pub(crate) fn new(archive: OutcomeArchive, config: &config::Transactions) -> Self {
        Self {
            archive,
            expiring: true,
            unconfirmed: UnconfirmedAborts::default(),
            callers: HashMap::default(),
            visible: HashMap::default(),
            last_request: 0,
            deadline_ms: (config.default_deadline_ms, config.max_deadline_ms),
        }
    }

    /// Expires one slice of the archive.
    pub(crate) fn expire(&mut self) -> Result<(), Error> {
        self.expiring = self.archive.expire()?;
        Ok(())
    }

    pub(crate) fn register(&mut self, caller: Caller) -> RequestId {
        self.last_request += 1;
        self.callers.insert(self.last_request, caller);
        self.last_request
    }
}
