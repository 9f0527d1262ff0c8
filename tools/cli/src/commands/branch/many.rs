//! Applies one admin command to many branches: plans, confirms once, sends concurrently, and shows each branch's
//! result.

use std::collections::{BTreeMap, HashSet};

use covenant_client::Link;
use covenant_kit::table::{Column, cell, column};
use covenant_operator::branches::{Action, Row, plan, to_send, waits_for};
use futures_util::future::join_all;
use serde_json::Value;

use super::request::{self, Target};
use super::select::{Index, Selection};
use crate::args::participant_link;
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::participant_client;
use crate::stop::{Stop, unless_stopped};

const COLUMNS: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("PEERS", "peers").format(peers_text),
    column("DECISION", "decision"),
    column("RESULT", "result"),
    column("WHY", "what"),
    column("XID", "xid").wide(),
];

/// Without `wanted`, each branch ends as it did at the peers. With `else_abort`, one that no peer has ended is aborted.
pub(super) async fn run(
    target: &Target,
    url: &str,
    selection: &Selection,
    wanted: Option<Action>,
    peers: &[String],
    else_abort: bool,
) -> Result<Exit, Failure> {
    if target.admin.confirm.etag.is_some() && selection.single().is_none() {
        let why = "--etag names the state of one branch: give one id, or leave it out";
        return Err(Failure::usage("ETAG", why));
    }
    let link = participant_link(url)?;
    let mut rows = select(&link, selection, wanted).await?;
    let peers: Result<Vec<_>, _> = peers.iter().map(|url| participant_link(url)).collect();
    plan(&link, &peers?, &mut rows, wanted).await?;
    for row in rows
        .iter_mut()
        .filter(|row| else_abort && row.code() == "PEERS_IN_DOUBT")
    {
        (row.action, row.result) = (Some(Action::Abort), None);
    }
    if to_send(&mut rows).next().is_some() {
        let plan = counted(to_send(&mut rows).filter_map(|row| row.action.map(Action::word)));
        if !target.confirm(
            &format!("decide manually, out of {} branches: {plan}", rows.len()),
            wanted,
        )? {
            say("nothing was done");
            return Ok(Exit::Negative);
        }
        unless_stopped(Stop::on_signal()?, send(target, &link, &mut rows)).await;
    }
    show(target, &rows)
}

async fn select(link: &Link, selection: &Selection, wanted: Option<Action>) -> Result<Vec<Row>, Failure> {
    let names = selection.names()?;
    let open = participant_client::find(link, |one| selection.fits(&one.transaction_id, one.since)).await?;
    let row = |branch| Row {
        branch,
        ..Row::default()
    };
    let Some(names) = names else {
        let waiting = open.into_iter().filter(|one| waits_for(one, wanted));
        return Ok(waiting.map(row).collect());
    };
    let (index, mut seen) = (Index::of(&open), HashSet::new());
    let rows = names.into_iter().filter_map(|name| match index.find(&name) {
        Ok(branch) => seen.insert(branch.xid).then(|| row(branch)),
        Err(failure) => {
            let mut row = Row::default();
            (row.branch.transaction_id, row.result) = (name, Some(Err(failure)));
            Some(row)
        }
    });
    Ok(rows.collect())
}

/// Sends the commands in rounds. All branches of a round wait for the coordinator at the same time.
async fn send(target: &Target, link: &Link, rows: &mut [Row]) {
    let done = if target.admin.confirm.dry_run {
        "DRY_RUN"
    } else {
        "DONE"
    };
    let send = async |row: &mut Row| {
        let Some(action) = row.action else { return };
        let why = "the command was interrupted: it may have taken effect, or may still do so";
        row.result = Some(Err(Failure::new(Exit::Unknown, "INTERRUPTED", why)));
        let answer = target.send(link, &row.branch, action).await;
        row.result = Some(answer.map(|_| done).map_err(Failure::from));
    };
    loop {
        let mut round: Vec<_> = to_send(rows).take(target.parallel.into()).collect();
        join_all(round.iter_mut().map(|row| send(row))).await;
        let is_broken =
            |row: &&mut Row| matches!(&row.result, Some(Err(why)) if why.exit != Exit::WrongState);
        if round.iter().any(is_broken) || round.iter().all(|row| row.code() == "BOUND_REACHED") {
            return;
        }
        // The participant accepts fewer concurrent orders, so the refused ones go into the next round.
        for row in round.into_iter().filter(|row| row.code() == "BOUND_REACHED") {
            row.result = None;
        }
        if let left @ 1.. = to_send(rows).count() {
            say(&format!("{left} of {} branches to go", rows.len()));
        }
    }
}

fn show(target: &Target, rows: &[Row]) -> Result<Exit, Failure> {
    let shown = rows.iter().map(|row| {
        let failure = row.result.as_ref().and_then(|result| result.as_ref().err());
        let why = failure.map_or("", |failure| &failure.message);
        let done = matches!(row.code(), "DONE" | "ALREADY_DONE");
        request::view(&row.branch, row.action, done, why)
            .with("done", (row.code() != "UNKNOWN").then_some(done))
            .with("result", row.code())
            .with("peers", &row.peers)
    });
    target.output.rows("branches", COLUMNS, shown, "")?;
    let results = Vec::from_iter(
        rows.iter()
            .map(|row| (row.code(), matches!(row.result, Some(Ok(_))))),
    );
    Ok(conclude(target, &results))
}

/// Sums up the branches' results, each a code and whether it is a success.
pub(super) fn conclude(target: &Target, results: &[(&str, bool)]) -> Exit {
    say(&match counted(results.iter().map(|(code, _)| code)) {
        _ if results.is_empty() => "no branch is selected, and nothing was done".to_owned(),
        counts => format!("{} branches: {counts}", results.len()),
    });
    if results.iter().any(|(code, _)| *code == "UNKNOWN") {
        say(&format!("next: {}", target.look()));
        return Exit::Unknown;
    }
    let all_done = results.iter().all(|(_, is_done)| *is_done);
    if all_done { Exit::Done } else { Exit::WrongState }
}

/// Counts equal words, as in "3 ABORT, 97 COMMIT".
fn counted(words: impl Iterator<Item: Ord + std::fmt::Display>) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    words.for_each(|word| *counts.entry(word).or_default() += 1);
    Vec::from_iter(counts.iter().map(|(word, count)| format!("{count} {word}"))).join(", ")
}

fn peers_text(peers: &Value) -> String {
    let peers = peers.as_object().into_iter().flatten();
    Vec::from_iter(peers.map(|(name, found)| format!("{name}={}", cell(found)))).join(",")
}
