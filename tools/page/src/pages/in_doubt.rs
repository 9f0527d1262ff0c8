//! Lists the branches in doubt, including those that only their participants know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use covenant_client::v1::{DatabaseBranch, ListTransactionsRequest, StateFilter, UndecidableBranch};
use covenant_kit::object::Object;
use covenant_kit::table::cell;
use covenant_operator::databases::InDoubt;
use covenant_operator::view::in_doubt::{AT_COORDINATOR, undecidable, with_holds};
use covenant_operator::{in_doubt, participant_client, search, view};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use super::transactions::{fields, outlook};
use super::{PAGE_SIZE, SEARCH_BUDGET, ask_participants, databases, nothing, search_form};
use crate::admin::buttons;
use crate::fields::filter;
use crate::html::{Line, Page, Piece, Row, Section, href};
use crate::ledgers::checked_link;
use crate::visit::Visit;
use crate::{Result, cells, runbook};

/// How long a participant has to name the ids and amounts of its branches. They are listed without them otherwise.
const PARTICIPANT_TIMEOUT: Duration = Duration::from_secs(1);

/// The branches of `name` among `all`, by attempt, with the id and the amounts that this participant has.
async fn ask(
    visit: &Visit,
    name: &str,
    all: &[UndecidableBranch],
) -> Result<BTreeMap<(String, Option<String>), Object>> {
    let link = checked_link(&visit.session, name).await?;
    let listed = |xid| all.iter().find(|one| one.participant == name && one.xid == xid);
    let local = participant_client::find(link, |one| listed(one.xid).is_some()).await?;
    // Only a ledger can say what it holds.
    let holds = search::holds(link, &local).await.unwrap_or_default();
    let mut found = BTreeMap::new();
    for (at, one) in local.iter().enumerate() {
        if let Some(listed) = listed(one.xid) {
            let shown = undecidable(listed, "").with("transaction_id", &one.transaction_id);
            let shown = with_holds(shown, holds.get(at).and_then(Option::as_deref));
            found.insert((name.to_owned(), view::xid(one.xid)), shown);
        }
    }
    Ok(found)
}

/// One page, an object for each of its branches in the same order, and its part of the branches in databases.
async fn read<'a>(
    visit: &Visit,
    request: ListTransactionsRequest,
    reported: &'a InDoubt,
) -> Result<(in_doubt::Page, Vec<Object>, &'a [DatabaseBranch])> {
    let (client, participant) = (&visit.session.client, view::text(&request.participant));
    let (page, in_databases) = in_doubt::page_with(client, request, SEARCH_BUDGET, reported).await?;
    let mut shown = search::in_doubt(client, &page.transactions, participant.as_deref()).await;
    shown.retain(|row| !reported.replaces(row));
    let mut asked = Vec::new();
    for name in BTreeSet::from_iter(page.undecidable.iter().map(|one| &*one.participant)) {
        asked.push(timeout(PARTICIPANT_TIMEOUT, ask(visit, name, &page.undecidable)));
    }
    let mut known = BTreeMap::from_iter(join_all(asked).await.into_iter().flatten().flatten().flatten());
    for one in &page.undecidable {
        let key = (one.participant.clone(), view::xid(one.xid));
        shown.push(known.remove(&key).unwrap_or_else(|| undecidable(one, "")));
    }
    Ok((page, shown, in_databases))
}

/// The id of a branch's transaction, or else its attempt.
fn id(branch: &serde_json::Value) -> Line {
    match branch["transaction_id"].as_str() {
        Some(id) => Piece::Id(id.to_owned(), href("/transaction", &[("id", id)])).into(),
        None => Line::from(Piece::Id(cell(&branch["xid"]), String::new())).and(Piece::Note(
            "Only the participant knows the id of this attempt.".to_owned(),
        )),
    }
}

