//! A coordinator whose log lost its end, or holds records that do not decode: operators bring it back with commands alone,
//! against real processes.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use covenant_journal::Envelope;
use covenant_proto::log::v1::CoordinatorRecordKind;
use covenant_tests::cluster::{Plan, QUIET_TIMEOUT, WAIT_LIMIT};
use covenant_tests::metrics::page;
use covenant_tests::offline::rewrite;
use covenant_tests::{Cluster, Transfer, wait_until};
use serde_json::Value;

const AMOUNT: i64 = 1_000;

async fn needs(cluster: &Cluster) -> Result<Vec<String>> {
    let status = cluster
        .covenant("status --in-doubt-after 1h -o json")
        .await?
        .json()?;
    let needs = status["needs"].as_array().context("a list")?.iter();
    Ok(needs
        .filter_map(|need| need["code"].as_str().map(str::to_owned))
        .collect())
}

fn copy(from: &Path, into: &Path) -> Result<()> {
    std::fs::create_dir_all(into)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = into.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_log_that_lost_its_end_serves_again_once_an_operator_says_so() -> Result<()> {
    let mut plan = Plan::new()?;
    plan.coordinator = plan.coordinator.watched()?;
    let mut cluster = plan.start().await?;
    cluster.commits(&Transfer::new("KEPT", 1)).await?;
    cluster.coordinator.stop_cleanly().await?;
    let data = cluster.coordinator.launch().data_dir().to_path_buf();
    let older = cluster.directory().join("older");
    copy(&data, &older)?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    cluster.commits(&Transfer::new("LOST", 1)).await?;
    cluster.coordinator.stop_cleanly().await?;
    // The log of before, beside the mark of how far it was forced.
    std::fs::copy(data.join("end"), older.join("end"))?;
    std::fs::remove_dir_all(&data)?;
    copy(&older, &data)?;
    let verify = async |code| {
        covenant_tests::prelude::covenant("log verify --data-dir")
            .arg(&data)
            .json(code)
            .await
    };
    let report = verify(1).await?;
    ensure!(report["total_faults"] == 1, "{report}");
    // A start rewrites the mark, but the records are as lost as before.
    cluster.coordinator.restart().await?;
    cluster.coordinator.stop_cleanly().await?;
    let report = verify(1).await?;
    ensure!(
        report["faults"][0]["why"].to_string().contains("SUSPECT"),
        "{report}"
    );

    cluster.coordinator.restart().await?;
    ensure!(
        needs(&cluster).await? == ["SUSPECT"],
        "{:?}",
        needs(&cluster).await?
    );
    let transfer = "transfer --from ledger-a/alice --to ledger-b/bob --amount 1 --timeout 200ms --id";
    cluster.covenant(&format!("{transfer} EARLY")).await?.exits(7)?;
    cluster
        .covenant("coordinator clear-suspect --reason copied --yes")
        .await?
        .exits(0)?;
    // New ids are not run for a minute, and that is said wherever somebody looks.
    let needs = needs(&cluster).await?;
    ensure!(needs == ["SUSPECT_CLEARED"], "{needs:?}");
    let ready = page(&cluster.coordinator.launch().metrics()?, "/readyz").await?;
    ensure!(
        ready.text.contains("a new id is answered UNKNOWN"),
        "{}",
        ready.text
    );
    cluster.covenant("tx get KEPT").await?.exits(0)?;
    // What was lost stays unknown, and is not run again.
    cluster.covenant("tx get LOST").await?.exits(7)?;
    cluster
        .covenant("coordinator clear-suspect --reason again --yes")
        .await?
        .exits(6)?;
    cluster.covenant("audit verify").await?.exits(0)?;
    cluster.coordinator.stop_cleanly().await?;
    verify(0).await.map(drop)
}

#[tokio::test]
async fn a_decision_that_does_not_decode_is_given_by_an_operator_and_told_to_everybody() -> Result<()> {
    const UNKNOWN_KIND: u8 = 200;
    let mut cluster = Cluster::with_ledger_b_in_doubt(AMOUNT).await?;
    cluster.coordinator.kill()?;
    let commit = |record: &mut Envelope| {
        if i32::from(record.head.kind) == CoordinatorRecordKind::Commit as i32 {
            record.payload = vec![0xff; 9];
        }
    };
    rewrite(
        cluster.coordinator.launch().data_dir(),
        commit,
        Some(UNKNOWN_KIND),
    )
    .await?;
    // The damage lies behind the first record, at which the reader is found gone.
    let dump = covenant_tests::covenant("log dump --data-dir").arg(cluster.coordinator.data_dir());
    let (_, closed) = std::io::pipe()?;
    let unread = dump.into_std().stdout(closed).output()?;
    ensure!(unread.status.code() == Some(1), "{unread:?}");
    cluster.coordinator.restart().await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    ensure!(
        needs(&cluster).await? == ["QUARANTINED"],
        "{:?}",
        needs(&cluster).await?
    );
    cluster.covenant("tx get T").await?.exits(7)?;
    cluster
        .shows(
            0,
            "in-doubt",
            "branches.0.transaction_id=T branches.0.state_text=UNDECIDABLE",
        )
        .await?;
    // A restore makes a checkpoint, in which the damaged bytes are part of a record that does decode.
    let restored = "covenant backup --to backup; covenant restore --from backup --data-dir again --reason test; \
                    covenant log verify --data-dir again";
    let restored =
        covenant_tests::prelude::shell(restored).env("COVENANT_ENDPOINT", cluster.coordinator.url());
    restored
        .dir(cluster.directory())
        .exits(1)
        .await?
        .prints(&["a quarantined record"])?;
    let listed = cluster
        .covenant("quarantine list -o json")
        .await?
        .exits(0)?
        .json()?;
    let records = listed["records"].as_array().context("a list")?;
    let of_t = records.iter().find(|one| one["transaction_id"] == "T");
    let xid = of_t.and_then(|one| one["xid"].as_str()).context("T is listed")?;
    let resolve = format!("quarantine resolve {xid} --commit ledger-a,ledger-b --reason seen --yes");
    cluster.covenant(&resolve).await?.exits(0)?;
    cluster.covenant(&resolve).await?.exits(6)?;
    let told = cluster.covenant("tx get T -o json").await?.exits(0)?.json()?;
    ensure!(
        told["outcome"] == "COMMITTED" && told["heuristic"] == "COMMIT",
        "{told}"
    );
    wait_until("bob to have it", WAIT_LIMIT, async || {
        let ledger = cluster.ledger(covenant_tests::Who::LedgerB).await?;
        let bob = ledger.accounts.iter().find(|account| account.account == "bob");
        ensure!(bob.context("bob")?.posted == AMOUNT, "not yet");
        Ok(())
    })
    .await?;

    dismiss_the_other_record(cluster).await
}

/// The other record may be about anything, and asks for somebody until it is dismissed.
async fn dismiss_the_other_record(mut cluster: Cluster) -> Result<()> {
    ensure!(
        needs(&cluster).await? == ["QUARANTINED"],
        "{:?}",
        needs(&cluster).await?
    );
    let dismiss = "quarantine dismiss --reason settled --yes";
    cluster.covenant(dismiss).await?.exits(0)?;
    cluster.covenant(dismiss).await?.exits(6)?;
    cluster.coordinator.stop_cleanly().await?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    cluster.covenant("status").await?.exits(0)?;
    cluster.quiet(QUIET_TIMEOUT).await?;
    let told: Value = cluster.covenant("tx get T -o json").await?.exits(0)?.json()?;
    ensure!(told["outcome"] == "COMMITTED", "{told}");
    cluster.covenant("audit verify").await?.exits(0)?;
    Ok(())
}
