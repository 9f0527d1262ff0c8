//! Operators see what is in doubt and why, and give orders, with the command alone.

use covenant_client::Branch;
use covenant_proto::v1::VoteKind;
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, hello, message, vote};

#[tokio::test]
async fn who_is_in_doubt_and_why_is_seen_by_commands_alone() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    let status = cluster.json(1, "status --in-doubt-after 1ms").await?;
    status.has("needs.0.code=IN_DOUBT_TOO_LONG")?;
    status.has("needs.0.participant=ledger-b")?;
    status.has("transactions.COMMITTING=1")?;
    // What is new needs nobody yet.
    cluster.exits(0, "status --in-doubt-after 1h").await?;

    let shown = cluster.json(0, "tx show T").await?;
    let [a, b] = [&shown["branches"][0], &shown["branches"][1]];
    a.has("state=COMMITTED held_for_ms=null")?;
    b.has("state=COMMITTING joined=false")?;
    b.number("held_for_ms")?;
    b.text("last_error.code")?;
    for moment in [
        "what=EXECUTED",
        "what=VOTED participant=ledger-b",
        "what=DURABLE",
        "what=ACKNOWLEDGED participant=ledger-a",
    ] {
        shown.row("timeline", moment)?;
    }

    let listed = cluster.json(0, "in-doubt --participant ledger-b").await?;
    listed.has("branches.0.transaction_id=T")?;
    let others = cluster.json(0, "in-doubt --participant ledger-a").await?;
    others.has("branches=[]")?;
    let participant = cluster.json(0, "participant show ledger-b").await?;
    participant.has("in_doubt=1")?;
    participant.text("oldest_in_doubt")?;
    cluster.exits(3, "participant show nobody").await?;
    cluster.exits(3, "tx show NEVER").await?;

    cluster.ledger_b.respawn()?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.exits(0, "status --in-doubt-after 1ms").await?;
    let shown = cluster.json(0, "tx show T").await?;
    assert_eq!(shown.column("timeline", "what")?.pop(), Some("ENDED"));
    shown.has("timeline_is_partial=false deadline=null")?;
    shown.text("branches.1.last_error.code")?;
    cluster.commits(&Transfer::new("later", 1).completed()).await?;
    let later = cluster.json(0, "tx show later").await?;
    later.has("branches.1.participant=ledger-b branches.1.last_error=null")?;
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;
    let shown = cluster.json(0, "tx show T").await?;
    shown.has("timeline_is_partial=true timeline=[]")?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_participant_that_is_away_needs_a_person_though_it_has_nothing_in_doubt() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.exits(0, "status --in-doubt-after 1ms").await?;
    cluster.ledger_b.kill()?;
    let away = "needs.0.code=PARTICIPANT_AWAY needs.0.participant=ledger-b";
    cluster.shows(1, "status --in-doubt-after 1ms", away).await?;
    // A restart of a minute needs nobody.
    cluster.exits(0, "status").await?;
    // Nor is it forgotten by a coordinator that starts meanwhile.
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;
    cluster.shows(1, "status --in-doubt-after 1ms", away).await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    cluster.exits(0, "status --in-doubt-after 1ms").await?;
    Ok(())
}

#[tokio::test]
async fn a_list_shows_what_fits_every_filter() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.commits(&Transfer::new("order-1", 10)).await?;
    cluster.commits(&Transfer::new("order-2", 10)).await?;
    cluster.commits(&Transfer::new("other-1", 10)).await?;
    cluster.execute(&Transfer::new("order-3", 99_999_999)).await?;
    for (filter, expected) in [
        ("--id-prefix order-", vec!["order-1", "order-2", "order-3"]),
        ("--id-prefix order- --state committed", vec!["order-1", "order-2"]),
        ("--reason INSUFFICIENT_FUNDS", vec!["order-3"]),
        ("--reason VOTE_NO", vec!["order-3"]),
        ("--participant ledger-b --id-prefix none", vec![]),
        ("--older-than 1h", vec![]),
        ("--older-than 1ms --id-prefix other", vec!["other-1"]),
    ] {
        let listed = cluster.json(0, &format!("tx list {filter}")).await?;
        let mut ids = listed.column("transactions", "transaction_id")?;
        ids.sort_unstable();
        ensure!(ids == expected, "{filter}: {ids:?}");
    }
    Ok(())
}

