//! Shows the start page: health in one sentence, what needs an operator, and what is held.

use covenant_client::v1::{self, GetStatusResponse, ServerState};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::parse::age_text;
use covenant_kit::table::column;
use covenant_operator::databases::InDoubt;
use covenant_operator::procedure::next_step;
use covenant_operator::view::{self, status};
use futures_util::future::join_all;

use super::{ask_participants, databases, in_doubt, needs, nothing, participants};
use crate::admin::buttons;
use crate::html::{Block, Line, Page, Piece, Row, Section, Tile, cause};
use crate::visit::Visit;
use crate::{Result, cells, drawing, runbook};

/// How many transactions in doubt the overview shows.
const FIRST_FEW: u32 = 5;

/// How many branches are in doubt, including those that only their participants know.
fn in_doubt(status: &GetStatusResponse, reported: &InDoubt) -> u64 {
    status.in_doubt + status.undecidable.unwrap_or(0) + reported.uncounted()
}

/// The tone and the sentence at the top.
fn verdict(status: &GetStatusResponse, in_doubt: u64, held: u64) -> (&'static str, String) {
    let count =
        |count: u64, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
    let doubted = count(in_doubt, "branch is in doubt", "branches are in doubt");
    let aborts = count(
        status.unconfirmed_aborts,
        "abort is not confirmed",
        "aborts are not confirmed",
    );
    let holds = match (in_doubt, status.unconfirmed_aborts) {
        (0, 0) => "no branch is known to be in doubt".to_owned(),
        (_, 0) => doubted,
        (0, _) => aborts,
        _ => format!("{doubted}, {aborts}"),
    };
    let (tone, health) = match status.total_needs {
        0 if status.joined < status.participants => (
            "warn",
            "Nothing needs an operator yet, but a participant is disconnected".to_owned(),
        ),
        0 if held > 0 => ("good", "Healthy: nothing has waited too long".to_owned()),
        0 => ("good", "Healthy: nothing needs an operator".to_owned()),
        needs => (
            "bad",
            count(needs, "problem needs an operator", "problems need an operator"),
        ),
    };
    (tone, format!("{health}, and {holds}."))
}

pub(super) async fn page(visit: &Visit) -> Result<Page> {
    let status = match visit.session.status().await {
        Err(failure) if matches!(failure.exit, Exit::NeverSent | Exit::Unknown) => {
            return Ok(down(visit, &failure).await);
        }
        status => status?,
    };
    let (reported, in_databases) = match in_doubt::reported(visit).await {
        Ok(reported) => {
            let first = &reported.branches[..reported.branches.len().min(FIRST_FEW as usize)];
            let section = databases::branches(visit, &[], first);
            (reported, section)
        }
        Err(failure) => {
            let text = format!("The databases could not be read: {}", cause(&failure));
            (InDoubt::default(), Section::new("Databases").text(&text))
        }
    };
    let doubted = in_doubt(&status, &reported);
    let held = doubted + status.unconfirmed_aborts;
    let (tone, sentence) = verdict(&status, doubted, held);
    let mut page = Page::new("Overview")
        .verdict(tone, sentence)
        .with(needs::section(visit, &status, |_| true).await);
    // The problems above are shown even if this fails.
    if let Ok(Some(step)) = next_step(&visit.session.client, &status, "").await {
        let commands = Block::Commands(step.commands.join("\n"));
        page = page.with(Section::new("The next step").text(&step.what).with(commands));
    }
    if held > reported.uncounted() {
        let section = Section::new(match status.unconfirmed_aborts {
            0 => "Held now",
            _ => "May be held now",
        });
        let section = match in_doubt::rows(visit, FIRST_FEW, &InDoubt::default()).await {
            Ok((rows, page, _)) => section.table(
                rows,
                nothing(&page.next_page_token, "The holds have just been released."),
            ),
            Err(failure) => section.text(&format!("The list could not be read: {}", cause(&failure))),
        };
        page = page.with(section.links(Piece::link("All branches in doubt", "/in-doubt")));
    }
    let about = [
        column("STATE", "state"),
        column("SINCE", "started"),
        column("STORE", "store"),
    ];
    let drain = if status.state() == ServerState::Drained {
        "undrain"
    } else {
        "drain"
    };
    let about = cells::facts("coordinator", &about, status::of(&status, "").0);
    Ok(page
        .with(in_databases)
        .with(Section::new("").with(figures(&status, held)))
        .with(databases::list(&reported.databases))
        .with(Section::new("The last 15 minutes").with(drawing::charts(&status.recent)))
        .with(
            Section::new("Coordinator")
                .with(about)
                .table(members(visit, &status), "")
                .links(buttons(visit, drain, &[])),
        ))
}

