//! Reads the audit of the coordinator or of a participant.

use covenant_client::v1::{self, AuditEntry};
use covenant_kit::{READ_TIMEOUT, ledger_client};

use crate::Result;
use crate::session::Session;

/// One page of the audit of the participant `at`, or of the coordinator.
pub(crate) async fn entries(
    session: &Session,
    at: Option<&str>,
    from: u64,
    page_size: u32,
) -> Result<Vec<AuditEntry>> {
    let request = v1::ListAuditRequest { from, page_size };
    let operators = session.client.operators();
    Ok(match at {
        Some(name) => ledger_client::audit(session.participant(name)?, from, page_size).await?,
        None => operators.audit(&request, READ_TIMEOUT).await?.entries,
    })
}

/// The number of audit entries. The API reads only forward, so this uses an exponential search.
pub(crate) async fn count_entries(session: &Session, at: Option<&str>) -> Result<u64> {
    let (mut least, mut most) = (0, u64::MAX);
    while least < most {
        let probe = (least * 2).min(u64::midpoint(least, most));
        match entries(session, at, probe, 1).await?.is_empty() {
            true => most = probe,
            false => least = probe + 1,
        }
    }
    Ok(least)
}
