//! Operators with the command alone, against real processes: see what is in doubt and why.

use anyhow::{Context, Result, ensure};
use covenant_tests::cluster::{LEDGER_B, PATIENCE, QUIET_TIMEOUT};
use covenant_tests::process::{covenant, proposed};
use covenant_tests::{Cluster, Transfer, wait_until};
use serde_json::Value;

fn moments(shown: &Value) -> Result<Vec<(&str, Option<&str>)>> {
    let timeline = shown["timeline"].as_array().context("there is a timeline")?;
    Ok(timeline
        .iter()
        .map(|moment| {
            (
                moment["what"].as_str().unwrap_or_default(),
                moment["participant"].as_str(),
            )
        })
        .collect())
}

#[tokio::test]
async fn who_is_in_doubt_and_why_is_seen_by_commands_alone() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    let status = cluster
        .covenant("status --in-doubt-after 1ms -o json")
        .await?
        .exits(1)?
        .json()?;
    ensure!(status["needs"][0]["code"] == "IN_DOUBT_TOO_LONG", "{status}");
    ensure!(status["needs"][0]["participant"] == LEDGER_B, "{status}");
    ensure!(status["transactions"]["COMMITTING"] == 1, "{status}");
    // What is new needs nobody yet.
    cluster.covenant("status --in-doubt-after 1h").await?.exits(0)?;

    let shown = cluster.covenant("tx show T -o json").await?.exits(0)?.json()?;
    let [a, b] = [&shown["branches"][0], &shown["branches"][1]];
    ensure!(a["state"] == "COMMITTED" && a["held_for_ms"].is_null(), "{a}");
    ensure!(b["state"] == "COMMITTING" && b["joined"] == false, "{b}");
    ensure!(
        b["held_for_ms"].is_u64() && b["last_error"]["code"].is_string(),
        "{b}"
    );
    let seen = moments(&shown)?;
    for expected in [
        ("EXECUTED", None),
        ("VOTED", Some(LEDGER_B)),
        ("DURABLE", None),
        ("ACKNOWLEDGED", Some("ledger-a")),
    ] {
        ensure!(seen.contains(&expected), "{expected:?} is missing: {seen:?}");
    }

    let listed = cluster
        .covenant("in-doubt --participant ledger-b -o json")
        .await?
        .exits(0)?
        .json()?;
    ensure!(listed["branches"][0]["transaction_id"] == "T", "{listed}");
    let others = cluster
        .covenant("in-doubt --participant ledger-a -o json")
        .await?
        .exits(0)?
        .json()?;
    ensure!(others["branches"] == serde_json::json!([]), "{others}");
    let participant = cluster
        .covenant("participant show ledger-b -o json")
        .await?
        .exits(0)?
        .json()?;
    ensure!(
        participant["in_doubt"] == 1 && participant["oldest_in_doubt"].is_string(),
        "{participant}"
    );
    cluster.covenant("participant show nobody").await?.exits(3)?;
    cluster.covenant("tx show NEVER").await?.exits(3)?;

    cluster.ledger_b.respawn()?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    cluster.covenant("status --in-doubt-after 1ms").await?.exits(0)?;
    let shown = cluster.covenant("tx show T -o json").await?.exits(0)?.json()?;
    ensure!(moments(&shown)?.last() == Some(&("ENDED", None)), "{shown}");
    ensure!(shown["timeline_is_partial"] == false, "{shown}");
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;
    let shown = cluster.covenant("tx show T -o json").await?.exits(0)?.json()?;
    ensure!(
        shown["timeline_is_partial"] == true && moments(&shown)?.is_empty(),
        "{shown}"
    );
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_participant_that_is_away_needs_a_person_though_it_has_nothing_in_doubt() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.covenant("status --in-doubt-after 1ms").await?.exits(0)?;
    cluster.ledger_b.kill()?;
    wait_until("the coordinator to miss it", PATIENCE, async || {
        let status = cluster.covenant("status --in-doubt-after 1ms -o json").await?;
        let status = status.exits(1)?.json()?;
        let need = &status["needs"][0];
        ensure!(
            need["code"] == "PARTICIPANT_AWAY" && need["participant"] == LEDGER_B,
            "{status}"
        );
        Ok(())
    })
    .await?;
    // A restart of a minute needs nobody.
    cluster.covenant("status").await?.exits(0)?;
    // Nor is it forgotten by a coordinator that starts meanwhile.
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;
    wait_until("the new start to miss it", PATIENCE, async || {
        cluster.covenant("status --in-doubt-after 1ms").await?.exits(1)?;
        Ok(())
    })
    .await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    cluster.covenant("status --in-doubt-after 1ms").await?.exits(0)?;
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
        let ran = cluster.covenant(&format!("tx list {filter} -o json")).await?;
        let listed = ran.exits(0)?.json()?;
        let ids = listed["transactions"].as_array().context("a list")?.iter();
        let mut ids: Vec<&str> = ids.filter_map(|one| one["transaction_id"].as_str()).collect();
        ids.sort_unstable();
        ensure!(ids == expected, "{filter}: {ids:?}");
    }
    Ok(())
}

