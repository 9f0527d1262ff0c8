//! Shows the transactions that some databases have and others lack, as `covenant reconcile` lists them.

use covenant_reconcile::{AFFECTED, DIFFERENCES, Report, reconcile_databases};

use super::window;
use crate::cells::{row, row_with};
use crate::html::{Line, Page, Piece, Section};
use crate::visit::Visit;
use crate::{Result, runbook};

pub(super) async fn page(visit: &Visit) -> Result<Page> {
    let mut report = Report::default();
    reconcile_databases(&visit.session.client, &[], "", &mut report).await?;
    let page = Page::new("Losses");
    let page = match (report.affected().len(), report.differences.len()) {
        (0, 0) => page.verdict("good", "No database is known to lack a commit."),
        (0, _) => page.verdict("warn", "No loss is listed, but the findings below may hide one."),
        (count, _) => page.verdict("bad", format!("Entries that need an operator: {count}.")),
    };
    let findings = report.differences.iter().map(|one| {
        let next = one.next.iter().map(|next| Piece::Code(next.to_string()));
        row_with("difference", DIFFERENCES, one, next.collect())
    });
    let findings = Section::new("Findings").table(findings, "");
    Ok(page.with(affected(visit, &report)?).with(findings))
}

/// One page of the affected transactions; empty if there are none.
pub(super) fn affected(visit: &Visit, report: &Report) -> Result<Section> {
    let (all, section) = (report.affected(), Section::new("Affected transactions"));
    if all.is_empty() {
        return Ok(section);
    }
    let (shown, next) = window(visit, all.len())?;
    let rows = all[shown].iter().map(|one| row("loss", AFFECTED, one));
    let export = Line::from("The whole list as a file:").and(Piece::Code("covenant reconcile --csv".into()));
    let links = visit.paging(&next).and(runbook::link("COMMITS_LOST"));
    Ok(section.table(rows, "").links(links).links(export))
}
