//! Reservations and account versions at the journal ledger.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use covenant_journal::MemoryImage;
use covenant_ledger::{AccountName, Backend, Ledger, MAX_RESERVATIONS, Options};
use covenant_participant::{Branch, Resource};
use covenant_proto::ledger::v1::{Direction, Operation};
use covenant_rules::{Decision, Incarnation, Lineage, Operator, Trace, TransactionId, Vote, Xid};
use covenant_tests::prelude::*;
use covenant_tests::transfer::{branch, leg};
use prost::Message;

/// Reads legs on alice, each `DIRECTION:AMOUNT_OR_VERSION[:RESERVATION[:SECONDS]]`.
fn operation(text: &str) -> Result<Operation> {
    let mut operation = Operation::default();
    for word in text.split_whitespace() {
        let parts: Vec<_> = word.split(':').collect();
        let direction = Direction::from_str_name(&format!("DIRECTION_{}", parts[0].to_uppercase()));
        let mut leg = leg("alice", direction.context("direction")?, parts[1].parse()?);
        if leg.direction() == Direction::AssertVersion {
            leg.version = std::mem::take(&mut leg.amount).try_into()?;
        }
        leg.reservation = parts.get(2).copied().unwrap_or_default().to_owned();
        leg.expires_after = parts
            .get(3)
            .map(|seconds| format!("{seconds}s").parse())
            .transpose()?;
        operation.legs.push(leg);
    }
    Ok(operation)
}

fn xid(seq: u64) -> Xid {
    let (lineage, incarnation) = (Lineage(1), Incarnation { counter: 1, bits: 1 });
    Xid {
        lineage,
        incarnation,
        seq,
    }
}

/// YES, or the code of the NO. The attempts 1 and 1001 are of the same transaction.
async fn vote(ledger: &Ledger, seq: u64, legs: &str) -> Result<String> {
    let branch = Branch {
        xid: xid(seq),
        transaction_id: TransactionId::new(&format!("T{}", seq % 1000))?,
        operation: operation(legs)?.encode_to_vec().into(),
        position: 1,
        trace: Trace::default(),
    };
    Ok(match ledger.prepare(branch).await? {
        Vote::No(reason) => reason.code.to_string(),
        other => format!("{other:?}").to_uppercase(),
    })
}

/// One step: `shows POSTED PENDING_DEBIT RESERVED AVAILABLE VERSION`, `clock SECONDS`, `commit N`, `abort N`,
/// `abort-by-hand N`, or `N VOTE LEGS`, where the vote DONE is a YES and a commit.
async fn step(ledger: &Ledger, now: &AtomicU64, line: &str) -> Result<()> {
    match line.split_once(' ').context("step")? {
        ("clock", seconds) => now.store(seconds.parse::<u64>()? * 1000, Ordering::SeqCst),
        ("commit", seq) => ledger.commit(xid(seq.parse()?)).await?,
        ("abort", seq) => ledger.abort(xid(seq.parse()?)).await?,
        ("abort-by-hand", seq) => {
            let (who, why) = ("ann".into(), "test".into());
            ledger
                .resolve(xid(seq.parse()?), Decision::Abort, Operator { who, why })
                .await?;
        }
        ("shows", expected) => {
            // Readers see only what is durable, and an abort does not wait for that.
            let journal = ledger.journal();
            journal.wait_durable(journal.next_lsn() - 1).await;
            let name = AccountName::new("alice")?;
            let read = vec![(name.clone(), ledger.account(&name)?)];
            let one = ledger.show(read).await?.remove(0);
            let shown = [one.posted, one.pending_debit, one.reserved, one.available].map(|n| n.to_string());
            ensure!(format!("{} {}", shown.join(" "), one.version()) == expected);
        }
        (seq, rest) => {
            let (expected, legs) = rest.split_once(' ').context("legs")?;
            ensure!(vote(ledger, seq.parse()?, legs).await? == expected.replace("DONE", "YES"));
            if expected == "DONE" {
                ledger.commit(xid(seq.parse()?)).await?;
            }
        }
    }
    Ok(())
}

