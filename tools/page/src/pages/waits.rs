//! Draws who waits for whose locks, and the recent deadlocks.

use covenant_client::v1::{DatabaseBranchState, Deadlock, LockOwner, LockWait};
use covenant_kit::parse;
use covenant_operator::view::{counted, escape, millis, time};
use covenant_operator::waits::graph::Row;
use covenant_operator::waits::view::{self, MAX_DRAWN_DEADLOCKS, MAX_NAMED_BLOCKERS, Mark};
use covenant_operator::waits::{BlockingBranch, Filter, Waits};

use super::{PAGE_SIZE, search_form, window};
use crate::html::{Block, Card, Field, Line, Page, Piece, Section, href};
use crate::visit::Visit;
use crate::{Result, drawing, runbook};

pub(super) async fn page(visit: &Visit) -> Result<Page> {
    let id = visit.query.parse("id", parse::transaction_id)?;
    let participant = visit.query.parse("participant", parse::name)?;
    let filter = Filter {
        participant: participant.as_deref().unwrap_or_default(),
        transaction_id: id.as_deref().unwrap_or_default(),
    };
    let all = Waits::read(&visit.session.client, filter).await?;
    let (tone, sentence) = view::summary(&all);
    let fields = [
        Field::new("id", "Transaction id"),
        Field::new("participant", "Database or participant"),
    ];
    Ok(Page::new("Lock waits")
        .verdict(tone, sentence)
        .with(search_form(visit, fields))
        .with(needs(&all))
        .with(trees(visit, &all)?)
        .with(deadlocks(&all.deadlocks)))
}

fn needs(all: &Waits) -> Section {
    let first = all.in_doubt.iter().take(PAGE_SIZE as usize);
    let mut section = first.fold(Section::new("Problems"), |section, one| {
        section.with(blocking_branch(one))
    });
    if all.in_doubt.len() > PAGE_SIZE as usize {
        section = section.links(Piece::link("All branches in doubt", "/in-doubt"));
    }
    let gaps = Vec::from_iter(view::gaps(all).iter().map(|gap| Line::from(&**gap)));
    if gaps.is_empty() {
        return section;
    }
    section.with(Block::Need(
        "warn",
        "Some waits may be missing".to_owned(),
        "A deadlock that Covenant cannot see or cancel lasts until a lock timeout ends it.".into(),
        gaps,
        runbook::link("LOCK_WAITS_HIDDEN").into(),
    ))
}

fn blocking_branch(one: &BlockingBranch) -> Block {
    let to = match &one.reported {
        Some(branch) => href("/transaction", &[("id", &branch.transaction_id)]),
        None => href("/in-doubt", &[("participant", &one.participant)]),
    };
    let entry = match one.reported.as_ref().map(|branch| branch.state()) {
        Some(DatabaseBranchState::Undecided) => runbook::link("BRANCH_UNDECIDED"),
        Some(DatabaseBranchState::Stuck) => runbook::link("BRANCH_STUCK"),
        _ => runbook::link("CovenantBlockedByBranchInDoubt"),
    };
    // The advice has a command between backticks.
    let advice = view::advice(one);
    let advice = advice.split('`').enumerate().map(|(at, text)| match at % 2 {
        0 => Piece::Text(text.to_owned()),
        _ => Piece::Code(text.to_owned()),
    });
    let waits = counted(one.waits as u64, "wait");
    Block::Need(
        "bad",
        format!("A branch in doubt blocks {waits} in {}", escape(&one.participant)),
        advice.collect(),
        vec![Line::from("Next:").and(Piece::Code(view::next(one, "")))],
        Line::from(Piece::Button("Show the branch", to)).and(entry),
    )
}

/// An owner's name, with its marks.
fn named(owner: &LockOwner, marks: &[Mark]) -> Line {
    let to = view::own_id(owner).map(|id| href("/transaction", &[("id", id)]));
    let name = match owner.transaction_id.is_empty() && owner.session.is_empty() {
        true => Piece::Strong(view::name(owner)),
        false => Piece::Id(view::name(owner), to.unwrap_or_default()),
    };
    let badges = marks.iter().map(|(word, tone)| Piece::badge(word, tone));
    [name].into_iter().chain(badges).collect()
}

