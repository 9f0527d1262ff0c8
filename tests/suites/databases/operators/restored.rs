//! After a restore of the coordinator nothing is guessed, and the runbook's commands settle what is left.

use covenant_tests::databases::{Databases, Manual, UNDECIDED};
use covenant_tests::prelude::*;

use super::{LAST, LONG, SHORT, Visitor, crashing, decide_and_die, items, opened, prepare, prepared};

/// Replaces the data of the stopped coordinator with the backup `c1.backup`, and starts it.
pub(crate) async fn restore(databases: &mut Databases) -> Result<()> {
    std::fs::remove_dir_all(databases.coordinator.data_dir())?;
    let restore = covenant("restore --from c1.backup --data-dir c1 --reason test");
    restore.dir(databases.directory()).exits(0).await?;
    databases.coordinator.restart().await?;
    databases
        .exits(0, "coordinator clear-suspect --reason restored --yes")
        .await?;
    databases.wait_joined().await
}

#[tokio::test]
async fn only_a_retained_commit_is_carried_out_and_the_runbook_settles_the_rest() -> Result<()> {
    let mut databases = crashing(false).await?;
    let last = prepared(&databases, Some(LAST), 1, LONG).await?;
    let open = async |item| opened(&databases, None, item, SHORT).await;
    let (half, nowhere, on_page) = (open(2).await?, open(3).await?, open(4).await?);
    decide_and_die(&mut databases, &last).await?;
    let (half, nowhere, on_page) = tokio::try_join!(prepare(half), prepare(nowhere), prepare(on_page))?;
    let backup = covenant("backup --data-dir c1 --to c1.backup");
    backup.dir(databases.directory()).exits(0).await?;
    // The old coordinator committed this one after the backup, and only "orders" heard of it.
    databases.orders.commit_manually(&half.branches[0].1).await?;
    restore(&mut databases).await?;

    let findings =
        "databases.0.findings=3 databases.1.findings=3 databases.0.prepared=2 databases.1.prepared=3";
    databases.shows(1, "status", findings).await?;
    // The command reads the needs before the databases, so only a later run is sure to have them.
    let status = databases.json(1, "status").await?;
    status.row("needs", "code=BRANCH_UNDECIDED participant=stock")?;
    assert_eq!(items(&databases).await?, ["1 2", "1"]);
    let listed = databases.json(0, "in-doubt").await?;
    assert_eq!(listed.list("database_branches")?.len(), 6);
    listed.row(
        "database_branches",
        &format!("database=orders state=UNEXPLAINED transaction_id={}", half.id),
    )?;
    let report = databases.json(1, "reconcile").await?;
    assert_eq!(report.column("differences", "kind")?, ["BRANCH_UNDECIDED"; 6]);

    let evidence = format!(
        "transaction_id={} state=HALF_DONE has.0=orders lacks.0=stock",
        half.id
    );
    report.row("affected", &evidence)?;
    report.row(
        "affected",
        &format!("transaction_id={} state=UNDECIDED", nowhere.id),
    )?;

    let abort = format!("branch resolve {} --abort --reason test --yes", half.id);
    databases.exits(6, &abort).await?.says(&["PEERS_DISAGREE"])?;
    let forget = databases.follow(UNDECIDED, "branch forget")?;
    forget.exits(6).await?.prints(&["PEERS_IN_DOUBT"])?;
    let resolve = format!("branch resolve {} --commit --reason test", nowhere.id);
    databases.exits(2, &resolve).await?.says(&["CONFIRM"])?;
    let planned = databases.json(0, &format!("{resolve} --dry-run")).await?;
    assert_eq!(planned.column("branches", "result")?, ["DRY_RUN"; 2]);
    assert_eq!(databases.stock.prepared().await?.len(), 3);

    commit_on_the_page(&databases, &on_page).await?;
    let abort = databases.follow(UNDECIDED, "--abort")?;
    abort.exits(6).await?.says(&["2 DONE"])?;
    databases.follow(UNDECIDED, "--commit")?.await?;
    databases.nothing_prepared().await?;
    assert_eq!(items(&databases).await?, ["1 2 4", "1 2 4"]);
    manual_commits_are_listed_until_forgotten_and_audited(&databases, &half).await
}

async fn commit_on_the_page(databases: &Databases, on_page: &Manual) -> Result<()> {
    let anne = Visitor::sign_in(databases).await?;
    contains(
        &anne.get("/in-doubt").await?,
        &["do=database-commit", "do=database-abort"],
    )?;
    let form = anne
        .dry_run(&format!("database-commit&id={}", on_page.id))
        .await?;
    ensure!(anne.confirm(&form, "wrong").await.is_err());
    contains(
        &anne.confirm(&form, &on_page.id).await?,
        &["Decided manually, in the name of anne"],
    )?;
    Ok(())
}

async fn manual_commits_are_listed_until_forgotten_and_audited(
    databases: &Databases,
    half: &Manual,
) -> Result<()> {
    eventually(async || {
        let listed = databases.json(0, "branch list").await?;
        ensure!(
            listed.column("branches", "state")? == ["UNEXPLAINED"; 4],
            "{listed}"
        );
        Ok(())
    })
    .await?;
    databases.follow(UNDECIDED, "branch forget")?.exits(0).await?;
    databases.shows(0, "reconcile", "differences=[]").await?;
    let audit = databases.json(0, "audit list").await?;
    let entry = format!(
        "order=Resolve transaction_id={} participants.0=stock after=HEURISTIC_COMMIT",
        half.id
    );
    contains(
        audit.row("entries", &entry)?.text("before")?,
        &[&half.branches[1].1.to_string()],
    )?;
    databases.exits(0, "audit verify").await.map(drop)
}
