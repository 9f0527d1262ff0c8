//! Takes what agents, applications and operators say about losses, and returns what the coordinator must do.
//!
//! Only the list is stored. Everything else follows from it at a start, or is reported again before it counts.

use std::collections::BTreeMap;
use std::ops::Bound;

use covenant_agent::{BranchId, LostTail, xa};
use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{Coordinator, DurableState, Execute};
use covenant_rules::{
    BranchState, Floor, Heuristic, Lineage, Lsn, Millis, Name, TransactionId, UnixMillis, Xid, is_branch_list,
};

use crate::claims::{Claims, LostKey};
use crate::commits::{Missing, known_since, log_created};
use crate::inventory::Inventory;
use crate::list::{Losses, of_view};
use crate::other_logs::{Compared, Evidence, MAX_DATABASES, OtherLogs, OwnLog, Remains, log_began};
use crate::scans::Scans;

/// How long after its deadline a coordinator that works has certainly ended a branch.
pub const SWEEP_GRACE_MS: UnixMillis = 5_000;

/// How long after its deadline another coordinator's branch needs an operator here.
const ORPHAN_MS: UnixMillis = 60_000;

/// How long a running agent may take to join after its name is retired, or after the coordinator's start.
const REJOIN_MS: Millis = 10_000;

/// The index of the finished transactions.
pub trait Archive {
    /// The first attempt of this log that is not below the mark.
    fn first_attempt(&self, log: Lineage, mark: Floor) -> Option<Xid>;
    /// Whether it has this transaction, and can read it.
    fn has(&self, id: &TransactionId) -> bool;
    /// Whether any outcome has expired.
    fn has_dropped(&self) -> bool;
}

/// What the log has, and the time.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// The machine of the commit protocol.
    pub machine: &'a Coordinator,
    /// The list, with all changes that were returned so far.
    pub losses: &'a Losses,
    /// The finished transactions.
    pub archive: &'a dyn Archive,
    /// The wall clock.
    pub now: UnixMillis,
    /// The time since the coordinator's start.
    pub uptime: Millis,
}

impl Facts<'_> {
    pub(crate) fn holder(&self, name: &Name) -> Option<Lineage> {
        Some(self.machine.participant(name)?.lineage).filter(|lineage| *lineage != Lineage::NOBODY)
    }

    pub(crate) fn is_connected(&self, name: &Name) -> bool {
        (self.holder(name)).is_some_and(|lineage| self.machine.is_joined(name, lineage))
    }

    /// The place of the log's first attempt that is not below the mark.
    fn first_attempt(&self, log: Lineage, mark: Floor) -> Option<Floor> {
        let open = self.machine.durable_state().open.range(Bound::Unbounded);
        let open = open
            .map(|(xid, _)| xid)
            .filter(|xid| xid.lineage == log && !xid.is_below(mark));
        let place = |xid: Xid| Floor {
            counter: xid.incarnation.counter,
            seq: xid.seq,
        };
        open.chain(self.archive.first_attempt(log, mark)).map(place).min()
    }
}

/// An agent's inventory, with the commits that it names.
pub struct Report {
    /// The database's identity.
    pub identity: Lineage,
    /// Its stored mark.
    pub low_water: Floor,
    /// Its stored position.
    pub position: Lsn,
    /// What it lacks, oldest first.
    pub missing: Vec<Missing>,
    /// The oldest that it lacks, if the report had no room for it.
    pub first_omitted: Option<Missing>,
    /// Whether it lacks the highest attempt that was acknowledged.
    pub lacks_newest: bool,
}

/// What a database remembers of other logs. See [`LossMachine::other_logs`].
pub type Remembered = (Vec<(Lineage, Remains)>, Option<(Lineage, Vec<Evidence>)>);

