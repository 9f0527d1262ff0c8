//! Decides whether an agent may begin a session, and what its first message, Hello, promises (A12, A13, A15, A23).
//!
//! The agent's row in its database has *marks*, which say how far the database has come in the coordinator's log. None
//! is raised before an *inventory* has compared the two, so an old copy keeps the evidence against it. Each start of an
//! agent stores a new *incarnation* in that row, and only that start may raise the marks.
//!
//! Each `await` is one read or write of the driver. The simulation lets anything happen between two of them.

use alloc::vec::Vec;

use covenant_rules::{Floor, Hello, Incarnation, Lineage, Lsn, Millis, Name, Seen, Xid};

use crate::branch::BranchId;
use crate::inventory::{Found, Inventory, Pending, Sources};
use crate::progress::{Coverage, Progress, Row, Stop, Stored};

/// How often an old copy is compared again while the agent is refused.
const INVENTORY_PERIOD_MS: Millis = 5_000;

/// How long an agent that has stood by lets the other one join a coordinator that has just started.
const HEAD_START_MS: Millis = 500;

/// What the coordinator says about its log, and about the agent's name.
#[derive(Clone, Debug)]
pub struct Log {
    /// The log's lineage.
    pub lineage: Lineage,
    /// The lineages from whose backups it was restored.
    pub former: Vec<Lineage>,
    /// Whether the name has a session.
    pub is_joined: bool,
    /// The highest attempt that the holder of the name has acknowledged.
    pub acknowledged: Option<Xid>,
}

/// The database that holds the agent's name.
#[derive(Clone, Copy, Debug)]
pub struct Holder {
    /// Whether there is one.
    pub exists: bool,
    /// The highest incarnation with which it has joined since the coordinator's start.
    pub incarnation: u64,
}

/// The reads and writes of a join, besides those of its inventory. The rows are those of the log that is being joined.
pub trait Steps<E>: Sources<E> {
    /// A clock that never goes back.
    fn uptime(&self) -> Millis;
    /// Waits.
    fn pause(&mut self, time: Millis) -> impl Pending<(), E>;
    /// Asks the coordinator who holds the name.
    fn holder(&mut self) -> impl Pending<Holder, E>;
    /// Asks the coordinator again for [`Log::acknowledged`].
    fn acknowledged(&mut self) -> impl Pending<Option<Xid>, E>;
    /// Connects, and reads the database's identity. `None` if it has no tables, and none may be created.
    fn open(&mut self, may_create: bool) -> impl Pending<Option<Lineage>, E>;
    /// Reads the agent's row. An inventory's report has the position that was read last.
    fn row(&mut self) -> impl Pending<Option<Row>, E>;
    /// Says whether any agent has a row. None has before the first start, and while a dump is being loaded.
    fn has_any_row(&mut self) -> impl Pending<bool, E>;
    /// Stores an incarnation with this counter and new random bits, unless the row has changed since `last` was read.
    /// It returns that incarnation in either case, so the caller must read the row again.
    fn raise(&mut self, last: Option<Row>, counter: u64) -> impl Pending<Incarnation, E>;
    /// Reports what the database remembers of other logs. `is_first` says that it has no marks of this one. Gives the
    /// incarnation of the coordinator that took the report.
    fn report_other_logs(&mut self, is_first: bool) -> impl Pending<Incarnation, E>;
    /// Says Hello, and waits until the coordinator has welcomed the agent to this log. Gives the coordinator's
    /// incarnation.
    fn hello(&mut self, hello: Hello) -> impl Pending<Incarnation, E>;
    /// Reads the stored [`Coverage`], and the branches of this log that have committed and are not past their deadline.
    /// No sweep would find their proof rows yet.
    fn leftovers(&mut self) -> impl Pending<(Coverage, Vec<BranchId>), E>;
}

/// A database that an inventory has found to be an old copy. It is not compared again for a while, unless this changes.
#[derive(Clone, Copy, PartialEq, Debug)]
struct OldCopy {
    identity: Lineage,
    low_water: Floor,
    /// The highest attempt that the coordinator expected of it.
    acknowledged: Option<Xid>,
}

/// What an agent remembers from one session to the next.
#[derive(Clone, Debug, Default)]
pub struct Joining {
    /// The incarnation that this process stored, until it finds that another agent has replaced it.
    own: Option<Incarnation>,
    /// What the last inventory found to be an old copy, and when.
    old_copy: Option<(OldCopy, Millis)>,
    /// Whether another agent had the name at the last attempt that reached the coordinator.
    has_stood_by: bool,
    /// Whether its last Hello got no Welcome.
    was_turned_away: bool,
    /// How many Hellos it has sent. The number lets the coordinator tell a late one from the newest.
    connections: u64,
    /// The highest position that a session has seen, and its log. Hello reports it even if it was never stored.
    seen: Option<(Lineage, Lsn)>,
}

impl Joining {
    /// Notes the highest position that a session has seen. It may not have stored it.
    pub fn note_position(&mut self, log: Lineage, position: Lsn) {
        self.seen = Some((log, position.max(self.position(log))));
    }

    fn position(&self, log: Lineage) -> Lsn {
        let seen = self.seen.filter(|(of, _)| *of == log);
        seen.map_or(0, |(_, position)| position)
    }

