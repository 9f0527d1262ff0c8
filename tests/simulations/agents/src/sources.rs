//! Answers the reads and writes of a join from the simulated world, a few at a time.
//!
//! A future cannot be copied with its world. So a join that pauses is dropped, and later runs again from its beginning
//! with the answers that it has had. That works because its rules are pure.

use std::any::Any;
use std::sync::Arc;

use covenant_agent::inventory::{Commit, Page, Report, Sources};
use covenant_agent::joining::{Holder, Steps};
use covenant_agent::progress::{Coverage, Row, Stop};
use covenant_agent::{BranchId, Marks, xa};
use covenant_losses::next_attempts;
use covenant_rules::{Decision, Floor, Hello, Incarnation, Lineage, Lsn, Millis, Xid};

use crate::database::Database;
use crate::server::Server;
use crate::world::{Checked, Plant, World, identity, name};

/// So small that most inventories need several pages.
const PAGE: usize = 2;

/// Each answer, with its time.
pub(crate) type Answers = Vec<(Millis, Arc<dyn Any + Send + Sync>)>;

/// Why a join has failed.
pub(crate) enum Ended {
    Stopped(Stop),
    /// The coordinator has refused it, or has died before it answered.
    Unanswered,
    Broken(&'static str),
}

impl From<Stop> for Ended {
    fn from(stop: Stop) -> Self {
        Self::Stopped(stop)
    }
}

type Answered<T> = Result<T, Ended>;

pub(crate) struct Servers<'a> {
    pub(crate) world: &'a mut World,
    pub(crate) agent: usize,
    pub(crate) log: Lineage,
    pub(crate) answers: &'a mut Answers,
    /// How many answers the join has used, and after how many it pauses.
    pub(crate) used: usize,
    pub(crate) pause_at: usize,
    pub(crate) position: Lsn,
}

impl Servers<'_> {
    async fn step<T: Any + Clone + Send + Sync>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Checked<T>,
    ) -> Answered<T> {
        if self.used == self.pause_at {
            std::future::pending::<()>().await;
        }
        if self.used == self.answers.len() {
            let answer = act(self).map_err(Ended::Broken)?;
            self.answers.push((self.world.now, Arc::new(answer)));
        }
        self.used += 1;
        let answer = self.answers[self.used - 1].1.downcast_ref().cloned();
        answer.ok_or(Ended::Broken("a join took another way with the same answers"))
    }

    /// Makes a call that the coordinator answers once its records are durable.
    async fn durably<T: Any + Clone + Send + Sync>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Checked<T>,
    ) -> Answered<T> {
        let (started, answer) = self.step(|this| Ok((this.server().started, act(this)?))).await?;
        let force = |this: &mut Self| {
            this.world.force_losses(this.world.agents[this.agent].server)?;
            Ok(this.server().started == started)
        };
        self.step(force).await?.then_some(answer).ok_or(Ended::Unanswered)
    }

    fn at(&self) -> usize {
        self.world.agents[self.agent].database
    }

    fn database(&self) -> &Database {
        &self.world.databases[self.at()]
    }

    fn server(&self) -> &Server {
        &self.world.servers[self.world.agents[self.agent].server]
    }

    fn page(&self, log: Lineage, mark: Floor, after: Option<Xid>) -> Page {
        let (server, name) = (self.server(), name(self.at()));
        let end = server.machine.last_acknowledged(&name);
        let end = end.filter(|end| end.lineage == log && self.world.has(Plant::EndAtAcknowledged));
        let archived = server.archive.keys().copied();
        let archived = archived.filter(|xid| xid.lineage == log && !xid.is_below(mark) && Some(*xid) > after);
        let archived = archived.filter(|xid| end.is_none_or(|end| *xid <= end));
        let page = next_attempts(&server.machine, log, mark, after, archived, PAGE);
        Page {
            commits: page.iter().filter_map(|xid| self.listed(*xid)).collect(),
            next: page.get(PAGE - 1).copied(),
        }
    }

    fn listed(&self, xid: Xid) -> Option<Commit> {
        let (view, name) = (self.server().committed(xid)?, name(self.at()));
        let (list, is_settled) = self.server().beside.0.losses.to_compare(&view, &name)?;
        Some(Commit {
            xid,
            branches: xa::read_list(view.transaction_id.as_str(), list)?,
            is_settled,
        })
    }
}

