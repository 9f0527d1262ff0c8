//! Lists heuristics, quarantined records, certificates, the audit, differences in the books, and the states.

use covenant_client::v1;
use covenant_kit::READ_TIMEOUT;
use covenant_kit::table::{Column, cell, column};
use covenant_operator::view::{self, audit, lists, status};
use covenant_operator::{orders::is_unjudged, states};
use covenant_reconcile::Advice;
use serde_json::json;

use super::{PAGE_SIZE, ask_participants, losses, needs, per_participant, whole, window};
use crate::admin::buttons;
use crate::audit::{count_entries, entries};
use crate::cells::{facts, row, row_with};
use crate::html::{Block, Field, Form, Line, Page, Piece, Section, capital};
use crate::ledgers::compare_books;
use crate::visit::Visit;
use crate::{Result, runbook};

const CERTIFICATES: &[Column] = &[
    column("NAME", "name"),
    column("HOLDER", "holder"),
    column("EXPIRES", "expires"),
    column("SERIAL", "serial"),
];

pub(super) async fn heuristics(visit: &Visit) -> Result<Page> {
    let operators = visit.session.client.operators();
    let mut cases = operators.all_heuristics(READ_TIMEOUT).await?;
    cases.sort_by_key(|one| (one.damage != Some(true), one.damage.is_some()));
    let (shown, next) = window(visit, cases.len())?;
    let rows = cases[shown].iter().map(|one| {
        let about = [
            ("participant", &*one.participant),
            ("xid", &view::xid(one.xid).unwrap_or_default()),
        ];
        let links = buttons(visit, if one.forgetting { "" } else { "forget" }, &about);
        row_with("heuristic", lists::HEURISTICS, lists::heuristic(one), links)
    });
    let links = visit
        .paging(&next)
        .and(Piece::link("Compare the books", "/books"))
        .and(runbook::link("HEURISTIC_DAMAGE"));
    let all = if cases.iter().any(is_unjudged) {
        "forget"
    } else {
        ""
    };
    let list = Section::new("").text(
        "A heuristic is a branch that an operator decided manually, or whose state was lost. Correct the books before you forget one.",
    );
    Ok(Page::new("Heuristics")
        .with(list.table(rows, "No heuristic is open.").links(links))
        .with(
            Section::new("For all heuristics whose transaction has no known outcome").links(buttons(
                visit,
                all,
                &[],
            )),
        ))
}

pub(super) async fn quarantine(visit: &Visit) -> Result<Page> {
    let operators = visit.session.client.operators();
    let read = async |page_size, page_token| {
        let request = v1::ListQuarantinedRequest {
            page_size,
            page_token,
        };
        let page = operators.quarantined(&request, READ_TIMEOUT).await?;
        Ok((page.records, page.next_page_token))
    };
    let mut records = whole(read).await?;
    records.sort_by_key(|one| !one.waiting);
    let (shown, next) = window(visit, records.len())?;
    let rows = records[shown].iter().map(|one| {
        let commands = match (one.waiting, one.xid) {
            (false, _) => "",
            (true, Some(_)) => "quarantine-commit quarantine-abort",
            (true, None) => "quarantine-commit quarantine-abort dismiss",
        };
        let about = [("xid", &*view::xid(one.xid).unwrap_or_default())];
        let links = buttons(visit, commands, &about);
        row_with("record", lists::QUARANTINED, lists::quarantined(one), links)
    });
    let list = Section::new("").text(
        "These log records cannot be read. Any transaction that they may belong to is UNKNOWN until an operator decides it.",
    );
    let links = visit.paging(&next).and(runbook::link("QUARANTINED"));
    Ok(Page::new("Quarantine")
        .with(list.table(rows, "No record is in quarantine.").links(links))
        .with(ask_participants(visit)))
}

pub(super) async fn certificates(visit: &Visit) -> Result<Page> {
    let status = visit.session.status().await?;
    let shown = status::security(&status.security.clone().unwrap_or_default());
    let rows = shown
        .list("certificates")
        .iter()
        .map(|one| row("", CERTIFICATES, one));
    let list = Section::new("In use, sorted by expiry").table(rows, "The coordinator has no TLS.");
    Ok(Page::new("Certificates")
        .with(
            needs::section(visit, &status, |need| {
                ["CERTIFICATE_EXPIRING", "TLS_FILES"].contains(&&*need.code)
            })
            .await,
        )
        .with(list.links(runbook::link("CERTIFICATE_EXPIRING")))
        .with(Section::new("Connections").with(facts("", status::SECURITY, &shown))))
}

