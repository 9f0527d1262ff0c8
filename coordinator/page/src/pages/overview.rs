//! Shows the start page: health in one sentence, what needs a person, and what is held.

use covenant_client::v1::{self, GetStatusResponse, ServerState};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::parse::age_text;
use covenant_kit::table::column;
use covenant_operator::view::{self, status};
use futures_util::future::join_all;

use super::{ask_participants, nothing, participants, transactions};
use crate::html::{Block, Line, Page, Piece, Row, Section, Tile, capital, cause, href};
use crate::orders::buttons;
use crate::session::Visit;
use crate::{Result, cells, drawing, runbook};

/// How many transactions in doubt the overview shows.
const FIRST_FEW: u32 = 5;

/// The page for each command that `covenant status` proposes.
const NEXT: [(&str, &str); 11] = [
    ("quarantine", "/quarantine"),
    ("event", "/consumers"),
    ("saga", "/sagas?state=stuck"),
    ("pki", "/certificates"),
    ("tx list", "/transactions?reason=RESOURCE_EXHAUSTED"),
    ("tx show", "/transaction"),
    ("in-doubt --participant-endpoint", "/branches"),
    ("in-doubt", "/in-doubt"),
    ("audit", "/audit"),
    ("heuristic", "/heuristics"),
    ("participant", "/participant"),
];

fn need(visit: &Visit, need: &v1::Need) -> Block {
    let (name, id) = (("participant", &*need.participant), ("id", &*need.transaction_id));
    let command = status::next_command(need, "");
    let next = NEXT
        .iter()
        .find(|(words, _)| command.starts_with(&format!("covenant {words}")));
    let look = next
        .filter(|(_, path)| *path != visit.path)
        .map(|(_, path)| match *path {
            "/transaction" => href(path, &[id]),
            "/participant" => href(path, &[("name", name.1)]),
            "/in-doubt" | "/branches" => href(path, &[name]),
            _ => (*path).to_owned(),
        });
    let (tone, orders) = match &*need.code {
        "DRAINED" => ("warn", buttons(visit, "undrain", &[name])),
        "RETRIES_PAUSED" => ("warn", buttons(visit, "resume", &[id])),
        "SUSPECT" => ("bad", buttons(visit, "clear-suspect", &[])),
        "SUSPECT_CLEARED" | "CERTIFICATE_EXPIRING" | "CONSUMER_BEHIND" => ("warn", Line::default()),
        _ => ("bad", Line::default()),
    };
    let title = capital(&need.code.to_lowercase().replace('_', " "));
    let title = Vec::from_iter(
        [&*title, name.1, id.1]
            .into_iter()
            .filter(|part| !part.is_empty()),
    );
    let links = orders.and(Line::from_iter(look.map(|to| Piece::link("Look at it", to))));
    let text = Line::from(&*need.detail).and(Piece::Note(need.code.clone()));
    Block::Need(
        tone,
        title.join(" · "),
        text,
        links.and(runbook::link(&need.code)),
    )
}

pub(super) fn needs(
    visit: &Visit,
    status: &GetStatusResponse,
    belongs: impl Fn(&v1::Need) -> bool,
) -> Section {
    let mut section = Section::new("Needs a person");
    section.blocks.extend(
        status
            .needs
            .iter()
            .filter(|one| belongs(one))
            .map(|one| need(visit, one)),
    );
    section
        .blocks
        .sort_by_key(|block| !matches!(block, Block::Need("bad", ..)));
    match (status.needs.len() as u64, status.total_needs) {
        (listed, all) if listed < all => {
            section.text(&format!("Only the first {listed} of all {all} needs were read."))
        }
        _ => section,
    }
}

