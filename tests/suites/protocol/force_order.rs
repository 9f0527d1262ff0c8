//! strace of each of the three processes during one transfer, and during a start on a log that is there: on every path
//! write, then fdatasync of the log, then the message that depends on it (S5), and the start in the order of section 2.
//!
//! Messages are found by what they say, not by when they were sent. It cannot show that the disk keeps what fdatasync
//! promised, and it looks at single transfers, not at load.

use std::fs;
use std::path::PathBuf;

use covenant_proto::v1::{
    ExecuteManyResponse, ExecuteResponse, JoinRequest, JoinResponse, Outcome, Transaction, VoteKind,
    coordinator_message, numbered_answer, participant_message,
};
use covenant_tests::prelude::*;
use covenant_tests::strace::{Call, FORCES, Sent, Trace, WRITES, has_ended, strace};
use prost::Message;

/// The transaction that is looked at.
const ID: &str = "the-one-transfer";

/// What a process said to another about the transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Said {
    Prepare,
    Yes,
    Commit,
    Abort,
    Ack,
    Committed,
    Aborted,
}

/// What is in the messages of one process, with where each left.
fn said(sent: &[Sent], who: Who) -> Vec<(Said, usize)> {
    let mut all = Vec::new();
    for message in sent {
        let words = match who {
            Who::Coordinator => coordinator_words(&message.bytes),
            Who::LedgerA | Who::LedgerB => participant_words(&message.bytes),
        };
        all.extend(words.into_iter().map(|word| (word, message.began)));
    }
    all
}

/// What a message says to callers: one alone, or several on a stream.
fn answers(bytes: &[u8]) -> impl Iterator<Item = Transaction> {
    let alone = ExecuteResponse::decode(bytes).map(|answer| answer.transaction);
    let numbered = ExecuteManyResponse::decode(bytes).map(|frame| frame.answers);
    let numbered = numbered.unwrap_or_default().into_iter();
    let numbered = numbered.filter_map(|answer| match answer.answer? {
        numbered_answer::Answer::Transaction(transaction) => Some(transaction),
        numbered_answer::Answer::Error(_) => None,
    });
    alone.unwrap_or_default().into_iter().chain(numbered)
}

fn coordinator_words(bytes: &[u8]) -> Vec<Said> {
    // Callers and participants are answered on different connections; an answer to a caller names the transaction.
    if let Some(transaction) = answers(bytes).find(|transaction| transaction.transaction_id == ID) {
        return match transaction.outcome() {
            Outcome::Committed => vec![Said::Committed],
            Outcome::Aborted => vec![Said::Aborted],
            _ => Vec::new(),
        };
    }
    let messages = JoinResponse::decode(bytes)
        .unwrap_or_default()
        .messages
        .into_iter();
    let messages = messages.filter_map(|message| match message.content? {
        coordinator_message::Content::Prepare(_) => Some(Said::Prepare),
        coordinator_message::Content::Commit(_) => Some(Said::Commit),
        coordinator_message::Content::Abort(_) => Some(Said::Abort),
        _ => None,
    });
    messages.collect()
}

fn participant_words(bytes: &[u8]) -> Vec<Said> {
    let messages = JoinRequest::decode(bytes)
        .unwrap_or_default()
        .messages
        .into_iter();
    let messages = messages.filter_map(|message| match message.content? {
        participant_message::Content::Vote(vote) if vote.kind() == VoteKind::Yes => Some(Said::Yes),
        participant_message::Content::Ack(_) => Some(Said::Ack),
        _ => None,
    });
    messages.collect()
}

fn first(said: &[(Said, usize)], word: Said) -> Result<usize> {
    said.iter()
        .find(|(known, _)| *known == word)
        .map(|(_, at)| *at)
        .with_context(|| format!("no {word:?} left"))
}

/// S5 over one transfer that committed: nothing that depends on a record left before the record was written and forced.
fn check_commit(trace: &Trace, who: Who) -> Result<()> {
    let said = said(&trace.sent(), who);
    if who == Who::Coordinator {
        let prepare = first(&said, Said::Prepare)?;
        for word in [Said::Commit, Said::Committed] {
            trace
                .forced_between("/db", ID.as_bytes(), prepare, first(&said, word)?)
                .with_context(|| format!("{word:?}"))?;
        }
        let commits = said.iter().filter(|(word, _)| *word == Said::Commit).count();
        ensure!(commits >= 2, "COMMIT left {commits} times");
        return Ok(());
    }
    let yes = first(&said, Said::Yes)?;
    let prepared = trace
        .forced_between("/db", ID.as_bytes(), 0, yes)
        .context("YES")?;
    let acknowledged = first(&said, Said::Ack)?;
    let committed = trace
        .forced_between("/db", ID.as_bytes(), yes, acknowledged)
        .context("ACK")?;
    ensure!(prepared < committed, "PREPARED and COMMITTED are one write");
    Ok(())
}

