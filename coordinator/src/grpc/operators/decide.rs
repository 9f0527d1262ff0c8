//! Checks an operator's decision on a quarantined attempt against what the coordinator knows.
//!
//! The decision is final, and a COMMIT aborts every branch that it does not name. So one wrong name would commit half of
//! a transaction.

use covenant_rules::{Decision, Lineage, Name, Xid};
use tonic::{Code, Status};

use crate::driver::Driver;
use crate::refusal::{self, invalid};

pub(super) fn check(driver: &Driver, xid: Xid, decision: Decision, named: &[Name]) -> Result<(), Status> {
    check_attempt(driver, xid)?;
    for (at, name) in named.iter().enumerate() {
        if driver.roster().identity(name).is_none() {
            return Err(unknown(driver, name));
        }
        if named[..at].contains(name) {
            return Err(invalid(
                "participants",
                format!("{name} is named twice; name each once"),
            ));
        }
    }
    for (name, lineage) in driver
        .operators
        .inquirers
        .of(xid)
        .filter(|_| decision == Decision::Commit)
    {
        let is_holder = driver.roster().identity(name) == Some(lineage);
        let why = if is_holder && !named.contains(name) {
            format!(
                "{name} holds a branch of this attempt, which would abort while the others commit. Add {name} to the \
                 list. If its branch really must abort, first abort it there with `covenant branch resolve`"
            )
        } else if !is_holder && driver.machine.is_joined(name, lineage) {
            format!(
                "an earlier data directory or database of {name} holds a branch of this attempt, which this \
                 command would abort. First decide it there with `covenant branch resolve`"
            )
        } else {
            continue;
        };
        return Err(refused("PARTICIPANT_LEFT_OUT", name, &why));
    }
    Ok(())
}

/// A record without an XID may hide any attempt, so the machine alone would accept a mistyped one.
fn check_attempt(driver: &Driver, xid: Xid) -> Result<(), Status> {
    let durable = driver.machine.durable_state();
    let is_own = xid.lineage == driver.machine.lineage() || durable.former.contains(&xid.lineage);
    // The record of the start may be the corrupt one.
    let is_seen = durable.has_start_of(xid)
        || durable.quarantined.iter().any(|one| one.xid == Some(xid))
        || driver.operators.inquirers.of(xid).next().is_some();
    if is_own && is_seen {
        return Ok(());
    }
    let why = format!(
        "this coordinator did not begin the attempt {xid}, and nothing was done. Copy the XID from `covenant quarantine \
         list`. A branch of another coordinator is decided with `covenant branch resolve`"
    );
    Err(refusal::new(Code::FailedPrecondition, "NOT_QUARANTINED", why))
}

fn unknown(driver: &Driver, name: &Name) -> Status {
    let known = driver.machine.participants_after(None);
    let nearest = known
        .filter(|one| one.lineage != Lineage::NOBODY)
        .min_by_key(|one| strsim::osa_distance(name.as_str(), one.name.as_str()));
    let hint = nearest.map(|one| format!(" The nearest known name is {}.", one.name));
    let why = format!(
        "participant {name} never joined this coordinator, or was retired.{} If the name is right, start that \
         participant so that it joins; if it is gone for good, leave it out",
        hint.unwrap_or_default()
    );
    refused("PARTICIPANT_UNKNOWN", name, &why)
}

fn refused(reason: &str, name: &Name, why: &str) -> Status {
    let message = format!("nothing was done: {why}");
    refusal::with_values(
        Code::FailedPrecondition,
        reason,
        message,
        &[("participant", name)],
    )
}
