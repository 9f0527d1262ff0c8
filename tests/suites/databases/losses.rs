//! After a failover, a restore or a lost log, every half-done transaction is named, and none is doubled (A15 to A18).

use std::time::Instant;

use covenant_client::Wait;
use covenant_tests::databases::{Databases, Dump, Manual, RESTORE, Setup, Standby, UNDECIDED};
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, hello};

use crate::databases::agent::{LONG, create_tables, has_no_proofs, hold, reason};

/// Prepares a transaction that inserts this item into both databases. Its key in "orders" begins like a formula.
pub(crate) async fn order(databases: &Databases, item: u32, duration: Duration) -> Result<Manual> {
    let mut transaction = databases.begin(duration)?;
    transaction.key = Some(format!("=ü,{}", item % 100));
    for database in databases.both() {
        let insert = format!("INSERT INTO item VALUES ({item})");
        transaction.prepare(database, &insert).await?;
    }
    Ok(transaction)
}

pub(crate) async fn place(databases: &Databases, item: u32) -> Result<Manual> {
    let transaction = order(databases, item, LONG).await?;
    transaction.execute().await?.is("COMMITTED")?;
    Ok(transaction)
}

/// Sends the request of this item again, and expects that its key is refused.
pub(crate) async fn retry_is_refused(databases: &Databases, item: u32) -> Result<()> {
    let retry = order(databases, 100 + item, LONG).await?;
    let refusal = retry.execute().await.err().context("the retry ran")?;
    contains(&format!("{refusal:?}"), &["KEY_LOST"])?;
    for (database, (_, id)) in databases.both().into_iter().zip(&retry.branches) {
        database.roll_back_manually(id).await?;
    }
    Ok(())
}

