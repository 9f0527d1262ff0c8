//! `status` is green only while a transaction would commit, and the agent is in nobody's way (A19 to A21).

use covenant_tests::databases::{Database, Databases, Kind, ORDERS, PASSWORD, STOCK, Setup, Standby, USER};
use covenant_tests::faults::clock::{self, Clock};
use covenant_tests::prelude::*;

use crate::databases::agent::{LONG, create_tables, hold, insert};

/// Waits until `status` is red because of this database, and for this cause.
async fn shows(databases: &Databases, database: &Database, cause: &str) -> Result<()> {
    eventually(async || {
        let status = databases.json(1, "status").await?;
        let need = format!("code=DATABASE_UNAVAILABLE participant={}", database.name);
        contains(status.row("needs", &need)?.text("detail")?, &[cause])
    })
    .await
}

async fn commits(databases: &Databases, item: u32) -> Result<()> {
    insert(databases, item, LONG)
        .await?
        .execute()
        .await?
        .is("COMMITTED")
}

async fn limit_connections(databases: &Databases, most: [i32; 2]) -> Result<()> {
    let [orders, stock] = databases.both();
    orders
        .admin(&format!("ALTER ROLE {USER} CONNECTION LIMIT {}", most[0]))
        .await?;
    stock
        .admin(&format!(
            "ALTER USER {USER} WITH MAX_USER_CONNECTIONS {}",
            most[1]
        ))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a20_what_only_new_connections_or_writes_meet_is_shown_until_it_ends() -> Result<()> {
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let mut databases = setup.start().await?;
    databases.agents.take().context("no agents")?.kill()?;
    let [orders, stock] = databases.both();
    for database in [orders, stock] {
        shows(&databases, database, "its agent is not connected").await?;
    }
    let _agents = databases.agent_command(&databases.both()).spawn()?;
    databases.shows(0, "status", "needs=[]").await?;
    let read_only = match stock.kind {
        Kind::Mariadb => "tx_read_only",
        _ => "transaction_read_only",
    };
    stock.admin(&format!("SET GLOBAL {read_only} = 1")).await?;
    orders
        .admin(&format!(
            "ALTER ROLE {USER} SET default_transaction_read_only = on"
        ))
        .await?;
    shows(&databases, stock, "READ ONLY").await?;
    shows(&databases, orders, "read-only").await?;
    stock.admin(&format!("SET GLOBAL {read_only} = 0")).await?;
    orders.admin(&format!("ALTER ROLE {USER} RESET ALL")).await?;

    for (standbys, cause) in [("absent", Some("synchronous standby")), ("", None)] {
        orders
            .admin(&format!(
                "ALTER SYSTEM SET synchronous_standby_names = '{standbys}'"
            ))
            .await?;
        orders.admin("SELECT pg_reload_conf()").await?;
        match cause {
            Some(cause) => shows(&databases, orders, cause).await?,
            None => drop(databases.shows(0, "status", "needs=[]").await?),
        }
    }

    stock.admin("SET GLOBAL max_connections = 10").await?;
    let mut others = Vec::new();
    while let Ok(session) = stock.session().await {
        others.push(session);
    }
    // The agent may take the one that is kept for administrators.
    others.pop();
    shows(&databases, stock, "max_connections are in use").await?;

    let most = orders.number("SHOW max_prepared_transactions").await?;
    let mut session = orders.admin_session().await?;
    for number in 0..most {
        session
            .run(&format!("BEGIN; PREPARE TRANSACTION 'other-{number}'"))
            .await?;
    }
    shows(&databases, orders, "max_prepared_transactions are in use").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a20_the_agent_follows_a_switch_over_and_shows_applications_that_do_not() -> Result<()> {
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let (mut databases, standby) = tokio::try_join!(setup.start(), Standby::new())?;
    create_tables(&databases).await?;
    let (old, new) = (databases.orders.clone(), &standby.0);
    standby.follow(&old, false).await?;
    databases.agents.take().context("no agents")?.kill()?;
    shows(&databases, &old, "its agent is not connected").await?;

    let both_hosts = old
        .named_url()
        .replace("/orders", &format!(",{}/orders", new.address));
    let agents = databases
        .agent_command(&[&databases.stock])
        .arg(both_hosts)
        .spawn()?;
    databases.shows(0, "status", "needs=[]").await?;
    standby.fall_behind(&old).await?;
    new.start().await?;
    new.admin("SELECT pg_promote()").await?;
    let sessions = || agents.stderr().join("\n").matches("the agent has joined").count();
    let before = sessions();
    old.admin(&format!(
        "ALTER ROLE {USER} SET default_transaction_read_only = on"
    ))
    .await?;
    // It must move without a transaction, which could make it open a connection and so find the new server by chance.
    eventually(async || (sessions() > before).then_some(()).context("it has not moved")).await?;
    eventually(async || {
        let mut transaction = databases.begin(LONG)?;
        transaction.prepare(new, "SELECT 1").await?;
        transaction.execute().await?.is("COMMITTED")
    })
    .await?;

    old.admin(&format!("ALTER ROLE {USER} RESET ALL")).await?;
    databases.shows(0, "status", "needs=[]").await?;
    for item in 0..3 {
        insert(&databases, item, LONG)
            .await?
            .execute()
            .await?
            .is("ABORTED")?;
    }
    shows(&databases, &old, "a former primary").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a20_a_client_with_an_old_password_or_a_read_only_transaction_is_named_and_its_database_is_up()
-> Result<()> {
    let databases = Databases::start().await?;
    create_tables(&databases).await?;
    let old = mysql_async::Pool::from_url(databases.stock.url().replace(&format!(":{PASSWORD}@"), ":old@"))?;
    let forgotten = covenant_sql::Covenant::builder(databases.client().clone())
        .postgres(ORDERS, databases.orders.postgres_pool()?)
        .mysql(STOCK, old)
        .build()?;
    let status = eventually(async || {
        let tx = forgotten.begin();
        let write = "SET TRANSACTION READ ONLY; INSERT INTO item VALUES (1)";
        ensure!(tx.postgres(ORDERS).await?.batch_execute(write).await.is_err());
        let refused = forgotten
            .begin()
            .mysql(STOCK)
            .await
            .err()
            .context("it has logged in")?;
        assert_eq!(refused.reason(), "DATABASE_UNREACHABLE");
        let status = databases.json(1, "status").await?;
        status.has("total_needs=2").map(|()| status)
    })
    .await?;
    for (database, cause) in [(ORDERS, "read-only transaction"), (STOCK, "refuses its login")] {
        let need = status.row("needs", &format!("code=CLIENT_FAILING participant={database}"))?;
        contains(
            need.text("detail")?,
            &["the client end_to_end-", " at 127.0.0.1", cause],
        )?;
    }
    databases.json(0, "reconcile").await?.has("differences=[]")?;
    commits(&databases, 1).await?;
    databases.shows(0, "status", "needs=[]").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a19_neither_locked_tables_nor_a_single_connection_keep_a_branch_prepared() -> Result<()> {
    let mut databases = Databases::start().await?;
    create_tables(&databases).await?;
    let later = insert(&databases, 1, LONG).await?;
    let (mut dead, mut open) = (databases.begin(Duration::from_millis(1))?, Vec::new());
    for database in databases.both() {
        open.push(dead.open(database).await?);
    }
    databases.coordinator.kill()?;
    for branch in open {
        branch.prepare().await?;
    }
    let mut locks = [
        databases.orders.admin_session().await?,
        databases.stock.admin_session().await?,
    ];
    locks[0].run("BEGIN; LOCK TABLE covenant_agent.mark").await?;
    locks[1].run("LOCK TABLES covenant_mark WRITE").await?;
    limit_connections(&databases, [1, 1]).await?;
    databases.coordinator.restart().await?;
    for (database, (_, id)) in databases.both().into_iter().zip(&later.branches) {
        eventually(async || {
            let prepared = database.prepared().await?;
            ensure!(prepared == [id.to_string()], "{prepared:?}");
            Ok(())
        })
        .await?;
        shows(&databases, database, "").await?;
    }
    drop(locks);
    databases.wait_joined().await?;
    later.execute().await?.is("COMMITTED")?;
    hold(&databases, "1").await?;
    shows(&databases, &databases.orders, "too many connections").await?;
    limit_connections(&databases, [-1, 0]).await?;
    databases.shows(0, "status", "needs=[]").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_agent_sends_few_queries_on_few_connections_and_closes_them_properly() -> Result<()> {
    /// A lower rate than this is far below that of a busy agent, which is 14 or more.
    const MOST_PER_SECOND: u64 = 7;
    const COUNTED: Duration = Duration::from_secs(10);
    let databases = Databases::start().await?;
    create_tables(&databases).await?;
    futures_util::future::try_join_all((0..12).map(|item| commits(&databases, item))).await?;
    let [orders, stock] = databases.both();
    // PostgreSQL has that column since version 14.
    let abandoned = "SELECT coalesce(to_jsonb(d) ->> 'sessions_abandoned', '0') FROM pg_stat_database d WHERE datname = 'orders'";
    let (mut of_orders, mut of_stock) = (orders.admin_session().await?, stock.admin_session().await?);
    let counts =
        "SHOW GLOBAL STATUS WHERE Variable_name IN ('Aborted_clients', 'Aborted_connects', 'Questions')";
    let transactions = "SELECT xact_commit FROM pg_stat_database WHERE datname = 'orders'";
    // Returns the numbers of statements, and the counts of connections that ended without a goodbye.
    let sessions = tokio::sync::Mutex::new((&mut of_orders, &mut of_stock));
    let look = async || {
        let (of_orders, of_stock) = &mut *sessions.lock().await;
        let mut counts = of_stock.rows(counts).await?;
        let questions = counts.pop().context("no count of questions")?;
        counts.extend(of_orders.rows(abandoned).await?);
        let sent: [u64; 2] = [
            of_orders.rows(transactions).await?[0][0].parse()?,
            questions[1].parse()?,
        ];
        anyhow::Ok((sent, counts))
    };
    wait_until("the agents to be quiet", Duration::from_secs(90), async || {
        let (before, aborted) = look().await?;
        tokio::time::sleep(COUNTED).await;
        let (after, now) = look().await?;
        ensure!(
            now == aborted,
            "the aborted connections rose from {aborted:?} to {now:?}"
        );
        let rates = [0, 1].map(|at| (after[at] - before[at]) / COUNTED.as_secs());
        let connections = orders
            .number("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'")
            .await?;
        ensure!(
            rates.iter().all(|rate| *rate < MOST_PER_SECOND) && connections <= 3,
            "{rates:?} queries a second, and {connections} connections"
        );
        Ok(())
    })
    .await?;
    commits(&databases, 12).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a21_a_clock_that_is_set_back_keeps_no_locks_and_is_shown_if_it_stops_commits() -> Result<()> {
    const STEP_MS: u64 = 600_000;
    let directory = scratch()?;
    let clock = Clock::new(&clock::build(directory.path())?, &directory.path().join("clock"))?;
    let governed = |launch| clock.governs(launch);
    let setup = Setup {
        coordinator: Some(&governed),
        ..Setup::default()
    };
    let databases = setup.start().await?;
    create_tables(&databases).await?;
    // These began while the clock was ahead.
    let ahead = async |item: u32, duration| {
        let mut transaction = databases.begin(duration)?;
        transaction.created += STEP_MS;
        transaction.deadline += STEP_MS;
        for database in databases.both() {
            transaction
                .prepare(database, &format!("INSERT INTO item VALUES ({item})"))
                .await?;
        }
        anyhow::Ok(transaction)
    };
    let dead = ahead(1, Duration::from_secs(1)).await?;
    databases.nothing_prepared().await?;
    dead.outcome().await?.is("ABORTED")?;
    let refused = ahead(2, LONG).await?.execute().await.err().context("it ran")?;
    contains(&format!("{refused:?}"), &["NOT_RUN", "set back"])?;

    clock.step(-STEP_MS.cast_signed())?;
    databases.shows(1, "status", "needs.0.code=CLOCK_BEHIND").await?;
    clock.step(0)?;
    databases.begin(LONG)?.outcome().await?.is("NOT_FOUND")?;
    commits(&databases, 3).await?;
    databases.shows(0, "status", "needs=[]").await?;
    hold(&databases, "3").await
}
