//! Routes requests to the read-only pages, and holds their shared helpers.

mod databases;
mod events;
mod in_doubt;
mod losses;
mod needs;
mod notifications;
mod overview;
mod participants;
mod records;
mod sagas;
mod step_input;
mod transactions;
mod waits;

use std::ops::Range;
use std::time::Duration;

use covenant_kit::exit::{Exit, Failure};

use crate::html::{Field, Form, Line, Page, Piece, Section, href};
use crate::visit::Visit;
use crate::{Result, runbook};

const PAGE_SIZE: u32 = 50;

/// How long a search goes on before it shows what it has, with a link to the rest.
const SEARCH_BUDGET: Duration = Duration::from_millis(70);

pub(crate) async fn show(visit: &Visit) -> Result<Page> {
    let mut page = match &*visit.path {
        "/" => overview::page(visit).await,
        "/transactions" => transactions::list(visit).await,
        "/in-doubt" => in_doubt::page(visit).await,
        "/waits" => waits::page(visit).await,
        "/transaction" => transactions::one(visit).await,
        "/sagas" => sagas::list(visit).await,
        "/saga" => sagas::one(visit).await,
        "/events" => events::list(visit).await,
        "/event" => events::one(visit).await,
        "/consumers" => events::consumers(visit).await,
        "/notifications" => notifications::list(visit).await,
        "/participants" => participants::list(visit).await,
        "/participant" => participants::one(visit).await,
        "/branches" => participants::branches(visit).await,
        "/heuristics" => records::heuristics(visit).await,
        "/losses" => losses::page(visit).await,
        "/quarantine" => records::quarantine(visit).await,
        "/certificates" => records::certificates(visit).await,
        "/audit" => records::audit(visit).await,
        "/books" => records::books(visit).await,
        "/states" => Ok(records::states()),
        "/codes" => Ok(runbook::catalogue(visit.query.get("code"))),
        "/runbook" => Ok(runbook::page()),
        _ => Err(not_found("There is no page at this address.")),
    }?;
    page.is_live = may_refresh(&visit.path);
    Ok(page)
}

pub(crate) fn may_refresh(path: &str) -> bool {
    ![
        "/order", "/result", "/books", "/losses", "/states", "/codes", "/runbook",
    ]
    .contains(&path)
}

/// The rows of the requested page among `count`, and the token of the next page.
fn window(visit: &Visit, count: usize) -> Result<(Range<usize>, String)> {
    let first = visit.query.parse("page", str::parse::<usize>)?;
    let first = first.unwrap_or(0).min(count);
    let end = count.min(first + PAGE_SIZE as usize);
    let next = (end < count).then(|| end.to_string());
    Ok((first..end, next.unwrap_or_default()))
}

/// Reads a whole list, so that what is wrong can be sorted to its first page.
async fn whole<T>(read: impl AsyncFn(u32, String) -> Result<(Vec<T>, String)>) -> Result<Vec<T>> {
    let (mut all, mut token) = (Vec::new(), String::new());
    loop {
        let (more, next) = read(1_000, token).await?;
        all.extend(more);
        if next.is_empty() {
            return Ok(all);
        }
        token = next;
    }
}

fn not_found(why: &str) -> Failure {
    Failure::new(Exit::NotFound, "NOT_FOUND", why)
}

/// The error page for a failed request.
pub(crate) fn problem(visit: &Visit, failure: &Failure) -> Page {
    let is_silent = matches!(failure.exit, Exit::NeverSent | Exit::Unknown);
    let title = match failure.exit {
        _ if is_silent => "No answer",
        Exit::NotFound => "Not found",
        _ => "Refused",
    };
    let help = Line::from(Piece::Code(failure.code.clone())).and(runbook::link(&failure.code));
    let mut page = Page::new(title)
        .failed(failure)
        .with(Section::new("").links(help));
    page.is_live = is_silent && may_refresh(&visit.path);
    if is_silent {
        page.with(ask_participants(visit))
    } else {
        page
    }
}

fn per_participant(visit: &Visit, path: &str, words: &str) -> Line {
    let link = |name: &String| Piece::link(format!("{words} {name}"), href(path, &[("participant", name)]));
    visit.session.participants.keys().map(link).collect()
}

fn ask_participants(visit: &Visit) -> Section {
    let text = match visit.session.participants.is_empty() {
        true => {
            "To see and decide branches without a coordinator, start the page with --participant NAME=URL (--page-participant for `covenant serve`)."
        }
        false => {
            "Each participant knows what it holds, even without a coordinator. You make manual decisions at the participant."
        }
    };
    Section::new("Ask the participants")
        .text(text)
        .links(per_participant(visit, "/branches", "Branches at"))
}

fn search_form(visit: &Visit, fields: impl Into<Vec<Field>>) -> Section {
    Section::new("").with(Form::new("get", &visit.path, "Search", fields).filled(&visit.query))
}

/// The text for an empty result. If there is a next page, a match may still come.
fn nothing(next: &str, sentence: &'static str) -> &'static str {
    if next.is_empty() {
        sentence
    } else {
        "There is no match so far. The search continues on the next page."
    }
}
