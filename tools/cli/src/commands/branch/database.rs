//! Applies one admin command to branches in databases, through the coordinator: plans, runs a dry run, confirms once,
//! sends, and shows each branch's result.

use std::collections::{BTreeSet, HashSet};

use covenant_client::Client;
use covenant_client::v1::{Database, DatabaseBranch};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};
use covenant_operator::branches::Action;
use covenant_operator::databases::evidence::Evidence;
use covenant_operator::databases::manual::{self, Row};
use futures_util::future::join_all;

use super::many::conclude;
use super::request::Target;
use super::select::Selection;
use crate::admin::with_next_step;
use crate::args::READ_TIMEOUT;
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::stop::{Stop, unless_stopped};
use crate::{parse, view};

/// The most commands in flight. Each waits for a write to the audit log, and for its agent.
const MAX_IN_FLIGHT: u16 = 16;

/// The most consequences that the confirmation spells out.
const MAX_SPELLED_OUT: usize = 20;

const COLUMNS: &[Column] = &[
    column("DATABASE", "database"),
    column("TRANSACTION", "transaction_id"),
    column("DECISION", "decision"),
    column("RESULT", "result"),
    column("WHAT", "what"),
    column("XA-ID", "xa_id").wide(),
    column("EVIDENCE", "evidence").wide(),
];

/// A planned row, and what the coordinator last said about it.
type Step = (Row, String);

/// Fails for a name that no agent has reported, because an empty list would look healthy.
pub(super) fn check_names(names: &[String], databases: &[Database]) -> Result<(), Failure> {
    let known = || databases.iter().map(|one| &*one.name);
    let Some(name) = names.iter().find(|name| !known().any(|known| known == *name)) else {
        return Ok(());
    };
    let hint = match parse::near_miss(name, known()) {
        Some(meant) => format!("did you mean {meant}?"),
        None => "`covenant status` lists the databases".to_owned(),
    };
    let why = format!("no agent of a database named {name} has reported to this coordinator; {hint}");
    Err(Failure::new(Exit::NotFound, "DATABASE_UNKNOWN", why))
}

pub(super) async fn run(target: &Target, selection: &Selection, action: Action) -> Result<Exit, Failure> {
    let names = selection.names()?;
    check_usage(target, names.as_deref())?;
    let (client, confirm) = (target.endpoint.client()?, &target.admin.confirm);
    let operators = client.operators();
    let databases = operators.list_databases(READ_TIMEOUT).await?;
    check_names(&target.databases, &databases)?;
    view::database::gaps(&databases).iter().for_each(|gap| say(gap));
    let all = operators.all_database_branches("", "", READ_TIMEOUT).await?;
    let mut rows = select(target, selection, names.clone(), &all, action);
    let evidence = Evidence::ask(&client, rows.iter().map(|row| &row.branch)).await?;
    for row in &mut rows {
        evidence.weigh(row, action, names.as_deref().unwrap_or_default());
    }
    let known = |row: &Row| {
        let about = evidence.about(&row.branch)?;
        Some(format!("{}: {about}", row.branch.transaction_id))
    };
    for known in BTreeSet::from_iter(rows.iter().filter_map(known))
        .iter()
        .take(MAX_SPELLED_OUT)
    {
        say(known);
    }
    let mut steps = Vec::from_iter(rows.into_iter().map(|row| (row, String::new())));
    for warning in BTreeSet::from_iter(steps.iter().filter_map(|(row, _)| row.warning.as_ref())) {
        say(&format!("warning: {warning}"));
    }
    dry_run(target, &client, &mut steps, action).await?;
    if let ([(row, _)], Some(_)) = (&steps[..], selection.single())
        && let Some(Err(failure)) = &row.result
    {
        return Err(with_next_step(failure.clone(), &target.look()));
    }
    if !confirm.dry_run && open(&mut steps).next().is_some() {
        if !confirm.agrees(&question(&mut steps, action))? {
            say("nothing was done");
            return Ok(Exit::Negative);
        }
        unless_stopped(Stop::on_signal()?, send(target, &client, &mut steps, action)).await;
    }
    show(target, &steps, &evidence, action)
}

/// Refuses what was probably meant for a ledger, before any call.
fn check_usage(target: &Target, names: Option<&[String]>) -> Result<(), Failure> {
    if target.admin.confirm.etag.is_some() {
        return Err(Failure::usage(
            "ETAG",
            "a branch in a database has no etag: leave --etag out",
        ));
    }
    let is_scoped = target.all_databases || !target.databases.is_empty();
    let why = match names.map(|names| names.iter().find(|name| !manual::may_name_a_branch(name))) {
        _ if is_scoped => return Ok(()),
        Some(None) => return Ok(()),
        Some(Some(name)) => format!(
            "{name} names no branch in a database; for a branch at a ledger or another participant, give --participant-endpoint URL"
        ),
        None => "say whose branches: give --participant-endpoint URL, --database NAME or --all-databases"
            .to_owned(),
    };
    Err(Failure::usage("FILTER", why))
}

