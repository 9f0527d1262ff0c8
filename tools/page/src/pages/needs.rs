//! Shows what needs an operator as cards. Equal needs share a card, which names their ids and amounts.

use std::time::Duration;

use covenant_client::v1::{GetStatusResponse, Need};
use covenant_operator::view::{self, status};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{in_doubt, step_input};
use crate::admin::buttons;
use crate::html::{Block, Line, Piece, Section, capital, href};
use crate::visit::Visit;
use crate::{cells, runbook};

/// How many ids a card names.
const FIRST_FEW: usize = 5;
/// How many cards get amounts, which cost further calls.
const MAX_DETAILED: usize = 8;
/// How long those calls may take. The cards matter most when servers are slow, so they are shown without amounts then.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for one of them. It also limits how long the coordinator waits for the participants of a saga.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The page for each command that `covenant status` proposes.
const NEXT: [(&str, &str); 13] = [
    ("reconcile", "/losses"),
    ("quarantine", "/quarantine"),
    ("event", "/consumers"),
    ("saga get", "/sagas"),
    ("saga", "/sagas?state=stuck"),
    ("pki", "/certificates"),
    ("tx list", "/transactions?reason=RESOURCE_EXHAUSTED"),
    ("tx show", "/transaction"),
    ("in-doubt", "/in-doubt"),
    ("audit", "/audit"),
    ("heuristic", "/heuristics"),
    ("participant list", "/participants"),
    ("participant", "/participant"),
];

/// The text of a need without the id of its saga.
fn cause(need: &Need) -> &str {
    let own = need.detail.strip_prefix(&format!("saga {}: ", need.saga_id));
    own.unwrap_or(&need.detail)
}

/// A card's title: the code in words. Codes cannot change, so some use an older term than the rest of the page.
fn title(code: &str) -> String {
    let words = code.to_lowercase().replace('_', " ");
    let words = words.replace(" away", " disconnected");
    capital(&words.replace("heuristic damage", "heuristic mismatch"))
}

/// Groups the needs that differ only in their transaction or saga.
fn groups<'a>(needs: impl Iterator<Item = &'a Need>) -> Vec<Vec<&'a Need>> {
    let key = |need: &'a Need| (&need.code, &need.participant, cause(need));
    let mut groups: Vec<Vec<&Need>> = Vec::new();
    for need in needs {
        match groups.iter_mut().find(|group| key(group[0]) == key(need)) {
            Some(group) => group.push(need),
            None => groups.push(vec![need]),
        }
    }
    groups
}

/// The saga, transaction or attempt that a need is about.
fn subject(need: &Need) -> Option<Line> {
    let id = |path, id: &String| Piece::Id(id.clone(), href(path, &[("id", id)]));
    let piece = match (&need.saga_id, &need.transaction_id) {
        (saga, _) if !saga.is_empty() => id("/saga", saga),
        (_, transaction) if !transaction.is_empty() => id("/transaction", transaction),
        _ => Piece::Id(view::xid(need.xid)?, String::new()),
    };
    Some(piece.into())
}

/// The amounts of a need's saga or transaction, if the coordinator knows them.
async fn amounts(visit: &Visit, need: &Need) -> Option<Line> {
    let client = &visit.session.client;
    if !need.saga_id.is_empty() {
        let (_, definition) = client.sagas().get(&need.saga_id, CALL_TIMEOUT).await.ok()?;
        return Some(step_input::amounts(&definition));
    }
    let ids = vec![view::text(&need.transaction_id)?];
    let found = client.operators().find(ids, CALL_TIMEOUT).await.ok()?.pop()?;
    let concerned = found
        .branches
        .iter()
        .filter(|one| need.participant.is_empty() || one.participant == need.participant);
    let moved = concerned.filter_map(|one| view::in_doubt::moved_by(&one.operation));
    Some(moved.flat_map(|moved| cells::holds(&moved).pieces).collect())
}

async fn subject_with_amounts(visit: &Visit, need: &Need) -> Option<Line> {
    Some(subject(need)?.and(amounts(visit, need).await.unwrap_or_default()))
}

