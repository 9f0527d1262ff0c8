//! Traces: who follows a transfer from its caller on sees in one trace what coordinator and ledgers did for it, also after
//! they were killed. Three real processes, and a collector that reads OTLP with OpenTelemetry's own types.
//!
//! Cannot show: that a span reaches the collector whose process was killed before it was sent.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use covenant_client::{TraceContext, Transaction};
use covenant_proto::v1::VoteKind;
use covenant_tests::collector::{Collector, Seen, caller};
use covenant_tests::postgres::Postgres;
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, message, only_rogue, vote};
use covenant_tests::server::free_port;
use tokio::net::TcpListener;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

const EXECUTE: &str = "covenant.v1.TransactionService/Execute";
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";
const SENT: &str = "covenant_spans_total{result=\"SENT\"}";
const DROPPED: &str = "covenant_spans_total{result=\"DROPPED\"}";

/// Waits until a metric has at least this value, and returns it.
async fn reaches(server: &Server, metric: &str, least: usize) -> Result<usize> {
    eventually(async || {
        let value = server.samples().await?.value(metric)? as usize;
        ensure!(value >= least, "{metric} is {value}");
        Ok(value)
    })
    .await
}

/// Each with metrics, too.
fn watched() -> Result<Plan> {
    let mut plan = Plan::new()?;
    plan.coordinator = plan.coordinator.watched()?;
    plan.ledger_a = plan.ledger_a.watched()?;
    plan.ledger_b = plan.ledger_b.watched()?;
    Ok(plan)
}

/// Coordinator and ledger A are told by the flag, ledger B by the variable that OpenTelemetry names.
fn traced(collector: &Collector) -> Result<Plan> {
    let url = &collector.url();
    let flag = |launch: Launch| launch.argument("--otlp-endpoint").argument(url);
    let plan = watched()?.with(Who::Coordinator, flag).with(Who::LedgerA, flag);
    Ok(plan.with(Who::LedgerB, |launch| {
        launch.variable("OTEL_EXPORTER_OTLP_ENDPOINT", url)
    }))
}

fn transaction(id: &str, trace: Option<TraceContext>) -> Transaction {
    Transaction {
        trace,
        ..Transfer::new(id, 1_000).transaction()
    }
}

async fn commits(cluster: &Cluster, id: &str, trace: Option<TraceContext>) -> Result<()> {
    ensure!(cluster.send(transaction(id, trace)).await??.word() == "COMMITTED");
    Ok(())
}

/// The one span that is so; an error while there is none, or another one.
fn only<'a>(seen: &'a [Seen], service: &str, name: &str, is: impl Fn(&Seen) -> bool) -> Result<&'a Seen> {
    let found: Vec<&Seen> = seen
        .iter()
        .filter(|span| span.service == service && span.name == name && is(span))
        .collect();
    ensure!(
        found.len() == 1,
        "{} spans {name} of {service}: {seen:#?}",
        found.len()
    );
    Ok(found[0])
}

#[tokio::test]
async fn a_callers_trace_shows_the_votes_the_decision_and_what_both_ledgers_did() -> Result<()> {
    one_transfer(|plan| plan).await
}

#[tokio::test]
async fn so_it_does_if_commit_is_sent_again_before_the_ledgers_can_answer() -> Result<()> {
    one_transfer(|plan| plan.set("transactions.retry_base_ms", 1)).await
}

/// Whether a span is there only because something was slow: a COMMIT that was sent again, or a ledger's inquiry.
fn is_from_a_repeat(span: &Seen) -> bool {
    span.name == "inquire" || (span.service == "covenant" && span.name == "commit" && span.failed)
}