/// The coordinators of a shared log.
fn members(visit: &Visit, status: &GetStatusResponse) -> Vec<Row> {
    let cluster = status.cluster.clone().unwrap_or_default();
    let shown = status::cluster(&cluster);
    let rows = cluster
        .members
        .iter()
        .zip(shown.list("members"))
        .map(|(one, shown)| {
            let command = if one.role() == v1::MemberRole::Standby {
                "hand-over"
            } else {
                ""
            };
            let links = buttons(visit, command, &[("to", &one.address)]);
            cells::row_with("", status::MEMBERS, shown, links)
        });
    rows.collect()
}

async fn down(visit: &Visit, failure: &Failure) -> Page {
    let (title, advice, alert) = match &*failure.code {
        "NOT_OWNER" if failure.metadata.contains_key("accept_at") => (
            "The log needs an operator",
            "Its database has failed over, was restored or is a clone. Nothing is decided until you run the command below.",
            "CovenantNoOwner",
        ),
        "NOT_OWNER" => (
            "No coordinator owns the log",
            "A standby takes over within seconds. If none does, check the log's database or etcd.",
            "CovenantNoOwner",
        ),
        _ if failure.exit == Exit::Unknown => (
            "The coordinator does not answer in time",
            "It may only be busy. Check its log messages and its machine before you restart it or decide a branch manually.",
            "CovenantDown",
        ),
        _ => (
            "The coordinator does not answer",
            "Start it again: it finishes every transaction by itself.",
            "CovenantDown",
        ),
    };
    let why = Line::from(advice).and(Piece::Note(cause(failure)));
    let links = runbook::link(alert).into();
    let need = Block::Need("bad", title.to_owned(), why, Vec::new(), links);
    let page = Page::new("Overview").verdict("bad", format!("{title}, so participants keep what they hold."));
    let held = visit.session.participants.keys().map(async |name| {
        let section = Section::new(&format!("First branches at {name}"));
        match participants::held(visit, name, FIRST_FEW).await {
            Ok((rows, _)) => section.table(rows, "It holds nothing."),
            Err(failure) => section.text(&cause(&failure)),
        }
    });
    let page = page
        .with(Section::new("Needs an operator").with(need))
        .with(ask_participants(visit));
    join_all(held).await.into_iter().fold(page, Page::with)
}

fn figures(status: &GetStatusResponse, held: u64) -> Block {
    let tile = |label, value: u64, note: &str, to| Tile {
        label,
        value: value.to_string(),
        note: note.to_owned(),
        to,
        ..Tile::default()
    };
    let oldest = view::age_ms(status.oldest_in_doubt).map(|age| format!("the oldest for {}", age_text(age)));
    let unfinished = status.counts.iter().map(|one| one.count).sum();
    let sagas = status.sagas.as_ref().map(|sagas| {
        let detail = format!("open, {} of them stuck", sagas.stuck);
        tile("Sagas", sagas.open, &detail, "/sagas")
    });
    let mut tiles = vec![
        tile(
            "In doubt",
            held,
            oldest
                .as_deref()
                .unwrap_or(if held == 1 { "branch" } else { "branches" }),
            "/in-doubt",
        ),
        tile(
            "Unfinished",
            unfinished,
            if unfinished == 1 {
                "transaction"
            } else {
                "transactions"
            },
            "/transactions",
        ),
        tile(
            "Participants",
            status.joined,
            &format!("joined, out of {}", status.participants),
            "/participants",
        ),
        tile("Heuristics", status.heuristics, "still open", "/heuristics"),
    ];
    tiles.extend(sagas);
    Block::Tiles(tiles)
}