/// Runs steps on alice's 100: without restarts, then with a restart after each step, from the log and from a checkpoint.
async fn script(steps: &str) -> Result<()> {
    for restart in ["never", "log", "checkpoint"] {
        let (image, now) = (Arc::new(MemoryImage::new()), Arc::new(AtomicU64::new(0)));
        let read = Arc::clone(&now);
        let options = Options {
            clock: Arc::new(move || read.load(Ordering::SeqCst)),
            ..Options::default()
        };
        let mut ledger = Ledger::open_image(image.clone(), options.clone()).await?;
        ledger.open_account(&"alice=100:THB".parse()?).await?;
        for line in steps.split([';', '\n']).map(str::trim) {
            step(&ledger, &now, line)
                .await
                .context(format!("{line} (restart: {restart})"))?;
            if restart == "checkpoint" {
                ensure!(ledger.checkpoint()?);
                let mut status = ledger.journal().checkpoints();
                status.wait_for(|status| status.running.is_none()).await?;
            }
            if restart != "never" {
                ledger.close()?;
                drop(ledger);
                ledger = Ledger::open_image(image.clone(), options.clone()).await?;
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_reservation_keeps_funds_from_others_until_it_is_posted_or_released_once() -> Result<()> {
    script(
        "1 YES reserve:70:r:9; shows 100 0 70 30 0; 2 CONFLICT release:0:r; abort 1; shows 100 0 0 100 0
         3 DONE reserve:70:r:9; 4 INSUFFICIENT_FUNDS debit:31; 4 INSUFFICIENT_FUNDS reserve:16:s:9 debit:15
         4 RESERVATION_EXISTS reserve:1:r:9; 4 RESERVATION_EXCEEDED post:71:r; 4 DONE reserve:30:s:9
         5 SAME_ACCOUNT post:60:r credit:30
         5 YES post:60:r; shows 100 60 40 0 0; 6 CONFLICT post:1:r; commit 5; shows 40 0 30 10 1
         6 RESERVATION_NOT_FOUND post:1:r; 6 YES release:0:s; shows 40 0 30 10 1; commit 6; shows 40 0 0 40 1
         1004 DUPLICATE_TRANSACTION reserve:30:s:9; 1006 DUPLICATE_TRANSACTION release:0:s",
    )
    .await
}

#[tokio::test]
async fn expiry_is_final_and_spares_a_prepared_post() -> Result<()> {
    script(
        "1 DONE reserve:50:r:9 reserve:30:s:9 reserve:20:t:9; clock 8; 2 YES post:50:r; 3 YES post:30:s
         clock 9; 4 RESERVATION_NOT_FOUND post:20:t; 4 DONE debit:20; clock 0; shows 80 80 0 0 1
         5 DONE release:0:t; clock 99; commit 2; abort-by-hand 3; shows 30 0 0 30 2",
    )
    .await
}

#[tokio::test]
async fn an_asserted_version_holds_until_the_branch_ends() -> Result<()> {
    script(
        "1 YES credit:5; 2 CONFLICT assert_version:0; 2 CONFLICT assert_version:1; commit 1
         2 VERSION_MISMATCH assert_version:0 debit:5; 2 YES assert_version:1; 3 YES assert_version:1
         1001 DUPLICATE_TRANSACTION credit:5; commit 2; 4 CONFLICT credit:1; 4 DONE reserve:9:r:9; abort 3
         5 YES assert_version:1 debit:5; 6 CONFLICT post:9:r; commit 5; 6 DONE debit:1; shows 99 0 9 90 3",
    )
    .await
}

#[tokio::test]
async fn a_bad_leg_is_refused() -> Result<()> {
    script(
        "1 MALFORMED_OPERATION reserve:1:r; 1 MALFORMED_OPERATION reserve:1:r:-1; 1 MALFORMED_OPERATION post:1
         1 MALFORMED_OPERATION reserve:1:r:31622401; 1 MALFORMED_OPERATION release:1:r
         1 MALFORMED_OPERATION debit:1:r; 1 MALFORMED_OPERATION reserve:1:r:9 post:1:r
         1 AMOUNT_NOT_POSITIVE reserve:-1:r:9; 1 INSUFFICIENT_FUNDS reserve:9223372036854775807:r:9",
    )
    .await
}

#[tokio::test]
async fn reservations_are_bounded() -> Result<()> {
    let ledger = Ledger::open_image(Arc::new(MemoryImage::new()), Options::default()).await?;
    ledger.open_account(&"alice=999999:THB".parse()?).await?;
    for seq in 0..MAX_RESERVATIONS as u64 / 50 {
        let legs: Vec<_> = (0..50).map(|n| format!("reserve:1:{seq}-{n}:999")).collect();
        ensure!(vote(&ledger, seq, &legs.join(" ")).await? == "YES");
    }
    ledger.commit(xid(0)).await?;
    ensure!(vote(&ledger, 9999, "reserve:1:r:9").await? == "RESOURCE_EXHAUSTED");
    ledger.abort(xid(1)).await?;
    ensure!(vote(&ledger, 9999, "reserve:1:r:9").await? == "YES");
    Ok(())
}

#[test]
fn the_decoder_of_the_postgresql_ledger_refuses_the_new_legs() -> Result<()> {
    for legs in [
        "reserve:1:r:9",
        "post:1:r",
        "release:0:r",
        "debit:1 assert_version:0",
    ] {
        let decoded = covenant_ledger::decode(&operation(legs)?.encode_to_vec());
        assert_eq!(decoded.map_err(|no| no.code()), Err("MALFORMED_OPERATION"));
    }
    Ok(())
}

#[tokio::test]
async fn reservations_survive_a_kill_and_reconcile() -> Result<()> {
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.open("alice=0:THB"));
    let mut cluster = plan.start().await?;
    for (id, at_a, at_b, shown) in [
        (
            "T1",
            "reserve:70:r:999 reserve:5:s:999",
            "assert_version:0",
            "reserved=75 version=0",
        ),
        ("T2", "post:60:r", "credit:60", "reserved=5 version=1"),
        ("T3", "release:0:s", "release:0:s", "reserved=0 version=1"),
    ] {
        let branches = vec![
            branch(LEDGER_A, operation(at_a)?),
            branch(LEDGER_B, operation(at_b)?),
        ];
        let transaction = Transfer::new(id, 0).completed().with_branches(branches);
        cluster.send(transaction).await??.is("COMMITTED")?;
        cluster.ledger_a.kill_and_restart().await?;
        cluster.wait_joined().await?;
        let accounts = covenant("accounts --ledger").arg(cluster.ledger_a.url());
        accounts
            .json(0)
            .await?
            .row("accounts", &format!("account=alice {shown}"))?;
        cluster.reconcile().await?.exits(0)?;
    }
    Ok(())
}
