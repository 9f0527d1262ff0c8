//! Holds the state of one simulated world: applications, two databases, agents and coordinators.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use clap::ValueEnum;
use covenant_agent::joining::Joining;
use covenant_agent::scan::Listed;
use covenant_agent::{Agent, BranchId, Event, Overdue, Request, Task};
use covenant_rules::coordinator::RequestId;
use covenant_rules::{Decision, Floor, Lineage, Lsn, Name, Noted, ToCoordinator, TransactionId, UnixMillis};

use crate::accidents::Accidents;
use crate::attestations::Attested;
use crate::broker::Broker;
use crate::database::Database;
use crate::joining::Join;
use crate::operator::Operator;
use crate::reader::Reader;
use crate::server::Server;
use crate::session::Session;

/// A result whose error says which promise was broken.
pub(crate) type Checked<T = ()> = Result<T, &'static str>;

/// Request ids below this belong to applications.
pub(crate) const IDS_PER_CALLER: u64 = 1_000;
/// The request id of calls whose replies nobody reads.
pub(crate) const UNREAD: u64 = u64::MAX;

const START: UnixMillis = 1_000_000_000;
/// How long a transaction may take before a sweep aborts it.
pub(crate) const DEADLINE_MS: u64 = 8_000;

/// A bug in the driver or the library, to show that the checks find it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, ValueEnum)]
pub(crate) enum Plant {
    /// The agent votes YES without looking.
    BlindYes,
    /// The agent takes the database's OK for a commit.
    TrustOk,
    /// The agent reads the proof without checking that the branch is gone.
    ProofFirst,
    /// The agent rolls back when it gets the message ABORT.
    TrustAbort,
    /// A COMMIT commits every branch with its transaction id.
    CommitWholeId,
    /// The sweep rolls back after NOT_FOUND, without a fence.
    NoFence,
    /// The sweep rolls back after UNKNOWN.
    UnknownAborts,
    /// The sweep rolls back after EXPIRED.
    ExpiredAborts,
    /// The agent treats the branches of other coordinators as its own.
    IgnoreLineage,
    /// Proofs are deleted without storing the low-water mark.
    NoLowWater,
    /// The agent acknowledges without storing its promise.
    NoPromise,
    /// The application rolls back when its commit call gets no answer.
    RollbackUnanswered,
    /// A12: the coordinator ignores that the newest acknowledged commit is missing.
    IgnoreNewest,
    /// A12: Hello promises what was acknowledged, whatever the inventory found.
    AdmitOldCopy,
    /// A13: an agent's position is compared with the log's present end.
    PresentEnd,
    /// A13: a coordinator fences ids before its agents are back.
    FenceAtOnce,
    /// A14: the branches of an abandoned transaction are rolled back without a fence.
    TrustAbandon,
    /// A15: the agent looks only for the newest commit.
    NewestOnly,
    /// A15: a database's low-water mark rises above its unsettled losses.
    PassLosses,
    /// A15: an inventory ends at the highest acknowledged attempt, which a retirement forgets.
    EndAtAcknowledged,
    /// A15: a settlement does not wait for the agent of a retired database.
    SettleAtOnce,
    /// A15: a settlement takes that agent's Hello for its last inventory.
    SettleAfterHello,
    /// A15: a takeover ends that wait.
    SettleAfterTakeover,
    /// A16: a key that a database has lost is accepted again.
    AcceptLostKey,
    /// A16: a transaction that claimed a key before its loss was known goes on.
    KeepSecondClaim,
    /// A19: a refused agent rolls back what is undecided.
    RefusedAborts,
    /// A21: only the wall clock says when a branch is overdue.
    WallClockOnly,
    /// A22: the marks are stored without looking for the newest proofs.
    StoreUnchecked,
    /// A23: proofs are deleted without storing their partners.
    NoPartners,
    /// A26: an attestation does not say which server gave it.
    AttestAnyServer,
    /// A26: an attestation of any age is accepted.
    AttestationNeverAges,
    /// H13: agents are told how far the log has come while it is unchecked.
    TellProgressUnchecked,
    /// H13: each start compares positions with the end that it finds.
    ForgetDoubtedEnd,
    /// H15: a log that has gone back keeps its lineage, so the databases are not compared.
    KeepLineage,
    /// A10: a proof is deleted whatever the scans of a resource list.
    IgnoreScans,
    /// X4: a scan rolls back after NOT_FOUND, without a fence.
    ScanWithoutFence,
    /// X5: a scan rolls back after UNKNOWN or EXPIRED.
    ScanGuesses,
    /// X7: a resource forgets a mismatch before the log has it.
    ForgetUnrecorded,
    /// N3: the snapshots are opened as soon as the hold begins.
    HoldWithoutDrain,
    /// N4: a snapshot without the stamp is used.
    HoldIgnoresStamp,
    /// N5: the prepared branches are not judged.
    HoldIgnoresPrepared,
    /// N5: a database with an unsettled loss is read.
    HoldIgnoresLosses,
    /// N6: the answer to the release is ignored.
    HoldUnconfirmed,
}

