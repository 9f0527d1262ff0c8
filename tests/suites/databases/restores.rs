//! No loss goes unseen, whenever a dump is loaded and whatever is lost with it (A22, A23).

use covenant_tests::databases::{Database, Databases, Dump, Kind, RESTORE, SchemaCopy, Setup, Standby};
use covenant_tests::prelude::*;

use crate::databases::agent::{LONG, create_tables, has_no_proofs, hold};
use crate::databases::losses::{order, place, retry_is_refused};
use crate::databases::operators::Visitor;

const SEPARATE: Setup = Setup {
    postgres: &[],
    mysql: &[],
    coordinator: None,
    separate_agents: true,
    init: false,
    ledger: false,
};

/// Waits until both agents have stored their marks above every commit.
async fn are_swept(databases: &Databases) -> Result<()> {
    for database in databases.both() {
        eventually(async || has_no_proofs(database).await).await?;
    }
    Ok(())
}

async fn begin(setup: Setup<'_>) -> Result<Databases> {
    let databases = setup.start().await?;
    create_tables(&databases).await?;
    place(&databases, 1).await?;
    are_swept(&databases).await.map(|()| databases)
}

async fn is_listed(databases: &Databases, id: &str, lacks: &str) -> Result<()> {
    let row = format!("transaction_id={id} state=LOST lacks={lacks}");
    eventually(async || {
        databases
            .json(1, "reconcile")
            .await?
            .row("affected", &row)
            .map(drop)
    })
    .await
}

