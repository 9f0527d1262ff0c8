//! Carries out the requests of a session, on its connections and at the coordinator.
//!
//! A *proof* is the row that a branch commits with its work. The agent's own row has *marks*, which only rise. So the
//! session reads them before it votes and at each sweep, and ends if the database has gone back.

use std::sync::{Mutex, MutexGuard, PoisonError};

use covenant_agent::progress::MAX_RELEASED;
use covenant_agent::xa::XaId;
use covenant_agent::{Answer, BranchId, Marks, Task};
use covenant_proto::v1::BranchResolution;
use covenant_rules::{Decision, Floor, Lineage, UnixMillis, Xid};
use tokio::sync::{Notify, Semaphore};

use super::pool::{MAX_CONNECTIONS, Pool};
use super::progress::{Step, Writer};
use crate::agent::activity::Activity;
use crate::agent::context::Context;
use crate::agent::coordinator::Coordinator;
use crate::agent::joining::Admitted;
use crate::agent::neighbours::Neighbours;
use crate::agent::other_logs;
use crate::servers::connection::Connection;
use crate::servers::prepared::Prepared;
use crate::servers::reads::{Finished, Instance};
use crate::stored::tables::Tables;
use crate::stored::triggers::Triggers;
use crate::{Database, Error};

/// The most questions about branches that the coordinator gets at a time, so that a backlog does not fill its queue.
const MAX_CALLS: usize = 64;

/// Two connections are left for votes and acknowledgements, so that these do not wait for an fsync.
const MAX_WRITERS: usize = MAX_CONNECTIONS - 2;

/// The requests of several tasks that one statement answers.
pub(super) type Batch = Vec<(Task, Vec<BranchId>)>;

/// What one sweep does in the database, besides listing the prepared transactions.
pub(super) struct Sweep {
    pub(super) now: UnixMillis,
    /// What it stores in the agent's row.
    pub(super) progress: Step,
    /// Whether it leaves that row alone. `checks` is then false, and `proofs` is `None`.
    pub(super) is_brief: bool,
    /// Whether it is thorough: it checks the server's settings, reports the other logs, and asks about every old proof.
    pub(super) checks: bool,
    /// It reads the proofs of the branches whose deadline lies between this time and now, and of these older branches.
    pub(super) proofs: Option<(UnixMillis, Vec<BranchId>)>,
}

/// What a sweep has read.
pub(super) struct Scan {
    pub(super) now: UnixMillis,
    pub(super) prepared: Vec<Prepared>,
    /// The branches that have committed and are past their deadline, as far as [`Sweep::proofs`] asked for them.
    pub(super) overdue_proofs: Option<Vec<BranchId>>,
}

/// What the requests of a session share. Its methods take `&self`, so that many run at once.
pub(super) struct Work<'a> {
    agent: &'a Context,
    pub(super) coordinator: &'a Coordinator,
    pub(super) database: &'a Database,
    /// What it shares with the agents of other databases on the same server.
    pub(super) neighbours: &'a Neighbours,
    /// Whether the database has been in use lately. An idle agent sends few queries.
    pub(super) activity: &'a Activity,
    /// Makes an idle agent sweep soon.
    pub(super) stirred: Notify,
    pub(super) tables: Tables,
    /// Why the regular test write has failed, until one succeeds. The next sweep reports it to operators.
    problem: Mutex<Option<String>>,
    /// The only writer of the low-water mark.
    pub(super) progress: Writer,
    /// Whether the database had marks of other logs when the session began.
    has_other_logs: bool,
    /// The logs that the session's first commit supersedes, until that is stored.
    former: Mutex<Vec<Lineage>>,
    /// `None` unless the server is MariaDB.
    pub(super) triggers: Option<&'a Triggers>,
    /// The running server on which the database was admitted.
    pub(super) instance: Instance,
    /// The database's name on its server, by which the server's lists show it.
    pub(super) place: String,
    pub(super) pool: Pool,
    writers: Semaphore,
    calls: Semaphore,
}

