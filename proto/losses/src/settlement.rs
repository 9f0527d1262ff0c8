//! Leads a *settlement*, an operator's word that the data of a lost commit is corrected, through its states: the agents
//! join, the business keys are corrected, the records are written, and the agents store their progress (A15).
//!
//! An agent's *inventory* lists a settled loss again unless the database has stored a later position of the log. So a
//! settlement waits for the inventory that follows when a name is retired, and then for that position. It also waits
//! for the other databases to delete their proofs of the commit, which would bring the loss back as a doubt if the log
//! were lost (A23). Each state can be repeated after a takeover.

use std::collections::{BTreeMap, BTreeSet};

use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::{Loss, SettleLossesRequest, Settlement, UsedKey};
use covenant_rules::{Millis, Name, Xid};

use crate::machine::{Facts, LossMachine, hazards};

/// How long a settlement waits for an agent to store its mark.
const MARK_WAIT_MS: Millis = 5_000;

/// Why nothing can be settled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// This database's agent has not joined, so its list may still change.
    Away(Name),
    /// This database has the keys, and has not joined since it was retired.
    KeysAway(Name),
}

/// What the driver does before it asks for the next step. If that fails, so does the command.
#[derive(Clone, Debug)]
pub enum Step {
    /// It waits a moment.
    Wait,
    /// It has this database's agent insert the keys or, for a reversal, delete them.
    Correct(Name, Vec<UsedKey>),
    /// It writes the records at once, each with its position as `settled_at`, forgets their attempts, and waits until all
    /// is durable. Only a *hazard* has an attempt: a commit whose branch the database lost before it could acknowledge.
    Write(Vec<(Option<Xid>, LossRecord)>),
    /// It answers with these ids.
    Done(Vec<String>),
}

/// One operator's command to settle losses, while it is under way. It is not stored.
#[derive(Clone, Debug)]
pub struct Settling {
    /// The ids that the operator has named. Once the list has been read, only those that were on it.
    ids: BTreeSet<String>,
    request: SettleLossesRequest,
    /// The databases whose keys are corrected.
    corrected: BTreeSet<Name>,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    /// Nothing is written yet.
    Open,
    /// The records are durable. These databases lacked or shared the commits.
    Written(BTreeSet<Name>),
    /// The count of sweeps that each of those must reach, and the uptime at which the command stops waiting for that.
    Storing(Vec<(Name, u64)>, Millis),
}

impl Settling {
    /// Begins a command.
    #[must_use]
    pub fn new(mut request: SettleLossesRequest) -> Self {
        Self {
            ids: request.ids.drain(..).collect(),
            request,
            corrected: BTreeSet::new(),
            state: State::Open,
        }
    }

    /// Begins a command that says that these losses were completed.
    #[must_use]
    pub fn completed(ids: Vec<String>) -> Self {
        Self::new(SettleLossesRequest {
            ids,
            settlement: Settlement::Completed.into(),
            ..SettleLossesRequest::default()
        })
    }

    /// The record that settles this entry.
    fn record(&self, loss: Loss) -> LossRecord {
        // This is shown only if the loss is listed again.
        let how = match self.request.settlement() {
            Settlement::Reversed => "undone and settled with --reversed",
            Settlement::Completed | Settlement::Unspecified => "settled with --completed",
        };
        let detail = format!("it was {how} before this loss; check whether that correction is still there");
        LossRecord {
            loss: Some(Loss { detail, ..loss }),
            settled: true,
            ..LossRecord::default()
        }
    }
}

