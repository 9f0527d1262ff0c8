//! Events that participants add to their YES.

use covenant_proto::ledger::v1::{Direction, Operation};
use covenant_proto::v1::{Vote, VoteKind, coordinator_message, participant_message::Content};
use covenant_tests::postgres::Postgres;
use covenant_tests::prelude::*;
use covenant_tests::rogue::{self, Rogue};
use covenant_tests::transfer::{branch, leg};

use super::feed::{event, ids, send};

#[tokio::test]
async fn e3_a_yes_that_is_first_sent_after_a_restart_has_its_events() -> Result<()> {
    let postgres = Postgres::new(&["max_prepared_transactions=64"])?;
    let plan = Plan::new()?.with(Who::LedgerB, |launch| {
        launch.in_database(&postgres.server.url("postgres"))
    });
    restarts_before_its_yes(plan).await?.ends_with(7).await
}

#[tokio::test]
async fn e3_the_python_ledger_has_the_same_events_after_a_restart() -> Result<()> {
    let words = covenant_tests::python::ledger().await?;
    let plan = Plan::new()?.with(Who::LedgerA, |launch| launch.program(words));
    restarts_before_its_yes(plan).await?.check(&[]).await.map(drop)
}

async fn restarts_before_its_yes(plan: Plan) -> Result<Cluster> {
    let point = "p.prepared.forced";
    let mut cluster = plan
        .crash_at(Who::LedgerA, point)
        .crash_at(Who::LedgerB, point)
        .start()
        .await?;
    let legs = [
        (LEDGER_B, "bob", Direction::Credit),
        (LEDGER_A, "alice", Direction::Debit),
    ];
    let branches = legs.map(|(ledger, account, direction)| {
        let operation = Operation {
            legs: vec![leg(account, direction, 7)],
            assertions: vec![],
            emit_events: true,
        };
        branch(ledger, operation)
    });
    let told = cluster.send(
        Transfer::new("T", 7)
            .within(3 * WAIT_LIMIT)
            .with_branches(branches.into()),
    );
    for who in [Who::LedgerB, Who::LedgerA] {
        cluster.server(who).died_at(point).await?;
        cluster.server(who).restart().await?;
    }
    told.await??.is("COMMITTED")?;
    let feed = cluster.json(0, "event tail").await?;
    feed.has("events.0.id=T/1 events.0.participant=ledger-a events.1.type=EntryPosted events.1.subject=bob")?;
    let data = [
        r#"{"account":"alice","amount":-7,"currency":"THB"}"#,
        r#"{"account":"bob","amount":7,"currency":"THB"}"#,
    ];
    assert_eq!(feed.column("events", "data")?, data);
    Ok(cluster)
}

#[tokio::test]
async fn e3_a_repeated_yes_adds_nothing_and_events_beyond_a_bound_abort() -> Result<()> {
    let cluster = Cluster::start().await?;
    let mut voter = Rogue::at(&cluster).await?;
    for (id, added, refused) in [
        ("A", event("", 1), "subject has 0 bytes"),
        ("B", event("s", 9_000), "at most 24576"),
        ("C", event("s", 8_000), ""),
    ] {
        let own = [event("caller", 16_000)];
        let yes = Vote {
            kind: VoteKind::Yes.into(),
            reason: None,
            events: vec![added],
        };
        let votes = async {
            let message = rogue::message(voter.prepare().await?, Content::Vote(yes));
            voter
                .say(vec![message; 1 + usize::from(refused.is_empty())])
                .await?;
            voter.next().await
        };
        let (told, heard) = tokio::join!(
            send(&cluster, rogue::with_rogue(Transfer::new(id, 1)), &own),
            votes
        );
        contains(&format!("{:?}", told?), &[refused])?;
        assert_eq!(
            matches!(heard?.1, coordinator_message::Content::Commit(_)),
            refused.is_empty()
        );
    }
    assert_eq!(ids(&cluster).await?, "C/1 C/2");
    Ok(())
}
