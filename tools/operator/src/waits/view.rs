//! Shows lock waits and deadlocks. Ids, sessions and tables are users' text, so they are escaped for people.

use covenant_client::v1::{DatabaseBranchState as State, Deadlock, LockOwner, LockWait, WaitReporter};
use covenant_kit::object::Object;
use covenant_kit::parse::{self, age_text, option, quoted};
use covenant_kit::table::{Column, Table, column};

use super::graph::{Role, Row};
use super::{BlockingBranch, Waits};
use crate::view::{counted, database, escape, escaped, millis, outline, text, time};

/// How many further blockers a row names, except with `-o wide`.
pub const MAX_NAMED_BLOCKERS: usize = 2;

/// How many deadlocks are drawn, except with `-o wide`.
pub const MAX_DRAWN_DEADLOCKS: usize = 5;

/// The columns of [`blocking_branch`].
const IN_DOUBT: &[Column] = &[
    column("BRANCH-IN-DOUBT", "transaction_id").format(escaped),
    column("PARTICIPANT", "participant").format(escaped),
    column("STATE", "state"),
    column("BLOCKS", "waits").right(),
    column("NEXT", "next"),
];

/// The whole answer. `flags` are the options that lead a command to the same coordinator.
pub fn object(all: &Waits, flags: &str) -> Object {
    let waits = all.graph.waits().iter().enumerate().map(|(number, one)| {
        wait(one).with("in_cycle", all.graph.is_in_cycle(number)).with(
            "behind_branch_in_doubt",
            all.graph.is_behind_branch_in_doubt(number),
        )
    });
    let reporter = |one: &WaitReporter| {
        Object::default()
            .with("participant", &one.participant)
            .with("reporting", true)
            .with("problem", text(&one.problem))
    };
    let silent = all.silent.iter().map(|name| {
        let shown = reporter(&WaitReporter::default());
        shown.with("participant", name).with("reporting", false)
    });
    Object::default()
        .with_list("waits", waits)
        .with("total", all.total)
        .with_list(
            "branches_in_doubt",
            all.in_doubt.iter().map(|one| blocking_branch(one, flags)),
        )
        .with_list("deadlocks", all.deadlocks.iter().map(deadlock))
        .with_list("reporters", all.reporters.iter().map(reporter).chain(silent))
}

fn owner(one: &LockOwner) -> Object {
    Object::default()
        .with("transaction_id", text(&one.transaction_id))
        .with("session", text(&one.session))
        .with("prepared", one.prepared)
        .with("foreign", one.foreign)
        .with("in_doubt", one.in_doubt)
}

fn wait(one: &LockWait) -> Object {
    Object::default()
        .with("participant", &one.participant)
        .with("id", &one.id)
        .with_object("waiter", one.waiter.as_ref().map(owner))
        .with_list("blockers", one.blockers.iter().map(owner))
        .with("table", text(&one.table))
        .with("waited_ms", one.waited.as_ref().map(millis))
        .with("cancellable", one.cancellable)
}

fn deadlock(one: &Deadlock) -> Object {
    Object::default()
        .with("time", time(one.time))
        .with("victim", &one.victim)
        .with("length", one.length)
        .with_list("cycle", one.cycle.iter().map(wait))
        .with("description", &one.description)
}

fn blocking_branch(one: &BlockingBranch, flags: &str) -> Object {
    Object::default()
        .with("participant", &one.participant)
        .with("transaction_id", text(&one.owner.transaction_id))
        .with("state", one.reported.as_ref().map(database::state))
        .with("waits", one.waits)
        .with("advice", advice(one))
        .with("next", next(one, flags))
}

/// The id of one of this coordinator's transactions, if the owner has one that commands and the page accept.
pub fn own_id(owner: &LockOwner) -> Option<&str> {
    let id = &*owner.transaction_id;
    (!owner.foreign && parse::transaction_id(id).is_ok()).then_some(id)
}

/// The command to run next. It only reads, because a decision needs evidence that only an operator can find.
pub fn next(one: &BlockingBranch, flags: &str) -> String {
    match &one.reported {
        Some(branch) => format!("covenant tx show {}{flags}", quoted(&branch.transaction_id)),
        None => format!(
            "covenant in-doubt {}{flags}",
            option("--participant", &one.participant)
        ),
    }
}