impl<'a> Work<'a> {
    pub(super) fn new(agent: &'a Context, admitted: Admitted) -> Self {
        Self {
            agent,
            coordinator: &agent.coordinator,
            database: &agent.database,
            neighbours: &agent.neighbours,
            activity: &agent.activity,
            stirred: Notify::new(),
            tables: admitted.tables,
            problem: Mutex::default(),
            progress: Writer::new(admitted.tables, admitted.progress, admitted.max_silence),
            has_other_logs: admitted.has_other_logs,
            former: admitted.former.into(),
            triggers: admitted.is_mariadb.then_some(&agent.triggers),
            instance: admitted.instance,
            place: admitted.place,
            pool: Pool::new(admitted.connection, agent.activity.clone()),
            writers: Semaphore::new(MAX_WRITERS),
            calls: Semaphore::new(MAX_CALLS),
        }
    }

    pub(super) fn problem(&self) -> MutexGuard<'_, Option<String>> {
        self.problem.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the pool at its size, until it finds that the session must end.
    pub(super) async fn tend_pool(&self) -> Error {
        self.pool.adapt(|| self.further_connection()).await
    }

    /// Opens a connection, and fails if it leads to another server than the session's.
    pub(super) async fn connect(&self) -> Result<Connection, Error> {
        let mut connection = self.database.connect().await?;
        match connection.instance().await? == self.instance {
            true => Ok(connection),
            false => Err(Error::Moved),
        }
    }

    /// The same, and it also fails if the database has gone back. Only such a connection may enter the pool.
    pub(super) async fn further_connection(&self) -> Result<Connection, Error> {
        let mut connection = self.connect().await?;
        self.progress.check_not_restored(&mut connection).await?;
        Ok(connection)
    }

    /// Runs work that may wait for an fsync, on at most [`MAX_WRITERS`] connections at a time.
    pub(super) async fn write<T>(&self, work: impl AsyncFnOnce(&mut Connection) -> T) -> T {
        let _turn = self.writers.acquire().await;
        self.pool.with(work).await
    }

    /// Finds the batch's branches among the prepared ones, and whether the agent's login has the right to finish them.
    /// Before a vote, it also makes sure that the database has not gone back, and that the synchronous standbys have
    /// the branches.
    pub(super) async fn list_prepared(&self, batch: &Batch) -> Result<Vec<Answer>, Error> {
        let (branches, stored) = (flat(batch), self.progress.stored());
        let has_vote = batch.iter().any(|(task, _)| matches!(task, Task::Vote(_)));
        let list = async |connection: &mut Connection| {
            if !has_vote {
                return connection.find_prepared(&self.tables.ids(&branches)).await;
            }
            let (start, states) = self.tables.look(connection, &branches).await?;
            // After a restore, a branch may have claimed a key that was used before.
            stored.check(start)?;
            // PREPARE TRANSACTION also succeeds if its wait for a standby is cancelled, and not every driver shows that.
            if connection.has_standbys() && states.iter().any(Option::is_some) {
                self.tables.wait_for_standbys(connection).await?;
            }
            Ok(states)
        };
        let mut states = self.pool.with(list).await?.into_iter();
        let answer = |(_, branches): &(Task, Vec<BranchId>)| {
            let states = Vec::from_iter(branches.iter().zip(states.by_ref()));
            Answer::Prepared {
                found: states
                    .iter()
                    .filter_map(|(branch, state)| state.map(|_| (*branch).clone()))
                    .collect(),
                may_finish: states.iter().all(|(_, state)| *state != Some(false)),
            }
        };
        Ok(batch.iter().map(answer).collect())
    }

    /// Reads the batch's proofs, which all belong to `log`. For the session's own log, it fails if the marks in the
    /// same snapshot have gone back.
    pub(super) async fn read_proofs(&self, log: Lineage, batch: &Batch) -> Result<Vec<Answer>, Error> {
        let (tables, branches) = (Tables { log, ..self.tables }, flat(batch));
        let stored = self.progress.stored();
        let read = async |connection: &mut Connection| tables.proofs(connection, &branches).await;
        let (found, marks) = self.pool.with(read).await?;
        if log == self.tables.log {
            stored.check_marks(marks)?;
        }
        let mut found = found.into_iter();
        let answer = |(_, branches): &(Task, Vec<BranchId>)| Answer::Proofs {
            found: branches
                .iter()
                .filter(|_| found.next() == Some(true))
                .cloned()
                .collect(),
            marks,
        };
        Ok(batch.iter().map(answer).collect())
    }

