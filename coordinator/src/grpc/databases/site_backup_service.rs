//! SiteBackupService: stores when the site was last backed up, so that a backup which stops running is noticed.

use std::time::Duration;

use covenant_proto::log::v1::SiteBackupRecord;
use covenant_proto::v1::site_backup_service_server::SiteBackupService;
use covenant_proto::v1::{ReportSiteBackupRequest, ReportSiteBackupResponse};
use covenant_rules::Millis;
use tonic::{Request, Response};

use super::database_service::DatabaseApi;
use crate::clock::unix_millis;
use crate::driver::Driver;
use crate::grpc::Rpc;
use crate::refusal::invalid;

/// A nightly backup may be half a day late.
const DEFAULT_NEXT_WITHIN_MS: Millis = 36 * 3_600_000;

#[tonic::async_trait]
impl SiteBackupService for DatabaseApi {
    async fn report_site_backup(
        &self,
        request: Request<ReportSiteBackupRequest>,
    ) -> Rpc<ReportSiteBackupResponse> {
        let millis = |given| Millis::try_from(Duration::try_from(given).ok()?.as_millis()).ok();
        let checked =
            |given| millis(given).ok_or_else(|| invalid("next_within", "it is negative or too long"));
        let given = request.get_ref().next_within.map(checked).transpose()?;
        let note = move |driver: &mut Driver| {
            // A backup by hand must not shorten the time that a weekly job has given.
            let last = driver.feed.site_backup.map(|last| last.next_within_ms);
            Ok(driver.appender().note_site_backup(SiteBackupRecord {
                reported_unix_ms: unix_millis(),
                next_within_ms: given.or(last).unwrap_or(DEFAULT_NEXT_WITHIN_MS),
            }))
        };
        self.0.call(note).await?.await;
        Ok(Response::new(ReportSiteBackupResponse {}))
    }
}