/// S5 over one transfer that was aborted: the caller is told after the force; the ledgers wait for none.
fn check_abort(trace: &Trace) -> Result<()> {
    let said = said(&trace.sent(), Who::Coordinator);
    let prepare = first(&said, Said::Prepare)?;
    first(&said, Said::Abort)?;
    trace.forced_between("/db", ID.as_bytes(), prepare, first(&said, Said::Aborted)?)?;
    Ok(())
}

/// A checker that takes everything shows nothing: without its forces the same trace must be refused, and with
/// `sync_file_range` alone too.
fn check_teeth(trace: &Trace, check: impl Fn(&Trace) -> Result<()>) -> Result<()> {
    let without = check(&trace.without(FORCES));
    ensure!(
        without.is_err_and(|error| format!("{error:#}").contains("was not forced")),
        "no force was missed"
    );
    ensure!(check(&trace.without(WRITES)).is_err(), "no write was missed");
    Ok(())
}

fn trace_file(launch: &Launch) -> PathBuf {
    launch.data_dir().with_extension("trace")
}

fn under_strace(launch: Launch) -> Launch {
    let words = strace(&trace_file(&launch));
    launch.under(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

async fn traced_cluster() -> Result<Cluster> {
    let traced = |plan: Plan, who| plan.with(who, under_strace);
    Who::ALL.into_iter().fold(Plan::new()?, traced).start().await
}

/// Stops all three and reads their traces.
async fn traces(mut cluster: Cluster) -> Result<Vec<(Who, Trace)>> {
    cluster.stop().await?;
    let mut traces = Vec::new();
    for who in Who::ALL {
        let server = cluster.server(who);
        let text = eventually(async || {
            let text = fs::read_to_string(trace_file(server.launch()))?;
            ensure!(has_ended(&text, server.process().id()), "it goes on");
            Ok(text)
        });
        traces.push((who, Trace::parse(&text.await?)?));
    }
    Ok(traces)
}

#[tokio::test]
async fn s5_a_commit_leaves_nobody_before_its_record_is_forced() -> Result<()> {
    let traced = traced_cluster().await?;
    let transfer = Transfer::new(ID, 100_000).completed();
    traced.commits(&transfer).await?;
    for (who, trace) in traces(traced).await? {
        check_commit(&trace, who).with_context(|| format!("{who:?}"))?;
        check_teeth(&trace, |trace| check_commit(trace, who)).with_context(|| format!("{who:?}"))?;
        let blobs = trace.on(WRITES, "").find(|call| call.on.contains("/blobs/"));
        ensure!(blobs.is_none(), "{who:?} wrote to {blobs:?}, which nothing syncs");
    }
    Ok(())
}

#[tokio::test]
async fn s5_an_abort_is_told_to_its_caller_after_it_is_forced() -> Result<()> {
    let traced = traced_cluster().await?;
    traced
        .execute(&Transfer::new(ID, 10_000_000))
        .await?
        .is("ABORTED")?;
    traced.quiet(WAIT_LIMIT).await?;
    for (who, trace) in traces(traced).await? {
        if who == Who::Coordinator {
            check_abort(&trace)?;
            check_teeth(&trace, check_abort)?;
        }
    }
    Ok(())
}

fn directory(who: Who) -> &'static str {
    match who {
        Who::Coordinator => "/c1",
        Who::LedgerA => LEDGER_A,
        Who::LedgerB => LEDGER_B,
    }
}

/// Between these places the log is read, and the kernel is asked before and after what it fetched from storage: so pages that
/// had stayed in its cache are noticed.
fn check_gone(trace: &Trace, after: usize, before: usize) -> Result<()> {
    let asked = trace.on(&["read"], "/io").map(|call| call.began);
    let asked: Vec<usize> = asked.filter(|at| *at > after && *at < before).collect();
    let between =
        |call: &Call| asked.iter().any(|at| *at < call.began) && asked.iter().any(|at| *at > call.began);
    ensure!(
        trace.on(&["pread64"], "/db").any(between),
        "nobody asked whether the pages were gone"
    );
    Ok(())
}

/// The steps of a start on a log that is there (section 2), each with where it was seen.
fn check_start(trace: &Trace, who: Who) -> Result<()> {
    let find = |names: &'static [&str], file: &'static str, fits: &dyn Fn(&Call) -> bool| {
        let found = trace.on(names, file).find(|call| fits(call));
        found.with_context(|| format!("the start has no {names:?} of {file}"))
    };
    let first = |names, file| find(names, file, &|_| true);
    let dropped = find(&["fadvise64"], "/db", &|call| call.arguments.contains("DONTNEED"))?.began;
    // The start's own snapshot has a durable name before the others go and sled may clear parts of the log.
    let is_snapshot = |call: &Call| call.on.contains("/start/snap.");
    let named = find(&["rename", "renameat2"], "", &is_snapshot)?.ended;
    let read = first(&["unlink", "unlinkat"], "snap.0000000000000001")?.ended;
    let steps = [
        first(&["flock", "fcntl"], "/lock")?.ended,
        first(FORCES, "/db")?.began,
        dropped,
        first(&["read", "pread64", "mmap"], "/db")?.began,
        named,
        find(FORCES, directory(who), &|call| call.began > named)?.began,
        read,
    ];
    ensure!(steps.is_sorted(), "the steps are out of order: {steps:?}");
    check_gone(trace, dropped, named)?;
    let (introduced, incarnation) = introduction(trace, who)?;
    for (what, at) in [
        ("its first word to the other side", introduced),
        ("its line of readiness", ready(trace)?),
    ] {
        trace
            .forced_between("/db", &incarnation, read, at)
            .with_context(|| format!("INCARNATION before {what}"))?;
    }
    Ok(())
}

/// The trace of a start that forces what it found and nothing of its own.
fn without_the_last_force(trace: &Trace) -> Trace {
    let first = trace.on(FORCES, "/db").map(|call| call.began).next();
    let calls = trace
        .calls
        .iter()
        .filter(|call| !FORCES.contains(&call.name.as_str()) || Some(call.began) == first);
    Trace {
        calls: calls.cloned().collect(),
    }
}

/// Where a process said for the first time who it is, and the random bits of its incarnation as its log has them too.
fn introduction(trace: &Trace, who: Who) -> Result<(usize, [u8; 8])> {
    let said = trace.sent().into_iter().find_map(|message| {
        let bytes = message.bytes.as_slice();
        let incarnation = match who {
            Who::Coordinator => JoinResponse::decode(bytes).ok()?.welcome?.incarnation?,
            Who::LedgerA | Who::LedgerB => JoinRequest::decode(bytes).ok()?.hello?.incarnation?,
        };
        Some((message.began, incarnation.bits.to_le_bytes()))
    });
    said.context("it said nobody who it is")
}

fn ready(trace: &Trace) -> Result<usize> {
    let is_ready = |call: &&Call| {
        call.on.starts_with("pipe") && String::from_utf8_lossy(&call.data).contains("\"ready\"")
    };
    let written = trace.on(&["write"], "").find(is_ready);
    Ok(written.context("no line of readiness was written")?.began)
}

#[tokio::test]
async fn a_start_syncs_drops_and_replays_before_it_forces_its_incarnation_and_says_anything() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.commits(&Transfer::new("before", 100).completed()).await?;
    for who in Who::ALL {
        let server = cluster.server(who);
        server.kill()?;
        // Such a file, newer than the log, makes sled hang.
        fs::write(server.launch().data_dir().join("snap.0000000000000001"), b"half")?;
        let traced = under_strace(server.launch().clone());
        server.respawn_as(&traced)?;
    }
    for who in Who::ALL {
        cluster.server(who).wait_ready().await?;
    }
    cluster.wait_joined().await?;
    cluster.commits(&Transfer::new(ID, 100)).await?;
    for (who, trace) in traces(cluster).await? {
        check_start(&trace, who).with_context(|| format!("{who:?}"))?;
        ensure!(check_start(&without_the_last_force(&trace), who).is_err());
        for step in [
            &["fadvise64"][..],
            &["unlink", "unlinkat"],
            &["flock", "fcntl"],
            &["fsync"],
        ] {
            ensure!(check_start(&trace.without(step), who).is_err());
        }
    }
    Ok(())
}