#[tokio::test]
async fn orders_last_over_restarts_and_are_refused_where_they_have_no_place() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    cluster
        .covenant("tx retry T --reason look --yes")
        .await?
        .exits(0)?;
    cluster
        .covenant("tx pause --participant ledger-b --reason poison --yes")
        .await?
        .exits(0)?;
    cluster
        .covenant("tx retry T --reason look --yes")
        .await?
        .exits(6)?;
    cluster
        .covenant("tx abort T --reason late --yes")
        .await?
        .exits(6)?;
    cluster
        .covenant("coordinator drain --reason repair --yes")
        .await?
        .exits(0)?;
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;
    let status = cluster.covenant("status -o json").await?.exits(1)?.json()?;
    let codes: Vec<&str> = status["needs"]
        .as_array()
        .context("needs")?
        .iter()
        .filter_map(|need| need["code"].as_str())
        .collect();
    ensure!(
        status["state"] == "DRAINED" && codes.contains(&"RETRIES_PAUSED"),
        "{status}"
    );
    let refused = cluster
        .covenant("transfer --from ledger-a/alice --to ledger-b/bob --amount 1 --timeout 100ms")
        .await?;
    refused.exits(4)?;
    cluster
        .covenant("coordinator undrain --reason repaired --yes")
        .await?
        .exits(0)?;
    cluster
        .covenant("coordinator clear-suspect --reason none --yes")
        .await?
        .exits(6)?;
    cluster
        .covenant("tx resume T --reason repaired --yes")
        .await?
        .exits(0)?;
    cluster.ledger_b.respawn()?;
    cluster.check(&[]).await?;
    cluster.covenant("status").await?.exits(0)?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_participant_that_is_gone_for_good_is_retired_and_its_hazard_forgotten() -> Result<()> {
    let cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    let would = cluster
        .covenant("participant retire ledger-b --reason burnt --dry-run -o json")
        .await?;
    ensure!(
        would.exits(0)?.json()?["consequences"][0]["participant"] == LEDGER_B,
        "a consequence"
    );
    cluster
        .covenant("participant retire ledger-a --reason burnt --yes")
        .await?
        .exits(6)?;
    cluster
        .covenant("participant retire ledger-b --reason burnt --yes")
        .await?
        .exits(0)?;
    wait_until("the hazard", PATIENCE, async || {
        let status = cluster.covenant("status -o json").await?.json()?;
        ensure!(status["needs"][0]["code"] == "HAZARD", "{status}");
        Ok(())
    })
    .await?;
    cluster
        .covenant("heuristic forget T --participant ledger-b --reason counted --yes")
        .await?
        .exits(0)?;
    wait_until("T to end", PATIENCE, async || {
        let shown = cluster.covenant("tx get T -o json").await?.json()?;
        ensure!(
            shown["state"] == "COMMITTED" && shown["heuristic"] == "HAZARD",
            "{shown}"
        );
        cluster.covenant("participant show ledger-b").await?.exits(3)?;
        Ok(())
    })
    .await?;
    cluster.covenant("status").await?.exits(0)?;
    cluster
        .covenant("transfer --from ledger-a/alice --to ledger-b/bob --amount 1")
        .await?
        .exits(6)?;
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
        ("tx pause T --participant ledger-a --reason r --yes", 2),
    ] {
        cluster.covenant(line).await?.exits(code)?;
    }
    let listed = cluster.covenant("tx list --reason NOSUCH").await?.exits(0)?;
    ensure!(listed.stderr.contains("aborted with NOSUCH"), "{}", listed.stderr);
    let retried = cluster.covenant("tx retry --participant ledger-b --reason r --yes");
    let retried = retried.await?.exits(0)?;
    ensure!(retried.stdout.contains("it is away"), "{}", retried.stdout);
    // Nobody is there to ask, and nothing to ask about.
    let nothing = cluster.covenant("tx retry --older-than 1h --reason r");
    let nothing = nothing.await?.exits(0)?;
    ensure!(nothing.stderr.contains("nothing was done"), "{}", nothing.stderr);
    let unknown = cluster
        .covenant("tx pause NOPE --reason r --yes")
        .await?
        .exits(6)?;
    let next = unknown
        .stderr
        .lines()
        .find_map(|line| line.strip_prefix("next: "));
    let next = next.context("a command to look closer")?;
    ensure!(next.contains("NOPE"), "{next}");
    proposed(next).await?.exits(3)?;
    let coordinator = cluster.coordinator.url();
    let wrong = covenant(&["in-doubt", "--participant-endpoint", &coordinator])
        .await?
        .exits(2)?;
    ensure!(
        wrong.stderr.contains("a coordinator answers there") && !wrong.stderr.contains("--ledger"),
        "{}",
        wrong.stderr
    );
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
        cluster.covenant(line).await?.exits(0)?;
    }
    let status = cluster.covenant("status -o json").await?.exits(1)?.json()?;
    for (code, participant, shows) in [
        ("RETRIES_PAUSED", None, "poison"),
        ("DRAINED", Some("ledger-a"), "DRAINED"),
        ("DRAINED", None, "repair"),
    ] {
        let needs = status["needs"].as_array().context("a list")?;
        let is_it = |need: &&Value| need["code"] == code && need["participant"].as_str() == participant;
        let need = needs.iter().find(is_it).with_context(|| status.to_string())?;
        let next = need["next"].as_str().context("a command")?;
        let shown = proposed(next).await?.exits(0)?;
        ensure!(shown.stdout.contains(shows), "{next}: {}", shown.stdout);
    }
    Ok(())
}