fn select(
    target: &Target,
    selection: &Selection,
    names: Option<Vec<String>>,
    all: &[DatabaseBranch],
    action: Action,
) -> Vec<Row> {
    let Some(names) = names else {
        let is_wanted = |one: &&DatabaseBranch| {
            (target.all_databases || target.databases.contains(&one.database))
                && manual::waits_for(one, action)
                && selection.fits(&one.transaction_id, one.since)
        };
        let row = |one| manual::row(all, one, action, false);
        return all.iter().filter(is_wanted).map(row).collect();
    };
    let (mut rows, mut seen) = (Vec::new(), HashSet::new());
    for name in names {
        match manual::named(all, &target.databases, &name, action) {
            Ok(found) => rows.extend(
                found
                    .into_iter()
                    .filter(|row| seen.insert((row.branch.database.clone(), row.branch.xa_id.clone()))),
            ),
            Err(failure) => {
                let mut row = Row::default();
                (row.branch.transaction_id, row.result) = (name, Some(Err(failure)));
                rows.push(row);
            }
        }
    }
    rows
}

/// The steps that are neither sent nor refused.
fn open(steps: &mut [Step]) -> impl Iterator<Item = &mut Step> {
    steps.iter_mut().filter(|(row, _)| row.result.is_none())
}

/// Whether a failure is about one branch, so that the others can go on.
fn is_about_the_branch(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::WrongState | Exit::NotFound)
}

async fn dry_run(
    target: &Target,
    client: &Client,
    steps: &mut [Step],
    action: Action,
) -> Result<(), Failure> {
    let mut terms = target.admin.terms(String::new());
    let is_last = std::mem::replace(&mut terms.dry_run, true);
    for (row, what) in open(steps) {
        match manual::send(client, &row.branch, action, terms.clone())
            .await
            .map_err(Failure::from)
        {
            Ok(answer) => (*what, row.result) = (answer, is_last.then_some(Ok("DRY_RUN"))),
            Err(failure) if is_about_the_branch(&failure) => row.result = Some(Err(failure)),
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

fn question(steps: &mut [Step], action: Action) -> String {
    let (all, count) = (steps.len(), open(steps).count());
    let line =
        |(row, what): &mut Step| format!("{}, {}: {what}\n", row.branch.database, row.branch.transaction_id);
    let lines = String::from_iter(open(steps).take(MAX_SPELLED_OUT).map(line));
    format!("{lines}{} {count} of {all} branches manually", action.word())
}

/// Sends the commands in rounds, until a server fails.
async fn send(target: &Target, client: &Client, steps: &mut [Step], action: Action) {
    let send = async |(row, what): &mut Step| {
        let why = "the command was interrupted: it may have taken effect, or may still do so";
        row.result = Some(Err(Failure::new(Exit::Unknown, "INTERRUPTED", why)));
        let answer = manual::send(client, &row.branch, action, target.admin.terms(String::new())).await;
        let answer = answer.map(|answer| *what = answer).map_err(Failure::from);
        let goes_on = answer.as_ref().err().is_none_or(is_about_the_branch);
        row.result = Some(answer.map(|()| "DONE"));
        goes_on
    };
    for round in Vec::from_iter(open(steps)).chunks_mut(target.parallel.min(MAX_IN_FLIGHT).into()) {
        if join_all(round.iter_mut().map(|step| send(step)))
            .await
            .contains(&false)
        {
            return;
        }
    }
}

fn show(target: &Target, steps: &[Step], evidence: &Evidence, action: Action) -> Result<Exit, Failure> {
    let shown = steps.iter().map(|(row, what)| {
        let failure = row.result.as_ref().and_then(|result| result.as_ref().err());
        let done = matches!(row.code(), "DONE" | "ALREADY_DONE");
        Object::default()
            .with("database", view::text(&row.branch.database))
            .with("transaction_id", view::text(&row.branch.transaction_id))
            .with("xa_id", view::text(&row.branch.xa_id))
            .with("decision", action.word())
            .with("done", (row.code() != "UNKNOWN").then_some(done))
            .with("result", row.code())
            .with("what", failure.map_or(what, |failure| &failure.message))
            .with("evidence", evidence.about(&row.branch))
    });
    target.output.rows("branches", COLUMNS, shown, "")?;
    let results = Vec::from_iter(
        steps
            .iter()
            .map(|(row, _)| (row.code(), matches!(row.result, Some(Ok(_))))),
    );
    Ok(conclude(target, &results))
}