/// The first few things that a card is about, with their amounts.
async fn details(visit: &Visit, group: &[&Need]) -> Vec<Line> {
    if ["UNDECIDABLE", "IN_DOUBT_TOO_LONG", "ABORT_UNCONFIRMED"].contains(&&*group[0].code) {
        return in_doubt::lines(visit, &group[0].participant, FIRST_FEW as u32)
            .await
            .unwrap_or_default();
    }
    let lines = group
        .iter()
        .take(FIRST_FEW)
        .map(|need| subject_with_amounts(visit, need));
    join_all(lines).await.into_iter().flatten().collect()
}

/// The page that shows more of these needs.
fn look(visit: &Visit, group: &[&Need]) -> Option<String> {
    let (need, is_one) = (group[0], group.len() == 1);
    let command = status::next_command(need, "");
    let (_, path) = NEXT
        .iter()
        .find(|(words, _)| command.starts_with(&format!("covenant {words}")))?;
    let name = ("participant", &*need.participant);
    let to = match *path {
        _ if need.code == "UNDECIDABLE" && visit.session.participants.contains_key(name.1) => {
            href("/branches", &[name])
        }
        "/transaction" if is_one => href(path, &[("id", &need.transaction_id)]),
        "/transaction" if need.code == "RETRIES_PAUSED" => "/in-doubt".to_owned(),
        "/transaction" => "/heuristics".to_owned(),
        "/participant" => href(path, &[("name", name.1)]),
        "/in-doubt" => href(path, &[name]),
        _ => (*path).to_owned(),
    };
    (*path != visit.path).then_some(to)
}

async fn card(visit: &Visit, group: &[&Need], is_detailed: bool) -> Block {
    let (need, count) = (group[0], group.len());
    let (name, id) = (("participant", &*need.participant), ("id", &*need.transaction_id));
    let (tone, commands) = match &*need.code {
        "DRAINED" => ("warn", buttons(visit, "undrain", &[name])),
        "RETRIES_PAUSED" if count == 1 => ("warn", buttons(visit, "resume", &[id])),
        "SUSPECT" => ("bad", buttons(visit, "clear-suspect", &[])),
        "RETRIES_PAUSED"
        | "SUSPECT_CLEARED"
        | "CERTIFICATE_EXPIRING"
        | "CONSUMER_BEHIND"
        | "CLIENT_FAILING" => ("warn", Line::default()),
        _ => ("bad", Line::default()),
    };
    let title = title(&need.code);
    let times = if count > 1 {
        format!("{count} times")
    } else {
        String::new()
    };
    let parts = [&*title, name.1, &times].into_iter();
    let title = Vec::from_iter(parts.filter(|part| !part.is_empty()));
    let detailed = match is_detailed {
        true => timeout(DETAILS_TIMEOUT, details(visit, group)).await.ok(),
        false => None,
    };
    let mut items = detailed.unwrap_or_else(|| {
        let first = group.iter().take(FIRST_FEW);
        first.filter_map(|one| subject(one)).collect()
    });
    if count > FIRST_FEW {
        items.push(Line::from(&*format!("and {} more", count - FIRST_FEW)));
    }
    let links = commands.and(Line::from_iter(
        look(visit, group).map(|to| Piece::link("Show details", to)),
    ));
    let text = Line::from(cause(need)).and(Piece::Note(need.code.clone()));
    let links = links.and(runbook::link(&need.code));
    Block::Need(tone, title.join(" · "), text, items, links)
}

/// The cards of the needs that belong on a page.
pub(super) async fn section(
    visit: &Visit,
    status: &GetStatusResponse,
    belongs: impl Fn(&Need) -> bool,
) -> Section {
    let groups = groups(status.needs.iter().filter(|one| belongs(one)));
    let mut cards = Vec::new();
    for (at, group) in groups.iter().enumerate() {
        cards.push(card(visit, group, at < MAX_DETAILED));
    }
    let mut section = Section::new("Needs an operator");
    section.blocks = join_all(cards).await;
    section
        .blocks
        .sort_by_key(|block| !matches!(block, Block::Need("bad", ..)));
    match (status.needs.len() as u64, status.total_needs) {
        (listed, all) if listed < all => {
            section.text(&format!("Only the first {listed} of {all} problems were read."))
        }
        _ => section,
    }
}