/// What stays the same during a run.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Setup {
    pub(crate) transactions: usize,
    /// How many of the two databases the transactions use.
    pub(crate) databases: usize,
    /// Whether a second installation has agents with the same names on the same databases.
    pub(crate) has_neighbour: bool,
    /// Whether databases and the log can go back to earlier states, and what else `accidents.rs` offers.
    pub(crate) has_accidents: bool,
    /// Whether an operator settles what the accidents lose.
    pub(crate) settles: bool,
    /// Whether the log can go back together with a database, as one does that is in PostgreSQL.
    pub(crate) shares_a_server: bool,
    /// Whether libraries attest their branches. That needs the sessions of a run with accidents.
    pub(crate) attests: bool,
    /// Whether each transaction also has a branch in an XA resource.
    pub(crate) has_broker: bool,
    pub(crate) plant: Option<Plant>,
}

/// How often the moves that could repeat for ever may still happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Budget {
    pub(crate) faults: u8,
    pub(crate) waits: u8,
    pub(crate) sweeps: u8,
}

/// An agent's process: the machine, and what its driver has under way.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Process {
    pub(crate) machine: Agent,
    pub(crate) server: usize,
    pub(crate) database: usize,
    pub(crate) incarnation: u64,
    pub(crate) connection: u64,
    pub(crate) is_connected: bool,
    /// Whether it waits for an operator to accept its database.
    pub(crate) is_refused: bool,
    pub(crate) memory: Noted<Joining>,
    pub(crate) join: Noted<Option<Join>>,
    /// Only in a run with accidents. In the others, the machine outlasts its sessions, so that late requests are tested.
    pub(crate) session: Noted<Option<Session>>,
    pub(crate) overdue: Noted<Overdue>,
    /// The last low-water mark that the session carried.
    pub(crate) low_water: Floor,
    /// The position in the last frame. An idle agent gets none.
    pub(crate) position: Noted<Lsn>,
    pub(crate) inbox: VecDeque<Event>,
    pub(crate) outbox: VecDeque<ToCoordinator>,
    /// Requests that have not reached the database or the coordinator yet.
    pub(crate) requests: BTreeMap<Task, Request>,
}