#[tokio::test]
async fn orders_last_over_restarts_and_are_refused_where_they_have_no_place() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    let orders = [
        (0, "tx retry T --reason look --yes"),
        (0, "tx pause --participant ledger-b --reason poison --yes"),
        (6, "tx retry T --reason look --yes"),
        (6, "tx abort T --reason late --yes"),
        (0, "coordinator drain --reason repair --yes"),
    ];
    cluster.script(&orders).await?;
    ensure!(cluster.coordinator.stop().await?.code() == Some(8));
    cluster.coordinator.restart().await?;
    let status = cluster.json(1, "status").await?;
    status.has("state=DRAINED")?;
    status.row("needs", "code=RETRIES_PAUSED")?;
    let transfer = format!("{TRANSFER} --amount 1 --timeout 1s");
    cluster.exits(4, &transfer).await?;
    let orders = [
        (0, "coordinator undrain --reason repaired --yes"),
        (6, "coordinator clear-suspect --reason none --yes"),
        (0, "tx resume T --reason repaired --yes"),
    ];
    cluster.script(&orders).await?;
    cluster.ledger_b.respawn()?;
    cluster.check(&[]).await?;
    cluster.exits(0, "status").await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn orders_for_many_show_what_was_done_before_the_coordinator_died() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut deaf = Rogue::join(&cluster.coordinator.url(), hello("deaf", 1)).await?;
    for number in 0..30 {
        let mut transaction = Transfer::new(format!("T{number}"), 1).transaction();
        transaction.branches.push(Branch::new("deaf", b"x".to_vec()));
        let caller = cluster.send(transaction);
        let xid = deaf.prepare().await?;
        deaf.say(vec![message(xid, vote(VoteKind::Yes))]).await?;
        caller.await??.is("COMMITTED")?;
    }
    let pause = cluster.covenant("tx pause --participant deaf --pace 1 --reason r --yes -o json");
    let mut pause = pause.spawn()?;
    eventually(async || {
        let audit = cluster.exits(0, "audit list -o jsonl").await?;
        ensure!(audit.stdout.lines().count() >= 2, "{audit}");
        Ok(())
    })
    .await?;
    cluster.coordinator.kill()?;
    let shown = pause.finished(WAIT_LIMIT).await?.exits(7)?.json()?;
    shown.has("transactions.0.result=DONE")?;
    let results = shown.column("transactions", "result")?;
    ensure!(matches!(results[..], [.., "NOT_SENT" | "UNKNOWN"]), "{shown}");
    Ok(())
}

#[tokio::test]
async fn a_participant_that_is_gone_for_good_is_retired_and_its_hazard_forgotten() -> Result<()> {
    let cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    let retire = |words| cluster.covenant("participant retire --reason burnt").words(words);
    let would = retire("ledger-b --dry-run").json(0).await?;
    would.has("consequences.0.participant=ledger-b")?;
    retire("ledger-a --yes").exits(6).await?;
    retire("ledger-b --yes").exits(0).await?;
    cluster.shows(1, "status", "needs.0.code=HAZARD").await?;
    let forget = "heuristic forget T --participant ledger-b --reason counted --yes";
    cluster.exits(0, forget).await?;
    let ended = "state=COMMITTED heuristic=HAZARD";
    cluster.shows(0, "tx get T", ended).await?;
    eventually(async || cluster.exits(3, "participant show ledger-b").await).await?;
    cluster.exits(0, "status").await?;
    cluster.exits(6, &format!("{TRANSFER} --amount 1")).await?;
    Ok(())
}

#[tokio::test]
async fn what_cannot_be_meant_is_refused_and_never_looks_like_success() -> Result<()> {
    let cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    for (line, code) in [
        ("in-doubt --participant nowhere", 3),
        ("tx list --participant nowhere", 3),
        ("tx retry --participant nowhere --reason r --yes", 3),
        // The state of one transaction, and an order for many.
        ("tx pause --participant ledger-b --etag abc --reason r --yes", 2),
        // A caller's abort cannot be conditional.
        ("tx abort T --etag abc", 2),
        ("tx pause T --participant ledger-a --reason r --yes", 2),
    ] {
        cluster.exits(code, line).await?;
    }
    let listed = cluster.exits(0, "tx list --reason NOSUCH").await?;
    listed.says(&["aborted with NOSUCH"])?;
    let retried = cluster.covenant("tx retry --participant ledger-b --reason r --yes");
    let retried = retried.await?.exits(0)?;
    retried.prints(&["it is disconnected"])?;
    // Nobody is there to ask, and nothing to ask about.
    let nothing = cluster.covenant("tx retry --older-than 1h --reason r");
    let nothing = nothing.await?.exits(0)?;
    nothing.says(&["nothing was done"])?;
    let unknown = cluster.exits(6, "tx pause NOPE --reason r --yes").await?;
    contains(unknown.next()?, &["NOPE"])?;
    shell(unknown.next()?).exits(3).await?;
    let wrong = covenant("in-doubt --participant-endpoint").arg(cluster.coordinator.url());
    let wrong = wrong.exits(2).await?;
    wrong.says(&["a coordinator answers there"])?;
    ensure!(!wrong.stderr.contains("--ledger"), "{wrong}");
    Ok(())
}

#[tokio::test]
async fn the_command_that_status_names_shows_the_trouble() -> Result<()> {
    let cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    for line in [
        "tx pause T --reason poison --yes",
        "participant drain ledger-a --reason slow --yes",
        "coordinator drain --reason repair --yes",
    ] {
        cluster.exits(0, line).await?;
    }
    let status = cluster.json(1, "status").await?;
    for (need, shows) in [
        ("code=RETRIES_PAUSED participant=null", "poison"),
        ("code=DRAINED participant=ledger-a", "DRAINED"),
        ("code=DRAINED participant=null", "repair"),
    ] {
        let next = status.row("needs", need)?.text("next")?;
        shell(next).exits(0).await?.prints(&[shows])?;
    }
    Ok(())
}
