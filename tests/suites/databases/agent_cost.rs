//! What keeps the agent cheap: early answers (A24), work that does not grow with dead rows, and votes that wait for no other work.

use covenant_agent::xa::Tag;
use covenant_client::Outcome;
use covenant_proto::v1::BranchState;
use covenant_tests::databases::{Database, Databases, Manual, ORDERS, Setup};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use tokio::sync::watch;

use crate::databases::agent::{LONG, create_tables, has_no_proofs, hold, insert};

/// Commits a branch that has no proof, and so is never acknowledged. Returns whether the answer shows it as committed.
async fn without_proof(
    databases: &Databases,
    database: &Database,
    is_early: bool,
    wait: Duration,
) -> Result<(Manual, bool)> {
    let mut transaction = databases.begin(LONG)?;
    transaction.is_early = is_early;
    transaction.open(database).await?.prepare_without_proof().await?;
    let answer = databases
        .client()
        .execute(&transaction.transaction()?, wait)
        .await?;
    Ok((transaction, states(&answer) == [BranchState::Committed]))
}

fn states(outcome: &Outcome) -> Vec<BranchState> {
    let branches = outcome.view().into_iter().flat_map(|view| &view.branches);
    branches.map(|branch| branch.state()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a24_postgresql_s_ok_answers_only_a_caller_who_asks_and_acknowledges_nothing() -> Result<()> {
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let databases = setup.start().await?;
    create_tables(&databases).await?;
    for item in 1..=3 {
        let mut transaction = insert(&databases, item, LONG).await?;
        transaction.is_early = true;
        transaction.execute().await?.is("COMMITTED")?;
        hold(&databases, &"1 2 3"[..2 * item as usize - 1]).await?;
        let get = format!("tx get {}", transaction.id);
        databases.shows(0, &get, "state=COMMITTED").await?;
    }
    databases.json(0, "status").await?.has("total_needs=0")?;

    let brief = Duration::from_secs(3);
    let (early, asked_not, in_mariadb) = tokio::try_join!(
        without_proof(&databases, &databases.orders, true, WAIT_LIMIT),
        without_proof(&databases, &databases.orders, false, brief),
        without_proof(&databases, &databases.stock, true, brief),
    )?;
    assert_eq!([early.1, asked_not.1, in_mariadb.1], [true, false, false]);
    for (transaction, _) in [early, asked_not, in_mariadb] {
        eventually(async || {
            let states = states(&transaction.outcome().await?);
            ensure!(
                states == [BranchState::Unknown],
                "the missing proof is no hazard: {states:?}"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_early_answer_waits_for_every_database() -> Result<()> {
    let databases = Databases::start().await?;
    create_tables(&databases).await?;
    let mut transaction = insert(&databases, 1, LONG).await?;
    transaction.is_early = true;
    // MariaDB can vote and cannot commit.
    let mut reader = databases.stock.session().await?;
    let mut backup = databases.stock.admin_session().await?;
    backup.run("FLUSH TABLES WITH READ LOCK").await?;
    let release = async {
        // By its acknowledgement, the agent has long said that the commit is visible.
        eventually(async || {
            ensure!(states(&transaction.outcome().await?).first() == Some(&BranchState::Committed));
            Ok(())
        })
        .await?;
        backup.run("UNLOCK TABLES").await
    };
    let commit = async {
        assert_eq!(states(&transaction.execute().await?), [BranchState::Committed; 2]);
        // MariaDB comes first, because the lock is about to be released.
        assert_eq!(reader.value::<i64>("SELECT count(*) FROM item").await?, 1);
        hold(&databases, "1").await
    };
    tokio::try_join!(commit, release).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_reads_no_dead_rows_beside_a_query_that_holds_back_vacuum() -> Result<()> {
    const DEAD: i64 = 20_000;
    let mut databases = Databases::start().await?;
    let orders = databases.orders.clone();
    create_tables(&databases).await?;
    let commit_and_sweep = async |databases: &Databases, item| {
        insert(databases, item, LONG)
            .await?
            .execute()
            .await?
            .is("COMMITTED")?;
        eventually(async || has_no_proofs(&orders).await).await
    };
    commit_and_sweep(&databases, 0).await?;
    // With statistics, this test's own queries might read the index.
    orders
        .admin("ALTER TABLE covenant_agent.proof SET (autovacuum_enabled = off)")
        .await?;
    let mut report = orders.admin_session().await?;
    report
        .run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        .await?;
    let dead = format!(
        "INSERT INTO covenant_agent.proof SELECT n, 'x.{}.x' FROM generate_series(1, {DEAD}) n; \
         DELETE FROM covenant_agent.proof",
        Tag::of(ORDERS)
    );
    orders.admin(&dead).await?;
    for item in 1..=3 {
        commit_and_sweep(&databases, item).await?;
    }
    // A look by the key would follow if the row were not found at its place.
    let last = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app' AND state = 'idle' AND query LIKE '%m.ctid = $4%'";
    let mut items = 4..;
    eventually(async || {
        insert(&databases, items.next().context("no item")?, LONG)
            .await?
            .execute()
            .await?;
        ensure!(orders.number(last).await? > 0, "the marks are read by their key");
        Ok(())
    })
    .await?;

    // A server process reports its counts when it ends.
    databases.coordinator.stop().await?;
    eventually(async || {
        let sessions = orders.number("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'");
        (sessions.await? == 0)
            .then_some(())
            .context("the agent is connected")
    })
    .await?;
    let read = "SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'proof_pkey'";
    let read = orders.number(read).await?;
    ensure!(
        (1..DEAD).contains(&read),
        "the agent has read {read} entries of the proofs' index"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_becomes_each_preparing_role_and_remembers_the_last() -> Result<()> {
    let databases = Databases::start().await?;
    let orders = &databases.orders;
    create_tables(&databases).await?;
    let roles = "CREATE ROLE \"Shop's\"; CREATE ROLE billing; GRANT \"Shop's\", billing TO app; \
        GRANT USAGE ON SCHEMA covenant_agent TO PUBLIC; GRANT SELECT, INSERT ON item, covenant_agent.identity, covenant_agent.proof TO PUBLIC";
    orders.admin(roles).await?;
    for (item, role) in ["\"Shop's\"", "\"Shop's\"", "billing", "app", "billing"]
        .into_iter()
        .enumerate()
    {
        let mut transaction = databases.begin(LONG)?;
        let work = format!("SET ROLE {role}; INSERT INTO item VALUES ({item})");
        transaction.prepare(orders, &work).await?;
        transaction.execute().await?.is("COMMITTED")?;
        assert_eq!(orders.number("SELECT count(*) FROM item").await?, item as i64 + 1);
    }
    // Only the agent's own role may delete them.
    eventually(async || has_no_proofs(orders).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_ready_for_a_vote_while_the_sweep_has_one() -> Result<()> {
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let databases = setup.start().await?;
    let orders = &databases.orders;
    let mut holder = orders.admin_session().await?;
    holder.run("BEGIN; LOCK covenant_agent.proof").await?;
    // Only the sweep reads that table. The connection that watches the locks serves no vote.
    let sessions = "SELECT count(*) FILTER (WHERE wait_event_type = 'Lock' AND query LIKE 'SELECT%') \
        * count(*) FILTER (WHERE state = 'idle' AND state_change < now() - interval '0.5 s' AND query NOT LIKE '%pg_blocking_pids%') \
        FROM pg_stat_activity WHERE usename = 'app'";
    eventually(async || {
        ensure!(
            orders.number(sessions).await? > 0,
            "the agent has no connection to spare"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_look_at_a_far_database_does_not_wait_for_the_look_before_it() -> Result<()> {
    let setup = Setup {
        separate_agents: true,
        ..Setup::default()
    };
    let mut databases = setup.start().await?;
    create_tables(&databases).await?;
    databases.agents.take().context("no agents")?.kill()?;
    let (proxy, mut far) = (
        Proxy::start(databases.orders.address).await?,
        databases.orders.clone(),
    );
    far.address = proxy.address();
    let mut first = databases.begin(LONG)?;
    let gid = first
        .prepare(&databases.orders, "INSERT INTO item VALUES (1)")
        .await?
        .for_postgres();
    // The connection that has asked about the first branch, until its answer may pass.
    let (held, is_released) = (watch::Sender::new(None), watch::Sender::new(false));
    let shared = (held.clone(), is_released.subscribe());
    proxy.tap(Box::new(move |chunk| {
        let (held, mut is_released) = shared.clone();
        if chunk.is_up && String::from_utf8_lossy(&chunk.bytes).contains(&gid) {
            held.send_replace(Some(chunk.connection));
        }
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if !chunk.is_up && *held.borrow() == Some(chunk.connection) {
                is_released.wait_for(|is_so| *is_so).await.ok()?;
            }
            Some(chunk.bytes)
        })
    }));
    let _agents = databases.agent_command(&[&far, &databases.stock]).spawn()?;
    let mut second = databases.begin(LONG)?;
    second
        .prepare(&databases.orders, "INSERT INTO item VALUES (2)")
        .await?;
    databases.wait_joined().await?;
    let overtake = async {
        held.subscribe().wait_for(Option::is_some).await?;
        second.execute().await?.is("COMMITTED")?;
        is_released.send_replace(true);
        anyhow::Ok(())
    };
    // The first would abort if it had to time out before the second could go on.
    tokio::try_join!(first.execute(), overtake)?.0.is("COMMITTED")
}
