//! Searches transactions, and shows one.

use covenant_client::v1::{
    BranchState, DescribeTransactionResponse, ListTransactionsRequest, StateFilter, TransactionState,
};
use covenant_client::{TransactionPage, View};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::table::cell;
use covenant_operator::databases::keys::{self, Effect, Fate};
use covenant_operator::databases::{OfTransaction, loss_warnings};
use covenant_operator::view::transaction::{self, COLUMNS, DEADLINE, KEYED, TIMELINE, WAIT};
use covenant_operator::{search, states, view};
use serde_json::{Value, json};

use super::{PAGE_SIZE, SEARCH_BUDGET, ask_participants, databases, nothing, search_form};
use crate::admin::buttons;
use crate::cells::{self, row};
use crate::fields::filter;
use crate::html::{Field, Form, Line, Page, Piece, Section, href};
use crate::visit::Visit;
use crate::{Result, drawing};

/// A commit that is younger than this does not suggest a participant in trouble.
const USUAL_COMMIT_MS: u64 = 2_000;

const STATES: &[&str] = &[
    "in-progress",
    "committing",
    "in-doubt",
    "committed",
    "aborted",
    "heuristic",
];

pub(super) fn fields() -> Vec<Field> {
    vec![
        Field::new("q", "Id or part of it"),
        Field::new("participant", "Participant"),
        Field::new("age", "Older than (5m, 2h)"),
    ]
}

async fn find(visit: &Visit, state: StateFilter, page_size: u32) -> Result<TransactionPage> {
    let (client, page_token) = (&visit.session.client, visit.query.get("page").to_owned());
    let request = ListTransactionsRequest {
        page_size,
        page_token,
        ..filter(&visit.query, state)?
    };
    let page = search::transactions(client, request, SEARCH_BUDGET).await?;
    // Check that the participant exists, so that a mistyped name does not look like an empty result.
    let named = visit.query.given("participant");
    if let Some(name) = named.filter(|_| page.transactions.is_empty()) {
        search::participant(client, name).await?;
    }
    Ok(page)
}

fn key_form(visit: &Visit) -> Section {
    let fields = [Field::new("key", "An application's key (order-17)")];
    let form = Form::new("get", "/transactions", "Find", fields);
    Section::new("").with(form.filled(&visit.query))
}

/// What became of a key.
async fn of_key(visit: &Visit, key: &str) -> Result<Page> {
    let fate = Fate::read(&visit.session.client, key).await?;
    let tone = match fate.effect {
        _ if fate.may_be_partial => "bad",
        Effect::Taken => "good",
        Effect::NotTaken => "plain",
        Effect::Unknown => "warn",
    };
    let rows = fate.rows().map(|one| row("transaction", &KEYED, one));
    let page = Page::new("Transactions")
        .about(key)
        .verdict(tone, fate.verdict.clone());
    Ok(page.with(key_form(visit)).with(Section::new("").table(rows, "")))
}

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    // A key may begin or end with a space.
    if visit.query.given("key").is_some() {
        return of_key(visit, visit.query.get("key")).await;
    }
    let state = visit.query.parse("state", |word| {
        StateFilter::from_str_name(&format!("STATE_FILTER_{}", word.to_uppercase().replace('-', "_")))
            .ok_or(format!("give one of {}", STATES.join(", ")))
    })?;
    let page = find(visit, state.unwrap_or_default(), PAGE_SIZE).await?;
    let shown = |one: &View| row("transaction", COLUMNS, transaction::object(one));
    // A whole id is looked up, because the search may take many pages to reach it.
    let mut exact = Vec::new();
    if let Ok(Some(id)) = visit.query.parse("q", covenant_kit::parse::transaction_id)
        && !page.next_page_token.is_empty()
        && page.transactions.iter().all(|one| one.transaction_id != id)
    {
        let operators = visit.session.client.operators();
        exact = operators.find(vec![id], READ_TIMEOUT).await?;
        exact.retain(|one| one.xid.is_some());
    }
    let mut fields = fields();
    fields.extend([
        Field::new("state", "State").one_of(STATES),
        Field::new("reason", "Abort reason"),
    ]);
    let rows = keys::rows(&visit.session.client, &page.transactions).await?;
    let found = Section::new("").table(
        rows.iter().map(|one| row("transaction", &KEYED, one)),
        nothing(&page.next_page_token, "No transaction matches."),
    );
    let mut links = visit.paging(&page.next_page_token);
    if let Some(text) = visit.query.given("q").filter(|_| rows.is_empty()) {
        links = links.and(Piece::link(
            "Look for it as a key",
            href("/transactions", &[("key", text)]),
        ));
    }
    Ok(Page::new("Transactions")
        .with(search_form(visit, fields))
        .with(key_form(visit))
        .with(Section::new("With exactly this id").table(exact.iter().map(shown), ""))
        .with(found.links(links)))
}

/// Whom an unfinished transaction waits for, and how it ends if nobody acts.
pub(super) fn outlook(one: &View) -> String {
    let awaited = one.branches.iter().filter(|branch| {
        branch.abort_unconfirmed || matches!(branch.state(), BranchState::Preparing | BranchState::Committing)
    });
    let names = Vec::from_iter(awaited.map(|branch| &*branch.participant)).join(", ");
    match one.state() {
        TransactionState::Deciding | TransactionState::Aborting => {
            "Waits for the coordinator's log.".to_owned()
        }
        _ if names.is_empty() => String::new(),
        TransactionState::Preparing => {
            format!(
                "Waits for the vote of {names}. Without that vote, the transaction aborts by itself at its deadline."
            )
        }
        // With an early answer, this is how every commit looks until its proofs have been read.
        TransactionState::Committing
            if view::age_ms(one.decided).is_some_and(|age| age < USUAL_COMMIT_MS) =>
        {
            format!("Committed a moment ago. The confirmation of {names} is on its way.")
        }
        TransactionState::Committing => {
            format!("Committed. It finishes when {names} can answer again, unless retries are paused.")
        }
        _ => format!("Aborted. Its holds may remain until {names} can confirm the abort."),
    }
}

