//! Gives the log to a member that can serve its databases (H10).
//!
//! The store has the identity of each database that the log works with. So a member whose URL leads elsewhere is known
//! even while no other one runs.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Instant;

use crate::log::{Presence, State};
use crate::view::{ANNOUNCE_PERIOD, Seen};
use crate::{Access, Databases, Identities, Member, Tenure, lock};

impl Member {
    pub(crate) fn has_other_databases(&self, state: &State) -> bool {
        has_others(&lock(&self.presence), &state.databases)
    }

    /// The address of the standby that gets the log if no operator names one.
    pub fn successor(&self) -> Option<String> {
        let (standbys, view) = (self.standbys(), lock(&self.view));
        let is_ours = |seen: &Seen| !has_others(&seen.presence, &view.state.databases);
        let mut addresses = standbys.into_iter().map(|one| one.address);
        addresses.find(|address| view.members.get(address).is_some_and(is_ours))
    }

    /// Lets another database become the log's under this name, because an operator has retired it or the new one is whole.
    pub fn retire_database(&self, name: &str) {
        lock(&self.retired).insert(name.to_owned());
    }
}

/// Whether one of a member's URLs leads to another database than the log's, or to one without its tables.
fn has_others(member: &Presence, wanted: &Identities) -> bool {
    let is_other = |(name, access): (&String, &Access)| match (access, wanted.get(name)) {
        (Access::Reached(found), wanted @ Some(_)) => found.as_ref() != wanted,
        _ => false,
    };
    member.databases.iter().flatten().any(is_other)
}

fn reached<'a>(databases: &'a Databases, name: &str) -> Option<&'a String> {
    match databases.get(name)? {
        Access::Reached(identity) => identity.as_ref(),
        Access::Untested | Access::Failed(_) => None,
    }
}

/// The log's databases that a member with these results can serve.
fn served<'a>(databases: &Databases, wanted: &'a Identities) -> BTreeSet<&'a String> {
    let is_served = |(name, identity): &(&String, &String)| reached(databases, name) == Some(identity);
    wanted.iter().filter(is_served).map(|(name, _)| name).collect()
}

/// What an owner knows about its own fitness.
pub(crate) struct Fitness {
    /// The process that gave it the log on purpose, and so does not get it back.
    giver: Option<u64>,
    /// The databases that it has served in this leadership. If one fails later, it probably does so for every member.
    has_served: BTreeSet<String>,
    /// The identities that retired names had. They may be about to be replaced, so they are not listed again.
    retired: Identities,
    /// Since when a standby has been fitter.
    outdone_since: Option<Instant>,
}

impl Fitness {
    /// For the owner that takes the log in this state.
    pub(crate) fn after(seen: &State) -> Self {
        let named = |to: &String| !to.is_empty();
        let last = (seen.owner.as_ref()).filter(|last| last.released_to.as_ref().is_some_and(named));
        let giver = last.and_then(|last| seen.members.iter().find(|(one, _)| one.address == last.address));
        Self {
            giver: giver.map(|(one, _)| one.process),
            has_served: BTreeSet::new(),
            retired: Identities::new(),
            outdone_since: None,
        }
    }

    /// Keeps the list of the log's databases, and hands the log over if a standby has been fitter for a lease.
    pub(crate) async fn watch(mut self, leadership: Weak<Tenure>) -> Option<()> {
        loop {
            tokio::time::sleep(ANNOUNCE_PERIOD).await;
            let leadership = leadership.upgrade().filter(|it| it.lasts())?;
            let member = &leadership.member;
            let own = lock(&member.presence).databases.clone().unwrap_or_default();
            let stored = lock(&member.view).state.databases.clone();
            for name in std::mem::take(&mut *lock(&member.retired)) {
                self.retired
                    .extend(stored.get(&name).map(|identity| (name, identity.clone())));
            }
            let known = self.updated(stored.clone(), &own);
            if known != stored {
                // After a failure, the next look finds the same change.
                drop(member.log.set_databases(&known).await);
            }
            let fitter = self.fitter(member, &own, &known);
            self.outdone_since = fitter.as_ref().and(self.outdone_since.or(Some(Instant::now())));
            if let Some(((address, database), since)) = fitter.zip(self.outdone_since)
                && since.elapsed() > member.settings.lease()
            {
                tracing::error!(
                    code = "STANDBY_LACKS_DATABASE",
                    "this coordinator hands the log over to {address}, because it cannot serve the database {database}"
                );
                leadership.release(&address).await;
            }
        }
    }

    /// The list without the retired names, and with the owner's new databases if it belongs to the log's site.
    fn updated(&self, mut known: Identities, own: &Databases) -> Identities {
        known.retain(|name, identity| self.retired.get(name) != Some(identity));
        if known.is_empty() || !served(own, &known).is_empty() {
            for name in own.keys() {
                if let Some(identity) = reached(own, name).filter(|it| self.retired.get(name) != Some(it)) {
                    known.entry(name.clone()).or_insert_with(|| identity.clone());
                }
            }
        }
        known
    }

    /// The address of a fitter standby, and a database that only it can serve.
    fn fitter(&mut self, member: &Member, own: &Databases, known: &Identities) -> Option<(String, String)> {
        let ours = served(own, known);
        self.has_served.extend(ours.iter().copied().cloned());
        let is_lacked =
            |name: &&&String| !self.has_served.contains(**name) && own.get(**name) != Some(&Access::Untested);
        let gain = |Seen { presence, .. }: &Seen| {
            let theirs = served(presence.databases.as_ref()?, known);
            let may_take = presence.can_take_over && Some(presence.process) != self.giver;
            let name = theirs
                .iter()
                .find(is_lacked)
                .filter(|_| may_take && theirs.is_superset(&ours))?;
            Some((presence.address.clone(), (*name).clone()))
        };
        lock(&member.view).live_beside(&member.address).find_map(gain)
    }
}