/// What follows from an inventory.
pub struct Changes {
    /// The running transactions to abort, because they have claimed a lost key.
    pub aborts: Vec<TransactionId>,
    /// The records to write.
    pub records: Vec<LossRecord>,
    /// The answer, once the list is durable. `None` if more records follow, and the report must be given again.
    pub is_old_copy: Option<bool>,
}

/// What is known about the earlier use of a key that is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyRefusal {
    /// The database has lost that transaction.
    Lost,
    /// It may have lost transactions whose keys are not known.
    Doubted,
    /// It has voted for that transaction, and has not acknowledged it. Even a hazard may only come from a retirement.
    Unacknowledged,
    /// The application may have deleted the key, and the agent has yet to say whether it was lost (A24).
    Unconfirmed,
}

/// What this start has learnt about one database.
#[derive(Clone, Debug, Default)]
pub(crate) struct Database {
    /// Whether its last inventory has made its losses final, so that an agent which is welcomed stays.
    pub(crate) is_accepted: bool,
    /// Until this time, a settlement waits for that agent.
    pub(crate) expected_until: Millis,
    /// Counts its agent's sweeps.
    pub(crate) sweeps: u64,
    /// The mark that it has stored, as far as its agent has said.
    pub(crate) low_water: Floor,
    /// Whether its agent says that whenever it has a proof to delete. An older one does not.
    pub(crate) tells_marks: bool,
    /// The identity that lacked no commit when it came to take the name from another, as a renamed schema does.
    whole_copy: Option<Lineage>,
    /// The identity that last came to take the name from another, and had losses to list.
    newcomer: Option<Lineage>,
}

/// The coordinator's side of the rules for losses. A new one is also a restarted one.
#[derive(Clone, Debug, Default)]
pub struct LossMachine {
    /// A13.
    pub lost_tail: LostTail,
    /// X9.
    pub scans: Scans,
    claims: Claims,
    other_logs: OtherLogs,
    compared: Compared,
    pub(crate) databases: BTreeMap<Name, Database>,
    /// By this time, the participants that run have joined this start.
    pub(crate) rejoined_by: Millis,
}

impl LossMachine {
    /// The coordinator begins to serve. It cannot know what its predecessor was waiting for, so it expects the agent of
    /// every database with a loss.
    pub fn start(&mut self, facts: Facts<'_>) {
        self.claims = Claims::recover(facts.machine);
        self.rejoined_by = facts.uptime + REJOIN_MS;
        let listed = facts
            .losses
            .open_from(Bound::Unbounded)
            .map(|loss| Name::new(&loss.database));
        let hazards = hazards(facts.machine).map(|(_, loss)| Name::new(&loss.database));
        for name in listed.chain(hazards).flatten() {
            self.databases.entry(name).or_default().expected_until = self.rejoined_by;
        }
    }

    /// Some time has passed.
    pub fn tick(&mut self, machine: &Coordinator) {
        self.claims.drop_finished(machine);
    }

    pub(crate) fn database(&mut self, facts: Facts<'_>, name: &Name) -> &mut Database {
        // An agent may give any name that its role allows, and never join with it.
        if self.databases.len() >= 2 * MAX_DATABASES && !self.databases.contains_key(name) {
            self.databases.retain(|name, _| facts.holder(name).is_some());
        }
        self.databases.entry(name.clone()).or_default()
    }

    /// An operator retires the name.
    pub fn retire(&mut self, facts: Facts<'_>, name: &Name) {
        self.scans.forget(name);
        self.database(facts, name).expected_until = facts.uptime + REJOIN_MS;
    }

    /// The database's agent has ended a sweep.
    pub fn swept(&mut self, name: &Name) {
        if let Some(database) = self.databases.get_mut(name) {
            database.sweeps += 1;
        }
    }

