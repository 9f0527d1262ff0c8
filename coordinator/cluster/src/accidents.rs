//! Decides who may take a log whose PostgreSQL has failed over, was restored or cloned, or has lost data (H12 to H14).
//!
//! Unlike etcd, such a database can go back in time as a part of its ordinary life. Only a process that knew the log
//! before can tell whether it has, so without one an operator must say so.

use std::time::Instant;

use crate::log::{Closure, Cursor, Owner, State, Unchecked};
use crate::replica::{each_batch, place};
use crate::store::Change;
use crate::witness::{Event, Verdict};
use crate::{Error, Member, lock};

/// A rewritten log begins this far after all known replicas and batches, so that every other member loads it anew.
const REWRITE_GAP: u64 = 1 << 40;

/// What `covenant log accept` has to accept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acceptance {
    /// The log is at another place, and nobody knows whether it is whole.
    Moved,
    /// The database has lost the log's end, and this member's replica takes its place.
    WentBack,
}

impl Member {
    /// Lets this member go on with a log that has moved or gone back. `None` if the log has done neither.
    ///
    /// `audit` makes the entry for the audit log. If it gives none, nothing changes.
    ///
    /// # Errors
    /// Why this member must not be the one.
    pub fn accept(
        &self,
        audit: impl FnOnce(Acceptance) -> Option<Vec<u8>>,
    ) -> Result<Option<Acceptance>, String> {
        let state = lock(&self.view).state.clone();
        let accepted = match state.change() {
            _ if state.has_gone_back() => Acceptance::WentBack,
            Some(_) => Acceptance::Moved,
            None if state.head.is_some() => return Ok(None),
            None => return Err("this coordinator has not read the log yet; try again".to_owned()),
        };
        if let Some(best) = self.longer_replica().filter(|_| accepted == Acceptance::WentBack) {
            return Err(format!(
                "the replica of {best} has more of the log; give that address as --endpoint"
            ));
        }
        let is_rewriting = state.closure() == Some(Closure::Rewriting);
        let refusal = match self.replica.offset() {
            None if is_rewriting => Some(
                "writing the log again was interrupted, and only a coordinator that has its directory can finish that; \
                 without one, restore a backup",
            ),
            None => Some("this coordinator is still loading the log; try again"),
            // The replica would take the place of the only copy of the later decisions.
            Some(own) if accepted == Acceptance::WentBack && !is_rewriting && own < state.end() => Some(
                "the database has more of the log than this replica; start a coordinator on an empty directory, and \
                 give its address as --endpoint",
            ),
            Some(_) => None,
        };
        if let Some(why) = refusal {
            return Err(why.to_owned());
        }
        if let Some(entry) = audit(accepted) {
            lock(&self.witness).step(Event::Accepted(&state, entry));
        }
        Ok(Some(accepted))
    }

    /// The coordinator at which an operator must accept the log, if this member waits for that.
    pub fn accept_at(&self) -> Option<String> {
        let best = match self.problem()?.0 {
            "LOG_MOVED" => None,
            "LOG_WENT_BACK" => self.longer_replica(),
            _ => return None,
        };
        Some(best.unwrap_or_else(|| self.address.clone()))
    }

    /// The address of the live member with the longest replica, if that is longer than this one's.
    fn longer_replica(&self) -> Option<String> {
        let (own, view) = (self.replica.offset().unwrap_or(0), lock(&self.view));
        let longest = view
            .live_beside(&self.address)
            .max_by_key(|seen| view.durable(seen));
        longest
            .filter(|seen| view.durable(seen) > own)
            .map(|seen| seen.presence.address.clone())
    }

    /// H12: whether the log may be taken where it is now.
    pub(crate) fn may_take_here(&self, state: &State) -> Result<bool, Error> {
        let change = match lock(&self.witness).verdict(Instant::now(), state, self.replica.is_borrowed()) {
            Verdict::Take => return Ok(true),
            Verdict::Wait => return Ok(false),
            Verdict::AskOperator(change) => change,
        };
        let what = match change {
            Change::Database => "was loaded from a dump, or its server was upgraded".to_owned(),
            Change::Timeline => {
                "has failed over or was restored, and no running coordinator knows that it is whole"
                    .to_owned()
            }
            Change::Hosts => {
                let place = state.owner.as_ref().and_then(|last| last.place.as_ref());
                let hosts = place.map(|place| place.hosts.join(","));
                format!(
                    "was last used at {}, so this is a clone or a new address",
                    hosts.unwrap_or_default()
                )
            }
        };
        Err(Error::Moved(format!(
            "the log's database {what}. If no other copy of it is in use, run `covenant log accept --endpoint {} \
             --reason WHY`",
            self.address
        )))
    }

    /// H14: once an operator has said so, uploads this member's replica beside a log that has gone back, and then
    /// switches to it.
    pub(crate) fn rewrite_if_accepted(&self, seen: &State) -> Result<(), Error> {
        let audit = lock(&self.witness).acceptance(seen);
        let (Some(audit), Some(own)) = (audit, self.replica.cursor()) else {
            let best = self.longer_replica().unwrap_or_else(|| self.address.clone());
            return Err(Error::WentBack(format!(
                "{}. Start every coordinator that still has its directory, and run `covenant log accept --endpoint {best} \
                 --reason WHY`",
                seen.closed.as_deref().unwrap_or_default()
            )));
        };
        let uploaded = seen.rewrite.map_or(0, |interrupted| interrupted.offset);
        let beginning = Cursor {
            offset: own.offset.max(seen.end()).max(uploaded) + REWRITE_GAP,
            digest: crate::random()?,
            ..own
        };
        let interrupted =
            || Error::WentBack("writing the log again was interrupted; repeat the command".to_owned());
        // Another member may be uploading, and its batches must then stay.
        let begun = self.wait(self.log.begin_rewrite(seen, beginning))?;
        // If this try fails, the operator decides about the next, because each one writes the whole log.
        lock(&self.witness).step(Event::UsedAcceptance);
        (begun.rewrite == Some(beginning)).ok_or_else(interrupted)?;
        while self.wait(self.log.store.delete_uploads_below(beginning.offset))? {}
        tracing::info!("writing the log again from this coordinator's replica");
        let end = each_batch(&self.replica, beginning, |cursors, batch| {
            let state = self.wait(self.log.append_rewrite(seen, cursors, batch.into()))?;
            (state.rewrite == Some(cursors[1])).ok_or_else(interrupted)
        })?;
        let released = Owner {
            released_to: Some(self.address.clone()),
            ..self.next_owner(seen)?
        };
        let unchecked = Unchecked {
            has_lost: true,
            audit: Some(audit),
            end: None,
        };
        let state = self.wait(
            self.log
                .finish_rewrite(seen, [beginning, end], &released, unchecked),
        )?;
        if state.head != Some(end) {
            return Err(interrupted());
        }
        place(&self.replica, end)
    }
}
