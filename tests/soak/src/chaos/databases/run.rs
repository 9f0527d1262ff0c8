//! Carries out a run: rounds of faults and quiet phases under load, a kill of everything, and the checks.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::Instant;

use super::bank::{Answer, Books, Sent, Shape, agent_table};
use super::checker::{self, claim};
use super::clients;
use super::faults::{self, Series};
use super::system::{Role, System};
use super::takeovers;
use super::watch::Watch;
use crate::chaos::checker::{Check, Verdict};
use crate::chaos::options::Options;
use crate::chaos::summary::{Summary, count, key};
use crate::report::progress;
use covenant_tests::prelude::*;

/// The longest time of faults between two quiet phases. A short run has two rounds.
const ROUND: Duration = Duration::from_secs(40);

/// Carries out a run. The processes' logs and the list of faults are written to `directory`.
pub(in crate::chaos) async fn carry_through(options: &Options, directory: &Path) -> Result<Summary> {
    progress(&format!("starting in {}", directory.display()));
    let system = System::start(options, directory).await?;
    let summary = load_and_check(options, &system, directory).await;
    // This writes the logs, which matter most after an error.
    let killed = system.kill_all(|role| !matches!(role, Role::Database(_))).await;
    let mut summary = summary?;
    killed?;
    let mut processes = claim("processes");
    for node in &system.nodes {
        let wrong = node.wrong.take();
        processes.look(wrong.is_empty(), || wrong.join("; "));
    }
    summary.checks.push(processes);
    if summary.verdict() == Verdict::Violated {
        summary.figures["kept"] = json!(directory);
    }
    Ok(summary)
}

async fn load_and_check(options: &Options, system: &System, directory: &Path) -> Result<Summary> {
    let log = File::create(directory.join("faults.log"))?;
    let watch = Watch::new(system, options.prepared_margin_ms)?;
    let mut series = Series::both(system, options.seed, options.lease_ms, &log);
    let is_over = Cell::new(false);
    let faults = async {
        let injected = async {
            if let Some(times) = options.takeovers {
                let found = takeovers::inject(system, options, times).await?;
                return watch.quiet_phase_under_load().await.map(|()| found);
            }
            rounds(options.duration, &mut series, &watch).await?;
            let (injected, steps) = faults::summarise(&series, options.duration);
            Ok((injected, steps, Vec::new()))
        };
        let injected = injected.await;
        is_over.set(true);
        injected
    };
    let clients = clients::send(system, options.seed, options.rate, &is_over);
    let (mut injected, mut history) = tokio::select! {
        ended = async { tokio::join!(faults, clients) } => ended,
        never = watch.follow() => never,
    };
    if let Ok((_, _, sent)) = &mut injected {
        history.append(sent);
    }
    std::fs::write(directory.join("history.json"), serde_json::to_vec(&history)?)?;
    let (injected, of_faults, _) = injected?;
    let takeovers = watch.seen.borrow().takeovers;
    let [books, restarted] = final_books(system, &watch).await?;
    std::fs::write(directory.join("books.json"), serde_json::to_vec(&books)?)?;

    let seen = watch.seen.into_inner();
    let mut checks = checker::check(&history, &books, &restarted);
    checks.extend([seen.prepared, seen.recovery, seen.reports, of_faults]);
    checks.extend(options.takeovers.map(|_| takeovers::no_losses(&history)));
    checks.extend((options.etcd || options.log_in_postgres).then(|| Check {
        looked_at: takeovers,
        ..claim("takeovers")
    }));
    let figures = json!({
        "seed": options.seed,
        "duration_ms": options.takeovers.is_none().then_some(options.duration.as_millis()),
        "command": Options::command(),
        "servers": servers(system).await?,
        "injected": injected,
        "takeovers": takeovers,
        "quiet_phases": seen.quiet_phases,
        "longest_overdue_ms": seen.longest_overdue_ms,
        "load": load(&history, &books),
        "kept": null,
    });
    Ok(Summary {
        checks,
        kinds: Vec::new(),
        faults: Vec::new(),
        figures,
    })
}

async fn rounds(duration: Duration, series: &mut [Series<'_>; 2], watch: &Watch<'_>) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < duration {
        let until = (Instant::now() + ROUND.min(duration / 2)).min(began + duration);
        try_join_all(series.iter_mut().map(|series| series.inject(until))).await?;
        watch.quiet_phase_under_load().await?;
        let seen = watch.seen.borrow();
        let violated = seen.prepared.violated + seen.recovery.violated + seen.reports.violated;
        let (seconds, overdue) = (began.elapsed().as_secs(), seen.longest_overdue_ms);
        progress(&format!(
            "{seconds} s: {violated} violations so far; a branch was overdue for {overdue} ms at most"
        ));
    }
    Ok(())
}

/// Reads the books when nothing can change them any more, and again after a kill of everything. A restart brings back a
/// branch that MariaDB has dropped from its list without finishing it.
async fn final_books(system: &System, watch: &Watch<'_>) -> Result<[Books; 2]> {
    progress("reading the books");
    let is_service = |role| matches!(role, Role::Front | Role::Back);
    system.kill_all(is_service).await?;
    watch.quiet_phase().await?;
    let books = Books::read(&system.databases).await?;
    system.kill_all(|_| true).await?;
    let servers = system.nodes.iter().filter(|node| !is_service(node.role));
    try_join_all(servers.map(|node| node.start())).await?;
    watch.agents_work().await?;
    watch.quiet_phase().await?;
    Ok([books, Books::read(&system.databases).await?])
}

async fn servers(system: &System) -> Result<Value> {
    let mut servers = json!({});
    for (at, database) in system.databases.iter().enumerate() {
        let proofs = format!("SELECT count(*) FROM {}", agent_table(database, "proof"));
        servers[&database.name] = json!({
            "version": database.version,
            "agent_processes": system.with_role(Role::Agent(at)).len(),
            "proofs_left": database.number(&proofs).await?,
        });
    }
    Ok(servers)
}

fn load(history: &[Sent], books: &Books) -> Value {
    let mut reasons = BTreeMap::new();
    let mut load = json!({"ids": history.len(), "committed": books.entries.len()});
    for sent in history {
        let has_effect = books.entries.contains_key(&sent.transfer.key);
        count(
            &mut load["committed_by_shape"][key(sent.transfer.shape)],
            has_effect,
        );
        for answer in &sent.answers {
            count(&mut load["answers"][answer.word()], true);
            if let Answer::Aborted(reason) = answer {
                *reasons.entry(reason).or_insert(0) += usize::from(sent.transfer.shape != Shape::Refused);
            }
        }
    }
    // This explains a run with too few commits, whose files are not kept.
    load["commonest_abort"] = json!(
        reasons
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map(|(reason, _)| reason)
    );
    load
}
