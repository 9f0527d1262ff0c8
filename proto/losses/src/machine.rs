//! Takes what agents, applications and operators say about losses, and returns what the coordinator must do.
//!
//! An agent's *inventory* names the commits that its database lacks, above the low-water *mark* below which it has them
//! all. Each is listed until an operator *settles* it. Only the list is stored. Everything else follows from it at a
//! start, or is reported again before it counts.

use std::collections::BTreeMap;
use std::ops::Bound;

use covenant_agent::{BranchId, LostTail, xa};
use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::{Coordinator, DurableState, Execute};
use covenant_rules::{
    BranchState, Floor, Heuristic, Lineage, Millis, Name, TransactionId, UnixMillis, Xid, is_branch_list,
};

use crate::claims::{Claims, LostKey};
use crate::commits::{Missing, known_since, log_created};
use crate::inventory::{Inventory, Report};
use crate::kind::Kind;
use crate::list::{Losses, of_view};
use crate::other_logs::{Compared, LogsReport, MAX_DATABASES, OtherLogs, OwnLog, Reporter, log_began};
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
    /// When this attempt was decided, if it has it.
    fn decided(&self, xid: Xid) -> Option<UnixMillis>;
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
    /// The identity of the database that holds this name. `None` before its first session, and after the name was
    /// retired.
    pub(crate) fn holder(&self, name: &Name) -> Option<Lineage> {
        Some(self.machine.participant(name)?.lineage).filter(|lineage| *lineage != Lineage::NOBODY)
    }

    /// Whether the holder of this name has a session.
    pub(crate) fn is_connected(&self, name: &Name) -> bool {
        (self.holder(name)).is_some_and(|lineage| self.machine.is_joined(name, lineage))
    }

    /// The log's first attempt that is not below the mark.
    fn first_attempt(&self, log: Lineage, mark: Floor) -> Option<Xid> {
        let open = self.machine.durable_state().open.range(Bound::Unbounded);
        let open = open
            .map(|(xid, _)| xid)
            .filter(|xid| xid.lineage == log && !xid.is_below(mark));
        let all = open.chain(self.archive.first_attempt(log, mark));
        all.min_by_key(|xid| Floor::above(*xid))
    }

    /// Whether the log has the attempt at this place that was decided at this time. A log that has gone back gives the
    /// places of its lost end to other attempts.
    fn has_commit(&self, log: Lineage, place: Floor, decided: UnixMillis) -> bool {
        let is_there = |xid: &Xid| (xid.incarnation.counter, xid.seq) == (place.counter, place.seq);
        let time = |xid| match self.machine.durable_state().open.get(&xid) {
            Some(open) => Some(open.outcome.decided),
            None => self.archive.decided(xid),
        };
        self.first_attempt(log, place).filter(is_there).and_then(time) == Some(decided)
    }
}

/// What follows from an inventory.
pub struct Changes {
    /// The running transactions to abort, because they have claimed a lost key.
    pub aborts: Vec<TransactionId>,
    /// The records to write.
    pub records: Vec<LossRecord>,
    /// Whether the agent must stay out. It may be told once the records are durable. `None` if there were too many
    /// records, and the same report must be given again after these are applied.
    pub is_old_copy: Option<bool>,
}

/// What is known about the earlier use of a key that is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyRefusal {
    /// The database has lost that transaction.
    Lost,
    /// A time range is listed for the database, so it may have lost any key.
    Doubted,
    /// The database has voted for that transaction and has not acknowledged it, and no loss is listed yet.
    Unacknowledged,
    /// That transaction's caller may have been told COMMITTED before the proof was read, and may have deleted the key.
    /// Only the agent's acknowledgement will tell that from a loss (A24).
    Unconfirmed,
}

/// What this start has learnt about one database.
#[derive(Clone, Debug, Default)]
pub(crate) struct Database {
    /// Whether its last inventory let the agent in. If not, a session of that agent ends at once for another inventory.
    pub(crate) is_accepted: bool,
    /// Until this uptime, a further inventory may come, so a settlement waits unless the agent is accepted and
    /// connected.
    pub(crate) expected_until: Millis,
    /// How many sweeps its agent has reported. A sweep stores the position, and deletes the proofs that may go.
    pub(crate) sweeps: u64,
    /// The low-water mark that its agent last reported as stored.
    pub(crate) low_water: Floor,
    /// The last identity that reported under this name while another held it, if it lacked no commit. A renamed schema
    /// does that.
    whole_copy: Option<Lineage>,
    /// The last identity that reported under this name while another held it, and had losses to list.
    newcomer: Option<Lineage>,
}

/// The coordinator's side of the rules for losses. A new one is also a restarted one.
#[derive(Clone, Debug, Default)]
pub struct LossMachine {
    /// Notices from the agents' positions that the log was put back from an old copy (A13).
    pub lost_tail: LostTail,
    /// The branches that each XA resource listed last. Their transactions' proofs must be kept (X9).
    pub scans: Scans,
    claims: Claims,
    other_logs: OtherLogs,
    compared: Compared,
    pub(crate) databases: BTreeMap<Name, Database>,
    /// The uptime by which every participant that is running has had time to join this start.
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

    /// Frees the memory of ended transactions. It may be called at any time.
    pub fn tick(&mut self, machine: &Coordinator) {
        self.claims.drop_finished(machine);
    }

