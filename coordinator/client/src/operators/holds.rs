//! The calls around a snapshot of several databases: the hold during which it is opened, and the report of a backup.

use std::time::Duration;

use covenant_proto::v1::site_backup_service_client::SiteBackupServiceClient;
use covenant_proto::v1::snapshot_service_client::SnapshotServiceClient;
use covenant_proto::v1::{
    HoldCommitsRequest, HoldCommitsResponse, ReleaseCommitsRequest, ReportSiteBackupRequest,
};

use super::Operators;
use crate::Error;
use crate::link::bounded;

impl Operators {
    /// Stops commit decisions, and returns when the databases have every commit that was decided. A hold whose answer
    /// is lost ends by itself.
    pub async fn hold_commits(
        &self,
        request: &HoldCommitsRequest,
        timeout: Duration,
    ) -> Result<HoldCommitsResponse, Error> {
        let call = async |to, until| {
            SnapshotServiceClient::new(to)
                .hold_commits(bounded(request.clone(), until))
                .await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner())
    }

    /// Ends a hold. After any error, the snapshots that were opened during it may be torn and must be discarded.
    pub async fn release_commits(&self, hold_id: &str, timeout: Duration) -> Result<(), Error> {
        let call = |channel, until| {
            let hold_id = hold_id.to_owned();
            let request = bounded(ReleaseCommitsRequest { hold_id }, until);
            async move { SnapshotServiceClient::new(channel).release_commits(request).await }
        };
        self.link.ask(timeout, call).await.map(drop)
    }

    /// Says that a site backup is complete. If the coordinator lacks this call, the error is [`Error::WrongServer`].
    pub async fn report_site_backup(
        &self,
        request: ReportSiteBackupRequest,
        timeout: Duration,
    ) -> Result<(), Error> {
        let call = |channel, until| async move {
            let request = bounded(request, until);
            SiteBackupServiceClient::new(channel)
                .report_site_backup(request)
                .await
        };
        self.link.ask(timeout, call).await.map(drop)
    }
}
