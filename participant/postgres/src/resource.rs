//! Implements the SDK's `Resource` on a database.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use covenant_codec::{AuditLink, forgotten_by_hand};
use covenant_fault::{CrashPlan, CrashPoint};
use covenant_participant::waits::LockWaits;
use covenant_participant::{
    Branch, Error as SdkError, Identity, InDoubt, Recovered, RecoveredBranch, RecoveredState, Resource,
};
use covenant_rules::{Decision, Floor, Incarnation, Lineage, Lsn, Name, Operator, TransactionId, Vote, Xid};
use deadpool_postgres::ClientWrapper as Connection;
use futures_util::FutureExt;

use crate::branches::{Branches, COMMIT};
use crate::connect::{Hosts, check_writable, wait_for_server};
use crate::endings::Endings;
use crate::group::Groups;
use crate::low_water::{FLOOR_ROWS, LowWaterMarks, delete_below};
use crate::pool::{self, Lent, Pool};
use crate::sql::{
    batch, decision, lineage, millis, position, query, transaction_id, unsigned, within, xid as stored_xid,
};
use crate::waiting::{Preparing, Watched, Watcher};
use crate::{ANSWER_TIMEOUT_MS, CONNECTIONS, Check, Error, Work, audit, gid, start};

/// How long [`Postgres::answers`] waits, in milliseconds.
pub(crate) const ANSWER_MS: u64 = 2_000;

/// How to open a participant.
#[derive(Clone, Debug)]
pub struct Options {
    /// The size of the pool; [`CONNECTIONS`] by default, at least 2. One more connection is held for the lock,
    /// and another reads the lock waits once a branch has been slow.
    pub connections: usize,
    /// The number of commits after which the rows below the low-water mark are deleted; `FLOOR_ROWS` by default.
    pub floor_rows: usize,
    /// Crash points for tests; none by default.
    pub crash: CrashPlan,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            connections: CONNECTIONS,
            floor_rows: FLOOR_ROWS,
            crash: CrashPlan::default(),
        }
    }
}

/// A database as a participant. Clones are cheap and share it.
pub struct Postgres<W>(Arc<Inner<W>>);

struct Inner<W> {
    identity: Identity,
    branches: Branches<W>,
    pool: Pool,
    endings: Endings,
    announcing: Groups<Branch>,
    /// Ended branches, and whether each committed.
    settling: Groups<(Xid, bool)>,
    marks: LowWaterMarks,
    preparing: Preparing,
}

impl<W> Clone for Postgres<W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<W: Work> Postgres<W> {
    /// Opens the database at `url`, e.g. `postgresql://user@host/database`, as the participant `name`.
    ///
    /// Creates its tables in the schema `covenant`, and finishes what an earlier process left unfinished.
    ///
    /// # Errors
    /// [`Error::Setting`] or [`Error::Unsuitable`] for what [`Check`] refuses;
    /// [`Error::InUse`], [`Error::OtherName`], [`Error::NewerSchema`],
    /// [`Error::Owner`], [`Error::Stray`]; any database error. [`Error::Address`] and [`Error::NotAllowed`] come at
    /// once, but a server that does not answer is waited for.
    pub async fn open(url: &str, name: &Name, work: W, mut options: Options) -> Result<Self, Error> {
        options.connections = options.connections.max(pool::FEWEST);
        let hosts = Hosts::parse(url)?;
        let connection = wait_for_server(&hosts).await?;
        let check = Check::with_pool(W::PURPOSE, options.connections);
        let started = tokio::select! {
            started = start::start(&hosts, &check, &connection, name, work, &options.crash) => started?,
            error = hosts.fall_silent() => return Err(error.into()),
        };
        Ok(Self(Arc::new(Inner {
            identity: Identity {
                lineage: started.lineage,
                incarnation: started.incarnation,
            },
            branches: started.branches,
            pool: Pool::new(hosts, check, options.connections, started.incarnation, connection),
            endings: Endings::new(),
            announcing: Groups::new(),
            settling: Groups::new(),
            marks: LowWaterMarks::new(started.rows, options.floor_rows),
            preparing: Preparing::default(),
        })))
    }