/// Waits until `status` is red, and `reconcile` says that "orders" lacks exactly these.
pub(crate) async fn lists(databases: &Databases, lost: &[&Manual]) -> Result<()> {
    eventually(async || {
        let report = databases.json(1, "reconcile").await?;
        ensure!(report.list("affected")?.len() == lost.len(), "{report}");
        for one in lost {
            let (id, key) = (&one.id, one.key.as_deref().unwrap_or_default());
            let row = format!(r#"transaction_id={id} state=LOST key={key} has=["stock"] lacks=["orders"]"#);
            report.row("affected", &row)?.text("time")?;
        }
        databases.exits(1, "status").await.map(drop)
    })
    .await
}

async fn is_refused(databases: &Databases) -> Result<()> {
    let has = async || {
        databases
            .json(1, "status")
            .await?
            .row("needs", "code=STATE_ROLLED_BACK")
            .map(drop)
    };
    eventually(has).await
}

/// `status` names the right next step, and `tx show` does not call the lost branch committed.
async fn is_shown_truly(databases: &Databases, lost: &Manual) -> Result<()> {
    let points_to_the_runbook = async || {
        let status = databases.json(1, "status").await?;
        let next = status
            .row("needs", "code=DATABASE_UNAVAILABLE")?
            .text("next")?
            .replace("covenant ", "");
        covenant(next)
            .exits(0)
            .await?
            .prints(&["runbook.md#restore-a-database"])
    };
    eventually(points_to_the_runbook).await?;
    let shown = databases.json(0, &format!("tx show {}", lost.id)).await?;
    shown.row("branches", "participant=orders state=UNKNOWN")?;
    shown.row("database_branches", "database=orders state=UNKNOWN")?;
    shown.row("database_branches", "database=stock state=COMMITTED")?;
    Ok(())
}

/// Commits these and then item 9. The dump has the newest commit and lacks these, because they wait for a vote.
async fn dump_with_a_gap(databases: &Databases, slow: [&Manual; 2]) -> Result<Dump> {
    let mut newest = databases.begin(LONG)?;
    newest
        .prepare(&databases.orders, "INSERT INTO item VALUES (9)")
        .await?;
    databases.stock.run("INSERT INTO item VALUES (9)").await?;
    databases.stock.pause().await?;
    let dump = async {
        for one in slow {
            has_voted(databases, one).await?;
        }
        newest.execute().await?.is("COMMITTED")?;
        let dump = Dump::of(&databases.orders).await?;
        databases.stock.go_on().await.map(|()| dump)
    };
    Ok(tokio::try_join!(
        dump,
        patiently(slow[0], Wait::Completed),
        patiently(slow[1], Wait::Completed)
    )?
    .0)
}

async fn patiently(transaction: &Manual, wait: Wait) -> Result<()> {
    let mut request = transaction.transaction()?;
    (request.timeout, request.wait) = (Some(LONG), wait);
    transaction.client.execute(&request, LONG).await?.is("COMMITTED")
}

/// Waits for the vote of "orders".
async fn has_voted(databases: &Databases, transaction: &Manual) -> Result<()> {
    let get = format!("tx get {} -o json", transaction.id);
    eventually(async || {
        databases
            .covenant(&get)
            .await?
            .json()?
            .has("branches.0.state=PREPARED")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a15_what_a_dump_lacks_is_listed_and_its_keys_are_refused_until_it_is_settled() -> Result<()> {
    let often = |launch: Launch| launch.checkpoint_after(8);
    let setup = Setup {
        coordinator: Some(&often),
        ..Setup::default()
    };
    let mut databases = setup.start().await?;
    create_tables(&databases).await?;
    place(&databases, 1).await?;
    // A key that the application has deleted can be used again.
    databases.orders.run("DELETE FROM covenant_agent.key").await?;
    place(&databases, 101).await?;
    let (two, three) = (
        order(&databases, 2, LONG).await?,
        order(&databases, 3, LONG).await?,
    );
    let dump = dump_with_a_gap(&databases, [&two, &three]).await?;
    dump.restore(&databases.orders).await?;
    is_refused(&databases).await?;
    lists(&databases, &[&two, &three]).await?;
    is_shown_truly(&databases, &two).await?;
    let settle = |id: &str, how| format!("reconcile settle {id} --{how} --reason corrected --yes");
    let early = databases.exits(6, &settle(&two.id, "completed")).await?;
    early.says(&["participant retire orders"])?;
    databases.follow(RESTORE, "retire")?.exits(0).await?;
    databases.wait_joined().await?;
    for item in 4..9 {
        place(&databases, item).await?;
    }

    // The list outlasts its evidence, checkpoints and a restart, and is in a backup.
    databases.coordinator.kill_and_restart().await?;
    databases.wait_joined().await?;
    lists(&databases, &[&two, &three]).await?;
    retry_is_refused(&databases, 2).await?;
    databases.follow(RESTORE, "--csv")?.exits(1).await?;
    let csv = std::fs::read_to_string(databases.directory().join("lost.csv"))?;
    contains(
        &csv,
        &[
            "transaction_id,state,key,",
            &format!("{},LOST,\"'=ü,2\",", two.id),
        ],
    )?;
    let run = |line: &str| databases.covenant(line).dir(databases.directory());
    let whole = run("reconcile settle --from-file lost.csv --completed --reason r --yes");
    whole.exits(2).await?.says(&["only its ids"])?;
    run("backup --to c1.backup").exits(0).await?;

    databases
        .exits(3, &settle("unlisted", "completed"))
        .await?
        .says(&["NOT_LOST"])?;
    databases.stock.run("DELETE FROM item WHERE id = 3").await?;
    databases.exits(0, &settle(&three.id, "reversed")).await?;
    place(&databases, 3).await?;
    lists(&databases, &[&two]).await?;
    databases.orders.run("INSERT INTO item VALUES (2)").await?;
    databases.follow(RESTORE, "settle")?.exits(0).await?;
    let holder = "SELECT transaction_id FROM covenant_agent.key WHERE key = '=ü,2'";
    assert_eq!(databases.orders.value::<String>(holder).await?, two.id);
    databases.shows(0, "status", "needs=[]").await?;
    hold(&databases, "1 2 3 4 5 6 7 8 9 101").await?;
    let entry = format!(
        "order=SettleLoss transaction_id={} after=REVERSED reason=corrected",
        three.id
    );
    databases.json(0, "audit list").await?.row("entries", &entry)?;

    databases.coordinator.kill()?;
    crate::databases::operators::restored::restore(&mut databases).await?;
    lists(&databases, &[&two, &three]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a15_no_loss_is_settled_without_its_key_and_the_same_dump_loses_it_again() -> Result<()> {
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let mut databases = setup.start().await?;
    create_tables(&databases).await?;
    place(&databases, 1).await?;
    let dump = Dump::of(&databases.orders).await?;
    let lost = place(&databases, 2).await?;
    eventually(async || has_no_proofs(&databases.orders).await).await?;
    dump.restore(&databases.orders).await?;
    lists(&databases, &[&lost]).await?;
    databases.agents.take().context("no agents")?.kill()?;
    let retire = "participant retire orders --reason restored --yes";
    eventually(async || databases.exits(0, retire).await).await?;
    let settle = "reconcile settle --all --completed --reason inserted --yes";
    databases.exits(6, settle).await?.says(&["--without-keys"])?;
    let agents = databases.agent_command(&databases.both()).spawn()?;
    databases.wait_joined().await?;
    databases.exits(0, settle).await?;
    databases.shows(0, "status", "needs=[]").await?;
    // It has acknowledged nothing since it was retired, and must still leave the empty database to the dump.
    Dump::recreate(&databases.orders).await?;
    agents.says(&["lacks the agent's tables"]).await?;
    dump.load(&databases.orders).await?;
    lists(&databases, &[&lost]).await?;
    retry_is_refused(&databases, 2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a15_a_settlement_after_a_retirement_waits_for_more_than_a_hello() -> Result<()> {
    /// How long a settlement waits for the agent of a retired database.
    const REJOIN_TIME: Duration = Duration::from_secs(10);
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let mut databases = setup.start().await?;
    create_tables(&databases).await?;
    let dump = Dump::of(&databases.orders).await?;
    let lost = place(&databases, 1).await?;
    eventually(async || has_no_proofs(&databases.orders).await).await?;
    dump.restore(&databases.orders).await?;
    lists(&databases, &[&lost]).await?;
    databases.agents.take().context("no agents")?.kill()?;
    let (retire, began) = (
        "participant retire orders --reason restored --yes",
        Instant::now(),
    );
    eventually(async || databases.exits(0, retire).await).await?;
    // An agent looks like this until it finds that its inventory is older than the retirement.
    let _welcomed = Rogue::join(&databases.coordinator.url(), hello("orders", 1)).await?;
    let settle = "reconcile settle --all --completed --reason inserted --dry-run";
    databases.exits(0, settle).await?.prints(&[&lost.id])?;
    ensure!(began.elapsed() >= REJOIN_TIME, "it did not wait for the agent");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a15_an_open_loss_outlasts_a_restored_coordinator_and_is_in_a_dump_of_that_time() -> Result<()> {
    let mut databases = Databases::start().await?;
    create_tables(&databases).await?;
    place(&databases, 1).await?;
    let dump = Dump::of(&databases.orders).await?;
    let lost = place(&databases, 2).await?;
    eventually(async || has_no_proofs(&databases.orders).await).await?;
    let backup = databases.covenant("backup --to c1.backup");
    backup.dir(databases.directory()).exits(0).await?;
    let accept = async |dump: &Dump| {
        dump.restore(&databases.orders).await?;
        is_refused(&databases).await?;
        databases.follow(RESTORE, "retire")?.exits(0).await?;
        databases.wait_joined().await
    };
    accept(&dump).await?;
    place(&databases, 3).await?;
    // By this time, an agent that had been told a new mark would have stored it.
    eventually(async || has_no_proofs(&databases.stock).await).await?;
    let while_open = Dump::of(&databases.orders).await?;
    let settle = format!("reconcile settle {} --reversed --reason undone --yes", lost.id);
    databases.exits(0, &settle).await?;
    let later = place(&databases, 4).await?;
    accept(&while_open).await?;
    lists(&databases, &[&lost, &later]).await?;
    databases
        .exits(1, "reconcile --csv")
        .await?
        .prints(&["--reversed"])?;

    databases.coordinator.kill()?;
    std::fs::remove_dir_all(databases.coordinator.data_dir())?;
    let restore = covenant("restore --from c1.backup --data-dir c1 --reason test");
    restore.dir(databases.directory()).exits(0).await?;
    databases.coordinator.restart().await?;
    let row = format!("transaction_id={} state=LOST", lost.id);
    eventually(async || {
        databases
            .json(1, "reconcile")
            .await?
            .row("affected", &row)
            .map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a15_a_replica_commits_what_it_has_prepared_and_what_it_lacks_is_not_doubled() -> Result<()> {
    let (databases, standby) = tokio::try_join!(Databases::start(), Standby::new())?;
    let orders = &databases.orders;
    create_tables(&databases).await?;
    standby.follow(orders, false).await?;
    let first = order(&databases, 1, LONG).await?;
    standby.fall_behind(orders).await?;
    first.execute().await?.is("COMMITTED")?;
    orders.kill().await?;
    standby.take_over(orders).await?;
    eventually(async || hold(&databases, "1").await).await?;
    databases.shows(0, "reconcile", "affected=[]").await?;

    // The vote is counted, and the primary dies before the decision.
    standby.follow(orders, false).await?;
    standby.fall_behind(orders).await?;
    let second = order(&databases, 2, LONG).await?;
    databases.stock.pause().await?;
    let fail = async {
        has_voted(&databases, &second).await?;
        orders.kill().await?;
        databases.stock.go_on().await
    };
    tokio::try_join!(patiently(&second, Wait::Decided), fail)?;
    standby.take_over(orders).await?;
    retry_is_refused(&databases, 2).await?;
    lists(&databases, &[&second]).await?;
    databases.stock.run("DELETE FROM item WHERE id = 2").await?;
    databases.wait_joined().await?;
    databases
        .exits(0, "reconcile settle --all --reversed --reason undone --yes")
        .await?;
    databases.shows(0, "status", "needs=[]").await?;
    place(&databases, 2).await?;
    hold(&databases, "1 2").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a18_a_cancelled_wait_for_a_synchronous_standby_is_no_success() -> Result<()> {
    let (databases, standby) = tokio::try_join!(Databases::start(), Standby::new())?;
    let orders = &databases.orders;
    create_tables(&databases).await?;
    standby.follow(orders, true).await?;
    standby.fall_behind(orders).await?;
    let cancel = async {
        let sql = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        while orders.admin(sql).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let commit = async { order(&databases, 1, LONG).await?.execute().await };
    tokio::select! {
        outcome = commit => outcome?.is("ABORTED")?,
        () = cancel => bail!("PostgreSQL does not answer"),
    }
    orders.kill().await?;
    standby.take_over(orders).await?;
    databases.wait_joined().await?;
    databases.nothing_prepared().await?;
    hold(&databases, "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a17_a_new_coordinator_finds_what_a_lost_one_left_half_done() -> Result<()> {
    let mut databases = Databases::start().await?;
    create_tables(&databases).await?;
    let mut open = Vec::new();
    let begin = || databases.begin(Duration::from_millis(1));
    let (mut half, mut nowhere) = (begin()?, begin()?);
    half.key = Some("order-1".into());
    for (item, transaction) in [(1, &mut half), (2, &mut nowhere)] {
        for database in databases.both() {
            let branch = open.push_mut(transaction.open(database).await?);
            branch
                .session
                .run(&format!("INSERT INTO item VALUES ({item})"))
                .await?;
        }
    }
    databases.coordinator.kill()?;
    for branch in open {
        branch.prepare().await?;
    }
    databases.orders.commit_manually(&half.branches[0].1).await?;
    // Only the key is left, as with an agent that deletes a proof at once.
    let proof = format!(
        "DELETE FROM covenant_agent.proof WHERE xa_id = '{}'",
        half.branches[0].1
    );
    databases.orders.admin(&proof).await?;
    databases.coordinator.restart_with_new_log().await?;
    eventually(async || {
        let report = databases.json(1, "reconcile").await?;
        report.row(
            "affected",
            r#"state=HALF_DONE key=order-1 has=["orders"] lacks=["stock"]"#,
        )?;
        report
            .row("affected", r#"state=UNDECIDED lacks=["orders","stock"]"#)
            .map(drop)
    })
    .await?;
    databases
        .json(1, "status")
        .await?
        .row("needs", "code=BRANCH_UNDECIDED")?;
    let abort = format!(
        "branch resolve {} --abort --reason test --yes",
        half.branches[1].1
    );
    databases
        .exits(6, &abort)
        .await?
        .says(&["PEERS_DISAGREE", "order-1"])?;
    databases
        .follow(UNDECIDED, "--abort")?
        .exits(6)
        .await?
        .says(&["2 DONE"])?;
    eventually(async || databases.follow(UNDECIDED, "--commit")?.exits(0).await).await?;
    hold(&databases, "1").await?;
    databases.shows(0, "status", "needs=[]").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a10_a_proof_is_kept_until_every_database_has_committed() -> Result<()> {
    let databases = Databases::start().await?;
    create_tables(&databases).await?;
    let (orders, stock) = (&databases.orders, &databases.stock);
    let unfinished = order(&databases, 1, LONG).await?;
    // The agent of "stock" can vote, and cannot commit.
    let mut backup = stock.admin_session().await?;
    backup.run("FLUSH TABLES WITH READ LOCK").await?;
    patiently(&unfinished, Wait::Decided).await?;
    let mut later = databases.begin(LONG)?;
    later.prepare(orders, "INSERT INTO item VALUES (2)").await?;
    later.execute().await?.is("COMMITTED")?;
    let has_proofs = async |expected: &[String]| {
        let found = orders
            .rows("SELECT xa_id FROM covenant_agent.proof")
            .await?
            .concat();
        ensure!(found == expected, "the proofs are {found:?}");
        Ok(())
    };
    eventually(async || has_proofs(&[unfinished.branches[0].1.to_string()]).await).await?;
    backup.run("UNLOCK TABLES").await?;
    eventually(async || has_proofs(&[]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a16_a_retry_that_began_before_its_loss_was_known_is_aborted_with_key_lost() -> Result<()> {
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let mut databases = setup.start().await?;
    create_tables(&databases).await?;
    let dump = Dump::of(&databases.orders).await?;
    place(&databases, 1).await?;
    databases.agents.take().context("no agents")?.kill()?;
    dump.restore(&databases.orders).await?;
    let retry = order(&databases, 101, LONG).await?;
    let mut request = retry.transaction()?;
    request.timeout = Some(LONG);
    let start_agents = async {
        eventually(async || retry.outcome().await?.is("IN_PROGRESS")).await?;
        databases.agent_command(&databases.both()).spawn()
    };
    let execute = async { anyhow::Ok(retry.client.execute(&request, LONG).await?) };
    let (outcome, _agents) = tokio::try_join!(execute, start_agents)?;
    assert_eq!(reason(&outcome), "KEY_LOST");
    Ok(())
}