impl Process {
    pub(crate) fn forget_session(&mut self) {
        *self = Self {
            server: self.server,
            database: self.database,
            incarnation: self.incarnation,
            connection: self.connection,
            is_refused: self.is_refused,
            memory: std::mem::take(&mut self.memory),
            ..Self::default()
        };
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Phase {
    Working,
    /// The coordinator has the commit call.
    Waiting,
    /// The commit call got no final answer. The application may send it again.
    Unanswered,
    Told(Decision),
    Gone,
}

/// One transaction, and the application that runs it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Application {
    pub(crate) phase: Phase,
    /// The branches that it will name, one for each database.
    pub(crate) named: Vec<BranchId>,
    pub(crate) in_broker: Option<BranchId>,
    pub(crate) attested: Noted<Vec<Option<Attested>>>,
    /// Whether it has claimed the run's one key in the first database.
    pub(crate) has_key: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Caller {
    Application(usize),
    Agent(usize, BranchId),
    Replica(usize, Listed),
}

impl Caller {
    pub(crate) fn is_agent(&self, agent: usize) -> bool {
        matches!(self, Self::Agent(caller, _) if *caller == agent)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct World {
    pub(crate) setup: Setup,
    pub(crate) budget: Budget,
    pub(crate) now: UnixMillis,
    pub(crate) applications: Vec<Application>,
    pub(crate) databases: Vec<Database>,
    pub(crate) broker: Broker,
    /// Applications use the first one.
    pub(crate) servers: Vec<Server>,
    pub(crate) backup: Option<Server>,
    /// A process that was replaced stays here and continues, as one does that was only paused.
    pub(crate) agents: Vec<Process>,
    /// The calls that wait for a coordinator's reply.
    pub(crate) calls: BTreeMap<RequestId, Caller>,
    /// The branches that a durable COMMIT of any log has ever named.
    pub(crate) decided: BTreeSet<BranchId>,
    /// Whether a coordinator has forgotten decisions, by a restore, a lost log or expiry.
    pub(crate) has_forgotten: bool,
    pub(crate) has_expired: bool,
    /// Whether the log was restored, put back or lost. It is SUSPECT then, or a new one.
    pub(crate) was_replaced: bool,
    pub(crate) accidents: Noted<Accidents>,
    pub(crate) operator: Noted<Operator>,
    pub(crate) reader: Noted<Reader>,
    /// The situations that this run has met.
    pub(crate) seen: Noted<BTreeSet<&'static str>>,
}

impl World {
    pub(crate) fn new(setup: Setup, budget: Budget) -> Self {
        let installations = 1 + usize::from(setup.has_neighbour);
        let servers = (1..=installations).map(|number| Server::new(lineage(number as u8), START));
        let mut world = Self {
            setup,
            budget,
            now: START,
            applications: Vec::new(),
            databases: vec![Database::default(); setup.databases],
            broker: Broker::default(),
            servers: servers.collect(),
            backup: None,
            agents: Vec::new(),
            calls: BTreeMap::new(),
            decided: BTreeSet::new(),
            has_forgotten: false,
            has_expired: false,
            was_replaced: false,
            accidents: Noted::default(),
            operator: Noted::default(),
            reader: Noted::default(),
            seen: Noted::default(),
        };
        for server in 0..installations {
            (0..setup.databases).for_each(|database| world.start_agent(server, database));
        }
        world
    }

    pub(crate) fn start_agent(&mut self, server: usize, database: usize) {
        let incarnation = &mut self.databases[database].incarnations[server];
        *incarnation += 1;
        self.agents.push(Process {
            server,
            database,
            incarnation: *incarnation,
            ..Process::default()
        });
    }

    /// Whether no later start has replaced this agent.
    pub(crate) fn is_current(&self, agent: usize) -> bool {
        let process = &self.agents[agent];
        process.incarnation == self.databases[process.database].incarnations[process.server]
    }

    /// The first coordinator's agent for this database.
    pub(crate) fn current_agent(&self, database: usize) -> usize {
        let is_it = |one: &Process| (one.server, one.database) == (0, database);
        self.agents
            .iter()
            .rposition(is_it)
            .expect("each database has an agent")
    }

    pub(crate) fn has(&self, plant: Plant) -> bool {
        self.setup.plant == Some(plant)
    }

    pub(crate) fn see(&mut self, situation: &'static str) {
        self.seen.0.insert(situation);
    }

    /// Finishes a branch for an agent or an application, which must never go against the decision.
    pub(crate) fn finish(&mut self, database: usize, id: &BranchId, decision: Decision) -> Checked {
        let is_finished = self.databases[database].finish(id, decision).is_some();
        match (decision, self.decided.contains(id)) {
            (Decision::Commit, false) if is_finished => Err("a branch was committed that no COMMIT names"),
            (Decision::Abort, true) if is_finished => Err("a branch was rolled back that a COMMIT names"),
            _ => Ok(()),
        }
    }
}

pub(crate) fn name(database: usize) -> Name {
    Name::new(["orders", "stock"][database]).expect("these are valid names")
}

/// The list of losses tells logs apart by their first bits.
pub(crate) fn lineage(number: u8) -> Lineage {
    Lineage(u128::from(number) << 96)
}

pub(crate) fn identity(database: usize) -> Lineage {
    Lineage(100 + database as u128)
}

pub(crate) fn transaction_id(application: usize) -> TransactionId {
    TransactionId::new(&format!("{application:032x}")).expect("a number is a valid id")
}