    /// A15: takes an inventory, and returns at most `most` records. `None` if this is the coordinator of a restored
    /// site, and that is the original's database (N9).
    pub fn inventory(
        &mut self,
        facts: Facts<'_>,
        name: &Name,
        report: &Report,
        most: usize,
    ) -> Option<Changes> {
        let (
            machine,
            Report {
                identity, low_water, ..
            },
        ) = (facts.machine, report);
        let is_other = facts.holder(name).is_some_and(|holder| holder != *identity);
        let cleared = machine.durable_state().cleared.as_ref();
        let is_restored_site = cleared.is_some_and(|cleared| cleared.position == DurableState::NOTHING_LOST);
        if is_restored_site && is_other && *low_water == Floor::default() {
            return None;
        }
        let oldest = facts.archive.first_attempt(machine.lineage(), Floor::default());
        let since = known_since(machine, *low_water, oldest, facts.archive.has_dropped());
        // A lost tail may have listed a settled loss again, so a position in it is no evidence of a correction.
        let position = Some(report.position).filter(|at| !self.lost_tail.contains(name, *at));
        let inventory = Inventory::new(
            machine,
            (name.clone(), *identity),
            (*low_water, position.unwrap_or(0), since),
            (report.missing.clone(), report.first_omitted.as_ref()),
            report.lacks_newest,
        );
        let (mut records, is_old_copy) = facts.losses.plan(&inventory);
        // A span is listed only while a loss is news, so it must not be what an interruption leaves out.
        records.sort_by_key(|one| one.loss.as_ref().is_none_or(|loss| loss.until.is_none()));
        let is_joining = !is_old_copy && !records.is_empty();
        let is_old_copy = (records.len() <= most).then_some(is_old_copy);
        records.truncate(most);
        let is_beside_holder = is_other && facts.is_connected(name);
        let database = self.database(facts, name);
        if is_other {
            database.whole_copy = inventory.is_whole().then_some(*identity);
        }
        if is_other && records.iter().any(|one| !one.settled && !one.withdrawn) {
            database.newcomer = Some(*identity);
        }
        if is_joining {
            database.expected_until = facts.uptime + REJOIN_MS;
        }
        if !is_beside_holder {
            (database.is_accepted, database.low_water) = (is_old_copy == Some(false), *low_water);
        }
        let second = |one: &Missing| self.claims.second(machine, name, &one.loss);
        let aborts = report.missing.iter().filter_map(second).collect();
        Some(Changes {
            aborts,
            records,
            is_old_copy,
        })
    }

    /// The identity that has taken this name from another, and lacked none of its commits.
    #[must_use]
    pub fn whole_copy(&self, name: &Name) -> Option<Lineage> {
        self.databases.get(name)?.whole_copy
    }

    /// Whether this identity has taken the name from another, and an operator has settled the losses that it brought.
    #[must_use]
    pub fn is_settled_copy(&self, facts: Facts<'_>, name: &Name, identity: Lineage) -> bool {
        let lacks = |loss: &Loss| loss.database == name.as_str();
        self.databases.get(name).and_then(|one| one.newcomer) == Some(identity)
            && !facts.losses.open_from(Bound::Unbounded).any(lacks)
            && !hazards(facts.machine).any(|(_, loss)| lacks(&loss))
    }

    /// A23: takes what a database remembers of other logs, and returns the records to write. An older agent gives no
    /// `evidence`; any other gives the log that it is joining, and one for each other log. `None` if this log has
    /// replaced that one meanwhile: the report leaves it out, as if the database had never had it.
    pub fn other_logs(
        &mut self,
        facts: Facts<'_>,
        name: &Name,
        (logs, evidence): Remembered,
        is_first: bool,
    ) -> Option<Vec<LossRecord>> {
        if evidence
            .as_ref()
            .is_some_and(|(log, _)| *log != facts.machine.lineage())
        {
            return None;
        }
        self.database(facts, name).tells_marks = evidence.is_some();
        let reporter = Some((name, is_first && evidence.is_some()));
        match evidence {
            Some((_, evidence)) => {
                let all = logs
                    .into_iter()
                    .zip(evidence)
                    .map(|((log, remains), more)| (log, remains, more));
                self.other_logs.note_evidence(name, all.collect(), is_first);
            }
            None => self.other_logs.note(name, logs, is_first),
        }
        let own = OwnLog {
            began: log_began(facts.machine, facts.now),
            former: &facts.machine.durable_state().former,
            has_attempt: &|log, mark| facts.first_attempt(log, mark).is_some(),
            has_transaction: &|id| facts.machine.find_view(id).is_some() || facts.archive.has(id),
        };
        let has_commit = |log, place| facts.first_attempt(log, place) == Some(place);
        Some(
            self.other_logs
                .plan_after(facts.losses, &own, &has_commit, reporter, &mut self.compared),
        )
    }

