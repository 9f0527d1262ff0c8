//! Computes the charts, the timelines and the trees.

use covenant_client::v1::{self, MomentKind, SagaNoteKind, StepState};
use covenant_client::{UnixMillis, from_timestamp, unix_now};
use covenant_kit::parse::age_text;
use covenant_operator::view::outline::MAX_DEPTH;
use covenant_operator::view::{counted, tree};

use crate::html::{Bar, Block, Card, Lane, Line, Piece, Tile, Twig};

/// The minimum width of a bar, in percent, so that a millisecond is visible beside an hour.
const MIN_WIDTH: f32 = 0.5;

pub(crate) fn charts(recent: &[v1::Activity]) -> Block {
    let chart = |label, value: fn(&v1::Activity) -> u64, text: fn(u64) -> String| {
        let values = Vec::from_iter(recent.iter().rev().map(value));
        let peak = values.iter().copied().max().unwrap_or(0);
        let bar = |(x, value): (u32, &u64)| format!("M{x}.5 40v-{}", (value * 40).div_ceil(peak.max(1)));
        Tile {
            label,
            // Show the last complete period: the newest is not over yet.
            value: text(*values.get(1).or(values.first()).unwrap_or(&0)),
            note: format!("peak {}", text(peak)),
            chart: (0..90).rev().zip(&values).map(bar).collect(),
            to: "",
        }
    };
    let rate = |count: u64| format!("{}.{}/s", count / 10, count % 10);
    Block::Tiles(vec![
        chart("Transactions", |one| one.decided, rate),
        chart("Mean time held, commits only", |one| one.held_ms, age_text),
        chart("Retries", |one| one.retries, rate),
    ])
}

