//! `covenant reconcile --apply`: books the proposed corrections, and compares again until nothing more can be done.

use std::time::Duration;

use covenant_client::{Client, Error};
use covenant_reconcile::{
    Correction, Ledger, MAX_NOTE_BYTES, Report, Total, book, close_heuristics, reconcile_uncut,
};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::Args;
use crate::admin::{agrees, default_actor};
use crate::args::READ_TIMEOUT;
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::participant_client;

/// The most comparisons of one run. A second one finds what running sagas changed meanwhile, and what did not fit into the first.
const MAX_ROUNDS: usize = 32;

/// How often corrections that aborted are sent again while none commits.
const MAX_FRUITLESS_ROUNDS: usize = 2;

/// How long a ledger that has just started may take to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

const JOIN_POLL: Duration = Duration::from_millis(100);

#[derive(Default, Serialize)]
struct Applied {
    corrections: Vec<Correction>,
    totals: Vec<Total>,
    heuristics_closed: usize,
    #[serde(flatten)]
    report: Report,
}

/// Who books the corrections, and why.
struct Author<'a> {
    actor: String,
    reason: &'a str,
    note: String,
}

impl<'a> Author<'a> {
    fn new(reason: &'a str) -> Result<Self, Failure> {
        let actor = std::env::var("COVENANT_ACTOR").unwrap_or_else(|_| default_actor());
        let note = format!("{actor}: {reason}");
        if reason.trim().is_empty() || note.len() > MAX_NOTE_BYTES {
            let most = MAX_NOTE_BYTES.saturating_sub(note.len() - reason.len());
            let why = format!(
                "--reason has {} bytes; give a text of 1 to {most}",
                reason.trim().len()
            );
            return Err(Failure::usage("INVALID_ARGUMENT", why));
        }
        Ok(Self { actor, reason, note })
    }
}

pub(super) async fn run(
    args: &Args,
    reason: &str,
    client: &Client,
    ledgers: &[Ledger],
) -> Result<Exit, Failure> {
    let author = Author::new(reason)?;
    for ledger in ledgers {
        wait_joined(client, ledger).await?;
    }
    if args.dry_run {
        return show_plan(args, compare(args, client, ledgers).await?);
    }
    let Some(mut applied) = rounds(args, &author, client, ledgers).await? else {
        return Ok(Exit::Negative);
    };
    applied.report.cut();
    let mut tables = Correction::tables(&applied.corrections, &applied.totals);
    tables.retain(|table| !table.is_empty());
    if applied.corrections.iter().any(Correction::is_unknown) {
        // The last comparison is out of date, and a new one would wait for the same server.
        args.output.one(&applied, |_| tables)?;
        say("the outcome of a correction is unknown: see `covenant status`, then run the same command again");
        return Ok(Exit::Unknown);
    }
    super::compare_rest(args, client, ledgers, &mut applied.report).await?;
    tables.extend(applied.report.tables());
    args.output.one(&applied, |_| tables)?;
    Ok(super::conclude(args, &applied.report))
}

async fn compare(args: &Args, client: &Client, ledgers: &[Ledger]) -> Result<Report, Error> {
    reconcile_uncut(client.clone(), ledgers, args.endpoint.to_option(), args.since).await
}

/// Compares and books in turn, for as long as that helps. Returns `None` if the operator says no.
async fn rounds(
    args: &Args,
    author: &Author<'_>,
    client: &Client,
    ledgers: &[Ledger],
) -> Result<Option<Applied>, Failure> {
    let mut applied = Applied {
        report: compare(args, client, ledgers).await?,
        ..Applied::default()
    };
    let (mut failed, mut fruitless) = (Vec::new(), 0);
    for round in 0..MAX_ROUNDS {
        let mut planned = Correction::of(&applied.report);
        if planned.is_empty() && applied.report.settled_heuristics() == 0 {
            failed.clear();
            break;
        }
        if !args.yes && (round == 0 || !planned.is_empty()) && !confirm(&planned)? {
            say(if round == 0 {
                "nothing was done"
            } else {
                "nothing more was done"
            });
            return Ok(None);
        }
        applied.heuristics_closed +=
            close_heuristics(client, &applied.report, &author.actor, author.reason).await?;
        book(client, ledgers, &mut planned, &author.note).await;
        failed = planned.extract_if(.., |one| !one.is_committed()).collect();
        fruitless = if planned.is_empty() { fruitless + 1 } else { 0 };
        applied.corrections.extend(planned);
        if failed.iter().any(Correction::is_unknown) {
            break;
        }
        applied.report = compare(args, client, ledgers).await?;
        if fruitless >= MAX_FRUITLESS_ROUNDS || (fruitless > 0 && failed.iter().all(Correction::is_not_sent))
        {
            break;
        }
    }
    let (booked, closed) = (applied.corrections.len(), applied.heuristics_closed);
    say(&format!(
        "corrections booked: {booked}; heuristics closed: {closed}"
    ));
    applied.totals = Correction::totals(&applied.corrections);
    applied.corrections.extend(failed);
    Ok(Some(applied))
}

/// Waits until the server at this address is the one that the coordinator would send a correction to. Another copy of
/// the ledger may lack what the joined one has.
async fn wait_joined(client: &Client, ledger: &Ledger) -> Result<(), Failure> {
    let until = Instant::now() + JOIN_TIMEOUT;
    loop {
        let there = client.operators().participant(&ledger.name, READ_TIMEOUT).await?;
        let is_joined_here = match participant_client::branches(&ledger.link, 1, "").await {
            Err(Error::WrongServer { .. }) => true,
            page => page?.joined,
        };
        if is_joined_here && there.is_some_and(|there| there.joined) {
            return Ok(());
        }
        if Instant::now() >= until {
            let why = format!(
                "{} at {} has not joined this coordinator, so nothing was booked; `covenant status` says why",
                ledger.name,
                ledger.link.endpoint()
            );
            return Err(Failure::new(Exit::WrongState, "PARTICIPANT_AWAY", why));
        }
        sleep(JOIN_POLL).await;
    }
}

fn confirm(planned: &[Correction]) -> Result<bool, Failure> {
    for table in Correction::tables(planned, &Correction::totals(planned)) {
        say(&table.render(true));
    }
    agrees(&format!(
        "{} corrections will be booked, and the heuristics that are then settled will be closed",
        planned.len()
    ))
}

fn show_plan(args: &Args, mut report: Report) -> Result<Exit, Failure> {
    let corrections = Correction::of(&report);
    let (count, others) = (corrections.len(), report.differences.len() - corrections.len());
    let (is_cut, settled) = (report.is_cut, report.settled_heuristics());
    report.cut();
    let plan = Applied {
        totals: Correction::totals(&corrections),
        corrections,
        heuristics_closed: 0,
        report,
    };
    args.output
        .one(&plan, |_| Correction::tables(&plan.corrections, &plan.totals))?;
    let more = if is_cut { " or more" } else { "" };
    say(&format!(
        "nothing was done; {count}{more} corrections would be booked"
    ));
    if settled > 0 {
        say(&format!(
            "{settled} heuristics are settled already, and would be closed"
        ));
    }
    if others > 0 {
        say(&format!(
            "{others} differences have no complete correction; run it without --apply to see them"
        ));
    }
    Ok(Exit::Done)
}