/// Says where an owner is, and with which session if its name does not say that.
fn place(participant: &str, owner: &LockOwner) -> String {
    match owner.transaction_id.is_empty() || owner.session.is_empty() {
        true => escape(participant),
        false => escape(&format!("{participant} ({})", owner.session)),
    }
}

fn what(verb: &str, wait: &LockWait, owner: &LockOwner) -> Piece {
    let lock = match &*wait.table {
        "" => "a lock".to_owned(),
        table => format!("a lock on {}", escape(table)),
    };
    let words = [
        verb,
        &view::waited(wait),
        "for",
        &lock,
        "in",
        &place(&wait.participant, owner),
    ];
    Piece::Note(Vec::from_iter(words.into_iter().filter(|word| !word.is_empty())).join(" "))
}

fn card(row: &Row<'_>, longest_ms: u64) -> Card {
    let marks = view::marks(row);
    let about = match row.wait {
        Some(wait) => what("has waited", wait, row.owner),
        None => Piece::Note(format!(
            "holds a lock in {}, and directly blocks {}",
            place(row.participant, row.owner),
            counted(row.blocks as u64, "wait")
        )),
    };
    let others = Line::from_iter(view::others(row, MAX_NAMED_BLOCKERS).map(Piece::Note));
    let waited = row.wait.and_then(|wait| wait.waited.as_ref()).map(millis);
    Card {
        depth: row.depth,
        tone: marks.first().map_or("plain", |(_, tone)| tone),
        line: named(row.owner, &marks).and(about).and(others),
        share: waited.map(|waited| drawing::share(waited, longest_ms)),
    }
}

fn trees(visit: &Visit, all: &Waits) -> Result<Section> {
    let (rows, section) = (all.graph.rows(), Section::new("Who waits for whom"));
    let (range, next) = window(visit, rows.len())?;
    let Some(first) = rows.get(range.start) else {
        return Ok(section
            .with(Block::Empty("There is no wait to draw."))
            .links(visit.paging("")));
    };
    // A later page begins with the ancestors of its first row, so that every wait is below its blocker.
    let ancestor = |depth| rows[..range.start].iter().rfind(|row| row.depth == depth);
    let shown = (0..first.depth).filter_map(ancestor).chain(&rows[range.clone()]);
    let waited = all.graph.waits().iter().filter_map(|wait| wait.waited.as_ref());
    let longest = waited.map(millis).max().unwrap_or(0);
    Ok(section
        .text("Each arrow leads from a waiter to its blocker. The bars compare how long they have waited.")
        .with(drawing::tree("waits", shown.map(|row| card(row, longest))))
        .links(visit.paging(&next)))
}

fn cycle(deadlock: &Deadlock) -> Block {
    let cards = deadlock.cycle.iter().enumerate().map(|(place, wait)| {
        let owner = wait.waiter.clone().unwrap_or_default();
        let marks = view::cycle_marks(deadlock, place);
        let tone = marks.first().map_or("plain", |(_, tone)| tone);
        (tone, named(&owner, &marks).and(what("waited", wait, &owner)))
    });
    let rest = view::rest_of_cycle(deadlock).map(|rest| ("plain", Line::from(&*rest)));
    Block::Cycle(
        time(deadlock.time).map(Piece::Time).into_iter().collect(),
        cards.chain(rest).collect(),
    )
}

fn deadlocks(all: &[Deadlock]) -> Section {
    let section = Section::new("Recent deadlocks");
    if all.is_empty() {
        return section.with(Block::Empty(
            "No recent deadlock matches. The coordinator forgets them when it restarts.",
        ));
    }
    let section = section.text(
        "Each one waited for the next, and the last for the first. The victim's statement was cancelled.",
    );
    let drawn = all.iter().take(MAX_DRAWN_DEADLOCKS).map(cycle);
    let mut section = drawn.fold(section, Section::with);
    if all.len() > MAX_DRAWN_DEADLOCKS {
        let text = format!(
            "These are the last {MAX_DRAWN_DEADLOCKS} of {}. For all, run ",
            all.len()
        );
        section = section.with(Block::Text(
            Line::from(&*text).and(Piece::Code("covenant waits -o wide".to_owned())),
        ));
    }
    section.links(runbook::link("CovenantDeadlocks"))
}