    /// The logs that the databases may note as closed, once the list is durable.
    #[must_use]
    pub fn closed_logs(&self, facts: Facts<'_>) -> Vec<Lineage> {
        self.other_logs
            .closed(facts.losses, &facts.machine.durable_state().former)
    }

    /// A17: whether no coordinator seems to end this prepared branch of another log.
    #[must_use]
    pub fn is_orphan(&self, facts: Facts<'_>, branch: &BranchId) -> bool {
        let is_inherited =
            branch.created < log_created(facts.machine) && !self.other_logs.is_shared(branch.log);
        is_inherited && branch.created + SWEEP_GRACE_MS < facts.now || branch.deadline + ORPHAN_MS < facts.now
    }

    /// As [`LossMachine::claim_keys`]. Whether an agent has given the word of A24 makes no difference.
    ///
    /// # Errors
    /// If an earlier transaction may have used one of the keys.
    #[deprecated(note = "use claim_keys")]
    pub fn claim(
        &mut self,
        facts: Facts<'_>,
        execute: &Execute,
        _is_visible: impl Fn(Xid, &Name) -> bool,
    ) -> Result<(), (KeyRefusal, LostKey)> {
        self.claim_keys(facts, execute)
    }

    /// A16: notes the keys of a new transaction.
    ///
    /// # Errors
    /// If an earlier transaction may have used one of them.
    pub fn claim_keys(&mut self, facts: Facts<'_>, execute: &Execute) -> Result<(), (KeyRefusal, LostKey)> {
        let Err(key) = self.claims.claim(facts.machine, facts.losses, execute) else {
            return Ok(());
        };
        let name = &key.database;
        let listed = facts
            .losses
            .open_of(&key.earlier)
            .find(|one| one.database == name.as_str());
        let may_have_answered = || {
            let view = facts.machine.find_view(&TransactionId::new(&key.earlier).ok()?)?;
            let own = view.branches.iter().find(|one| one.participant == *name)?;
            Some(own.state == BranchState::Committing && xa::is_early(own.operation.0.as_deref()?))
        };
        let refusal = match listed.map(|loss| loss.until) {
            Some(Some(_)) => KeyRefusal::Doubted,
            Some(None) => KeyRefusal::Lost,
            // After an early answer, which no record shows, the application may have deleted the key. Only the proof
            // tells that from a loss.
            None if may_have_answered() == Some(true) => KeyRefusal::Unconfirmed,
            None => KeyRefusal::Unacknowledged,
        };
        Err((refusal, key))
    }
}

/// The hazards of databases that no operator has forgotten, each with its attempt.
pub fn hazards(machine: &Coordinator) -> impl Iterator<Item = (Xid, Loss)> {
    let all = machine.durable_state().heuristics.iter();
    let open = all.filter(|(_, entry)| entry.what == Heuristic::Hazard && entry.forget.is_none());
    open.filter_map(|((xid, name), _)| {
        let view = machine.view_of_attempt(*xid)?;
        let own = view.branches.iter().find(|one| one.participant == *name)?;
        let hazard = is_branch_list(own.operation.0.as_deref()?);
        hazard.then(|| {
            (
                *xid,
                Loss {
                    hazard,
                    ..of_view(&view, name)
                },
            )
        })
    })
}
