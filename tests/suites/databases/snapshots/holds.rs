//! The hold as a user's program takes it, and the states in which it is refused.

use super::*;

const HOLD: &str =
    r#"{"databases": ["orders", "stock"], "actor": "report", "reason": "month end", "max_hold": "5s"}"#;

async fn post(databases: &Databases, path: &str, body: &str) -> Result<Value> {
    let url = format!("{}/v1/holds{path}", databases.coordinator.url());
    program("curl --silent --json")
        .args([body, &url])
        .exits(0)
        .await?
        .json()
}

/// Returns the hold, and the path of its release.
async fn hold(databases: &Databases) -> Result<(Value, String)> {
    eventually(async || {
        let hold = post(databases, "", HOLD).await?;
        let release = format!("/{}/release", hold.text("id")?);
        Ok((hold, release))
    })
    .await
}

#[tokio::test]
async fn a_hold_over_http_is_audited_and_ends_by_itself_and_with_its_coordinator() -> Result<()> {
    let mut databases = bank(Setup {
        separate_agents: true,
        ..Setup::default()
    })
    .await?;
    let (held, release) = hold(&databases).await?;
    for _ in 0..2 {
        assert_eq!(post(&databases, &release, "{}").await?.to_string(), "{}");
    }
    for (database, table) in databases
        .both()
        .into_iter()
        .zip(["covenant_agent.mark", "covenant_mark"])
    {
        let stamp = held["stamps"].text(&database.name)?;
        assert_eq!(
            database
                .number(&format!("SELECT count(*) FROM {table} WHERE bits = {stamp}"))
                .await?,
            1
        );
    }
    databases
        .exits(0, "audit list -o wide")
        .await?
        .prints(&["HoldCommits", "report", "month end"])?;

    let transaction = prepared(&databases).await?;
    let (_, release) = hold(&databases).await?;
    transaction.execute().await?.is("COMMITTED")?;
    contains(
        &post(&databases, &release, "{}").await?.to_string(),
        &["HOLD_BROKEN", "its time ran out"],
    )?;
    databases.exits(0, "status").await?;

    let (_, release) = hold(&databases).await?;
    databases.coordinator.kill_and_restart().await?;
    databases.wait_joined().await?;
    contains(
        &post(&databases, &release, "{}").await?.to_string(),
        &["HOLD_BROKEN", "restarted"],
    )?;

    for (good, bad, said) in [
        ("5s", "6s", "give 1 to 5000 ms"),
        ("stock", "orders", "named twice"),
        ("orders", "order", "DATABASE_UNKNOWN"),
        (r#""orders", "stock""#, "", "give 1 to 128"),
        ("month end", " ", "reason"),
    ] {
        contains(
            &post(&databases, "", &HOLD.replace(good, bad)).await?.to_string(),
            &[said],
        )?;
    }
    Ok(())
}

#[tokio::test]
async fn a_snapshot_is_refused_after_a_restore_until_the_undecided_branches_are_resolved() -> Result<()> {
    let mut databases = bank(Setup::default()).await?;
    let (file, data) = (
        databases.directory().join("backup"),
        databases.coordinator.data_dir(),
    );
    databases
        .covenant("backup")
        .arg("--to")
        .arg(&file)
        .exits(0)
        .await?;
    let transaction = prepared(&databases).await?;
    query(&databases, [SUM; 2])
        .json(0)
        .await?
        .has(r#"results.1.rows=[["0"]]"#)?;
    databases.coordinator.kill()?;
    std::fs::remove_dir_all(&data)?;
    covenant("restore --from")
        .arg(&file)
        .arg("--data-dir")
        .arg(&data)
        .exits(0)
        .await?;
    databases.coordinator.restart().await?;
    query(&databases, [SUM; 2])
        .exits(6)
        .await?
        .says(&["SNAPSHOT_NOT_WHOLE", "SUSPECT"])?;
    databases
        .exits(0, "coordinator clear-suspect --yes --reason test")
        .await?;
    query(&databases, [SUM; 2])
        .exits(6)
        .await?
        .says(&["SNAPSHOT_NOT_WHOLE", "may have committed elsewhere"])?;
    for (database, (_, id)) in databases.both().into_iter().zip(&transaction.branches) {
        database.roll_back_manually(id).await?;
    }
    query(&databases, [SUM; 2]).exits(0).await.map(drop)
}

#[tokio::test]
async fn a_snapshot_is_refused_while_a_database_lacks_a_commit_or_is_down() -> Result<()> {
    let databases = bank(Setup::default()).await?;
    let dump = covenant_tests::databases::Dump::of(&databases.orders).await?;
    prepared(&databases).await?.execute().await?.is("COMMITTED")?;
    databases.nothing_prepared().await?;
    dump.restore(&databases.orders).await?;
    let refused = async || {
        query(&databases, [SUM; 2])
            .exits(6)
            .await?
            .says(&["orders may lack commits"])
    };
    eventually(refused).await?;
    databases.stock.kill().await?;
    query(&databases, [SUM; 2])
        .exits(4)
        .await?
        .says(&["DATABASE_UNAVAILABLE", "stock: "])
}

#[tokio::test]
async fn another_coordinator_refuses_snapshots_only_while_its_traces_are_recent() -> Result<()> {
    let databases = bank(Setup::default()).await?;
    let other = Setup::further()
        .start_on(databases.orders.clone(), databases.stock.clone())
        .await?;
    prepared(&other).await?.execute().await?.is("COMMITTED")?;
    databases.nothing_prepared().await?;
    drop(other);
    for (database, prefix) in databases.both().into_iter().zip(["covenant_agent.", "covenant_"]) {
        let said = format!("another coordinator has worked in {}", database.name);
        query(&databases, [SUM; 2]).exits(6).await?.says(&[&said])?;
        let age = format!(
            "UPDATE {prefix}mark SET log_position = log_position - 200000 WHERE tag LIKE 't%'; \
             UPDATE {prefix}proof SET deadline = deadline - 200000"
        );
        database.admin(&age).await?;
    }
    query(&databases, [SUM; 2]).exits(0).await.map(drop)
}
