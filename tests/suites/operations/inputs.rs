//! Commands refuse a name, a list or a time that cannot be right, before they do anything.

use std::fs;

use covenant_journal::Envelope;
use covenant_proto::log::v1::CoordinatorRecordKind;
use covenant_tests::offline::rewrite;
use covenant_tests::prelude::*;

const ORDER: &str = "--reason test --yes";

#[tokio::test]
async fn a_commit_by_hand_must_name_every_participant_that_holds_a_branch() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(100).await?;
    cluster.coordinator.kill()?;
    let damage = |record: &mut Envelope| {
        if i32::from(record.head.kind) == CoordinatorRecordKind::Commit as i32 {
            record.payload = vec![0xff; 9];
        }
    };
    rewrite(cluster.coordinator.launch().data_dir(), damage, Some(200)).await?;
    cluster.coordinator.restart().await?;
    let listed = cluster.json(0, "quarantine list").await?;
    let records = listed["records"].as_array().context("a list")?;
    let xid = records
        .iter()
        .find_map(|one| one["xid"].as_str())
        .context("an XID")?;
    let commit = |names: &str| format!("quarantine resolve {xid} {ORDER} --commit {names}");

    let typo = cluster.exits(6, &commit("ledger-a,legder-b")).await?;
    typo.says(&["PARTICIPANT_UNKNOWN", "nearest known name is ledger-b"])?;
    cluster
        .exits(2, &commit("ledger-a --commit ledger-a"))
        .await?
        .says(&["twice"])?;
    let foreign = format!("quarantine resolve ffffffff{} --abort {ORDER}", &xid[8..]);
    cluster.exits(6, &foreign).await?.says(&["did not begin"])?;
    // The coordinator cannot know yet what ledger-b holds.
    let unheard = cluster.exits(0, &commit("ledger-a --dry-run")).await?;
    unheard.prints(&["ledger-b", "disconnected and not named"])?;

    cluster.ledger_b.restart().await?;
    eventually(async || cluster.exits(6, &commit("ledger-a --dry-run")).await).await?;
    cluster.ledger_b.kill()?;
    let short = cluster.exits(6, &commit("ledger-a")).await?;
    short.says(&["PARTICIPANT_LEFT_OUT", "ledger-b holds a branch"])?;

    cluster.exits(0, &commit("'ledger-a, ledger-b'")).await?;
    cluster.ledger_b.restart().await?;
    eventually(async || serde_json::json!({"bob": cluster.bob().await?}).has("bob=100")).await
}

#[tokio::test]
async fn a_value_that_cannot_be_right_changes_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_b.kill()?;
    for (code, order, cause) in [
        // An empty name, as from an unset shell variable, must not stand for some participant.
        (2, "participant retire ''", "empty"),
        (2, "participant drain ''", "empty"),
        (3, "participant retire legder-b", "did you mean ledger-b"),
        (2, "participant retire ledger\u{2011}b", "U+2011"),
        (2, "heuristic forget '' --participant ledger-b", "empty"),
        (
            3,
            "heuristic forget --unjudged --participant legder-b",
            "did you mean",
        ),
        (2, "event consumer reset c --to 20261225", "beyond the feed"),
        (
            2,
            "event consumer reset c --to 2569-12-25T00:00:00+07:00",
            "subtract 543",
        ),
        (2, "event consumer reset c --to 3,600s", "thousands"),
    ] {
        cluster
            .exits(code, &format!("{order} {ORDER}"))
            .await?
            .says(&[cause])?;
    }
    cluster.json(0, "audit list").await?.has("entries=[]")?;
    let operators = cluster.client().operators();
    assert_eq!(operators.participant("", WAIT_LIMIT).await?, None);
    cluster
        .script(&[
            (2, "reconcile --events --since 2100-01-01T00:00:00Z"),
            (2, "event tail --from 7"),
            (0, "event tail --from 1d"),
            (0, "in-doubt --older-than 1d"),
        ])
        .await
}

#[tokio::test]
async fn a_list_with_one_wrong_line_decides_no_branch() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(100).await?;
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await?;
    let list = cluster.directory().join("ids");
    fs::write(&list, format!("T\n{}\n", "x".repeat(100_000)))?;
    let resolve = format!(
        "branch resolve --abort --unchecked {ORDER} --from-file {}",
        list.display()
    );
    let refused = cluster.ledger_b.json(2, &resolve).await?;
    contains(refused.text("error.message")?, &["line 2", "100000 bytes"])?;
    cluster
        .ledger_b
        .json(0, "in-doubt")
        .await?
        .has("branches.0.state=PREPARED")
}

#[tokio::test]
async fn a_stray_variable_causes_a_warning_without_its_value() -> Result<()> {
    let shown = covenant("config show")
        .env("COVENANT_API_KEY", "hunter2")
        .exits(0)
        .await?;
    shown.says(&["warning", "COVENANT_API_KEY"])?;
    ensure!(!shown.stderr.contains("hunter2"), "{}", shown.stderr);
    Ok(())
}