async fn one_transfer(change: impl FnOnce(Plan) -> Plan) -> Result<()> {
    let collector = Collector::start().await?;
    let cluster = change(traced(&collector)?).start().await?;
    commits(&cluster, "untraced", None).await?;
    let unsampled = caller("0af7651916cd43dd8448eb211c80319c", CALLER, false);
    commits(&cluster, "unsampled", Some(unsampled)).await?;
    commits(&cluster, "T1", Some(caller(TRACE, CALLER, true))).await?;
    let (repeats, seen) = wait_until("every span of the transfer", WAIT_LIMIT, async || {
        let (repeats, seen): (Vec<_>, Vec<_>) = collector.seen().into_iter().partition(is_from_a_repeat);
        ensure!(seen.len() >= 10, "{seen:#?}");
        Ok((repeats, seen))
    })
    .await?;
    ensure!(
        seen.len() == 10 && seen.iter().all(|span| !span.failed),
        "{seen:#?}"
    );
    let all = [&seen[..], &repeats[..]].concat();
    ensure!(all.iter().all(|span| span.trace_id == TRACE), "{all:#?}");

    let call = only(&seen, "covenant", EXECUTE, |_| true)?;
    ensure!(call.parent == CALLER && call.links.is_empty(), "{call:?}");
    ensure!(call.attribute("covenant.transaction_id") == "T1", "{call:?}");
    ensure!(call.attribute("covenant.outcome") == "COMMITTED", "{call:?}");
    let decision = only(&seen, "covenant", "force the decision", |_| true)?;
    ensure!(
        decision.attribute("covenant.decision") == "COMMIT" && decision.took_ns > 0,
        "{decision:?}"
    );
    for ledger in [LEDGER_A, LEDGER_B] {
        for name in ["prepare", "commit"] {
            let is_told = |span: &Seen| span.name == name && span.attribute("covenant.participant") == ledger;
            only(&seen, "covenant", name, is_told)?;
            let done = only(&seen, ledger, name, |_| true)?;
            let told_ns: u64 = all
                .iter()
                .filter(|span| is_told(span))
                .map(|span| span.took_ns)
                .sum();
            ensure!(
                told_ns >= done.took_ns,
                "the coordinator's spans are around {done:?}: {all:#?}"
            );
            ensure!(
                done.attribute("covenant.xid") == call.attribute("covenant.xid"),
                "{done:?}"
            );
        }
    }
    let is_below = |span: &Seen| span == call || span.parent == call.id;
    ensure!(all.iter().all(is_below), "all else is below the call: {all:#?}");

    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn what_follows_two_kills_is_seen_in_the_first_trace() -> Result<()> {
    two_kills(|launch| launch).await
}

#[tokio::test]
async fn so_it_is_if_a_ledger_is_kept_in_a_database() -> Result<()> {
    let server = Postgres::shared()?;
    let url = server.database("traced").await?;
    two_kills(|launch| launch.in_database(&url)).await
}

/// Ledger B is killed after its vote, and the coordinator when its decision is forced and nobody has heard of it.
async fn two_kills(kept: impl FnOnce(Launch) -> Launch) -> Result<()> {
    let collector = Collector::start().await?;
    let plan = traced(&collector)?
        .with(Who::Coordinator, |launch| launch.crash_at("c.commit.forced:T"))
        .with(Who::LedgerB, |launch| kept(launch).crash_at("p.vote.sent:T"));
    let mut cluster = plan.start().await?;
    let told = cluster.send(transaction("T", Some(caller(TRACE, CALLER, true))));
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.coordinator.died_at("c.commit.forced").await?;
    let before = collector.seen();
    cluster.coordinator.restart().await?;
    cluster.ledger_b.restart().await?;
    let outcome = told.await??;
    ensure!(outcome.word() == "COMMITTED");

    wait_until(
        "the spans of the work after the restarts",
        WAIT_LIMIT,
        async || {
            let seen = collector.seen();
            let later = &seen[before.len()..];
            let recovered = |span: &Seen| !span.attribute("covenant.recovered").is_empty();
            let told = only(later, "covenant", "commit", |span| {
                recovered(span) && span.attribute("covenant.participant") == LEDGER_B && !span.failed
            })?;
            let done = only(later, LEDGER_B, "commit", |_| true)?;
            let asked = only(later, LEDGER_B, "inquire", |_| true)?;
            for span in [told, done, asked] {
                ensure!(span.trace_id == TRACE, "{span:?}");
                // Below the call that began it, although its own span died with the first coordinator.
                ensure!(span.parent == told.parent && span.parent != CALLER, "{span:?}");
            }
            Ok(())
        },
    )
    .await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_second_caller_of_the_same_transaction_is_linked_to_the_first() -> Result<()> {
    let collector = Collector::start().await?;
    let mut cluster = traced(&collector)?.start().await?;
    cluster.ledger_b.process().pause()?;
    let first = transaction("T", Some(caller(TRACE, CALLER, true)));
    let second = Transaction {
        trace: Some(caller(
            "0af7651916cd43dd8448eb211c80319c",
            "b7ad6b7169203331",
            true,
        )),
        ..first.clone()
    };
    let mut told = Vec::new();
    for transaction in [first, second] {
        told.push(cluster.send(transaction));
        reaches(&cluster.coordinator, "covenant_execute_calls_total", told.len()).await?;
    }
    cluster.ledger_b.process().go_on()?;
    for told in told {
        ensure!(told.await??.word() == "COMMITTED");
    }
    wait_until("both calls to be seen", WAIT_LIMIT, async || {
        let seen = collector.seen();
        let first = only(&seen, "covenant", EXECUTE, |span| span.trace_id == TRACE)?;
        let second = only(&seen, "covenant", EXECUTE, |span| span.trace_id != TRACE)?;
        ensure!(second.links == [first.id.clone()], "{second:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_collector_that_hangs_or_is_away_disturbs_nothing_and_costs_a_line() -> Result<()> {
    // Connections are taken, by the kernel, and never answered.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let (away, _kept) = free_port()?;
    let to = |address: SocketAddr| {
        move |launch: Launch| {
            let launch = launch
                .argument("--otlp-endpoint")
                .argument(format!("http://{address}"));
            launch
                .variable("OTEL_EXPORTER_OTLP_TIMEOUT", 200)
                .variable("OTEL_BSP_MAX_QUEUE_SIZE", 8)
        }
    };
    let plan = watched()?
        .with(Who::Coordinator, to(silent.local_addr()?))
        .with(Who::LedgerA, to(away))
        .with(Who::LedgerB, to(silent.local_addr()?));
    let mut cluster = plan.start().await?;
    for number in 0..50 {
        commits(&cluster, &format!("T{number}"), Some(caller(TRACE, CALLER, true))).await?;
    }
    for who in [Who::Coordinator, Who::LedgerA, Who::LedgerB] {
        let server = cluster.server(who);
        reaches(server, DROPPED, 50).await?;
        server.says(&["collector is not accepting spans"]).await?;
        let lines = server.process().stderr();
        let about = lines.iter().filter(|line| line.contains("collector"));
        ensure!(about.count() == 1, "{who:?}: {lines:#?}");
    }
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_collector_that_only_other_programs_can_use_keeps_no_server_from_starting() -> Result<()> {
    let unusable = Collector::start().await?.url().replace("http", "grpc");
    let others = |launch: Launch| launch.variable("OTEL_EXPORTER_OTLP_ENDPOINT", &unusable);
    let plan = Plan::new()?
        .with(Who::Coordinator, others)
        .with(Who::LedgerA, others);
    let mut cluster = plan.start().await?;
    commits(&cluster, "T", None).await?;
    for server in [&mut cluster.coordinator, &mut cluster.ledger_a] {
        let said = server.process().stderr().join("\n");
        ensure!(said.contains(&unusable), "{said}");
    }
    Ok(())
}

#[tokio::test]
async fn variables_retries_and_partial_success_follow_the_specification() -> Result<()> {
    let (collector, mut plan) = (Collector::start().await?, watched()?);
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", &*collector.url()),
        ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=a%20b=,nonsense"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_SERVICE_NAME", "payments"),
        // A transaction that only reads has no COMMIT that could be repeated. Its three spans are one batch.
        ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "3"),
        ("OTEL_BSP_SCHEDULE_DELAY", "60000"),
    ] {
        plan.coordinator = plan.coordinator.variable(name, value);
    }
    let cluster = plan.start().await?;
    let mut reader = Rogue::at(&cluster).await?;
    let retry_info = ErrorDetails::with_retry_info(Some(Duration::from_secs(2)));
    let throttled = Status::with_error_details(Code::ResourceExhausted, "", retry_info);
    let mut by_a_proxy = Status::unavailable("");
    by_a_proxy.metadata_mut().insert("retry-after", 2.into());
    // The answers to a batch, the seconds that it must take, and the totals of sent and dropped spans after it.
    for (answers, seconds, sent, dropped) in [
        (vec![Err(Status::unavailable("")); 5], 3, 3, 0),
        (vec![Err(throttled)], 2, 6, 0),
        (vec![Err(by_a_proxy)], 2, 9, 0),
        (vec![Ok(2)], 0, 10, 2),
        (vec![Err(Status::resource_exhausted(""))], 0, 10, 5),
        (vec![Err(Status::invalid_argument(""))], 0, 10, 8),
    ] {
        collector.state().answers = answers;
        let (began, id) = (Instant::now(), format!("T{}", sent + dropped));
        let told = cluster.send(Transaction {
            trace: Some(caller(TRACE, CALLER, true)),
            ..only_rogue(Transfer::new(id.clone(), 1).within(WAIT_LIMIT))
        });
        let xid = reader.prepare().await?;
        reader.say(vec![message(xid, vote(VoteKind::ReadOnly))]).await?;
        told.await??.is("COMMITTED")?;
        ensure!(reaches(&cluster.coordinator, SENT, sent).await? == sent);
        ensure!(reaches(&cluster.coordinator, DROPPED, dropped).await? == dropped);
        ensure!(began.elapsed().as_secs() >= seconds, "{id} was retried too early");
    }
    ensure!(collector.seen().len() == 12 && collector.seen()[0].service == "payments");
    ensure!(collector.state().headers.get("api-key").context("no header")? == "a b=");
    let warnings = ["2 rejected", "item 2 of", "'gzip' and is ignored"];
    cluster.coordinator.says(&warnings).await
}