pub(super) async fn one(visit: &Visit) -> Result<Page> {
    let id = visit.query.get("id");
    let operators = visit.session.client.operators();
    let seen = operators.describe(id, READ_TIMEOUT).await?;
    let one = seen.transaction.clone().unwrap_or_default();
    let shown = transaction::described(&seen, false).0;
    let key = keys::of(&visit.session.client, std::slice::from_ref(&one))
        .await?
        .pop()
        .flatten();
    let item = json!(transaction::object(&one).with("key", key));
    let found = OfTransaction::read(&visit.session.client, id, &seen).await?;
    let in_databases = databases::of_transaction(visit, &found);
    let lost = loss_warnings(&visit.session.client, id).await?;
    let warnings = [&lost[..], &found.warnings()].concat();
    let page = head(visit, &seen, &one, &item, &warnings);
    if one.xid.is_none() {
        return Ok(page.with(in_databases).with(ask_participants(visit)));
    }
    let branches = shown.list("branches").iter().map(|branch| {
        let mut row = row("branch", WAIT, branch);
        let meaning = states::explain("branch", &cell(&json!(branch)["state_text"])).1;
        row[1].1.pieces.push(Piece::Note(meaning.to_owned()));
        row
    });
    let holding = seen.waits.iter().filter(|wait| {
        wait.held_since.is_some() && visit.session.participants.contains_key(&wait.participant)
    });
    let there = holding.map(|wait| {
        Piece::link(
            format!("Branches at {}", wait.participant),
            href("/branches", &[("participant", &wait.participant)]),
        )
    });
    let mut timeline = Section::new("Timeline").with(drawing::transaction(&seen, &one));
    if covenant_operator::view::transaction::lacks_earlier_times(&seen) {
        timeline = timeline
            .text("Earlier times are not kept: the coordinator restarted, or 1,024 other transactions have ended since.");
    }
    Ok(page
        .with(
            Section::new("Branches")
                .table(branches, "")
                .links(Line::from_iter(there)),
        )
        .with(in_databases)
        .with(databases::committed(&found))
        .with(timeline)
        .with(Section::new("Details").with(cells::facts("transaction", &KEYED[1..], item)))
        .with(
            Section::new("History").table(
                shown
                    .list("timeline")
                    .iter()
                    .map(|moment| row("", TIMELINE, moment)),
                "",
            ),
        ))
}

/// The state in a sentence, and the admin commands that apply to it. `warnings` are about its branches in databases.
fn head(
    visit: &Visit,
    seen: &DescribeTransactionResponse,
    one: &View,
    item: &Value,
    warnings: &[String],
) -> Page {
    let id = visit.query.get("id");
    let is_unknown = item["state"].is_null() || item["outcome"] == "UNKNOWN";
    let word = cell(&item[if is_unknown { "outcome" } else { "state_text" }]);
    let (mut tone, meaning) = states::explain("transaction", &word);
    let mut sentence = format!("{word}: {meaning}");
    let commands = match one.state() {
        TransactionState::Preparing => "abort",
        TransactionState::Committing if seen.paused_by.is_empty() => "retry pause",
        TransactionState::Committing => "resume",
        _ => "",
    };
    let mut links = buttons(visit, commands, &[("id", id)]);
    if cells::is_manual(item) {
        let is_mismatch = one.branches.iter().any(|branch| branch.damage == Some(true));
        let mismatch = if is_mismatch {
            " This is a heuristic mismatch: it differs from the coordinator's decision."
        } else {
            ""
        };
        tone = if is_mismatch { "bad" } else { "hand" };
        sentence = format!(
            "{word}, but not in the ordinary way. {}{mismatch}",
            states::explain("heuristic", &cell(&item["heuristic"])).1
        );
        links = links
            .and(Piece::link("Open heuristics", "/heuristics"))
            .and(Piece::link("Compare the books", "/books"));
    }
    if !warnings.is_empty() {
        (tone, sentence) = (
            "bad",
            format!("{word}, but it needs an operator. {}", warnings.join(" ")),
        );
    }
    let paused = (!seen.paused_by.is_empty())
        .then(|| format!("{} paused its retries: {}", seen.paused_by, seen.paused_why));
    let key = item["key"]
        .as_str()
        .map(|_| format!("Its key is {}.", cell(&item["key"])));
    let notes = [
        key.unwrap_or_default(),
        outlook(one),
        one.detail.clone(),
        cell(&item["reason_detail"]),
        paused.unwrap_or_default(),
    ];
    let mut about = notes
        .iter()
        .filter(|note| !note.is_empty())
        .fold(Section::new(""), |about, note| about.text(note));
    if let Some(deadline) = view::time(seen.deadline) {
        about = about.with(cells::facts("", DEADLINE, json!({ "deadline": deadline })));
    }
    Page::new("Transaction")
        .about(id)
        .verdict(tone, sentence)
        .with(about.links(links))
}