impl Sources<Ended> for Servers<'_> {
    async fn low_water(&mut self, log: Lineage) -> Answered<Option<Floor>> {
        self.step(|this| Ok(this.database().row(log).map(|row| row.marks.low_water)))
            .await
    }

    async fn prepared(&mut self, branches: &[BranchId]) -> Answered<Vec<Option<bool>>> {
        let prepared = self.step(|this| Ok(this.database().prepared())).await?;
        Ok(branches
            .iter()
            .map(|id| prepared.contains(id).then_some(true))
            .collect())
    }

    async fn commit(&mut self, branch: &BranchId) -> Answered<()> {
        self.step(|this| this.world.finish(this.at(), branch, Decision::Commit))
            .await
    }

    async fn proofs(&mut self, log: Lineage, branches: &[BranchId]) -> Answered<(Vec<bool>, Marks)> {
        let (proofs, marks) = self
            .step(|this| Ok((this.database().proofs(), this.database().marks_of(log))))
            .await?;
        Ok((branches.iter().map(|id| proofs.contains(id)).collect(), marks))
    }

    async fn has_any_proof(&mut self, log: Lineage) -> Answered<bool> {
        self.step(|this| Ok(this.database().proofs().iter().any(|id| id.log == log)))
            .await
    }

    async fn commits(&mut self, log: Lineage, mark: Option<Floor>, after: Option<Xid>) -> Answered<Page> {
        let lists = !self.world.has(Plant::NewestOnly);
        let list = |this: &mut Self| {
            // After a restart, the coordinator has an expired outcome again until it deletes it once more.
            // A copy that hides nothing yet is judged at its report, because a commit or a retirement may come first.
            let acknowledged = this.server().machine.last_acknowledged(&name(this.at()));
            if this.world.agents[this.agent].server == 0 && this.world.hides_expired(this.at(), acknowledged)
            {
                this.world.excuse_expired(this.at(), acknowledged);
            }
            Ok(match lists {
                true => this.page(log, mark.unwrap_or_default(), after),
                false => Page {
                    commits: Vec::new(),
                    next: None,
                },
            })
        };
        self.step(list).await
    }

    async fn committed_branches(&mut self, xid: Xid) -> Answered<Option<Vec<BranchId>>> {
        self.step(|this| Ok(this.listed(xid).map(|commit| commit.branches)))
            .await
    }

    async fn report(&mut self, report: Report) -> Answered<bool> {
        loop {
            let take = |this: &mut Self| this.world.take_inventory(this.agent, &report, this.position);
            if let Some(is_old_copy) = self.durably(take).await? {
                return Ok(is_old_copy && !self.world.has(Plant::AdmitOldCopy));
            }
        }
    }
}

impl Steps<Ended> for Servers<'_> {
    fn uptime(&self) -> Millis {
        self.answers[self.used - 1].0
    }

    async fn pause(&mut self, _: Millis) -> Answered<()> {
        self.step(|_| Ok(())).await
    }

    async fn holder(&mut self) -> Answered<Holder> {
        let holder = |this: &mut Self| {
            let (machine, name) = (&this.server().machine, name(this.at()));
            Ok(Holder {
                exists: machine
                    .participant(&name)
                    .is_some_and(|one| one.lineage != Lineage::NOBODY),
                incarnation: machine.highest_start(&name).map_or(0, |start| start.counter),
            })
        };
        self.step(holder).await
    }

    async fn acknowledged(&mut self) -> Answered<Option<Xid>> {
        self.step(|this| Ok(this.server().machine.last_acknowledged(&name(this.at()))))
            .await
    }

    async fn open(&mut self, _: bool) -> Answered<Option<Lineage>> {
        Ok(Some(identity(self.at())))
    }

    async fn row(&mut self) -> Answered<Option<Row>> {
        let row = self.step(|this| Ok(this.database().row(this.log))).await?;
        self.position = row.map_or(0, |row| row.position);
        Ok(row)
    }

    async fn has_any_row(&mut self) -> Answered<bool> {
        self.step(|this| Ok(!this.database().rows.0.is_empty())).await
    }

    async fn raise(&mut self, last: Option<Row>, counter: u64) -> Answered<Incarnation> {
        let raise = |this: &mut Self| {
            // The clock moves with every step of a run that has accidents.
            let (bits, at) = (
                this.world.now * u64::from(this.world.setup.has_accidents),
                this.at(),
            );
            let (incarnation, counter_of) =
                (Incarnation { counter, bits }, |row: Row| row.incarnation.counter);
            if this.database().row(this.log).map(counter_of) == last.map(counter_of) {
                this.world.databases[at]
                    .rows
                    .0
                    .entry(this.log)
                    .or_default()
                    .incarnation = Some(incarnation);
            }
            Ok(incarnation)
        };
        self.step(raise).await
    }

    async fn report_other_logs(&mut self, is_first: bool) -> Answered<Incarnation> {
        // Only a run with accidents stores the times and the partners that a comparison needs.
        if !self.world.setup.has_accidents {
            return Ok(self.server().machine.incarnation());
        }
        let logs = self
            .step(|this| Ok(this.world.other_logs(this.agent, this.log)))
            .await?;
        let report = |this: &mut Self| {
            let is_taken = this.world.compare_logs(this.agent, logs, is_first)?;
            Ok(is_taken.then(|| this.server().machine.incarnation()))
        };
        self.durably(report).await?.ok_or(Ended::Unanswered)
    }

    async fn hello(&mut self, hello: Hello) -> Answered<Incarnation> {
        let say = |this: &mut Self| {
            // The others can see a session now, which may not last.
            if this.pause_at != usize::MAX {
                this.pause_at = this.used + 1;
            }
            Ok(this
                .world
                .hello(this.agent, hello)?
                .then(|| this.server().machine.incarnation()))
        };
        self.step(say).await?.ok_or(Ended::Unanswered)
    }

    async fn leftovers(&mut self) -> Answered<(Coverage, Vec<BranchId>)> {
        let read = |this: &mut Self| {
            let (rows, mut proofs) = (this.database().rows.0.get(&this.log), this.database().proofs());
            proofs.retain(|id| id.log == this.log && id.deadline >= this.world.now);
            Ok((rows.map(|rows| rows.coverage).unwrap_or_default(), proofs))
        };
        self.step(read).await
    }
}