    /// The participant's lineage, which is stored in the database.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.0.identity.lineage
    }

    /// The incarnation of this start.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.0.identity.incarnation
    }

    /// The program's operations.
    #[must_use]
    pub fn work(&self) -> &W {
        &self.0.branches.work
    }

    /// Borrows a connection, for reads and for transactions that are not branches.
    ///
    /// # Errors
    /// [`Error::Pool`], what [`Check`] refuses, or why no new connection could be opened.
    pub async fn lend(&self) -> Result<Lent, Error> {
        self.0.pool.lend().await
    }

    /// Checks that the database answers, accepts writes, passes its [`Check`], and lets this participant read its tables.
    ///
    /// # Errors
    /// The reason if it does not, within `ANSWER_MS`.
    pub async fn answers(&self) -> Result<(), String> {
        let asked = async {
            let connection = self.lend().await?;
            check_writable(&connection).await?;
            query(&connection, "SELECT FROM covenant.participant", &[]).await?;
            connection.give_back();
            Ok(())
        };
        match tokio::time::timeout(Duration::from_millis(ANSWER_MS), asked).await {
            Ok(answered) => answered.map_err(|error: Error| error.to_string()),
            Err(_) => Err(format!("it has not answered in {ANSWER_MS} ms; look at its log")),
        }
    }

    /// Lists the branches in doubt.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn announced(&self, connection: &Connection) -> Result<Vec<crate::Announced>, Error> {
        self.0.branches.in_doubt(connection).await
    }

    /// Lists up to `limit` admin commands from the audit, starting at number `from`.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn audit(&self, from: u64, limit: usize) -> Result<Vec<AuditLink>, Error> {
        let connection = self.lend().await?;
        let links = audit::read(&connection, from, limit).await?;
        connection.give_back();
        Ok(links)
    }

    /// Returns the vote, and whether it is the NO of a deadlock's victim.
    async fn prepare_once(&self, branch: &Branch) -> Result<(Vote, bool), Error> {
        let announce_all = |branches| self.announce_all(branches).map(took_effect);
        let is_announced =
            self.work().shares(branch) && self.0.announcing.join(branch.clone(), announce_all).await;
        // A prepare may wait for a lock that only a commit or an abort frees, so it must leave them a connection.
        let _turn = self.0.pool.preparing.acquire().await;
        let connection = self.lend().await?;
        let entry = self.0.preparing.enter(connection.pid, &branch.transaction_id);
        let prepare = self.0.branches.prepare(&connection, branch, is_announced);
        let vote = within(ANSWER_TIMEOUT_MS, prepare).await?;
        let victim = entry.victim().filter(|_| matches!(vote, Vote::No(_)));
        connection.give_back();
        Ok(victim.map_or((vote, false), |reason| (Vote::No(reason), true)))
    }

    async fn announce_all(&self, branches: Vec<Branch>) -> Result<bool, Error> {
        let _turn = self.0.pool.preparing.acquire().await;
        let connection = self.lend().await?;
        let announce = self.0.branches.announce_all(&connection, &branches);
        let is_done = within(ANSWER_TIMEOUT_MS, announce).await?;
        connection.give_back();
        Ok(is_done)
    }

    async fn settle_all(&self, ended: Vec<(Xid, bool)>) -> Result<bool, Error> {
        let connection = self.lend().await?;
        let is_done = within(ANSWER_TIMEOUT_MS, self.0.branches.settle_all(&connection, &ended)).await?;
        connection.give_back();
        Ok(is_done)
    }

    /// Ends a branch and settles it together with others. `None` means that it must be ended again, alone.
    async fn end_together(&self, xid: Xid, what: Decision) -> Result<Option<Decision>, Error> {
        let connection = self.lend().await?;
        let end = self.0.branches.end_unsettled(&connection, xid, what);
        let found = within(ANSWER_TIMEOUT_MS, end).await?;
        connection.give_back();
        let settle_all = |ended| self.settle_all(ended).map(took_effect);
        let ended = (xid, what == Decision::Commit);
        Ok((found != what || self.0.settling.join(ended, settle_all).await).then_some(found))
    }

    /// Commits or aborts a branch, and returns how it really ended.
    async fn end(&self, xid: Xid, what: Decision) -> Result<Decision, Error> {
        // A repeated call goes alone, or a branch that cannot be settled would make one group after another fail.
        let is_first = self.0.endings.begin(xid);
        let branch = self.0.branches.promises.of(xid);
        let together = match is_first && branch.is_some_and(|branch| self.work().shares(&branch)) {
            true => self.end_together(xid, what).await?,
            false => None,
        };
        let found = if let Some(found) = together {
            found
        } else {
            let connection = self.lend().await?;
            let found = within(ANSWER_TIMEOUT_MS, self.0.branches.end(&connection, xid, what)).await?;
            connection.give_back();
            found
        };
        self.0.endings.end(xid);
        if found == Decision::Commit {
            self.0.marks.count();
        }
        Ok(found)
    }

    async fn decide_by_hand(&self, xid: Xid, what: Decision, by: &Operator) -> Result<Decision, Error> {
        let connection = self.lend().await?;
        let insert = "INSERT INTO covenant.heuristic (xid, transaction_id, committed, who, why) \
                      SELECT xid, transaction_id, $2, $3, $4 FROM covenant.announced WHERE xid = $1 \
                      ON CONFLICT DO NOTHING RETURNING transaction_id";
        batch(&connection, audit::BEGIN).await?;
        self.0.branches.announce_again(&connection, xid).await?;
        audit::keep(&connection, insert, xid, what, by).await?;
        batch(&connection, COMMIT).await?;
        let known = "SELECT committed FROM covenant.heuristic WHERE xid = $1";
        let bytes = xid.to_bytes();
        // An earlier call may have found that somebody else had ended the branch.
        let decided = match query(&connection, known, &[&&bytes[..]]).await?.first() {
            None => return Err(Error::UnknownBranch(xid)),
            Some(row) => decision(row.get(0)),
        };
        self.0
            .branches
            .pass_one_of(CrashPoint::PHeuristicForced, &connection, xid)
            .await?;
        connection.give_back();
        self.end(xid, decided).await
    }

    /// Forgets a heuristic. `by` is set if an operator asked for that, and the admin command then goes to the audit.
    async fn forget_once(&self, xid: Xid, by: Option<&Operator>) -> Result<(), Error> {
        let connection = self.lend().await?;
        let forget = "UPDATE covenant.heuristic SET forgotten = true WHERE xid = $1 AND NOT forgotten \
                      RETURNING transaction_id, committed";
        batch(&connection, audit::BEGIN).await?;
        let forgotten = query(&connection, forget, &[&&xid.to_bytes()[..]]).await?;
        if let (Some(row), Some(by)) = (forgotten.first(), by) {
            let what = decision(row.get(1));
            let now = millis(SystemTime::now());
            let command = forgotten_by_hand(now, by, &transaction_id(row.get(0))?, xid, what);
            audit::link(&connection, &command).await?;
        }
        batch(&connection, COMMIT).await?;
        for row in forgotten {
            let whose = transaction_id(row.get(0))?;
            self.0.branches.pass(CrashPoint::PForgottenForced, &whose);
        }
        connection.give_back();
        Ok(())
    }

    async fn recovered(&self) -> Result<Recovered, Error> {
        let connection = self.lend().await?;
        let mut positions: BTreeMap<Lineage, Lsn> = BTreeMap::new();
        let mut see = |lineage, position: Lsn| {
            let seen = positions.entry(lineage).or_default();
            *seen = position.max(*seen);
        };
        let mut branches = Vec::new();
        for announced in self.0.branches.in_doubt(&connection).await? {
            self.0.branches.promises.keep(announced.branch.clone());
            let Branch {
                xid,
                transaction_id,
                operation,
                position,
                trace,
            } = announced.branch;
            see(xid.lineage, position);
            let state = RecoveredState::Prepared { operation };
            branches.push(RecoveredBranch {
                xid,
                transaction_id,
                state,
                trace,
            });
        }
        let ended = "SELECT xid, c.transaction_id, c.position, NULL::boolean AS by_hand, false AS forgotten \
                     FROM covenant.committed c WHERE NOT EXISTS (SELECT FROM covenant.heuristic h WHERE h.xid = c.xid) \
                     AND NOT EXISTS (SELECT FROM covenant.announced a WHERE a.xid = c.xid) \
                     UNION ALL SELECT xid, transaction_id, 0, committed, forgotten FROM covenant.heuristic";
        for row in query(&connection, ended, &[]).await? {
            let xid = stored_xid(row.get("xid"))?;
            see(xid.lineage, position(&row, "position"));
            let state = match (row.get::<_, Option<bool>>("by_hand"), row.get("forgotten")) {
                (None, _) => RecoveredState::Committed,
                (Some(committed), true) => RecoveredState::Forgotten { committed },
                (Some(committed), false) => RecoveredState::Heuristic(decision(committed)),
            };
            let transaction_id = transaction_id(row.get("transaction_id"))?;
            branches.push(RecoveredBranch {
                xid,
                transaction_id,
                state,
                trace: covenant_rules::Trace::default(),
            });
        }
        for row in query(&connection, "SELECT lineage, lsn FROM covenant.position", &[]).await? {
            see(lineage(row.get(0)), unsigned(row.get(1)));
        }
        let read = "SELECT lineage, counter, seq FROM covenant.floor";
        let floors = query(&connection, read, &[]).await?;
        let floors = floors.iter().map(|row| {
            let (counter, seq) = (unsigned(row.get(1)), unsigned(row.get(2)));
            (lineage(row.get(0)), Floor { counter, seq })
        });
        connection.give_back();
        Ok(Recovered {
            identity: self.0.identity,
            floors: floors.collect(),
            positions: positions.into_iter().collect(),
            branches,
        })
    }
}