/// Why a branch does not end, and what ends it.
pub fn advice(one: &BlockingBranch) -> String {
    match one.reported.as_ref().map(|branch| (branch.state(), branch)) {
        Some((State::Undecided, branch)) => format!(
            "The coordinator cannot say what was decided. Look for the evidence that the runbook lists under \
             BRANCH_UNDECIDED. Then run `covenant branch resolve {}` with --commit or --abort.",
            quoted(&branch.transaction_id)
        ),
        Some((State::Stuck, _)) => {
            "Its agent cannot finish it. Fix the cause as the runbook says under BRANCH_STUCK, and it ends by itself."
                .to_owned()
        }
        _ => "It keeps its locks until it learns its transaction's outcome. The next command shows why it has not."
            .to_owned(),
    }
}

/// The transaction's id, or else the session.
pub fn name(owner: &LockOwner) -> String {
    match (&*owner.transaction_id, &*owner.session) {
        ("", "") if owner.prepared => "a prepared transaction".to_owned(),
        ("", "") => "(not known)".to_owned(),
        ("", name) | (name, _) => escape(name),
    }
}

/// A word about a row, and its tone as in [`states`](crate::states).
pub type Mark = (&'static str, &'static str);

fn marks_of(all: &[(bool, &'static str, &'static str)]) -> Vec<Mark> {
    all.iter()
        .filter(|mark| mark.0)
        .map(|mark| (mark.1, mark.2))
        .collect()
}

/// What is special about a row, the most important first.
pub fn marks(row: &Row<'_>) -> Vec<Mark> {
    let (owner, is_root) = (row.owner, row.wait.is_none());
    let is_own = !owner.foreign && !owner.transaction_id.is_empty();
    marks_of(&[
        (is_root && owner.in_doubt, "branch in doubt", "bad"),
        (
            row.is_in_cycle || row.role == Role::CycleStart,
            "in a cycle",
            "warn",
        ),
        (row.role == Role::Head && !owner.in_doubt, "head blocker", "busy"),
        (is_root && owner.prepared && !owner.in_doubt, "prepared", "plain"),
        (owner.foreign, "foreign", "plain"),
        (
            is_own && row.wait.is_some_and(|wait| !wait.cancellable),
            "cannot be cancelled",
            "warn",
        ),
        (row.role == Role::WaitContinued, "continued below", "plain"),
        (row.role == Role::Continuation, "continued from above", "plain"),
        (row.role == Role::WaitRepeated, "also drawn above", "plain"),
    ])
}

/// What is special about the wait at this place in a deadlock's cycle.
pub fn cycle_marks(deadlock: &Deadlock, place: usize) -> Vec<Mark> {
    let waiter = deadlock.cycle[place].waiter.as_ref();
    marks_of(&[
        (place == 0, "victim", "bad"),
        (deadlock.length == 1, "waited for itself", "warn"),
        (waiter.is_some_and(|one| one.foreign), "foreign", "plain"),
    ])
}

/// The waits of a long cycle that the coordinator did not keep, if there are any.
pub fn rest_of_cycle(deadlock: &Deadlock) -> Option<String> {
    let rest = u64::from(deadlock.length).saturating_sub(deadlock.cycle.len() as u64);
    (rest > 0).then(|| format!("and {}", counted(rest, "more wait")))
}

/// Names the first `most` of a wait's further blockers, if it has any.
pub fn others(row: &Row<'_>, most: usize) -> Option<String> {
    let names = Vec::from_iter(row.others.iter().take(most).map(|one| name(one))).join(", ");
    match row.others.len().saturating_sub(most) {
        _ if row.others.is_empty() => None,
        0 => Some(format!("also waits for {names}")),
        more => Some(format!("also waits for {names} and {more} more")),
    }
}

/// How long a wait has lasted; empty if that is not known.
pub fn waited(wait: &LockWait) -> String {
    wait.waited.as_ref().map(millis).map(age_text).unwrap_or_default()
}

/// The tone and the sentence that sum the waits up.
pub fn summary(all: &Waits) -> (&'static str, String) {
    let count = all.graph.waits().len();
    let among = |is_it: &dyn Fn(usize) -> bool| (0..count).filter(|wait| is_it(*wait)).count() as u64;
    let are = |count: u64| {
        let verb = if count == 1 { "is" } else { "are" };
        format!("{} {verb}", counted(count, "wait"))
    };
    let doubted = among(&|wait| all.graph.is_behind_branch_in_doubt(wait));
    match (doubted, among(&|wait| all.graph.is_in_cycle(wait)), count as u64) {
        (1.., _, _) => {
            let what = "blocked by a branch in doubt. That is no deadlock, and a retry does not help.";
            ("bad", format!("{} {what}", are(doubted)))
        }
        (0, cycled @ 1.., _) => {
            let what = "in a cycle. If Covenant cannot cancel any of them, a lock timeout ends it.";
            ("warn", format!("{} {what}", are(cycled)))
        }
        (0, 0, 0) if !gaps(all).is_empty() => (
            "warn",
            "No lock wait is known, but some may be missing.".to_owned(),
        ),
        (0, 0, 0) if all.listed > 0 => ("good", "No matching lock wait is reported.".to_owned()),
        (0, 0, 0) => ("good", "No lock wait is reported.".to_owned()),
        (0, 0, count) => (
            "busy",
            format!("{} reported, with no cycle and no branch in doubt.", are(count)),
        ),
    }
}