pub(super) async fn audit(visit: &Visit) -> Result<Page> {
    let (session, at) = (&visit.session, visit.query.given("participant"));
    let end = match visit.query.parse("page", str::parse::<u64>)? {
        Some(end) => end,
        None => count_entries(session, at).await?,
    };
    let first = end.saturating_sub(PAGE_SIZE.into());
    let entries = entries(session, at, first, PAGE_SIZE).await?;
    let older = entries.iter().rev().filter(|one| one.number < end);
    let rows = older.map(|one| {
        let is_of_saga = one
            .subject
            .as_ref()
            .is_some_and(|about| !about.saga_id.is_empty());
        let kind = if is_of_saga { "audit of a saga" } else { "audit" };
        row(kind, audit::COLUMNS, audit::EntryView::of(one, ""))
    });
    let next = if first > 0 {
        first.to_string()
    } else {
        String::new()
    };
    let others =
        Line::from(Piece::link("At the coordinator", "/audit")).and(per_participant(visit, "/audit", "At"));
    let list = Section::new("")
        .links(others)
        .table(rows, "No admin command has been run here.");
    Ok(Page::new("Audit")
        .about(visit.query.get("participant"))
        .with(list.links(visit.paging(&next).and(runbook::link("Proof for an auditor")))))
}

pub(super) async fn books(visit: &Visit) -> Result<Page> {
    let since = Field::new("since", "After a loss: compare since (2026-11-30T12:00:00Z)");
    let form = Form::new("get", "/books", "Compare", [since])
        .hidden("run", "yes")
        .filled(&visit.query);
    let form = Section::new("")
        .text("This compares the databases and ledgers with what the coordinator decided. It changes nothing, and may take a while.")
        .text("An agent checks each commit in its database when it happens, so only their findings are read here. Ledgers are compared transaction by transaction, in minor units: 150 is 1.50.").with(form);
    let page = Page::new("Books").with(form.links(runbook::link("Compare the books")));
    if visit.query.given("run").is_none() {
        return Ok(page);
    }
    let (report, ledgers) = compare_books(visit).await?;
    let rows = report.differences.iter().map(|one| {
        let about = [
            ("id", &*cell(&json!(one)["correction"])),
            ("since", visit.query.get("since").trim()),
        ];
        let next = one.next.iter().flat_map(|next| match next {
            Advice::Transfer(_) => buttons(visit, "correct", &about).pieces,
            Advice::Heuristic(_) => {
                vec![Piece::link("Then forget the heuristic", "/heuristics")]
            }
            Advice::Other(line) => vec![Piece::Note(line.clone())],
        });
        row_with("difference", covenant_reconcile::DIFFERENCES, one, next.collect())
    });
    let ledgers = ledgers.join(", ");
    let unsure = format!(
        "No difference was found at {ledgers}, but the decision of {} effect(s) is not known. If part of the log was lost, \
         compare again with a time before the loss in \"After a loss\" (since).",
        report.untold
    );
    let page = match report.differences.len() {
        0 if report.untold > 0 => page.verdict("warn", unsure),
        0 => page.verdict(
            "good",
            format!("The books agree with the decisions at {ledgers}."),
        ),
        count => page.verdict(
            "bad",
            format!(
                "Differences in the books: {count}{}.",
                if report.is_cut { " and more" } else { "" }
            ),
        ),
    };
    let compared = Section::new("Compared").text(&format!("Only these ledgers and databases: {ledgers}."));
    let counts = report.counts().into_iter();
    let counts = counts.map(|(what, count)| (capital(what), Line::from(&*count.to_string())));
    Ok(page
        .with(Section::new("Differences").table(rows, ""))
        .with(losses::affected(visit, &report)?)
        .with(compared.with(Block::Facts(counts.collect()))))
}

pub(super) fn states() -> Page {
    states::all()
        .chunk_by(|one, next| one.of == next.of)
        .fold(Page::new("States"), |page, group| {
            let rows = group.iter().map(|one| row(one.of, &states::COLUMNS[1..], one));
            page.with(Section::new(&capital(group[0].of)).table(rows, ""))
        })
}