/// After an error each branch of the group repeats its step alone, and reports its own error.
fn took_effect(together: Result<bool, Error>) -> bool {
    together.unwrap_or_else(|error| {
        tracing::debug!(%error, "a step of several branches failed; each takes it alone");
        false
    })
}

/// Reports `EndedByHand` if the branch did not end as asked.
fn ended(what: Decision, found: Decision) -> Result<(), SdkError> {
    if found == what {
        Ok(())
    } else {
        Err(SdkError::EndedByHand(found))
    }
}

impl<W: Work> Watched for Postgres<W> {
    fn preparing(&self) -> &Preparing {
        &self.0.preparing
    }

    fn transaction_of(&self, gid: &str) -> Option<TransactionId> {
        let xid = gid::xid(&self.0.branches.prefix, gid)?;
        Some(self.0.branches.promises.of(xid)?.transaction_id)
    }

    async fn connect_apart(&self) -> Result<Connection, Error> {
        Ok(self.0.pool.open().await?.0)
    }
}

impl<W: Work> Resource for Postgres<W> {
    fn events(&self, _xid: Xid, operation: &[u8]) -> Vec<covenant_participant::Event> {
        self.0.branches.work.events(operation)
    }

    async fn start(&self) -> Result<Recovered, SdkError> {
        Ok(self.recovered().await?)
    }