/// One sentence for each reason why waits may be missing, or deadlocks may stay unbroken.
pub fn gaps(all: &Waits) -> Vec<String> {
    let troubled = all.reporters.iter().filter(|one| !one.problem.is_empty());
    let troubled = troubled.map(|one| {
        format!(
            "{} cannot see or cancel every wait: {}",
            one.participant, one.problem
        )
    });
    let silent = all.silent.iter().map(|name| {
        format!("{name} does not report its waits: it is disconnected, or its version does not report them")
    });
    let cut = (all.total > all.listed).then(|| {
        format!(
            "the coordinator lists only {} of its {} waits",
            all.listed, all.total
        )
    });
    let gaps = troubled.chain(silent).chain(cut);
    gaps.map(|gap| escape(&gap)).collect()
}

/// The drawings for a terminal: the waits, the branches in doubt among their blockers, and the recent deadlocks.
pub fn tables(all: &Waits, flags: &str, wide: bool) -> Vec<Table> {
    let in_doubt = all.in_doubt.iter().map(|one| blocking_branch(one, flags));
    let most = if wide { usize::MAX } else { MAX_DRAWN_DEADLOCKS };
    let mut rest = vec![
        Table::of(IN_DOUBT, in_doubt, wide),
        cycles(all.deadlocks.iter().take(most)),
    ];
    rest.retain(|table| !table.is_empty());
    [vec![trees(&all.graph.rows(), wide)], rest].concat()
}

fn words(marks: Vec<Mark>) -> impl Iterator<Item = String> {
    marks.into_iter().map(|(word, _)| word.to_owned())
}

fn trees(rows: &[Row<'_>], wide: bool) -> Table {
    let table = match wide {
        true => Table::new(&[
            "BLOCKER-AND-WAITERS",
            "PARTICIPANT",
            "TABLE",
            "WAITED",
            "SESSION",
            "NOTE",
        ]),
        false => Table::new(&["BLOCKER-AND-WAITERS", "PARTICIPANT", "TABLE", "WAITED", "NOTE"]),
    };
    let mut table = table.right(&[3]);
    let lines = outline::lines(&Vec::from_iter(rows.iter().map(|row| row.depth)));
    for (row, line) in rows.iter().zip(lines) {
        let others = others(row, if wide { usize::MAX } else { MAX_NAMED_BLOCKERS });
        let mut cells = vec![
            line + &name(row.owner),
            escape(row.participant),
            row.wait.map(|wait| escape(&wait.table)).unwrap_or_default(),
            row.wait.map(waited).unwrap_or_default(),
        ];
        cells.extend(wide.then(|| escape(&row.owner.session)));
        cells.push(Vec::from_iter(words(marks(row)).chain(others)).join("; "));
        table.row(cells);
    }
    table
}

/// Each row of a cycle waited for the next one, and the line leads from the last back to the first.
fn cycles<'a>(deadlocks: impl Iterator<Item = &'a Deadlock>) -> Table {
    let mut table = Table::new(&["RECENT-DEADLOCK", "PARTICIPANT", "TABLE", "TIME", "NOTE"]);
    for deadlock in deadlocks {
        let rows = deadlock.cycle.iter().enumerate().map(|(place, wait)| {
            vec![
                name(&wait.waiter.clone().unwrap_or_default()),
                escape(&wait.participant),
                escape(&wait.table),
                time(deadlock.time.filter(|_| place == 0)).unwrap_or_default(),
                Vec::from_iter(words(cycle_marks(deadlock, place))).join("; "),
            ]
        });
        let rest = rest_of_cycle(deadlock).map(|rest| [vec![rest], vec![String::new(); 4]].concat());
        let rows = Vec::from_iter(rows.chain(rest));
        let last = rows.len().saturating_sub(1);
        for (place, mut cells) in rows.into_iter().enumerate() {
            let line = match (place == 0, place == last) {
                (true, true) => "⟲  ",
                (true, false) => "┌> ",
                (false, false) => "│  ",
                (false, true) => "└─ ",
            };
            cells[0].insert_str(0, line);
            table.row(cells);
        }
    }
    table
}