    /// The state of this name, which is created if there is none.
    pub(crate) fn database(&mut self, facts: Facts<'_>, name: &Name) -> &mut Database {
        // An agent may give any name that its role allows, and never join with it.
        if self.databases.len() >= 2 * MAX_DATABASES && !self.databases.contains_key(name) {
            self.databases.retain(|name, _| facts.holder(name).is_some());
        }
        self.databases.entry(name.clone()).or_default()
    }

    /// An operator retires the name, so that another database may take it. Its agent will take another inventory, and a
    /// settlement waits for that.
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

    /// Takes a database's inventory (A15), and returns at most `most` records.
    ///
    /// `None` means that the agent must be refused, and nothing listed. This log was restored with a whole site, and
    /// the database is not its copy but the original's (N9).
    pub fn inventory(
        &mut self,
        facts: Facts<'_>,
        name: &Name,
        report: &Report,
        most: usize,
    ) -> Option<Changes> {
        let (machine, identity, low_water) = (facts.machine, &report.identity, &report.low_water);
        let is_other = facts.holder(name).is_some_and(|holder| holder != *identity);
        let cleared = machine.durable_state().cleared.as_ref();
        let is_restored_site = cleared.is_some_and(|cleared| cleared.position == DurableState::NOTHING_LOST);
        if is_restored_site && is_other && *low_water == Floor::default() {
            return None;
        }
        let oldest = facts.archive.first_attempt(machine.lineage(), Floor::default());
        let since = known_since(machine, *low_water, oldest, facts.archive.has_dropped());
        let mut inventory = Inventory::of(machine, name, report, since);
        // The part of the log that is gone may have listed a settled loss again, so a position in it proves no correction.
        if self.lost_tail.contains(name, report.position) {
            inventory.position = 0;
        }
        let (mut records, is_old_copy) = facts.losses.plan(&inventory);
        // Time ranges come first. They are listed only beside a new loss, so a repeat after an interruption would omit them.
        records.sort_by_key(|one| one.loss.as_ref().is_none_or(|loss| Kind::of(loss) == Kind::Lost));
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

    /// Takes what a database remembers of other logs (A23), and returns the records to write.
    ///
    /// `None` means that the agent is joining another log than this one, and must begin again. Its report leaves that log
    /// out, and would look as if the database had never used it.
    pub fn compare_logs(
        &mut self,
        facts: Facts<'_>,
        name: &Name,
        report: LogsReport,
    ) -> Option<Vec<LossRecord>> {
        if report.joining != facts.machine.lineage() {
            return None;
        }
        let reporter = Some(Reporter {
            name,
            is_new_copy: report.is_first,
        });
        self.other_logs.take(name, report);
        let own = OwnLog {
            began: log_began(facts.machine, facts.now),
            former: &facts.machine.durable_state().former,
            has_attempt: &|log, mark| facts.first_attempt(log, mark).is_some(),
            has_transaction: &|id| facts.machine.find_view(id).is_some() || facts.archive.has(id),
        };
        let has_commit = |log, place, decided| facts.has_commit(log, place, decided);
        let (logs, compared) = (&self.other_logs, &mut self.compared);
        Some(logs.plan_after(facts.losses, &own, &has_commit, reporter, compared))
    }

    /// The earlier logs of which everything is settled. Once the list is durable, the databases may store them as
    /// *closed*, so that a later coordinator does not list them again.
    #[must_use]
    pub fn closed_logs(&self, facts: Facts<'_>) -> Vec<Lineage> {
        self.other_logs
            .closed(facts.losses, &facts.machine.durable_state().former)
    }

    /// Whether this prepared branch of another log needs an operator, because its own coordinator should have ended it
    /// (A17).
    #[must_use]
    pub fn is_orphan(&self, facts: Facts<'_>, branch: &BranchId) -> bool {
        let is_inherited =
            branch.created < log_created(facts.machine) && !self.other_logs.is_shared(branch.log);
        is_inherited && branch.created + SWEEP_GRACE_MS < facts.now || branch.deadline + ORPHAN_MS < facts.now
    }

    /// Notes the business keys of a new transaction, before it begins (A16).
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
        let refusal = match listed.map(Kind::of) {
            Some(Kind::Lost) => KeyRefusal::Lost,
            Some(_) => KeyRefusal::Doubted,
            // After an early answer, which no record shows, the application may have deleted the key. Only the proof
            // tells that from a loss.
            None if may_have_answered() == Some(true) => KeyRefusal::Unconfirmed,
            None => KeyRefusal::Unacknowledged,
        };
        Err((refusal, key))
    }
}

/// The *hazards* that no operator has forgotten, each with its attempt. Those are commits of which a database had lost
/// its branch before it could acknowledge.
pub fn hazards(machine: &Coordinator) -> impl Iterator<Item = (Xid, Loss)> {
    let all = machine.durable_state().heuristics.iter();
    let open = all.filter(|(_, entry)| entry.what == Heuristic::Hazard && entry.forget.is_none());
    open.filter_map(|((xid, name), _)| {
        let view = machine.view_of_attempt(*xid)?;
        let own = view.branches.iter().find(|one| one.participant == *name)?;
        let hazard = is_branch_list(own.operation.0.as_deref()?);
        let loss = Loss {
            hazard,
            ..of_view(&view, name)
        };
        hazard.then_some((*xid, loss))
    })
}