    async fn prepare(&self, branch: Branch) -> Result<Vote, SdkError> {
        let place = self.0.endings.place();
        let (vote, is_victim) = self.prepare_once(&branch).await?;
        // RC8: an earlier commit or abort may supply what this branch lacked, or change what it read. It may
        // have finished since the work was done, so what counts is whether it was under way at the start.
        if let Some(place) = place.filter(|_| vote != Vote::Yes && !is_victim) {
            self.0.endings.wait_before(place).await;
            return Ok(self.prepare_once(&branch).await?.0);
        }
        Ok(vote)
    }

    async fn commit(&self, xid: Xid) -> Result<(), SdkError> {
        ended(Decision::Commit, self.end(xid, Decision::Commit).await?)
    }

    async fn abort(&self, xid: Xid) -> Result<(), SdkError> {
        ended(Decision::Abort, self.end(xid, Decision::Abort).await?)
    }

    async fn resolve(&self, xid: Xid, what: Decision, by: Operator) -> Result<(), SdkError> {
        ended(what, self.decide_by_hand(xid, what, &by).await?)
    }

    async fn forget(&self, xid: Xid) -> Result<(), SdkError> {
        Ok(self.forget_once(xid, None).await?)
    }

    async fn forget_by_hand(&self, xid: Xid, by: Operator) -> Result<(), SdkError> {
        Ok(self.forget_once(xid, Some(&by)).await?)
    }

    fn floor(&self, lineage: Lineage, floor: Floor) {
        let Some(marks) = self.0.marks.raise(lineage, floor) else {
            return;
        };
        let participant = self.clone();
        tokio::spawn(async move {
            let deleting = async {
                let connection = participant.lend().await?;
                within(ANSWER_TIMEOUT_MS, delete_below(&connection, marks)).await?;
                connection.give_back();
                Ok::<_, Error>(())
            };
            if let Err(error) = deleting.await {
                tracing::warn!(%error, "rows below the low-water mark were not deleted; the next cleanup will delete them");
            }
        });
    }

    async fn in_doubt(&self) -> Result<Vec<InDoubt>, SdkError> {
        let connection = self.lend().await?;
        let in_doubt = self.0.branches.in_doubt(&connection).await?;
        connection.give_back();
        Ok(in_doubt.iter().map(|one| InDoubt::from(&one.branch)).collect())
    }

    async fn committed(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Option<Vec<covenant_participant::Committed>>, SdkError> {
        let connection = self.lend().await?;
        let steps = crate::history::saga_steps(&connection, prefix, after, limit).await?;
        connection.give_back();
        Ok(Some(steps))
    }

    fn lock_waits(&self) -> Option<Box<dyn LockWaits>> {
        Some(Box::new(Watcher::new(self.clone())))
    }

    async fn ended(&self) -> String {
        self.0.pool.keep_lock().await.to_string()
    }
}