    /// Joins the log, and returns the rules for the session's writes.
    ///
    /// # Errors
    /// The first error of the driver, or why there may be no session. The driver must end one that was welcomed.
    pub async fn join<E: From<Stop>>(
        &mut self,
        name: &Name,
        log: &Log,
        steps: &mut impl Steps<E>,
    ) -> Result<Progress, E> {
        let holder = self.wait_for_turn(log, steps).await?;
        let is_new = log.acknowledged.is_none() && !holder.exists;
        let identity = steps.open(is_new).await?.ok_or(Stop::TablesMissing)?;
        let last = steps.row().await?;
        let own = self.own_row(log, holder, last)?;
        let (position, marks) = last.map(|row| (row.position, row.marks)).unwrap_or_default();
        let (mut found, mut proven) = self.compare(log, identity, marks.low_water, steps).await?;
        // A dump may be loading, and would fail on a row of the agent's.
        if last.is_none() && (found == Found::OldCopy || !is_new && !steps.has_any_row().await?) {
            return Err(Stop::TablesMissing.into());
        }
        let counter = last
            .map_or(0, |row| row.incarnation.counter)
            .max(holder.incarnation)
            + 1;
        let incarnation = match own {
            Some(row) => row.incarnation,
            None => steps.raise(last, counter).await?,
        };
        let compared = Stored {
            identity,
            incarnation,
            position,
            low_water: marks.low_water,
        };
        let row = compared.check(steps.row().await?)?;
        self.own = Some(incarnation);
        // Only the row shows a dump that is loaded meanwhile. So what was read of other logs before it does not count.
        if last.is_none() && !log.former.is_empty() {
            (found, proven) = self.compare(log, identity, marks.low_water, steps).await?;
        }
        let is_first = position == 0 && marks.low_water == Floor::default();
        let reported_to = steps.report_other_logs(is_first).await?;
        self.connections += 1;
        let seen = Seen {
            lineage: log.lineage,
            position: row.position.max(self.position(log.lineage)),
            promised: found.promised(row.marks.promised, log.acknowledged),
        };
        let hello = Hello {
            name: name.clone(),
            lineage: identity,
            incarnation,
            connection: self.connections,
            positions: Vec::from([seen]),
            supports_presumed_commit: false,
        };
        self.was_turned_away = true;
        let start = steps.hello(hello).await?;
        self.was_turned_away = false;
        if reported_to != start {
            return Err(Stop::Restarted.into());
        }
        // The name was retired after the inventory, so the losses are not final yet. The session would erase their evidence.
        if found == Found::OldCopy && log.acknowledged != steps.acknowledged().await? {
            return Err(Stop::Retired.into());
        }
        let (coverage, leftovers) = steps.leftovers().await?;
        let row = compared.check(steps.row().await?)?;
        let stored = Stored {
            position: row.position,
            low_water: row.marks.low_water,
            ..compared
        };
        let mut progress = Progress::new(log.lineage, stored, coverage, leftovers);
        progress.note_proven(proven);
        Ok(progress)
    }

    /// The row, if it still has this process's incarnation and that may be used again. Otherwise a new one must be
    /// stored.
    fn own_row(&mut self, log: &Log, holder: Holder, last: Option<Row>) -> Result<Option<Row>, Stop> {
        // A dump has the incarnation of its time, and the coordinator would take that for a second copy of the database.
        // After a dump, another agent may also have joined with this one's counter.
        let lowest = holder.incarnation + u64::from(self.was_turned_away && !log.is_joined);
        let own = last.filter(|row| Some(row.incarnation) == self.own && row.incarnation.counter >= lowest);
        if own.is_none() && log.is_joined {
            self.own = None;
            return Err(Stop::Replaced);
        }
        Ok(own)
    }

    /// Fails while another agent has the name. Two agents would otherwise replace each other for ever.
    async fn wait_for_turn<E: From<Stop>>(
        &mut self,
        log: &Log,
        steps: &mut impl Steps<E>,
    ) -> Result<Holder, E> {
        // The session that holds the name may be this agent's own, whose end the coordinator has not noticed yet.
        if log.is_joined && self.own.is_none() {
            self.has_stood_by = true;
            return Err(Stop::Replaced.into());
        }
        let holder = steps.holder().await?;
        // If both joined at once, the later one would end the other's session in the middle of the first commits.
        if core::mem::take(&mut self.has_stood_by) && holder.incarnation == 0 {
            steps.pause(HEAD_START_MS).await?;
            return Err(Stop::Replaced.into());
        }
        Ok(holder)
    }

    /// Takes an inventory, and returns its result with the proofs that it has found.
    async fn compare<E>(
        &mut self,
        log: &Log,
        identity: Lineage,
        low_water: Floor,
        steps: &mut impl Steps<E>,
    ) -> Result<(Found, Vec<(BranchId, Xid)>), E> {
        let (acknowledged, mut proven) = (log.acknowledged, Vec::new());
        let copy = OldCopy {
            identity,
            low_water,
            acknowledged,
        };
        if (self.old_copy).is_some_and(|(same, at)| same == copy && steps.uptime() < at + INVENTORY_PERIOD_MS)
        {
            return Ok((Found::OldCopy, proven));
        }
        let inventory = Inventory {
            log: log.lineage,
            former: &log.former,
            acknowledged,
            low_water,
        };
        let found = inventory.take_noting(steps, &mut proven).await?;
        self.old_copy = (found == Found::OldCopy).then(|| (copy, steps.uptime()));
        Ok((found, proven))
    }
}