/// The first branches in doubt at a participant, each as its id and its amounts.
pub(super) async fn lines(visit: &Visit, participant: &str, page_size: u32) -> Result<Vec<Line>> {
    let request = ListTransactionsRequest {
        state: StateFilter::InDoubt.into(),
        participant: participant.to_owned(),
        page_size,
        ..ListTransactionsRequest::default()
    };
    let (page, shown, _) = read(visit, request, &InDoubt::default()).await?;
    let shown = shown.iter().map(|one| json!(one));
    let mut lines = Vec::from_iter(shown.map(|one| id(&one).and(cells::holds(&one["holds"]))));
    lines.extend((!page.next_page_token.is_empty()).then(|| Line::from("and more")));
    Ok(lines)
}

/// What the databases' agents report, as far as it fits the query.
pub(super) async fn reported(visit: &Visit) -> Result<InDoubt> {
    let filter = filter(&visit.query, StateFilter::InDoubt)?;
    Ok(InDoubt::read(&visit.session.client, &filter).await?)
}

/// The branches in doubt that fit the query, the page that they are from, and that page's part of `reported`.
pub(super) async fn rows<'a>(
    visit: &Visit,
    page_size: u32,
    reported: &'a InDoubt,
) -> Result<(Vec<Row>, in_doubt::Page, &'a [DatabaseBranch])> {
    let request = ListTransactionsRequest {
        page_size,
        page_token: visit.query.get("page").to_owned(),
        ..filter(&visit.query, StateFilter::InDoubt)?
    };
    let (page, shown, in_databases) = read(visit, request, reported).await?;
    // Check that the participant exists, so that a mistyped name does not look like an empty result.
    if let Some(name) = visit.query.given("participant").filter(|_| page.is_empty()) {
        search::participant(&visit.session.client, name).await?;
    }
    let rows = shown.iter().map(|branch| {
        let (mut row, item) = (cells::row("branch", AT_COORDINATOR, branch), json!(branch));
        let of = page
            .transactions
            .iter()
            .find(|one| item["transaction_id"] == one.transaction_id);
        row[1].1 = id(&item);
        row[2].1.pieces.extend(of.map(outlook).map(Piece::Note));
        let name = cell(&item["participant"]);
        if let Some((_, next)) = row
            .last_mut()
            .filter(|_| item["next"] == view::in_doubt::ASK_PARTICIPANT)
            && visit.session.participants.contains_key(&name)
        {
            let to = href("/branches", &[("participant", &name)]);
            *next = Piece::link(format!("Decide it at {name}"), to).into();
        }
        row
    });
    Ok((rows.collect(), page, in_databases))
}

pub(super) async fn page(visit: &Visit) -> Result<Page> {
    let reported = reported(visit).await?;
    let (rows, page, in_databases) = rows(visit, PAGE_SIZE, &reported).await?;
    let mut all = Section::new("For all matching transactions that are committing");
    if !page.transactions.is_empty() {
        let query = ["q", "participant", "age"].map(|name| (name, visit.query.get(name).trim()));
        all = all.links(buttons(visit, "retry pause resume", &query));
    }
    let (advice, entry) = match page.undecidable.is_empty() {
        true => ("Waiting is safe: it loses no money.", "CovenantInDoubt"),
        false => (
            "Waiting loses no money, but an UNDECIDABLE branch does not end by itself.",
            "UNDECIDABLE",
        ),
    };
    let next = &page.next_page_token;
    let empty = match in_databases {
        [] => nothing(next, "No matching branch is in doubt."),
        _ => "",
    };
    let found = Section::new("").table(rows, empty);
    Ok(Page::new("In doubt")
        .with(Section::new("").text(&format!(
            "These branches may still hold what they reserved. {advice}"
        )))
        .with(search_form(visit, fields()))
        .with(found.links(visit.paging(next).and(runbook::link(entry))))
        .with(databases::branches(visit, &reported.databases, in_databases))
        .with(all)
        .with(ask_participants(visit)))
}
