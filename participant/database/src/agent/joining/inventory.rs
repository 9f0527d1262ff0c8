//! Answers the questions of an *inventory*, which looks for the coordinator's commits in the database (A12, A15). It
//! decides nothing, and [`Sources`] says what each answer guarantees.

use covenant_agent::inventory::{Commit, Page, Report, Sources};
use covenant_agent::xa::{self, MAX_DURATION_MS, XaId};
use covenant_agent::{BranchId, Marks};
use covenant_codec::ids;
use covenant_proto::v1::{ListCommitsRequest, ListedCommit, ReportInventoryRequest};
use covenant_rules::{Decision, Floor, Lineage, Xid};

use super::Servers;
use crate::Error;
use crate::stored::tables::Tables;

fn listed(commit: &ListedCommit) -> Option<Commit> {
    Some(Commit {
        xid: ids::from_xid(commit.xid?),
        branches: xa::read_list(&commit.transaction_id, &commit.operation)?,
        is_settled: commit.settled,
    })
}

impl Sources<Error> for Servers<'_> {
    async fn low_water(&mut self, log: Lineage) -> Result<Option<Floor>, Error> {
        let start = Tables { log, ..self.tables }.start(self.connection()?).await?;
        Ok(start.map(|start| start.marks.low_water))
    }

    async fn prepared(&mut self, branches: &[BranchId]) -> Result<Vec<Option<bool>>, Error> {
        let ids = self.tables.ids(branches);
        self.connection()?.find_prepared(&ids).await
    }

    async fn commit(&mut self, branch: &BranchId) -> Result<(), Error> {
        let (branch, tag) = (branch.clone(), self.tables.tag);
        let (id, triggers) = (XaId { branch, tag }, self.triggers);
        triggers
            .finish(self.connection()?, Decision::Commit, &id)
            .await
            .map(drop)
    }

    async fn proofs(&mut self, log: Lineage, branches: &[BranchId]) -> Result<(Vec<bool>, Marks), Error> {
        let tables = Tables { log, ..self.tables };
        tables.proofs(self.connection()?, branches).await
    }

    async fn has_any_proof(&mut self, log: Lineage) -> Result<bool, Error> {
        let latest = self.log.now + MAX_DURATION_MS;
        let all = self.tables.overdue_proofs(self.connection()?, 0..latest).await?;
        Ok(all.iter().any(|branch| branch.log == log))
    }

    async fn commits(
        &mut self,
        log: Lineage,
        mark: Option<Floor>,
        after: Option<Xid>,
    ) -> Result<Page, Error> {
        let request = ListCommitsRequest {
            database: self.coordinator.name.to_string(),
            identity: Some(ids::lineage(self.identity)),
            log: Some(ids::lineage(log)),
            low_water: mark.map(ids::floor),
            after: after.map(ids::xid),
        };
        let page = self.coordinator.commits(request).await?;
        Ok(Page {
            commits: page.commits.iter().filter_map(listed).collect(),
            next: page.next.map(ids::from_xid),
        })
    }

    async fn committed_branches(&mut self, xid: Xid) -> Result<Option<Vec<BranchId>>, Error> {
        self.coordinator.committed_branches(xid).await
    }

    async fn report(&mut self, report: Report) -> Result<bool, Error> {
        let request = ReportInventoryRequest {
            database: self.coordinator.name.to_string(),
            identity: Some(ids::lineage(self.identity)),
            low_water: Some(ids::floor(report.low_water)),
            missing: report.missing.into_iter().map(ids::xid).collect(),
            first_omitted: report.first_omitted.map(ids::xid),
            lacks_newest: report.lacks_newest,
            position: self.position,
        };
        self.coordinator.report_inventory(request).await
    }
}
