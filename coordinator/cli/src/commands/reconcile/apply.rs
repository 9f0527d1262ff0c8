//! `covenant reconcile --apply`: books the proposed corrections, and compares again until nothing more can be done.

use std::time::Duration;

use covenant_client::{Client, Error};
use covenant_reconcile::{
    Correction, Ledger, MAX_NOTE_BYTES, Report, Total, book, close_heuristics, reconcile_uncut,
};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::Args;
use crate::args::READ_PATIENCE;
use crate::exit::{Exit, Failure};
use crate::order::{agrees, default_actor};
use crate::output::say;
use crate::participant_client;

/// The most comparisons of one run. A second one finds what running sagas changed meanwhile, and what did not fit into the first.
const MAX_ROUNDS: usize = 32;

/// How often corrections that aborted are sent again while none commits.
const MAX_FRUITLESS_ROUNDS: usize = 2;

/// How long a ledger that has just started may take to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

const JOIN_POLL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct Applied {
    corrections: Vec<Correction>,
    totals: Vec<Total>,
    heuristics_closed: usize,
    #[serde(flatten)]
    report: Report,
}

pub(super) async fn run(
    args: &Args,
    reason: &str,
    client: &Client,
    ledgers: &[Ledger],
) -> Result<Exit, Failure> {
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
    for ledger in ledgers {
        wait_joined(client, ledger).await?;
    }
    let compare =
        async || reconcile_uncut(client.clone(), ledgers, args.endpoint.to_option(), args.since).await;
    let mut report = compare().await?;
    if args.dry_run {
        return show_plan(args, report);
    }
    let (mut booked, mut failed, mut closed, mut fruitless) = (Vec::new(), Vec::new(), 0, 0);
    for round in 0..MAX_ROUNDS {
        let mut planned = Correction::of(&report);
        if planned.is_empty() && report.settled_heuristics() == 0 {
            failed.clear();
            break;
        }
        if !args.yes && (round == 0 || !planned.is_empty()) && !confirm(&planned)? {
            say(if booked.is_empty() {
                "nothing was done"
            } else {
                "nothing more was done"
            });
            return Ok(Exit::Negative);
        }
        closed += close_heuristics(client, &report, &actor, reason).await?;
        book(client, ledgers, &mut planned, &note).await;
        let before = booked.len();
        failed = planned.extract_if(.., |one| !one.is_committed()).collect();
        booked.append(&mut planned);
        fruitless = if booked.len() > before { 0 } else { fruitless + 1 };
        if failed.iter().any(Correction::is_unknown) {
            break;
        }
        report = compare().await?;
        if fruitless >= MAX_FRUITLESS_ROUNDS || (fruitless > 0 && failed.iter().all(Correction::is_not_sent))
        {
            break;
        }
    }
    let (totals, is_unknown) = (
        Correction::totals(&booked),
        failed.iter().any(Correction::is_unknown),
    );
    say(&format!(
        "{} corrections were booked, and {closed} heuristics closed",
        booked.len()
    ));
    booked.extend(failed);
    if is_unknown {
        // The last comparison is out of date, and a new one would wait for the same server.
        let applied = Applied {
            corrections: booked,
            totals,
            heuristics_closed: closed,
            report,
        };
        args.output.one(&applied, |_| {
            Correction::tables(&applied.corrections, &applied.totals)
        })?;
        say("the outcome of a correction is unknown: see `covenant status`, then run the same command again");
        return Ok(Exit::Unknown);
    }
    report.cut();
    super::compare_rest(args, client, ledgers, &mut report).await?;
    let applied = Applied {
        corrections: booked,
        totals,
        heuristics_closed: closed,
        report,
    };
    args.output.one(&applied, |_| {
        let mut tables = Correction::tables(&applied.corrections, &applied.totals);
        tables.retain(|table| !table.is_empty());
        tables.extend(applied.report.tables());
        tables
    })?;
    Ok(super::conclude(args, &applied.report))
}

/// Waits until the server at this address is the one that the coordinator would send a correction to. Another copy of
/// the ledger may lack what the joined one has.
async fn wait_joined(client: &Client, ledger: &Ledger) -> Result<(), Failure> {
    let until = Instant::now() + JOIN_TIMEOUT;
    loop {
        let there = client
            .operators()
            .participant(&ledger.name, READ_PATIENCE)
            .await?;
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