    /// Stores durably that attempts below this mark may have been acknowledged, so that the coordinator would refuse an
    /// older copy. It fails if another agent has taken over the row.
    pub(super) async fn promise(&self, mark: Floor) -> Result<(), Error> {
        let own = self.progress.stored().incarnation;
        let former = || self.former.lock().unwrap_or_else(PoisonError::into_inner);
        let logs = former().clone();
        let raise = async |connection: &mut Connection| {
            for log in logs {
                Tables { log, ..self.tables }.supersede(connection).await?;
            }
            self.tables.promise(connection, own, mark).await
        };
        self.write(raise).await.map(|()| former().clear())
    }

    /// Returns whether all the branches are certainly no longer prepared.
    pub(super) async fn finish(&self, decision: Decision, branches: &[BranchId]) -> Result<bool, Error> {
        let mut are_gone = true;
        for id in self.tables.ids(branches) {
            let finish = async |connection: &mut Connection| connection.finish(decision, &id).await;
            are_gone &= match decision {
                Decision::Commit => self.commit(&id.branch, finish).await?,
                Decision::Abort => self.write(finish).await?,
            };
        }
        Ok(are_gone)
    }

    /// Commits a branch of the session's log, and reads its proof in the same round trip. The result has the answer
    /// about the proof only if that was there.
    pub(super) async fn commit_and_read(&self, branch: BranchId) -> Result<Finished<Answer>, Error> {
        let (found, stored) = (vec![branch.clone()], self.progress.stored());
        let commit =
            async |connection: &mut Connection| self.tables.commit_and_read(connection, branch).await;
        let Finished::Gone(marks) = self.commit(&found[0], commit).await? else {
            return Ok(Finished::Unsure);
        };
        marks.map_or(Ok(()), |marks| stored.check_marks(marks))?;
        Ok(Finished::Gone(marks.map(|marks| Answer::Proofs { found, marks })))
    }

    /// Stores the step's low-water mark, and then deletes those of these proofs that no other database needs any more
    /// (A10). The answer lists the others, and its marks mean nothing.
    pub(super) async fn delete_proofs(
        &self,
        step: Step,
        branches: Vec<BranchId>,
        is_thorough: bool,
    ) -> Result<Answer, Error> {
        self.write(async |connection| self.progress.store(connection, step).await)
            .await?;
        let found = self.release(&branches, Some(step.low_water), is_thorough).await?;
        let marks = Marks::default();
        Ok(Answer::Proofs { found, marks })
    }

    /// Deletes the proofs that the coordinator lets go, and returns those that are kept. One whose commit the
    /// coordinator does not know goes only once the stored mark has reached `proven_below`. Nothing is deleted in a
    /// database that has gone back.
    async fn release(
        &self,
        branches: &[BranchId],
        proven_below: Option<Floor>,
        is_thorough: bool,
    ) -> Result<Vec<BranchId>, Error> {
        let (stored, mut kept) = (self.progress.stored(), Vec::new());
        let mut chunks = branches.chunks(MAX_RELEASED);
        while let Some(asked) = chunks.next() {
            let ids = self.tables.ids(asked);
            let release = self.coordinator.release(stored.low_water, &ids).await?;
            let [deleted, rest] = release.split(asked, stored, proven_below);
            // Younger proofs most likely wait for the same thing, and each costs the coordinator a read.
            if rest.len() == asked.len() && !is_thorough {
                kept.extend(chunks.by_ref().flatten().cloned());
            }
            kept.extend(rest);
            if !deleted.is_empty() || self.progress.rules().is_news(&release.partners) {
                let delete = async |connection: &mut Connection| {
                    if !deleted.is_empty() {
                        connection.delete_proofs(&self.tables.ids(&deleted)).await?;
                    }
                    self.tables.add_partners(connection, &release.partners).await
                };
                self.write(async |connection| self.progress.guarded(connection, delete).await)
                    .await?;
                self.progress.rules().note_partners(release.partners);
            }
        }
        Ok(kept)
    }

