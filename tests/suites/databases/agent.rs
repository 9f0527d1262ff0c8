//! The agent votes, finishes and sweeps (protocol.md, section 15). The application is played without a library.

use covenant_client::{Outcome, unix_now};
use covenant_tests::databases::{Database, Databases, Kind, Manual, Setup};
use covenant_tests::prelude::*;
use futures_util::future::try_join_all;

/// A deadline that no test reaches.
pub(crate) const LONG: Duration = Duration::from_secs(60);

pub(crate) async fn create_tables(databases: &Databases) -> Result<()> {
    for database in databases.both() {
        database.run("CREATE TABLE item (id INT PRIMARY KEY)").await?;
    }
    Ok(())
}

/// Prepares a transaction that inserts this item into both databases.
pub(crate) async fn insert(databases: &Databases, item: u32, duration: Duration) -> Result<Manual> {
    let mut transaction = databases.begin(duration)?;
    for database in databases.both() {
        transaction
            .prepare(database, &format!("INSERT INTO item VALUES ({item})"))
            .await?;
    }
    Ok(transaction)
}

/// Fails unless both databases have exactly these items.
pub(crate) async fn hold(databases: &Databases, items: &str) -> Result<()> {
    for database in databases.both() {
        let found = database
            .rows("SELECT id FROM item ORDER BY id")
            .await?
            .concat()
            .join(" ");
        ensure!(found == items, "{} has [{found}], not [{items}]", database.name);
    }
    Ok(())
}

pub(crate) async fn has_no_proofs(database: &Database) -> Result<()> {
    let prefix = if database.kind == Kind::Postgres {
        "covenant_agent."
    } else {
        "covenant_"
    };
    let left = database
        .number(&format!("SELECT count(*) FROM {prefix}proof"))
        .await?;
    ensure!(left == 0, "{} has {left} proofs", database.name);
    Ok(())
}