/// An interval of a timeline: its start, its end if it is over, its tone and its label.
struct Span(UnixMillis, Option<UnixMillis>, &'static str, String);

fn timeline(mut lanes: Vec<(String, Vec<Span>)>) -> Block {
    lanes.retain(|(_, spans)| !spans.is_empty());
    let (now, all) = (unix_now(), lanes.iter().flat_map(|(_, spans)| spans));
    let end = |span: &Span| span.1.unwrap_or(now).max(span.0);
    let Some(first) = all.clone().map(|span| span.0).min() else {
        return Block::Empty("The timeline is no longer kept.");
    };
    let length = (all.map(end).max().unwrap_or(first) - first).max(2);
    let share = |millis: u64| millis as f32 * (100.0 - MIN_WIDTH) / length as f32;
    let bar = |span: &Span| Bar {
        x: share(span.0 - first),
        width: share(end(span) - span.0).max(MIN_WIDTH),
        tone: span.2,
        text: format!(
            "{}: {}{}",
            span.3,
            age_text(end(span) - span.0),
            if span.1.is_none() { " so far" } else { "" }
        ),
    };
    let lanes = lanes.into_iter().map(|(name, spans)| Lane {
        name,
        bars: spans.iter().map(bar).collect(),
    });
    Block::Timeline(lanes.collect(), [0, length / 2, length].map(age_text))
}

fn span(from: Option<UnixMillis>, to: Option<UnixMillis>, tone: &'static str, what: &str) -> Option<Span> {
    Some(Span(from?, to, tone, what.to_owned()))
}

fn moment(seen: &v1::DescribeTransactionResponse, kind: MomentKind, name: &str) -> Option<UnixMillis> {
    let found = seen
        .timeline
        .iter()
        .find(|one| one.kind() == kind && one.participant == name);
    from_timestamp(&found?.time?)
}

/// The participants that never reached this moment, or else the last that did.
fn slowest(seen: &v1::DescribeTransactionResponse, one: &v1::Transaction, kind: MomentKind) -> String {
    let needed = one
        .branches
        .iter()
        .filter(|one| kind == MomentKind::Voted || one.state() != v1::BranchState::ReadOnly);
    let needed = needed
        .filter(|branch| branch.reason.is_some() || one.branches.iter().all(|other| other.reason.is_none()));
    let times = needed.map(|one| {
        (
            moment(seen, kind, &one.participant).unwrap_or(u64::MAX),
            &*one.participant,
        )
    });
    let last = times.clone().map(|(time, _)| time).max();
    let latest = times.filter(|(time, _)| Some(*time) == last);
    Vec::from_iter(latest.map(|(_, name)| name)).join(", ")
}

/// The tone and label for a branch's interval after the decision to commit, and whether that interval is still open.
fn after_commit(state: v1::BranchState) -> (&'static str, &'static str, bool) {
    use v1::BranchState::{Committed, Committing, Prepared};
    match state {
        Committed => ("good", "committing", false),
        Prepared | Committing => ("warn", "holding, commit not acknowledged", true),
        _ => (
            "hand",
            "until the coordinator learned of a manual decision or lost state",
            false,
        ),
    }
}

pub(crate) fn transaction(seen: &v1::DescribeTransactionResponse, one: &v1::Transaction) -> Block {
    use MomentKind::{Acknowledged, Decided, Durable, Ended, Executed, PrepareSent, Voted};
    let at = |kind, name: &str| moment(seen, kind, name);
    let slowest = |kind| slowest(seen, one, kind);
    let (decided, ended) = (at(Decided, ""), at(Ended, ""));
    let is_committing = one.state() == v1::TransactionState::Committing;
    // A restart forgets the moments, but not the time of the decision.
    let time = one.decided.as_ref().filter(|_| is_committing);
    let durable = at(Durable, "").or(time.and_then(from_timestamp));
    let committed =
        durable.filter(|_| one.outcome() == v1::Outcome::Committed && (is_committing || ended.is_some()));
    // What is over must not read like something that an operator should look at.
    let wait = |end: Option<UnixMillis>| if end.is_some() { "waited" } else { "waiting" };
    let own = [
        span(
            at(Executed, ""),
            decided.or(ended),
            "busy",
            &format!("{} for the vote of {}", wait(decided.or(ended)), slowest(Voted)),
        ),
        span(
            decided.filter(|_| !seen.timeline_is_partial),
            durable.or(ended),
            "plain",
            "writing the decision",
        ),
        span(
            committed,
            ended,
            if ended.is_some() { "good" } else { "warn" },
            &format!("{} for {} to acknowledge", wait(ended), slowest(Acknowledged)),
        ),
    ];
    let mut lanes = vec![("Coordinator".to_owned(), own.into_iter().flatten().collect())];
    for branch in &one.branches {
        let name = &branch.participant;
        let holds = branch.reason.is_none() && branch.state() != v1::BranchState::ReadOnly;
        let (voted, acknowledged) = (at(Voted, name), at(Acknowledged, name));
        let (tone, what, is_open) = after_commit(branch.state());
        let spans = [
            span(
                at(PrepareSent, name),
                voted.or(decided).or(ended),
                "busy",
                "preparing",
            ),
            span(
                voted.filter(|_| holds),
                durable.or(ended),
                "plain",
                "holding until the decision",
            ),
            span(
                committed.filter(|_| is_open || acknowledged.is_some()),
                acknowledged,
                tone,
                what,
            ),
            span(
                decided.filter(|_| branch.abort_unconfirmed),
                None,
                "warn",
                "abort not confirmed",
            ),
        ];
        lanes.push((name.clone(), spans.into_iter().flatten().collect()));
    }
    timeline(lanes)
}

/// A saga's timeline. The history records only when tries end, so a step starts at the note before its own first note.
pub(crate) fn saga(saga: &v1::Saga) -> Block {
    let span = |number, undo: bool, run: &v1::StepRun| {
        let is_own = |note: &&v1::SagaNote| note.step == number && note.undo == undo;
        let before = saga.history.iter().take_while(|note| !is_own(note)).last();
        let from = before.map_or(saga.started_unix_ms, |note| note.time_unix_ms);
        let mut own = saga.history.iter().filter(is_own);
        let last = own.rfind(|note| note.kind() != SagaNoteKind::TurnedBack);
        let to = Some(last.map_or(from, |note| note.time_unix_ms));
        let (to, tone, what) = match run.state() {
            StepState::Stuck if saga.state() == v1::SagaState::Stuck => (None, "bad", "stuck"),
            _ if run.by_hand => (to, "hand", "settled manually"),
            StepState::Done if undo => (to, "warn", "done"),
            StepState::Done => (to, "good", "done"),
            StepState::Failed | StepState::Skipped => (to, "plain", "not done"),
            _ if matches!(
                saga.state(),
                v1::SagaState::Completed | v1::SagaState::Compensated
            ) =>
            {
                (to, "warn", "left open")
            }
            _ => (None, "busy", "in progress"),
        };
        let kind = if undo { "compensation " } else { "" };
        Span(from, to, tone, format!("{kind}{what}"))
    };
    let lanes = (1..).zip(&saga.steps).map(|(number, step)| {
        let runs = [(false, &step.forward), (true, &step.undo)].into_iter();
        let spans = runs.filter_map(|(undo, run)| Some(span(number, undo, run.as_ref()?)));
        (step.name.clone(), spans.collect())
    });
    timeline(lanes.collect())
}

/// The width of a bar in percent, if the longest fills its card.
pub(crate) fn share(value: u64, longest: u64) -> f32 {
    (value as f32 * 100.0 / longest.max(1) as f32).max(MIN_WIDTH)
}

/// Nests cards by their depths. The first has the depth 0, and none is more than one level below the one before it.
pub(crate) fn tree(class: &'static str, cards: impl IntoIterator<Item = Card>) -> Block {
    let (mut cards, mut twigs) = (cards.into_iter().peekable(), Vec::new());
    while let Some(card) = cards.next() {
        let [depth, next] =
            [Some(&card), cards.peek()].map(|one| one.map_or(0, |one| one.depth.min(MAX_DEPTH)));
        twigs.push(Twig {
            card,
            has_children: next > depth,
            closes: depth.saturating_sub(next),
        });
    }
    Block::Tree(class, twigs)
}

/// The nested transactions and calls that committed.
pub(crate) fn committed(parts: &v1::Tree) -> Block {
    let card = |node: &v1::TreeNode| {
        let (kind, tone) = (tree::kind(node), if node.call { "busy" } else { "good" });
        let used = (!node.participants.is_empty()).then(|| format!("used {}", tree::participants(node)));
        let added = (node.events > 0).then(|| format!("added {}", counted(node.events.into(), "event")));
        let work = Vec::from_iter(used.into_iter().chain(added)).join(", and ");
        let name = [Piece::Strong(tree::name(node)), Piece::badge(kind, tone)];
        Card {
            depth: node.depth as usize,
            tone,
            line: Line::from_iter(
                name.into_iter()
                    .chain((!work.is_empty()).then_some(Piece::Note(work))),
            ),
            share: None,
        }
    };
    tree("parts", parts.nodes.iter().map(card))
}
