//! Gives an admin command to the machine, and writes its entry for the audit.
//!
//! The entry is in the same batch as the command's record, so neither is durable without the other.

use covenant_codec::Audited;
use covenant_rules::coordinator::{Event, Order};
use covenant_rules::{Control, Coordinator, Operator, RetentionLimits};

use super::Driver;
use super::handle::Pending;
use crate::clock::unix_millis;
use crate::transactions::callers::Caller;

impl Driver {
    /// The result comes when the command is durable and carried out, or refused.
    pub(crate) fn operate(&mut self, command: Order, by: Operator) -> Pending<()> {
        let (sender, pending) = Pending::new();
        let request = self.transactions.register(Caller::Operator(sender));
        if let Order::Control(Control::Retire(name)) = &command
            && self.machine.may(&command).is_ok()
        {
            self.databases.agents.retire(name);
            self.databases.resources.remove(name);
            self.lifecycle.retire_database(name);
            self.step_losses(|losses, driver| losses.retire(driver.facts(), name));
        }
        self.storage.audit_entry = Some(audit_entry(&self.machine, &command, &by));
        self.step(Event::Operate {
            request,
            order: command,
            by,
        });
        // An admin command that wrote no record gets no entry.
        self.storage.audit_entry = None;
        pending
    }
}

fn audit_entry(machine: &Coordinator, command: &Order, by: &Operator) -> Vec<u8> {
    let (xid, participants) = match command {
        Order::Forget { xid, participant } => (Some(*xid), std::slice::from_ref(participant)),
        Order::Decide {
            xid, participants, ..
        } => (Some(*xid), &participants[..]),
        Order::ClearSuspect => (None, &[][..]),
        Order::Control(Control::Drain(whom) | Control::Undrain(whom)) => (None, whom.as_slice()),
        Order::Control(Control::Retire(name)) => (None, std::slice::from_ref(name)),
        Order::Control(control) => (control.xid(), &[][..]),
    };
    let case = machine.case(command);
    let (name, before) = case.words();
    let (_, after) = case.after().words();
    let (before, after) = match command {
        Order::Control(Control::Retain(limits)) => (retention(machine.retention()), retention(*limits)),
        Order::Decide { decision, .. } => (before, format!("{after}({decision:?})")),
        _ => (before, after),
    };
    Audited {
        at: unix_millis(),
        by,
        order: &name,
        transaction_id: xid.and_then(|xid| machine.transaction_id(xid)),
        xid,
        participants,
        before: &before,
        after: &after,
    }
    .encode()
}

fn retention(limits: RetentionLimits) -> String {
    let (ms, outcomes, fences) = (limits.retention_ms, limits.max_outcomes, limits.max_fences);
    format!("{ms} ms, {outcomes} outcomes, {fences} fences")
}
