//! What the agents do without their rights, with a late cancel, beside another coordinator, and across restarts.

use covenant_postgres::locks;
use covenant_tests::databases::USER;

use super::*;

/// Two transactions that each hold the row which the other is about to want.
async fn cross(
    older: Transaction,
    younger: Transaction,
    databases: &Databases,
) -> Result<Vec<JoinHandle<Result<(), Error>>>> {
    let (orders, stock) = (&databases.orders, &databases.stock);
    run(&older, orders, &take(0)).await?;
    run(&younger, stock, &take(0)).await?;
    Ok(vec![
        finish(older, stock, &take(0)),
        finish(younger, orders, &take(0)),
    ])
}

#[tokio::test]
async fn agents_cancel_only_what_they_may_and_say_what_they_cannot_see() -> Result<()> {
    let mut bank = Bank::start().await?;
    a_late_cancel_leaves_the_next_statement_alone(&bank.all[0]).await?;
    another_coordinators_transaction_is_no_victim(&bank).await?;

    // A cycle that forms while the coordinator is down is broken when it is back.
    let [older, younger] = bank.begin();
    bank.databases.coordinator.kill()?;
    let ends = cross(older, younger, &bank.databases).await?;
    bank.databases.coordinator.restart().await?;
    only_victim(ends, 1, (2, &[])).await?;

    let (orders, stock) = (&bank.all[0], &bank.all[2]);
    stock.kill().await?;
    stock.start().await?;
    bank.covenant = application(&bank.databases, &bank.all)?;
    bank.databases.wait_joined().await?;
    let [older, younger] = bank.begin();
    only_victim(cross(older, younger, &bank.databases).await?, 1, (2, &[])).await?;

    orders
        .admin(&format!("REVOKE pg_read_all_stats FROM {USER}"))
        .await?;
    stock.admin(&format!("REVOKE PROCESS ON *.* FROM {USER}")).await?;
    bank.databases.coordinator.kill_and_restart().await?;
    for (database, fix) in [
        (orders, "GRANT pg_read_all_stats TO app"),
        (stock, "GRANT PROCESS ON *.* TO `app`@`%`"),
    ] {
        bank.databases
            .coordinator
            .process()
            .says(&["LOCK_WAITS_HIDDEN", fix])
            .await?;
        let checked = covenant("database check").arg(database.url()).json(0).await?;
        assert_eq!(
            checked.row("problems", "code=lock_waits severity=warning")?["fix"],
            fix
        );
        eventually(async || {
            let mut reporters = waits(&bank.databases).await?.reporters.into_iter();
            contains(
                &reporters
                    .find(|one| one.participant == database.name)
                    .context("no report")?
                    .problem,
                &[fix],
            )
        })
        .await?;
        status_names_the_missing_right(&bank.databases, &database.name, fix).await?;
        database.admin(fix).await?;
    }
    eventually(async || {
        let reporters = waits(&bank.databases).await?.reporters;
        ensure!(
            reporters.iter().all(|one| one.problem.is_empty()),
            "{reporters:?}"
        );
        Ok(())
    })
    .await
}

/// Transactions still work, so the exit code is 0.
async fn status_names_the_missing_right(databases: &Databases, name: &str, fix: &str) -> Result<()> {
    eventually(async || {
        let status = databases.json(0, "status").await?;
        let hidden = format!("code=LOCK_WAITS_HIDDEN participant={name}");
        contains(
            status.row("lock_waits.problems", &hidden)?.text("detail")?,
            &[fix],
        )?;
        let table = databases.exits(0, "status").await?;
        table.prints(&["LOCK_WAITS_HIDDEN", fix, "covenant waits"])
    })
    .await
}

async fn a_late_cancel_leaves_the_next_statement_alone(orders: &Database) -> Result<()> {
    let connection = covenant_postgres_login::Connector::new(&orders.url())?
        .connect()
        .await?;
    let (mut holder, mut waiter) = (orders.session().await?, orders.session().await?);
    holder
        .run("SELECT pg_advisory_lock(1), pg_advisory_lock(2)")
        .await?;
    let waiter = tokio::spawn(async move {
        waiter.run("SELECT pg_advisory_lock(1)").await?;
        waiter.run("SELECT pg_advisory_lock(2)").await
    });
    let wait_after = async |earlier: &str| {
        eventually(async || {
            let wait = locks::waits(&connection, |_| None).await?.pop();
            wait.map(|wait| wait.id)
                .filter(|id| id != earlier)
                .context("there is no new wait")
        })
        .await
    };
    let first = wait_after("").await?;
    holder.run("SELECT pg_advisory_unlock(1)").await?;
    let second = wait_after(&first).await?;
    ensure!(
        !locks::cancel(&connection, &first).await?,
        "the next statement was cancelled"
    );
    ensure!(locks::cancel(&connection, &second).await?);
    contains(&format!("{:?}", waiter.await?), &["canceling statement"])
}

async fn another_coordinators_transaction_is_no_victim(bank: &Bank) -> Result<()> {
    let blind = |launch: Launch| launch.argument("--no-deadlock-detection");
    let setup = Setup {
        coordinator: Some(&blind),
        ..Setup::further()
    };
    let other = setup.start_on(bank.all[0].clone(), bank.all[2].clone()).await?;
    let [older] = bank.begin();
    let younger = application(&other, &[other.orders.clone(), other.stock.clone()])?.begin();
    let text = format!("another coordinator's transaction {}", younger.id());
    only_victim(cross(older, younger, &other).await?, 0, (2, &[&text])).await?;
    ensure!(waits(&other).await?.reporters.is_empty());
    Ok(())
}
