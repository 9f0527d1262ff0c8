//! Gives the log to a member that can serve its databases (H10).
//!
//! The store has the identity of each database that the log works with. So a member whose URL leads elsewhere is known
//! even while no other one runs.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Instant;

use crate::log::State;
use crate::view::{ANNOUNCE_PERIOD, Seen};
use crate::{Access, Databases, Identities, Member, Tenure, lock};

impl Member {
    /// Whether one of this member's URLs leads to another database than the log's, or to one without its tables.
    pub(crate) fn has_other_databases(&self, state: &State) -> bool {
        let is_other = |(name, access): (&String, &Access)| match (access, state.databases.get(name)) {
            (Access::Reached(found), wanted @ Some(_)) => found.as_ref() != wanted,
            _ => false,
        };
        lock(&self.presence).databases.iter().flatten().any(is_other)
    }

    /// An operator has retired this name, so another database may become the log's.
    pub fn retire_database(&self, name: &str) {
        lock(&self.retired).insert(name.to_owned());
    }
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

/// The owner adds its databases to the list. An entry changes or goes only if a standby runs, and all members agree.
fn updated(mut known: Identities, own: &Databases, others: &[&Databases]) -> Identities {
    let all_agree =
        |agrees: &dyn Fn(&Databases) -> bool| !others.is_empty() && others.iter().all(|one| agrees(one));
    known.retain(|name, _| own.contains_key(name) || !all_agree(&|other| !other.contains_key(name)));
    for name in own.keys() {
        if let Some(identity) = reached(own, name)
            && (!known.contains_key(name) || all_agree(&|other| reached(other, name) == Some(identity)))
        {
            known.insert(name.clone(), identity.clone());
        }
    }
    known
}

/// What an owner knows about its own fitness.
pub(crate) struct Fitness {
    /// The process that gave it the log on purpose, and so does not get it back.
    giver: Option<u64>,
    /// The databases that it has served in this leadership. If one fails later, it probably does so for every member.
    has_served: BTreeSet<String>,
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
            outdone_since: None,
        }
    }

    /// Keeps the list of the log's databases, and hands the log over if a standby has been fitter for a lease.
    pub(crate) async fn watch(mut self, leadership: Weak<Tenure>) -> Option<()> {
        loop {
            tokio::time::sleep(ANNOUNCE_PERIOD).await;
            let leadership = leadership.upgrade().filter(|it| it.lasts())?;
            let member = &leadership.member;
            let (retired, own) = (
                lock(&member.retired).clone(),
                lock(&member.presence).databases.clone(),
            );
            let (changed, fitter) = self.look(member, &own.unwrap_or_default(), &retired);
            // After a failure, the next look finds the same change.
            if let Some(databases) = changed {
                drop(member.log.set_databases(&databases).await);
            } else {
                lock(&member.retired).retain(|name| !retired.contains(name));
            }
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

    /// The list of databases if it must change, and a fitter standby with a database that only it can serve.
    fn look(
        &mut self,
        member: &Member,
        own: &Databases,
        retired: &BTreeSet<String>,
    ) -> (Option<Identities>, Option<(String, String)>) {
        let (view, none) = (lock(&member.view), Databases::new());
        let others = Vec::from_iter(view.live_beside(&member.address));
        let tested = Vec::from_iter(
            others
                .iter()
                .map(|seen| seen.presence.databases.as_ref().unwrap_or(&none)),
        );
        let mut known = view.state.databases.clone();
        known.retain(|name, _| !retired.contains(name));
        let known = updated(known, own, &tested);
        let ours = served(own, &known);
        self.has_served.extend(ours.iter().copied().cloned());
        let gain = |(seen, databases): (&&Seen, &&Databases)| {
            let theirs = served(databases, &known);
            let is_lacked = |name: &&&String| {
                !self.has_served.contains(**name) && own.get(**name) != Some(&Access::Untested)
            };
            let may_take = seen.presence.can_take_over && Some(seen.presence.process) != self.giver;
            let name = theirs
                .iter()
                .find(is_lacked)
                .filter(|_| may_take && theirs.is_superset(&ours))?;
            Some((seen.presence.address.clone(), (*name).clone()))
        };
        let fitter = others.iter().zip(&tested).find_map(gain);
        (Some(known).filter(|known| *known != view.state.databases), fitter)
    }
}
