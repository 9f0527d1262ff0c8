//! Shows participants as the coordinator knows them, and branches as a participant itself has them.

use covenant_client::v1::{BranchState, ListBranchesResponse, LocalBranch, Need};
use covenant_kit::READ_TIMEOUT;
use covenant_operator::view::in_doubt::{AT_PARTICIPANT, at_participant};
use covenant_operator::view::lists::{DETAILS, PARTICIPANTS, SERVICES, participant, services};
use covenant_operator::{participant_client, search, view};

use super::{PAGE_SIZE, ask_participants, needs, nothing, whole, window};
use crate::admin::buttons;
use crate::cells::{facts, row, row_with};
use crate::html::{Field, Form, Line, Page, Piece, Row, Section, href};
use crate::ledgers::checked_link;
use crate::visit::Visit;
use crate::{Result, runbook};

const COMMANDS: &[&str] = &[
    "branch-as-peers",
    "branch-commit",
    "branch-abort",
    "branch-forget",
];

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let status = visit.session.status().await?;
    let client = &visit.session.client;
    let read = async |size, token: String| {
        let page = client.participants(size, &token, READ_TIMEOUT).await?;
        Ok((page.participants, page.next_page_token))
    };
    let mut all = whole(read).await?;
    all.sort_by_key(|one| (one.joined, !one.drained, one.retries_pending == 0));
    let (shown, next) = window(visit, all.len())?;
    let rows = all[shown]
        .iter()
        .map(|one| row("participant", PARTICIPANTS, participant(one)));
    let links = visit.paging(&next).and(runbook::link("PARTICIPANT_AWAY"));
    let services = Vec::from_iter(services(&status).iter().map(|one| row("service", SERVICES, one)));
    let belongs = |need: &Need| !need.participant.is_empty() || need.code.starts_with("SERVICE_");
    Ok(Page::new("Participants")
        .with(needs::section(visit, &status, belongs).await)
        .with(
            Section::new("")
                .table(rows, "No participant has joined yet.")
                .links(links),
        )
        .with(Section::new("Services that run the actions of sagas").table(services, ""))
        .with(ask_participants(visit)))
}

pub(super) async fn one(visit: &Visit) -> Result<Page> {
    let name = visit.query.get("name");
    let one = search::participant(&visit.session.client, name).await?;
    let status = visit.session.status().await?;
    let (tone, sentence) = match (one.joined, one.drained) {
        (false, _) => (
            "bad",
            "It is disconnected: it may be stopped, frozen or unreachable. Its branches finish automatically when it reconnects.",
        ),
        (true, true) => (
            "warn",
            "It is connected but drained, so it takes part in no new transactions.",
        ),
        (true, false) if one.undecidable > Some(0) => (
            "warn",
            "It is connected and accepts work, but holds branches that this coordinator cannot decide.",
        ),
        (true, false) => ("good", "It is connected and accepts work."),
    };
    let about = [("participant", &*one.name)];
    let commands = [
        ("retry", one.in_doubt > 0),
        ("drain", !one.drained),
        ("undrain", one.drained),
        ("retire", !one.joined),
    ];
    let commands = commands
        .iter()
        .filter(|(_, fits)| *fits)
        .flat_map(|(command, _)| buttons(visit, command, &about).pieces);
    let mut lists = vec![
        ("Its transactions", "/transactions"),
        ("Its branches in doubt", "/in-doubt"),
    ];
    if visit.session.participants.contains_key(name) {
        lists.extend([("Its own list of branches", "/branches"), ("Its audit", "/audit")]);
    }
    let lists = lists
        .iter()
        .map(|(text, path)| Piece::link(*text, href(path, &about)));
    let columns = [&PARTICIPANTS[1..], DETAILS].concat();
    let details = facts("participant", &columns, participant(&one));
    Ok(Page::new("Participant")
        .about(&one.name)
        .verdict(tone, sentence)
        .with(Section::new("").links(Line::from_iter(commands)))
        .with(needs::section(visit, &status, |need| need.participant == name).await)
        .with(
            Section::new("Details")
                .with(details)
                .links(Line::from_iter(lists)),
        ))
}

fn commands(visit: &Visit, branch: &LocalBranch) -> &'static str {
    match branch.state() {
        // The overview offers no buttons, because waiting is usually right.
        _ if visit.path != "/branches" => "",
        BranchState::Prepared => "branch-commit branch-abort",
        _ => "branch-forget",
    }
}

pub(super) async fn held(visit: &Visit, name: &str, size: u32) -> Result<(Vec<Row>, ListBranchesResponse)> {
    let link = checked_link(&visit.session, name).await?;
    let page = participant_client::branches(link, size, visit.query.get("page")).await?;
    // Only a ledger can say what it holds. Without an answer the cells say "not known".
    let holds = search::holds(link, &page.branches).await.unwrap_or_default();
    let rows = page.branches.iter().enumerate().map(|(at, one)| {
        let about = [
            ("participant", name),
            ("xid", &view::xid(one.xid).unwrap_or_default()),
        ];
        let shown = at_participant(one, holds.get(at).and_then(Option::as_deref));
        let links = buttons(visit, commands(visit, one), &about);
        row_with("branch", AT_PARTICIPANT, shown, links)
    });
    Ok((rows.collect(), page))
}

pub(super) async fn branches(visit: &Visit) -> Result<Page> {
    let name = visit.query.get("participant");
    let (rows, page) = held(visit, name, PAGE_SIZE).await?;
    let (tone, sentence) = match page.joined {
        true => (
            "plain",
            "It is connected to a coordinator, which finishes every branch that it has a record of.",
        ),
        false => (
            "warn",
            "It is disconnected from its coordinator. Decide a branch manually only if the coordinator cannot come back.",
        ),
    };
    let all = if rows.is_empty() { "" } else { &COMMANDS.join(" ") };
    let links = visit
        .paging(&page.next_page_token)
        .and(runbook::link("Many branches in doubt and no coordinator"));
    let mut for_some = Section::new("For some branches here");
    if visit.session.is_operator && !rows.is_empty() {
        let fields = [
            Field::new("do", "Admin command").one_of(COMMANDS).required(),
            Field::new("prefix", "Id begins with"),
            Field::new("age", "Older than (5m, 2h)"),
        ];
        let form = Form::new("get", "/order", "Show the dry run", fields);
        for_some = for_some.with(form.hidden("participant", name));
    }
    Ok(Page::new("Branches at")
        .about(name)
        .verdict(tone, sentence)
        .with(
            Section::new("")
                .table(rows, nothing(&page.next_page_token, "No branch waits here."))
                .links(links),
        )
        .with(Section::new("For all branches here").links(buttons(visit, all, &[("participant", name)])))
        .with(for_some)
        .with(ask_participants(visit)))
}
