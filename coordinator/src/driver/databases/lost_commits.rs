//! Gives the machine for losses its facts, and carries out what it returns. It decides nothing.

use covenant_agent::xa::{Tag, XaId};
use covenant_losses::{Archive, Facts, KeyRefusal, LossMachine, LostKey};
use covenant_rules::coordinator::Execute;
use covenant_rules::{AbortReason, Floor, Lineage, Name, NoReason, TransactionId, Xid};
use tonic::{Code, Status};

use crate::clock::unix_millis;
use crate::databases::{Report, State};
use crate::driver::Driver;
use crate::refusal;
use crate::transactions::archive::OutcomeArchive;

const KEY_LOST: &str = "KEY_LOST";

impl Archive for OutcomeArchive {
    fn first_attempt(&self, log: Lineage, mark: Floor) -> Option<Xid> {
        self.attempts(log, mark, None).next()
    }

    fn decided(&self, xid: Xid) -> Option<covenant_rules::UnixMillis> {
        Some(self.by_xid(xid).ok()?.outcome?.decided)
    }

    fn has(&self, id: &TransactionId) -> bool {
        self.by_id(id).is_ok_and(|found| found.outcome.is_some())
    }

    fn has_dropped(&self) -> bool {
        self.bounds().0 > 0
    }
}

impl Driver {
    pub(crate) fn facts(&self) -> Facts<'_> {
        Facts {
            machine: &self.machine,
            losses: &self.feed.losses,
            archive: &self.transactions.archive,
            now: unix_millis(),
            uptime: self.clock.now(),
        }
    }

    /// Lets the machine for losses take a step, during which it can read the rest of the loop's state.
    pub(crate) fn step_losses<T>(&mut self, step: impl FnOnce(&mut LossMachine, &Self) -> T) -> T {
        let mut machine = std::mem::take(&mut self.databases.losses);
        let result = step(&mut machine, self);
        self.databases.losses = machine;
        result
    }

    /// Completes when the list is durable, including the changes of earlier calls that have not waited for that.
    pub(crate) fn losses_durable(&self) -> impl Future<Output = ()> + use<> {
        self.storage.journal.wait_durable(self.feed.changed_at)
    }

    /// Refuses a new transaction whose key an earlier one has used.
    pub(crate) fn claim_keys(&mut self, execute: &Execute) -> Result<(), Status> {
        let claimed = self.step_losses(|losses, driver| losses.claim_keys(driver.facts(), execute));
        let Err((known, LostKey { database, earlier })) = claimed else {
            return Ok(());
        };
        let (lost, or) = match known {
            KeyRefusal::Unconfirmed => {
                let why = format!(
                    "{database} has yet to confirm {earlier}, which used this key; send the request again"
                );
                return Err(refusal::new(Code::Unavailable, "KEY_UNCONFIRMED", why));
            }
            KeyRefusal::Lost => (
                format!("has lost its part of {earlier}, which may have used this key"),
                "",
            ),
            KeyRefusal::Doubted => (
                format!("may have lost keys that cannot be named ({earlier}), so even a new key is refused"),
                "",
            ),
            KeyRefusal::Unacknowledged => (
                format!("may have lost its part of {earlier}, which used this key"),
                "its agent has finished that transaction, or ",
            ),
        };
        let why = format!(
            "the database {database} {lost}, and this call ran nothing. The key can be used again when {or}an operator \
             has settled that with `covenant reconcile`"
        );
        Err(refusal::new(Code::FailedPrecondition, KEY_LOST, why))
    }

    /// Aborts a transaction that claimed a key again before its loss was known.
    pub(crate) fn abort_second_claim(&mut self, database: &Name, id: TransactionId) {
        // Its caller must learn of the loss, and only a NO can carry that code in the released formats.
        let why = "it has lost its part of an earlier transaction with this key, and an operator must settle that \
                   with `covenant reconcile`";
        let no = AbortReason::VoteNo(database.clone(), NoReason::new(KEY_LOST, why));
        drop(self.abort(id, None, no));
    }

    /// Shows as UNDECIDED the branches that were prepared for this database under another log, if no coordinator seems to
    /// end them (A17). That log is lost, or its coordinator is down.
    pub(crate) fn expose_orphans(&self, name: &Name, report: &mut Report) {
        let is_orphan = |id: XaId| {
            id.tag == Tag::of(name.as_str()) && self.databases.losses.is_orphan(self.facts(), &id.branch)
        };
        let summary = &mut report.summary;
        for one in &mut report.branches {
            if one.state() == State::Foreign && XaId::parse(&one.xa_id).is_some_and(is_orphan) {
                one.set_state(State::Undecided);
                one.detail = "it belongs to another log, which is lost or whose coordinator is down".into();
                summary.foreign = summary.foreign.saturating_sub(1);
                summary.prepared = summary.prepared.saturating_add(1);
                summary.findings = summary.findings.saturating_add(1);
            }
        }
    }
}