impl LossMachine {
    /// The next step of a settlement. Call it until it gives [`Step::Done`]. `has_agent` says whether an agent reports
    /// under a name, even without a session.
    ///
    /// # Errors
    /// If the command is refused.
    pub fn settle(
        &self,
        facts: Facts<'_>,
        command: &mut Settling,
        has_agent: impl Fn(&Name) -> bool,
    ) -> Result<Step, Obstacle> {
        let sweeps = |name: &Name| self.databases.get(name).map_or(0, |one| one.sweeps);
        if let State::Written(names) = &command.state {
            // The first sweep that ends may have begun before the records were durable.
            let due = names.iter().map(|name| (name.clone(), sweeps(name) + 2));
            command.state = State::Storing(due.collect(), facts.uptime + MARK_WAIT_MS);
        }
        let State::Storing(due, until) = &command.state else {
            return self.settle_open(facts, command, |name| {
                facts.holder(name).is_none() && !has_agent(name)
            });
        };
        let is_storing = |(name, due): &(Name, u64)| match facts.is_connected(name) {
            true => {
                self.databases.get(name).is_some_and(|one| one.sweeps < *due) && !facts.losses.has_open(name)
            }
            false => {
                facts.uptime < self.rejoined_by
                    && facts.holder(name).is_some()
                    && !facts.machine.is_resource(name)
            }
        };
        Ok(match facts.uptime < *until && due.iter().any(is_storing) {
            true => Step::Wait,
            false => Step::Done(command.ids.iter().cloned().collect()),
        })
    }

    /// The steps until the records are written. `is_gone` says that a name is retired, and no agent has come for it.
    fn settle_open(
        &self,
        facts: Facts<'_>,
        command: &mut Settling,
        is_gone: impl Fn(&Name) -> bool,
    ) -> Result<Step, Obstacle> {
        let listed = command.ids.iter().flat_map(|id| facts.losses.open_of(id));
        let mut found = Vec::from_iter(listed.map(|one| (None, one.clone())));
        // The entry of a replaced log names no database.
        let database = |(_, one): &(_, Loss)| Name::new(&one.database).ok();
        let hazards = hazards(facts.machine).filter(|(_, one)| command.ids.contains(&one.id));
        found.extend(hazards.map(|(xid, one)| (Some(xid), one)));
        let names = BTreeSet::from_iter(found.iter().filter_map(database));
        let keys = keys_of(&found);
        let mut concerned = names.iter().chain(keys.keys());
        if concerned.any(|name| self.is_expected(facts, name)) {
            return Ok(Step::Wait);
        }
        if let Some(name) = names
            .iter()
            .find(|name| !is_gone(name) && !facts.is_connected(name))
        {
            return Err(Obstacle::Away(name.clone()));
        }
        command.ids = found.iter().map(|(_, one)| one.id.clone()).collect();
        if command.request.validate_only {
            return Ok(Step::Done(command.ids.iter().cloned().collect()));
        }
        // The tables of keys must say what the operator says, so that a retry neither doubles nor skips the work.
        for (name, keys) in keys {
            match is_gone(&name) {
                true if !command.request.without_keys => return Err(Obstacle::KeysAway(name)),
                false if command.corrected.insert(name.clone()) => return Ok(Step::Correct(name, keys)),
                _ => {}
            }
        }
        let partners = found.iter().flat_map(|(_, one)| &one.participants);
        let partners = partners.filter_map(|name| Name::new(name).ok());
        command.state = State::Written(partners.chain(names).collect());
        let record = |(xid, loss)| (xid, command.record(loss));
        Ok(Step::Write(found.into_iter().map(record).collect()))
    }

    /// Whether an inventory may be about to come. A session alone does not rule that out: an agent whose inventory is
    /// older than the retirement is welcomed too, and leaves at once to take another.
    fn is_expected(&self, facts: Facts<'_>, name: &Name) -> bool {
        let waiting = self
            .databases
            .get(name)
            .filter(|one| facts.uptime < one.expected_until);
        waiting.is_some_and(|one| !(one.is_accepted && facts.is_connected(name)))
    }
}

/// The business keys of these losses, by the database that has the table with them.
fn keys_of(found: &[(Option<Xid>, Loss)]) -> BTreeMap<Name, Vec<UsedKey>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    let used = found
        .iter()
        .map(|(_, one)| (&one.key_database, &one.key, &one.id));
    for (database, key, id) in BTreeSet::from_iter(used) {
        if let Ok(name) = Name::new(database) {
            keys.entry(name).or_default().push(UsedKey {
                key: key.clone(),
                transaction_id: id.clone(),
            });
        }
    }
    keys
}
