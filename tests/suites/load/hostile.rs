//! Misbehaving participants and callers: forged messages, floods, taken names, frames that nobody reads.
//!
//! Nobody is authenticated, so a rogue may join under a free name and take part. It may not touch the branches of others.

use covenant_client::{Client, Error, Outcome, RefusalKind};
use covenant_proto::ledger::v1::ledger_service_client::LedgerServiceClient;
use covenant_proto::ledger::v1::{ListAccountsRequest, ListEntriesRequest, ListHoldsRequest};
use covenant_proto::v1::operator_service_client::OperatorServiceClient;
use covenant_proto::v1::participant_message::Content;
use covenant_proto::v1::transaction_service_client::TransactionServiceClient;
use covenant_proto::v1::{
    ListParticipantsRequest, ListTransactionsRequest, VoteKind, WatchTransactionsRequest, Xid,
};
use covenant_rules::Name;
use covenant_tests::partial_calls::PartialCalls;
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, every_message, foreign, hello, message, only_rogue, vote, with_rogue};
use tokio::task::JoinSet;
use tonic::Code;

use crate::load::{withstands, withstands_on};

/// The messages of one flooding frame: below the bound of a frame in bytes.
const FLOOD_FRAME: u64 = 10_000;

/// How many calls at a time send a message and never finish it.
const UNFINISHED_CALLS: u32 = 24;

/// What the coordinator takes of unfinished messages, in bytes: its bound, and the windows of three connections.
const MAX_UNFINISHED_BYTES: usize = (64 + 24) * 1024 * 1024;

/// The attempt of an honest transfer that is finished; those after it have the next numbers.
async fn honest_xid(cluster: &Cluster) -> Result<Xid> {
    let sighted = Transfer::new("sighted", 1).completed();
    let outcome = cluster.execute(&sighted).await?;
    outcome.view().and_then(|view| view.xid).context("it has no xid")
}

#[tokio::test]
async fn messages_about_the_branches_of_others_change_nothing() -> Result<()> {
    withstands(async |cluster| {
        let first = honest_xid(cluster).await?;
        let mut rogue = Rogue::at(cluster).await?;
        // Every number from the one that was sighted on is, was, or will be an honest attempt.
        for ahead in 0..200 {
            let seq = first.seq + ahead;
            let mut strange = [Xid { seq, ..first }; 5];
            strange[1].counter += 1;
            strange[2].bits ^= 1;
            strange[3].lineage_low ^= 1;
            strange[4].seq = u64::MAX - ahead;
            for xid in strange {
                let forged = every_message().into_iter().map(|content| message(xid, content));
                rogue.say(forged.collect()).await?;
            }
        }
        rogue.taken(foreign(first)).await
    })
    .await
}

#[tokio::test]
async fn the_first_vote_stands_and_one_that_never_comes_aborts_at_the_deadline() -> Result<()> {
    withstands(async |cluster| {
        let mut rogue = Rogue::at(cluster).await?;
        for (id, first, second, word) in [
            ("yes-no", VoteKind::Yes, VoteKind::No, "COMMITTED"),
            ("no-yes", VoteKind::No, VoteKind::Yes, "ABORTED"),
        ] {
            let caller = cluster.send(with_rogue(Transfer::new(id, 1)));
            let xid = rogue.prepare().await?;
            let both = vec![message(xid, vote(first)), message(xid, vote(second))];
            rogue.say(both).await?;
            caller.await??.is(word)?;
            if word == "COMMITTED" {
                rogue.commit(xid).await?;
            }
        }
        let silent = Transfer::new("silent", 1).within(Duration::from_millis(300));
        cluster.send(with_rogue(silent)).await??.is("ABORTED")
    })
    .await
}