pub(super) async fn page(visit: &Visit) -> Result<Page> {
    let status = match visit.session.status().await {
        Err(failure) if matches!(failure.exit, Exit::NeverSent | Exit::Unknown) => {
            return Ok(down(visit, &failure).await);
        }
        status => status?,
    };
    let held = status.in_doubt + status.unconfirmed_aborts;
    let count =
        |count: u64, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
    let in_doubt = count(status.in_doubt, "branch is in doubt", "branches are in doubt");
    let aborts = count(
        status.unconfirmed_aborts,
        "abort is not confirmed",
        "aborts are not confirmed",
    );
    let holds = match (status.in_doubt, status.unconfirmed_aborts) {
        (0, 0) => "no branch is known to be in doubt".to_owned(),
        (_, 0) => in_doubt,
        (0, _) => aborts,
        _ => format!("{in_doubt}, {aborts}"),
    };
    let (tone, health) = match status.total_needs {
        0 if status.joined < status.participants => (
            "warn",
            "Nothing needs a person yet, but a participant is away".to_owned(),
        ),
        0 if held > 0 => ("good", "Healthy: nothing has waited too long".to_owned()),
        0 => ("good", "Healthy: nothing needs a person".to_owned()),
        needs => (
            "bad",
            count(needs, "thing needs a person", "things need a person"),
        ),
    };
    let mut page = Page::new("Overview")
        .verdict(tone, format!("{health}, and {holds}."))
        .with(needs(visit, &status, |_| true));
    if held > 0 {
        let section = Section::new(match status.unconfirmed_aborts {
            0 => "Held now",
            _ => "May be held now",
        });
        let section = match transactions::held(visit, FIRST_FEW).await {
            Ok((rows, next)) => section.table(rows, nothing(&next, "It has just been released.")),
            Err(failure) => section.text(&format!("The list could not be read: {}", cause(&failure))),
        };
        page = page.with(section.links(Piece::link("All that is in doubt", "/in-doubt")));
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
        .with(Section::new("").with(figures(&status, held)))
        .with(Section::new("The last 15 minutes").with(drawing::charts(&status.recent)))
        .with(
            Section::new("Coordinator")
                .with(about)
                .table(members(visit, &status), "")
                .links(buttons(visit, drain, &[])),
        ))
}

/// The coordinators of a log on etcd.
fn members(visit: &Visit, status: &GetStatusResponse) -> Vec<Row> {
    let cluster = status.cluster.clone().unwrap_or_default();
    let shown = status::cluster(&cluster);
    let rows = cluster
        .members
        .iter()
        .zip(shown.list("members"))
        .map(|(one, shown)| {
            let order = if one.role() == v1::MemberRole::Standby {
                "hand-over"
            } else {
                ""
            };
            cells::row_with(
                "",
                status::MEMBERS,
                shown,
                buttons(visit, order, &[("to", &one.address)]),
            )
        });
    rows.collect()
}

async fn down(visit: &Visit, failure: &Failure) -> Page {
    let (title, advice, alert) = match &*failure.code {
        "NOT_OWNER" => (
            "No coordinator owns the log",
            "A standby takes over within seconds. If none does, start the members of etcd again.",
            "CovenantNoOwner",
        ),
        _ if failure.exit == Exit::Unknown => (
            "The coordinator does not answer in time",
            "It may only be busy. Look at its log and its machine before you restart it or decide by hand.",
            "CovenantDown",
        ),
        _ => (
            "The coordinator does not answer",
            "Start it again: it finishes every transaction by itself.",
            "CovenantDown",
        ),
    };
    let why = Line::from(advice).and(Piece::Note(cause(failure)));
    let need = Block::Need("bad", title.to_owned(), why, runbook::link(alert).into());
    let page = Page::new("Overview").verdict("bad", format!("{title}, so participants keep what they hold."));
    let held = visit.session.participants.keys().map(async |name| {
        let section = Section::new(&format!("First branches at {name}"));
        match participants::held(visit, name, FIRST_FEW).await {
            Ok((rows, _)) => section.table(rows, "It holds nothing."),
            Err(failure) => section.text(&cause(&failure)),
        }
    });
    let page = page
        .with(Section::new("Needs a person").with(need))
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
    let tiles = vec![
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
            &format!("joined, of {}", status.participants),
            "/participants",
        ),
        tile("By hand", status.heuristics, "still open", "/heuristics"),
    ];
    Block::Tiles(tiles)
}