/// When the agent last stored its marks.
async fn stored(database: &Database) -> Result<i64> {
    let prefix = if database.kind == Kind::Postgres {
        "covenant_agent."
    } else {
        "covenant_"
    };
    database
        .number(&format!(
            "SELECT log_position FROM {prefix}mark WHERE tag LIKE 't%'"
        ))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a22_a_dump_with_the_newest_marks_is_noticed_by_the_proof_that_it_lacks() -> Result<()> {
    let databases = begin(SEPARATE).await?;
    let (agents, [orders, stock]) = (databases.agents.as_ref().context("no agents")?, databases.both());
    let (dump, copy) = (Dump::of(orders).await?, SchemaCopy::of(stock, "copy").await?);
    let lost = place(&databases, 2).await?;
    agents.pause()?;
    tokio::try_join!(dump.load(orders), copy.load(stock, &copy.tables))?;
    agents.go_on()?;
    is_listed(&databases, &lost.id, r#"["orders","stock"]"#).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a22_the_mark_waits_while_a_dump_has_replaced_it_and_not_yet_the_proofs() -> Result<()> {
    let mut databases = begin(SEPARATE).await?;
    let stock = &databases.stock.clone();
    let (copy, before) = (SchemaCopy::of(stock, "copy").await?, stored(stock).await?);
    // The server keeps a table's time in whole seconds.
    let young = "SELECT count(*) FROM information_schema.tables WHERE table_schema = 'stock' AND create_time >= NOW()";
    eventually(async || {
        (stock.number(young).await? == 0)
            .then_some(())
            .context("they are too young")
    })
    .await?;
    let lost = place(&databases, 2).await?;
    // The next session has not seen the commit itself, and knows it only from its inventory.
    databases.agents.take().context("no agents")?.kill()?;
    let proofs = copy.tables.iter().position(|table| table == "covenant_proof");
    let (first, rest) = copy.tables.split_at(proofs.context("no proofs")?);
    copy.load(stock, first).await?;
    let _agents = databases.agent_command(&databases.both()).spawn()?;
    eventually(async || {
        let is_noticed = databases.covenant("reconcile").await?.stdout.contains(&lost.id);
        (is_noticed || stored(stock).await? > before)
            .then_some(())
            .context("it has not swept")
    })
    .await?;
    copy.load(stock, rest).await?;
    is_listed(&databases, &lost.id, r#"["stock"]"#).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a22_a_whole_dump_keeps_its_proofs_although_the_agent_was_about_to_delete_them() -> Result<()> {
    let databases = begin(SEPARATE).await?;
    let agents = databases.agents.as_ref().context("no agents")?;
    let joins = || agents.stderr().join("\n").matches("the agent has joined").count();
    for (item, database, prefix, queries) in [
        (
            2,
            &databases.orders,
            "covenant_agent.",
            "pg_stat_activity WHERE wait_event_type = 'Lock' AND query",
        ),
        (
            3,
            &databases.stock,
            "covenant_",
            "information_schema.processlist WHERE info",
        ),
    ] {
        // The deletion that is held up below must be that of the new proof.
        eventually(async || has_no_proofs(database).await).await?;
        let (mut delay, mut restore) = (database.admin_session().await?, database.admin_session().await?);
        let read = format!("BEGIN; SELECT low_seq FROM {prefix}mark WHERE incarnation > 0 FOR UPDATE");
        let (mark, before): (u64, _) = (delay.value(&read).await?, joins());
        place(&databases, item).await?;
        let keep = format!("BEGIN; SELECT * FROM {prefix}proof FOR UPDATE");
        restore.run(&keep).await?;
        delay.run("ROLLBACK").await?;
        let deleting = format!("SELECT 1 FROM {queries} LIKE 'DELETE%proof%'");
        eventually(async || delay.value::<u8>(&deleting).await).await?;
        // This is what a dump from the moment before the sweep has.
        let go_back = format!("UPDATE {prefix}mark SET low_seq = {mark} WHERE incarnation > 0; COMMIT");
        restore.run(&go_back).await?;
        eventually(async || (joins() > before).then_some(()).with_context(|| agents.tail())).await?;
        databases.shows(0, "reconcile", "affected=[]").await?;
    }
    Ok(())
}

/// Waits until a query on the marks waits for a lock. Returns the agent's tables that its session has locked.
async fn locks_of_the_waiting_agent(orders: &Database) -> Result<String> {
    let locks = "SELECT (SELECT coalesce(string_agg(DISTINCT relname, ' '), '') FROM pg_locks l \
        JOIN pg_class c ON c.oid = l.relation WHERE l.pid = a.pid AND granted AND relname IN ('mark', 'proof')) \
        FROM pg_stat_activity a WHERE wait_event_type = 'Lock' AND query LIKE '%covenant_agent.mark%'";
    let mut watcher = orders.admin_session().await?;
    eventually(async || watcher.value(locks).await).await
}

/// A dump drops `proof` before `mark`. With the other order, the server might cancel the restore to end a deadlock.
#[tokio::test(flavor = "multi_thread")]
async fn the_agent_locks_its_tables_in_the_order_of_a_restore() -> Result<()> {
    let databases = begin(Setup::default()).await?;
    let (orders, mut restore) = (&databases.orders, databases.orders.admin_session().await?);
    restore
        .run("BEGIN; SELECT FROM covenant_agent.mark FOR KEY SHARE")
        .await?;
    place(&databases, 2).await?;
    assert_eq!(locks_of_the_waiting_agent(orders).await?, "mark proof");
    restore.run("ROLLBACK").await?;
    are_swept(&databases).await?;

    // The restore gets its lock when the branch commits, so the read of the proof has to wait.
    let third = order(&databases, 3, LONG).await?;
    let drop_proofs = async {
        restore.run("BEGIN; LOCK covenant_agent.proof").await?;
        assert_eq!(locks_of_the_waiting_agent(orders).await?, "");
        restore.run("ROLLBACK").await
    };
    let commit = async {
        let waiting = "SELECT 1 FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND NOT granted";
        eventually(async || orders.number(waiting).await).await?;
        third.execute().await?.is("COMMITTED")
    };
    tokio::try_join!(drop_proofs, commit).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_dump_from_before_the_agents_last_starts_ends_green_by_itself() -> Result<()> {
    let mut databases = begin(SEPARATE).await?;
    let (dump, copy) = (
        Dump::of(&databases.orders).await?,
        SchemaCopy::of(&databases.stock, "copy").await?,
    );
    for _ in 0..2 {
        databases.agents.take().context("no agents")?.kill()?;
        eventually(async || {
            databases
                .covenant("status -o json")
                .await?
                .json()?
                .has("joined=0")
        })
        .await?;
        databases.agents = Some(databases.agent_command(&databases.both()).spawn()?);
        databases.wait_joined().await?;
    }
    tokio::try_join!(
        dump.load(&databases.orders),
        copy.load(&databases.stock, &copy.tables)
    )?;
    let agents = databases.agents.as_ref().context("no agents")?;
    let joins = || agents.stderr().join("\n").matches("the agent has joined").count();
    eventually(async || (joins() >= 4).then_some(()).with_context(|| agents.tail())).await?;
    place(&databases, 2).await?;
    databases.shows(0, "status", "needs=[]").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_under_another_name_is_reported_only_if_it_lacks_a_commit() -> Result<()> {
    let watched = |launch: Launch| launch.watched().unwrap();
    let setup = Setup {
        coordinator: Some(&watched),
        ..SEPARATE
    };
    for alarms in [0.0, 1.0] {
        let mut databases = begin(setup).await?;
        let older = SchemaCopy::of(&databases.stock, "older").await?;
        let lost = place(&databases, 2).await?;
        let whole = SchemaCopy::of(&databases.stock, "whole").await?;
        let copy = if alarms == 0.0 { whole } else { older };
        databases.agents.take().context("no agents")?.kill()?;
        eventually(async || {
            databases
                .covenant("status -o json")
                .await?
                .json()?
                .has("joined=0")
        })
        .await?;
        let agents = databases.agent_command(&[&databases.orders]);
        databases.agents = Some(agents.arg(format!("stock={}", copy.schema.url())).spawn()?);
        databases.wait_joined().await?;
        if alarms == 0.0 {
            databases.json(0, "status").await?.has("needs=[]")?;
            databases.shows(0, "reconcile", "affected=[]").await?;
        } else {
            is_listed(&databases, &lost.id, r#"["stock"]"#).await?;
            databases
                .json(1, "status")
                .await?
                .row("needs", "code=LINEAGE_CHANGED")?;
        }
        let samples = databases.coordinator.samples().await?;
        assert_eq!(
            samples.0[r#"covenant_alarms_total{code="LINEAGE_CHANGED"}"#],
            alarms
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a23_what_a_database_has_lost_with_the_coordinator_is_shown_and_not_doubled() -> Result<()> {
    let with_page = |launch: Launch| launch.argument("--page=127.0.0.1:0");
    let setup = Setup {
        coordinator: Some(&with_page),
        ..Setup::default()
    };
    let (mut databases, standby) = tokio::try_join!(begin(setup), Standby::new())?;
    let orders = &databases.orders.clone();
    standby.follow(orders, false).await?;
    standby.fall_behind(orders).await?;
    let copied = covenant_kit::parse::time_text(stored(orders).await?.cast_unsigned());
    place(&databases, 2).await?;
    are_swept(&databases).await?;
    // The agent can delete no proof now.
    let mut lock = databases.stock.admin_session().await?;
    lock.run("BEGIN; SELECT * FROM covenant_mark FOR UPDATE").await?;
    let named = place(&databases, 3).await?;
    databases.coordinator.kill()?;
    drop(lock);
    orders.kill().await?;
    standby.take_over(orders).await?;
    databases.coordinator.restart_with_new_log().await?;
    databases.wait_joined().await?;
    // The list outlasts a restart.
    databases.coordinator.kill_and_restart().await?;
    databases.wait_joined().await?;
    let status = databases.json(1, "status").await?;
    status.row("needs", "code=LOG_REPLACED")?;
    status.row("needs", "code=COMMITS_LOST participant=orders")?;
    let report = databases.json(1, "reconcile").await?;
    let doubt = r#"state=UNKNOWN has=["stock"] lacks=["orders"]"#;
    report.row("affected", &format!("{doubt} transaction_id={}", named.id))?;
    let span = report.row("affected", &format!("{doubt} time={copied}"))?;
    ensure!(
        span.text("until")? > &*copied && report.list("affected")?.len() == 3,
        "{report}"
    );
    retry_is_refused(&databases, 2).await?;

    let anne = Visitor::sign_in(&databases).await?;
    contains(&anne.get("/").await?, &[r#"href="/losses""#])?;
    for path in ["/losses", "/books?run=yes"] {
        let page = anne.get(path).await?;
        for row in report.list("affected")? {
            let detail = row.text("detail")?.split('\'').next().unwrap_or_default();
            contains(&page, &[row.text("transaction_id")?, row.text("until")?, detail])?;
        }
    }
    let page = anne.get(&format!("/transaction?id={}", named.id)).await?;
    contains(&page, &["orders may lack its part"])?;

    databases.stock.run("DELETE FROM item WHERE id > 1").await?;
    databases.follow(RESTORE, "settle")?.exits(0).await?;
    place(&databases, 2).await?;
    hold(&databases, "1 2").await?;
    databases.coordinator.kill_and_restart().await?;
    databases.wait_joined().await?;
    databases.shows(0, "status", "needs=[]").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a23_a_restored_coordinator_doubts_only_a_database_that_is_behind() -> Result<()> {
    for is_behind in [false, true] {
        let mut databases = begin(Setup::default()).await?;
        let backup = databases.covenant("backup --to c1.backup");
        backup.dir(databases.directory()).exits(0).await?;
        let copy = SchemaCopy::of(&databases.stock, "copy").await?;
        place(&databases, 2).await?;
        are_swept(&databases).await?;
        databases.coordinator.kill()?;
        if is_behind {
            copy.load(&databases.stock, &copy.tables).await?;
        }
        crate::databases::operators::restored::restore(&mut databases).await?;
        let report = databases.covenant("reconcile -o json").await?.json()?;
        match is_behind {
            true => {
                report.has(r#"affected.0.state=UNKNOWN affected.0.lacks=["stock"]"#)?;
                contains(
                    report.text("affected.0.detail")?,
                    &["has recorded commits together with"],
                )?;
            }
            false => report.has("affected=[]")?,
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a23_the_log_of_a_coordinator_that_shares_the_databases_is_listed_only_until_it_commits() -> Result<()>
{
    let first = begin(Setup::default()).await?;
    let second = Setup::further()
        .start_on(first.orders.clone(), first.stock.clone())
        .await?;
    second
        .json(1, "status")
        .await?
        .has("total_needs=1 needs.0.code=LOG_REPLACED")?;
    // Another team shares only "stock". Its own database took no part in the first log's commits.
    let (billing, directory) = (Database::postgres("billing", &[]).await?, scratch()?);
    let lineage = first.json(0, "status").await?.text("lineage")?.to_owned();
    for (dir, named, exit, needs) in [
        ("a", "0".repeat(32), 1, "total_needs=1 needs.0.code=LOG_REPLACED"),
        ("b", lineage, 0, "needs=[]"),
    ] {
        let team =
            Launch::coordinator(&directory.path().join(dir))?.argument(format!("--shared-with={named}"));
        let team = team
            .argument("--init")
            .with_database(&billing)
            .with_database(&first.stock)
            .start()
            .await?;
        eventually(async || team.json(exit, "status").await?.has(&format!("joined=2 {needs}"))).await?;
    }
    place(&first, 2).await?;
    second.shows(0, "status", "needs=[]").await?;
    first.json(0, "status").await?.has("needs=[]")
}

#[tokio::test(flavor = "multi_thread")]
async fn a29_a_log_whose_restored_successor_has_committed_decides_nothing() -> Result<()> {
    let mut databases = begin(Setup::default()).await?;
    let directory = databases.directory().to_owned();
    databases.coordinator.kill()?;
    shell("covenant backup --data-dir c1 --to c1.backup; cp -a c1 old")
        .dir(&directory)
        .exits(0)
        .await?;
    crate::databases::operators::restored::restore(&mut databases).await?;
    let swap = async |databases: &mut Databases| {
        databases.coordinator.kill()?;
        shell("mv c1 other; mv old c1; mv other old")
            .dir(&directory)
            .exits(0)
            .await?;
        databases.coordinator.restart().await
    };
    // The operator may still go back while the restored log has committed nothing.
    swap(&mut databases).await?;
    databases.shows(0, "status", "joined=2").await?;
    swap(&mut databases).await?;
    databases.wait_joined().await?;
    // For a minute after SUSPECT, only an id that is dated ahead of that minute runs.
    let mut ahead = databases.begin(LONG)?;
    (ahead.created, ahead.deadline) = (ahead.created + 60_000, ahead.deadline + 60_000);
    ahead
        .prepare(&databases.orders, "INSERT INTO item VALUES (2)")
        .await?;
    ahead.execute().await?.is("COMMITTED")?;

    swap(&mut databases).await?;
    eventually(async || {
        databases
            .json(1, "status")
            .await?
            .row("needs", "code=SUSPECT")
            .map(drop)
    })
    .await?;
    databases.coordinator.says(&["restored from this one"]).await?;
    let refused = order(&databases, 3, LONG).await?.execute().await;
    contains(&format!("{:?}", refused.err()), &["NOT_RUN", "SUSPECT"])
}