#[tokio::test]
async fn floods_of_forged_messages_hold_up_nobody_for_long() -> Result<()> {
    withstands(async |cluster| {
        let first = honest_xid(cluster).await?;
        let mut connection = 1;
        let mut rogue = Rogue::join(&cluster.coordinator.url(), hello("rogue", connection)).await?;
        let flood = |content: Content, frame: u64| {
            let xids = (0..FLOOD_FRAME).map(move |n| Xid {
                seq: 1_000_000 + frame * FLOOD_FRAME + n,
                ..first
            });
            xids.map(|xid| message(xid, content.clone())).collect::<Vec<_>>()
        };
        for content in every_message() {
            // Reports are the ones that are remembered: up to the bound of those.
            let frames = if matches!(content, Content::Report(_)) {
                10
            } else {
                2
            };
            let flooded = async {
                for frame in 0..frames {
                    rogue.say(flood(content.clone(), frame)).await?;
                }
                rogue.taken(foreign(first)).await
            };
            // The coordinator may cut who floods it; who is cut may come again.
            if flooded.await.is_err() {
                connection += 1;
                rogue = Rogue::join(&cluster.coordinator.url(), hello("rogue", connection)).await?;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_name_that_is_joined_cannot_be_taken_by_another_lineage() -> Result<()> {
    withstands(async |cluster| {
        for connection in 1..=200 {
            let taken = Rogue::join(&cluster.coordinator.url(), hello(LEDGER_A, connection)).await;
            let refused = taken.err().context("it joined")?;
            contains(&format!("{refused:#}"), &["of this name", "is already connected"])?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn sessions_without_end_and_without_a_word_hold_up_nobody() -> Result<()> {
    withstands(async |cluster| {
        let mut sessions = Vec::new();
        for n in 0..300 {
            sessions.push(Rogue::join(&cluster.coordinator.url(), hello(&format!("rogue-{n}"), 1)).await?);
        }
        for rogue in &sessions {
            // Frames that say nothing are frames all the same.
            for _ in 0..20 {
                rogue.say(Vec::new()).await?;
            }
        }
        for _ in 0..50 {
            let again = hello("rogue-0", 2 + sessions.len() as u64);
            sessions.push(Rogue::join(&cluster.coordinator.url(), again).await?);
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn new_ids_past_every_bound_are_refused_by_its_name_and_others_commit() -> Result<()> {
    let plan = Plan::new()?
        .set("transactions.max_in_progress_per_participant", 300)
        .set("transactions.max_in_progress", 600);
    withstands_on(plan, async |cluster| {
        // It joined, so that it is known, and never votes.
        let _rogue = Rogue::at(cluster).await?;
        let client = Client::new(&cluster.coordinator.url())?;
        let mut calls = JoinSet::new();
        for n in 0..3_000 {
            let transaction = only_rogue(Transfer::new(format!("new-{n}"), 1).within(Duration::from_secs(2)));
            let client = client.clone();
            calls.spawn(async move { client.execute(&transaction, WAIT_LIMIT).await });
        }
        let (mut aborted, mut refused) = (0, 0);
        while let Some(answer) = calls.join_next().await {
            match answer? {
                Ok(Outcome::Aborted(_)) => aborted += 1,
                Err(Error::Refused(refusal)) => {
                    let named = matches!(&refusal.kind, RefusalKind::ResourceExhausted { bound, .. }
                        if bound == "max_in_progress_per_participant");
                    ensure!(named, "{refusal:?}");
                    refused += 1;
                }
                other => bail!("{other:?}"),
            }
        }
        ensure!(
            aborted >= 300 && refused > 0,
            "{aborted} ran, {refused} were refused"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn watchers_that_never_read_hold_up_nobody() -> Result<()> {
    withstands(async |cluster| {
        let mut watches = Vec::new();
        for n in 0..100 {
            let mut client = TransactionServiceClient::connect(cluster.coordinator.url()).await?;
            let transaction_id = if n % 2 == 0 { "".into() } else { format!("L0-{n}") };
            let request = WatchTransactionsRequest { transaction_id };
            watches.push(client.watch_transactions(request).await?.into_inner());
        }
        let calls = (0..2_000).map(|n| cluster.send(Transfer::new(format!("seen-{n}"), 1).transaction()));
        for call in calls.collect::<Vec<_>>() {
            call.await??.is("COMMITTED")?;
        }
        drop(watches);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn messages_that_are_never_finished_are_held_up_to_a_bound_and_no_further() -> Result<()> {
    withstands(async |cluster| {
        let url = cluster.coordinator.url();
        let address = url.trim_start_matches("http://");
        let mut unfinished = Vec::new();
        for (path, claimed) in [
            ("/covenant.v1.TransactionService/Execute", 4_000_000),
            ("/covenant.v1.TransactionService/ExecuteMany", 4_000_000),
            ("/covenant.v1.ParticipantService/Join", 1_000_000),
        ] {
            unfinished.push(PartialCalls::begin(address, path, UNFINISHED_CALLS, claimed).await?);
        }
        // The ends of refused calls may still be on their way.
        eventually(async || {
            let held: usize = unfinished.iter_mut().map(PartialCalls::held).sum();
            ensure!((1..=MAX_UNFINISHED_BYTES).contains(&held), "{held} bytes");
            Ok(())
        })
        .await
    })
    .await
}

/// Tokens that no list ever gave, and some that one might have.
fn tokens() -> Vec<String> {
    let short = "r o a a0 a-1 r12 x \u{e9} .. 1.2.3 %00 a99999999999999999999";
    let mut tokens: Vec<String> = short.split(' ').map(str::to_owned).collect();
    tokens.extend(["r", "o", "a"].map(|kind| format!("{kind}{}", "f".repeat(80))));
    tokens.push("9".repeat(257));
    tokens.push("z".repeat(100_000));
    tokens
}

/// A kind and an attempt, or nothing behind it; or the number of an archived outcome.
fn is_a_transactions(token: &str) -> bool {
    ["r", "o", "a0"].contains(&token) || (token.len() == 81 && !token.starts_with('a'))
}

fn is_a_name(token: &str) -> bool {
    Name::new(token).is_ok()
}

/// Taken only if it is right; else refused in words.
fn refuses<T>(what: &str, is_right: bool, answer: Result<T, tonic::Status>) -> Result<()> {
    let Err(status) = answer else {
        ensure!(is_right, "{what} was taken");
        return Ok(());
    };
    ensure!(
        [Code::InvalidArgument, Code::NotFound].contains(&status.code()) && !status.message().is_empty(),
        "{what}: {status:?}"
    );
    Ok(())
}

#[tokio::test]
async fn page_tokens_sizes_and_filters_of_nonsense_are_refused_in_words() -> Result<()> {
    withstands(async |cluster| {
        let mut callers = TransactionServiceClient::connect(cluster.coordinator.url()).await?;
        let mut operators = OperatorServiceClient::connect(cluster.coordinator.url()).await?;
        let mut ledger = LedgerServiceClient::connect(cluster.ledger_a.url()).await?;
        for page_token in tokens() {
            for (page_size, state) in [(0, 0), (u32::MAX, 6), (1, 99), (7, -1)] {
                let what = format!("token {:.20}, size {page_size}, state {state}", page_token);
                let page_token = page_token.clone();
                let request = ListTransactionsRequest {
                    state,
                    page_size,
                    page_token: page_token.clone(),
                    ..ListTransactionsRequest::default()
                };
                let answer = callers.list_transactions(request).await;
                let is_right = (0..=6).contains(&state) && is_a_transactions(&page_token);
                refuses(&what, is_right, answer)?;
                let request = ListParticipantsRequest {
                    page_size,
                    page_token: page_token.clone(),
                    ..ListParticipantsRequest::default()
                };
                refuses(
                    &what,
                    is_a_name(&page_token),
                    operators.list_participants(request).await,
                )?;
                let request = ListAccountsRequest {
                    page_size,
                    page_token: page_token.clone(),
                    include_system: true,
                };
                refuses(&what, is_a_name(&page_token), ledger.list_accounts(request).await)?;
                let account = if state == 0 { "alice" } else { &page_token }.to_owned();
                let request = ListEntriesRequest {
                    account,
                    page_size,
                    page_token: page_token.clone(),
                };
                refuses(&what, false, ledger.list_entries(request).await)?;
                let request = ListHoldsRequest {
                    page_size,
                    page_token,
                };
                refuses(&what, false, ledger.list_holds(request).await)?;
            }
        }
        Ok(())
    })
    .await
}

#[cfg(feature = "long")]
mod long {
    use covenant_proto::v1::Inquiry;

    use super::*;

    /// How long the coordinator may take for a frame that it takes at all.
    const TAKEN_TIMEOUT: Duration = Duration::from_secs(5);

    /// The frames of inquiries whose answers are more than the outbox of a session takes.
    const UNREAD_FRAMES: usize = 300;

    #[tokio::test]
    async fn a_participant_that_does_not_read_is_cut_and_others_go_on() -> Result<()> {
        withstands(async |cluster| {
            let first = honest_xid(cluster).await?;
            let mut rogue = Rogue::at(cluster).await?;
            // Each of these is answered, and nobody takes the answers.
            let inquiry = |seq| message(Xid { seq, ..first }, Content::Inquiry(Inquiry {}));
            let inquiries: Vec<_> = (0..FLOOD_FRAME).map(|n| inquiry(first.seq + n % 3)).collect();
            for _ in 0..UNREAD_FRAMES {
                // Nothing is taken once the session is cut.
                let taken = tokio::time::timeout(TAKEN_TIMEOUT, rogue.say(inquiries.clone())).await;
                if !matches!(taken, Ok(Ok(()))) {
                    break;
                }
            }
            let status = rogue.ended().await?;
            ensure!(status.code() == Code::ResourceExhausted, "{status:?}");
            Ok(())
        })
        .await
    }
}
