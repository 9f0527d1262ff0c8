//! Watches what the coordinator reports throughout a run, and what stays prepared in its quiet phases.

use std::cell::RefCell;
use std::collections::BTreeSet;

use covenant_agent::xa::XaId;
use covenant_client::v1::DatabaseBranchState as State;
use covenant_client::{Operators, unix_now};
use tokio::time::sleep;

use super::checker::claim;
use super::system::System;
use crate::chaos::checker::Check;
use covenant_tests::etcd;
use covenant_tests::prelude::*;
use covenant_tests::server::READY_TIMEOUT;

/// How often the coordinator is asked, and the timeout of one question.
const ASK_PERIOD: Duration = Duration::from_secs(1);

/// How often a quiet phase lists the prepared branches.
const LIST_PERIOD: Duration = Duration::from_millis(250);

/// A quiet phase waits this much longer for a branch that is overdue, so that the report tells slow from stuck.
const GIVE_UP_MS: u64 = 30_000;

/// What was seen so far.
pub(super) struct Seen {
    pub(super) reports: Check,
    pub(super) prepared: Check,
    pub(super) recovery: Check,
    pub(super) takeovers: usize,
    pub(super) quiet_phases: usize,
    /// The longest that a branch stayed prepared, after both its deadline and the return of everything.
    pub(super) longest_overdue_ms: u64,
}

pub(super) struct Watch<'a> {
    system: &'a System,
    operators: Operators,
    margin_ms: u64,
    pub(super) seen: RefCell<Seen>,
}

impl<'a> Watch<'a> {
    pub(super) fn new(system: &'a System, margin_ms: u64) -> Result<Self> {
        let seen = Seen {
            reports: claim("reports"),
            prepared: claim("prepared"),
            recovery: claim("recovery"),
            takeovers: 0,
            quiet_phases: 0,
            longest_overdue_ms: 0,
        };
        Ok(Self {
            system,
            operators: system.client()?.operators(),
            margin_ms,
            seen: seen.into(),
        })
    }

    /// Follows the owner, and looks for reports that no fault of this run justifies.
    pub(super) async fn follow(&self) -> ! {
        loop {
            // Under faults there may be no owner, and no answer.
            let _ = tokio::time::timeout(ASK_PERIOD, self.find_owner()).await;
            if let Ok(wrong) = self.reports(&[State::Stuck]).await {
                let say = || format!("{} {wrong:?}", jiff::Timestamp::now());
                self.seen.borrow_mut().reports.look(wrong.is_empty(), say);
            }
            sleep(ASK_PERIOD).await;
        }
    }

    /// Call it when every fault has healed. It returns when no branch from before that moment is prepared any more.
    pub(super) async fn quiet_phase(&self) -> Result<()> {
        self.find_owner().await?;
        let (back, mut all, mut late) = (unix_now(), BTreeSet::new(), BTreeSet::new());
        loop {
            let mut waits = false;
            for database in &self.system.databases {
                // The branches were prepared at this time or later, so a slow list never counts against them.
                let asked = unix_now();
                for text in database.prepared().await? {
                    let branch = XaId::parse(&text)
                        .with_context(|| format!("{text} is no branch"))?
                        .branch;
                    let overdue = asked.saturating_sub(branch.deadline.max(back));
                    let mut seen = self.seen.borrow_mut();
                    seen.longest_overdue_ms = seen.longest_overdue_ms.max(overdue);
                    waits |= branch.created <= back && overdue < self.margin_ms + GIVE_UP_MS;
                    if overdue > self.margin_ms {
                        late.insert(text.clone());
                    }
                    all.insert((&database.name, text));
                }
            }
            if !waits {
                break;
            }
            sleep(LIST_PERIOD).await;
        }
        let settled = wait_until("the reports to end", WAIT_LIMIT, async || {
            let wrong = self.reports(&[]).await?;
            ensure!(wrong.is_empty(), "{wrong:?}");
            Ok(())
        });
        let settled = settled.await;
        let mut seen = self.seen.borrow_mut();
        seen.reports.look(settled.is_ok(), || why(settled));
        // A phase that finds nothing prepared has tested the claim too.
        seen.prepared.looked_at += usize::from(all.is_empty());
        for (database, id) in all {
            let say = || format!("{id} in {database}; everything was back at {back}");
            seen.prepared.look(!late.contains(&id), say);
        }
        seen.quiet_phases += 1;
        Ok(())
    }

    /// A quiet phase under load, in which new transfers must commit.
    pub(super) async fn quiet_phase_under_load(&self) -> Result<()> {
        self.system.is_quiet.set(true);
        self.find_owner().await?;
        let back = unix_now();
        let recovered = wait_until("commits", WAIT_LIMIT, async || {
            let committed = &self.system.committed;
            ensure!(
                committed.iter().all(|at| at.get() >= back),
                "none since {back}: {committed:?}"
            );
            Ok(())
        });
        let (recovered, phase) = tokio::join!(recovered, self.quiet_phase());
        self.system.is_quiet.set(false);
        (self.seen.borrow_mut().recovery).look(recovered.is_ok(), || why(recovered));
        phase
    }

    async fn find_owner(&self) -> Result<()> {
        if self.system.replicas.is_some() {
            let owner = etcd::owner(&Vec::from_iter(&self.system.coordinators)).await?;
            self.seen.borrow_mut().takeovers += usize::from(self.system.owner.replace(owner) != owner);
        }
        Ok(())
    }

    /// Waits until every agent is connected and knows of no problem.
    pub(super) async fn agents_work(&self) -> Result<()> {
        wait_until("every agent to work", READY_TIMEOUT, async || {
            let all = self.operators.list_databases(ASK_PERIOD).await?;
            let working = all.iter().filter(|it| it.connected && it.problem.is_empty());
            ensure!(working.count() == self.system.databases.len(), "{all:?}");
            Ok(())
        })
        .await
    }

    /// The heuristics, and the branches that are neither just prepared nor in an `excused` state.
    async fn reports(&self, excused: &[State]) -> Result<Vec<String>> {
        let heuristics = self.operators.all_heuristics(ASK_PERIOD).await?;
        let mut branches = self.operators.all_database_branches("", "", ASK_PERIOD).await?;
        branches.retain(|it| it.state() != State::Prepared && !excused.contains(&it.state()));
        let heuristics = heuristics.iter().map(|it| format!("{it:?}"));
        Ok(heuristics
            .chain(branches.iter().map(|it| format!("{it:?}")))
            .collect())
    }
}

fn why(failed: Result<()>) -> String {
    failed.err().map(|error| format!("{error:#}")).unwrap_or_default()
}