    /// Carries out a sweep. Afterwards it tries to delete the proofs that earlier sessions have left.
    pub(super) async fn scan(&self, sweep: Sweep) -> Result<Scan, Error> {
        let leftovers = self.progress.rules().leftovers(sweep.now);
        let scan = async |connection: &mut Connection| {
            if sweep.checks {
                connection.check_again(self.database.mysql().as_deref()).await?;
            }
            if !sweep.is_brief {
                let marks = || (self.progress.stored().position, self.progress.stored().low_water);
                let before = marks();
                self.progress.store(connection, sweep.progress).await?;
                if sweep.checks && marks() == before {
                    self.progress.advance_chain(connection).await?;
                }
            }
            if sweep.checks && self.has_other_logs {
                self.close_other_logs(connection).await?;
            }
            // The proofs are read last, because another session may be committing a branch now.
            let (now, prepared) = (sweep.now, connection.all_prepared().await?);
            let mut overdue_proofs = None;
            if let Some((since, older)) = &sweep.proofs {
                let proofs =
                    overdue_proofs.insert(self.tables.overdue_proofs(connection, *since..now).await?);
                if !older.is_empty() {
                    let (found, _) = self.tables.proofs(connection, older).await?;
                    let proven = older.iter().zip(found).filter(|(_, found)| *found);
                    proofs.extend(proven.map(|(one, _)| one.clone()));
                }
            }
            Ok::<_, Error>(Scan {
                now,
                prepared,
                overdue_proofs,
            })
        };
        let turn = self.writers.acquire().await;
        let scan = self.pool.with_oldest(scan).await?;
        drop(turn);
        match self.report_untriggered().await {
            // The next sweep tries again.
            Err(error @ (Error::Statement(_) | Error::Coordinator(_) | Error::Refused(..))) => {
                tracing::warn!("the commits could not be checked against new triggers: {error}");
            }
            checked => checked?,
        }
        if !leftovers.is_empty() {
            match self.release(&leftovers, None, sweep.checks).await {
                // The next sweep tries again.
                Err(Error::Statement(_) | Error::Coordinator(_) | Error::Refused(..)) => {}
                kept => self.progress.rules().keep_leftovers(kept?),
            }
        }
        Ok(scan)
    }

    /// Marks the earlier logs as closed whose losses the coordinator says are all settled, so that none is listed
    /// again.
    async fn close_other_logs(&self, connection: &mut Connection) -> Result<(), Error> {
        for (log, stored) in other_logs::report_again(connection, self.agent, self.tables).await? {
            let tables = Tables { log, ..self.tables };
            let close = async |connection: &mut Connection| tables.close(connection, stored).await;
            self.progress.guarded(connection, close).await?;
        }
        Ok(())
    }

    /// Asks the coordinator what may be done with a branch. With `fence`, an undecided transaction is aborted first.
    pub(super) async fn judge(&self, branch: BranchId, fence: bool) -> Result<Answer, Error> {
        let (_turn, tag) = (self.calls.acquire().await, self.tables.tag);
        let verdict = self.coordinator.judge(&XaId { branch, tag }, fence).await?;
        Ok(Answer::Verdict(verdict))
    }

    /// The branches that this attempt's COMMIT record names here. `None` if there is no such record, or it has no list.
    pub(super) async fn committed_branches(&self, xid: Xid) -> Result<Option<Vec<BranchId>>, Error> {
        let _turn = self.calls.acquire().await;
        self.coordinator.committed_branches(xid).await
    }

    /// Carries out an admin command. The inner error says why the branch is not in the requested state.
    pub(super) async fn resolve(
        &self,
        id: &XaId,
        resolution: BranchResolution,
    ) -> Result<Result<(), String>, Error> {
        let ids = std::slice::from_ref(id);
        let resolve = async |connection: &mut Connection| {
            let decision = match resolution {
                BranchResolution::Commit => Decision::Commit,
                BranchResolution::Abort => Decision::Abort,
                BranchResolution::Forget => return connection.delete_proofs(ids).await.map(Ok),
                BranchResolution::Unspecified => {
                    return Ok(Err("the agent does not know this command; upgrade it"));
                }
            };
            connection.finish(decision, id).await?;
            if connection.find_prepared(ids).await? != [None] {
                return Ok(Err(
                    "the branch is still prepared, because another session holds it; end that session, and try again",
                ));
            }
            let branches = std::slice::from_ref(&id.branch);
            let (found, _) = self.tables.proofs(connection, branches).await?;
            Ok(match (decision, found == [true]) {
                (Decision::Commit, false) => {
                    Err("the branch is not prepared and has no proof, so it was not committed now")
                }
                (Decision::Abort, true) => Err("the branch has committed, and cannot be rolled back"),
                _ => Ok(()),
            })
        };
        match self.write(resolve).await {
            Err(Error::Statement(why)) => Ok(Err(why)),
            result => Ok(result?.map_err(str::to_owned)),
        }
    }
}

fn flat(batch: &Batch) -> Vec<BranchId> {
    batch.iter().flat_map(|(_, branches)| branches).cloned().collect()
}