pub(crate) fn reason(outcome: &Outcome) -> &str {
    outcome
        .view()
        .and_then(|view| view.reason.as_ref())
        .map_or("", |reason| &reason.code)
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_rules_commit_what_is_listed_and_roll_back_the_rest() -> Result<()> {
    let databases = Databases::start().await?;
    databases
        .coordinator
        .ready()
        .has("databases.orders=joined databases.stock=joined")?;
    create_tables(&databases).await?;
    // A2: two branches in each database, and one more that the commit leaves out (A7).
    let mut first = insert(&databases, 1, Duration::from_secs(5)).await?;
    for database in databases.both() {
        first.prepare(database, "INSERT INTO item VALUES (2)").await?;
        first.prepare(database, "INSERT INTO item VALUES (3)").await?;
        first.branches.pop();
    }
    first.execute().await?.is("COMMITTED")?;
    hold(&databases, "1 2").await?;

    // A1, A5: one branch is missing, and the other is rolled back long before its deadline.
    let mut half = databases.begin(LONG)?;
    half.prepare(&databases.stock, "INSERT INTO item VALUES (4)")
        .await?;
    drop(half.open(&databases.orders).await?);
    assert_eq!(reason(&half.execute().await?), "BRANCH_MISSING");

    // A9: the application dies after it prepared, and its commit arrives after the sweep.
    let abandoned = insert(&databases, 5, Duration::from_secs(1)).await?;
    databases.nothing_prepared().await?;
    assert!(
        unix_now() < half.deadline,
        "only the sweep rolled back the branch of the NO"
    );
    assert_eq!(reason(&abandoned.execute().await?), "DEADLINE_EXCEEDED");
    hold(&databases, "1 2").await?;

    // A10: an idle agent deletes many proofs at once, although a later branch holds the lock of its own.
    let mut many = vec![insert(&databases, 6, LONG).await?];
    for _ in 0..4 {
        let transaction = many.push_mut(databases.begin(LONG)?);
        for _ in 0..32 {
            transaction.prepare(&databases.stock, "DO 0").await?;
        }
    }
    let waiting = insert(&databases, 7, LONG).await?;
    for outcome in try_join_all(many.iter().map(Manual::execute)).await? {
        outcome.is("COMMITTED")?;
    }
    for database in databases.both() {
        eventually(async || has_no_proofs(database).await).await?;
    }
    waiting.execute().await?.is("COMMITTED")?;
    hold(&databases, "1 2 6 7").await?;
    // After a lost log, sagas are recovered only if every participant says what it remembers.
    databases.exits(0, "participant history orders").await?;
    databases.json(0, "status").await?.has("total_needs=0")
}

#[tokio::test(flavor = "multi_thread")]
async fn a2_a_decision_outlives_the_coordinator_its_agents_and_both_databases() -> Result<()> {
    let crash = |launch: Launch| launch.crash_at("c.commit.forced");
    let mut databases = Setup {
        coordinator: Some(&crash),
        ..Setup::default()
    }
    .start()
    .await?;
    create_tables(&databases).await?;
    let transaction = insert(&databases, 1, LONG).await?;
    let answer = databases
        .client()
        .execute(&transaction.transaction()?, Duration::from_secs(2))
        .await?;
    answer.is("UNKNOWN")?;
    databases.coordinator.died_at("c.commit.forced").await?;
    for database in databases.both() {
        assert_eq!(database.prepared().await?.len(), 1);
        database.kill().await?;
    }
    databases.coordinator.restart().await?;
    databases
        .coordinator
        .ready()
        .has("databases.orders=failing databases.stock=failing")?;
    databases
        .shows(1, "status", "needs.0.code=DATABASE_UNAVAILABLE total_needs=2")
        .await?;
    tokio::try_join!(databases.orders.start(), databases.stock.start())?;
    databases
        .shows(
            0,
            &format!("tx get {}", transaction.id),
            "state=COMMITTED heuristic=NONE",
        )
        .await?;
    hold(&databases, "1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_coordinators_share_the_databases_under_the_same_names() -> Result<()> {
    let (orders, stock) = Setup::default().servers().await?;
    // At the same time, so that both find the agent's tables missing.
    let setup = Setup::further();
    let start = || setup.start_on(orders.clone(), stock.clone());
    let (mut one, other) = tokio::try_join!(start(), start())?;
    create_tables(&one).await?;
    // The other's sweeps see overdue branches of a dead coordinator, and leave them alone.
    let mut overdue = one.begin(Duration::from_millis(1))?;
    let mut open = Vec::new();
    for database in one.both() {
        open.push(overdue.open(database).await?);
    }
    one.coordinator.kill()?;
    for mut branch in open {
        branch.session.run("INSERT INTO item VALUES (2)").await?;
        branch.prepare().await?;
    }
    let swept = insert(&other, 3, Duration::from_secs(1)).await?;
    eventually(async || swept.outcome().await?.is("ABORTED")).await?;
    insert(&other, 4, LONG).await?.execute().await?.is("COMMITTED")?;
    for database in other.both() {
        eventually(async || has_no_proofs(database).await).await?;
        eventually(async || {
            ensure!(database.prepared().await?.len() == 1);
            Ok(())
        })
        .await?;
    }
    other.json(0, "status").await?.has("total_needs=0")?;
    other.json(3, &format!("tx get {}", overdue.id)).await?;

    one.coordinator.restart().await?;
    one.nothing_prepared().await?;
    insert(&one, 5, LONG).await?.execute().await?.is("COMMITTED")?;
    insert(&other, 6, LONG).await?.execute().await?.is("COMMITTED")?;
    hold(&one, "4 5 6").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_agent_stands_by_and_takes_over() -> Result<()> {
    let mut databases = Setup {
        separate_agents: true,
        ..Setup::default()
    }
    .start()
    .await?;
    create_tables(&databases).await?;
    let mut second = databases.agent_command(&databases.both()).spawn()?;
    let ready: Value = second.first_line(WAIT_LIMIT).await?.parse()?;
    ready.has("ready=true databases.orders=standby databases.stock=standby")?;
    insert(&databases, 1, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;

    // The first one freezes, is replaced, and comes back.
    let first = databases.agents.take().context("no agents")?;
    first.pause()?;
    let mut transaction = insert(&databases, 2, LONG).await?.transaction()?;
    transaction.timeout = Some(WAIT_LIMIT);
    databases
        .client()
        .execute(&transaction, WAIT_LIMIT)
        .await?
        .is("COMMITTED")?;
    first.go_on()?;
    first.says(&["takes over when it stops"]).await?;
    second.kill()?;
    insert(&databases, 3, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    hold(&databases, "1 2 3").await?;
    databases.shows(0, "status", "total_needs=0").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a12_a_database_that_lacks_an_acknowledged_commit_is_refused() -> Result<()> {
    let databases = Databases::start().await?;
    create_tables(&databases).await?;
    // The copy has this start's `promised` mark, which is still ahead of the commit that it lacks.
    insert(&databases, 1, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    let with_copy = async |database: &Database, script: &str| {
        database.stop().await?;
        shell(script).env("DATA", database.data().await?).exits(0).await?;
        database.start().await
    };
    let with_both = async |script| {
        tokio::try_join!(
            with_copy(&databases.orders, script),
            with_copy(&databases.stock, script)
        )
    };
    with_both(r#"cp -a "$DATA" "$DATA.copy""#).await?;
    databases.wait_joined().await?;
    insert(&databases, 2, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    with_both(r#"rm -r "$DATA" && mv "$DATA.copy" "$DATA""#).await?;
    eventually(async || {
        let status = databases.json(1, "status").await?;
        status.row("needs", "code=STATE_ROLLED_BACK participant=orders")?;
        status
            .row("needs", "code=STATE_ROLLED_BACK participant=stock")
            .map(drop)
    })
    .await?;
    for name in ["orders", "stock"] {
        databases
            .exits(0, &format!("participant retire {name} --reason restored --yes"))
            .await?;
    }
    databases.wait_joined().await?;
    insert(&databases, 3, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    hold(&databases, "1 3").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a12_a_dump_that_is_loaded_under_a_running_agent_and_missing_tables_are_refused() -> Result<()> {
    let databases = Databases::start().await?;
    create_tables(&databases).await?;
    let (orders, stock) = (&databases.orders, &databases.stock);
    insert(&databases, 1, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    eventually(async || has_no_proofs(orders).await).await?;
    orders
        .admin("CREATE TABLE dumped AS TABLE covenant_agent.mark")
        .await?;
    insert(&databases, 2, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    eventually(async || has_no_proofs(orders).await).await?;
    let load = "DELETE FROM covenant_agent.mark; INSERT INTO covenant_agent.mark TABLE dumped";
    orders.admin(load).await?;
    stock.admin("DROP TABLE covenant_identity").await?;
    eventually(async || {
        let status = databases.json(1, "status").await?;
        status.row("needs", "code=STATE_ROLLED_BACK participant=orders")?;
        let need = status.row("needs", "code=DATABASE_UNAVAILABLE participant=stock")?;
        contains(need.text("detail")?, &["lacks the agent's tables"])
    })
    .await?;
    for name in ["orders", "stock"] {
        databases
            .exits(0, &format!("participant retire {name} --reason restored --yes"))
            .await?;
    }
    databases.wait_joined().await?;
    insert(&databases, 3, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")
}

#[tokio::test(flavor = "multi_thread")]
async fn a13_a_plain_copy_of_the_coordinator_that_lacks_one_commit_aborts_nothing() -> Result<()> {
    let mut databases = Databases::start().await?;
    create_tables(&databases).await?;
    insert(&databases, 1, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    eventually(async || has_no_proofs(&databases.orders).await).await?;
    databases.coordinator.stop_cleanly().await?;
    shell("cp -a c1 copy").dir(databases.directory()).exits(0).await?;
    databases.coordinator.restart().await?;
    insert(&databases, 2, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    eventually(async || has_no_proofs(&databases.orders).await).await?;
    // For all that the copy knows, this branch's transaction committed in the lost part.
    let mut unknown = databases.begin(Duration::from_millis(1))?;
    let branch = unknown.open(&databases.stock).await?;
    databases.coordinator.kill()?;
    branch.prepare().await?;
    shell("rm -r c1 && mv copy c1")
        .dir(databases.directory())
        .exits(0)
        .await?;
    databases.coordinator.restart().await?;
    databases
        .shows(1, "status", "needs.0.code=SUSPECT databases.1.findings=1")
        .await?;
    assert_eq!(databases.stock.prepared().await?.len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_rule_a1_the_agent_finishes_only_branches_of_roles_that_it_may_become() -> Result<()> {
    let databases = Databases::start().await?;
    create_tables(&databases).await?;
    let orders = &databases.orders;
    let grants = "CREATE ROLE other LOGIN; GRANT ALL ON item TO other; GRANT USAGE ON SCHEMA covenant_agent TO other; \
                  GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA covenant_agent TO other";
    orders.admin(grants).await?;
    let as_other = async |item: u32| {
        let mut transaction = databases.begin(LONG)?;
        let mut branch = transaction.open(orders).await?;
        branch.session =
            covenant_tests::databases::Session::open(&orders.url().replace("app@", "other@")).await?;
        let begin = format!(
            "BEGIN; SET LOCAL covenant.branch = '{}'; INSERT INTO item VALUES ({item})",
            branch.id
        );
        branch.session.run(&begin).await?;
        branch.prepare().await?;
        transaction.execute().await
    };
    assert_eq!(reason(&as_other(1).await?), "BRANCH_NOT_ALLOWED");
    databases.coordinator.says(&["permission denied to"]).await?;
    orders.admin("GRANT other TO app").await?;
    as_other(2).await?.is("COMMITTED")?;
    assert_eq!(orders.rows("SELECT id FROM item").await?, [["2"]]);
    Ok(())
}

/// The session of a library would have detached the branch. This one does not, and is then reset as by a pool.
#[tokio::test(flavor = "multi_thread")]
async fn a4_mariadb_answers_ok_and_commits_nothing_which_is_reported_and_repaired() -> Result<()> {
    let databases = Databases::start().await?;
    ensure!(databases.stock.kind == Kind::Mariadb, "this test needs MariaDB");
    create_tables(&databases).await?;
    let mut transaction = databases.begin(LONG)?;
    transaction
        .prepare(&databases.orders, "INSERT INTO item VALUES (1)")
        .await?;
    let mut branch = transaction.open(&databases.stock).await?;
    branch.session.run("INSERT INTO item VALUES (1)").await?;
    branch.prove().await?;
    let xid = branch.id.for_mysql();
    branch
        .session
        .run(&format!("XA END {xid}; XA PREPARE {xid}"))
        .await?;
    let covenant_tests::databases::Session::Mysql(connection) = &mut branch.session else {
        bail!("not MariaDB");
    };
    connection.reset().await?;
    databases
        .client()
        .execute(&transaction.transaction()?, Duration::from_secs(2))
        .await?;
    let get = format!("tx get {}", transaction.id);
    eventually(async || {
        databases
            .json(1, "status")
            .await?
            .row("needs", "code=HAZARD participant=stock")
            .map(drop)
    })
    .await?;
    assert_eq!(databases.stock.number("SELECT count(*) FROM item").await?, 0);

    // After a restart of the server the branch is prepared again.
    databases.stock.kill().await?;
    databases.stock.start().await?;
    databases.shows(0, &get, "state=COMMITTED").await?;
    hold(&databases, "1").await
}
