//! The quiet point itself (U1 to U4).

use super::*;

fn quiet(site: &Databases, line: &str) -> Cmd {
    on(site, covenant(format!("database quiet {line}")))
}

/// Starts a quiet point that lasts until the file `go` exists.
async fn held(site: &Databases, flags: &str) -> Result<Process> {
    drop(std::fs::remove_file(site.directory().join("go")));
    let script = "echo began >&2; while [ ! -e go ] && kill -0 $PPID; do sleep 0.02; done";
    let process = quiet(site, &format!("{flags} -o json -- sh -c"))
        .arg(script)
        .spawn()?;
    process.says(&["began"]).await.map(|()| process)
}

async fn release(site: &Databases, mut process: Process) -> Result<Ran> {
    std::fs::write(site.directory().join("go"), "")?;
    process.finished(WAIT_LIMIT).await
}

async fn bank_with_binlog() -> Result<Databases> {
    bank(Setup {
        mysql: BINLOG,
        ..Setup::default()
    })
    .await
}

/// Looks at both databases during three quiet points, and ends the load.
async fn nothing_is_half_done(site: &Databases, load: Load) -> Result<()> {
    for _ in 0..3 {
        load.advances().await?;
        let process = held(site, "--wait 60s --limit 60s").await?;
        let first = content(&site.orders).await?.0;
        for database in [&site.stock, &site.orders, &site.stock] {
            assert_eq!(database.prepared().await?, [""; 0]);
            assert_eq!(content(database).await?.0, first);
        }
        release(site, process).await?.exits(0)?;
    }
    assert_eq!(load.end(site).await?, 0, "aborted runs");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_u3_nothing_is_prepared_or_half_done_in_it_and_no_caller_aborts() -> Result<()> {
    let site = bank_with_binlog().await?;
    nothing_is_half_done(&site, Load::start(&site, PACE).await?).await?;
    let now = "SELECT pg_current_wal_insert_lsn()";
    let before: String = site.orders.value(now).await?;
    let shown = quiet(&site, "stock orders stock").json(0).await?;
    let position = shown.row("databases", "database=orders")?.text("position")?;
    has_rows(
        &site.orders,
        &format!("SELECT 1 WHERE '{position}' BETWEEN '{before}'::pg_lsn AND ({now})"),
    )
    .await?;
    let ran = follow(&site, "quiet orders stock")?.exits(0).await?;
    ran.prints(&["DATABASE", "POSITION", "orders", "stock"])
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_u2_a_stuck_branch_is_named_and_nothing_is_run() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let (load, stuck) = (Load::start(&site, PACE).await?, prepared(&site, "stuck").await?);
    let failure = quiet(&site, "--wait 1s -o json -- touch ran")
        .exits(6)
        .await?
        .json()?;
    failure.has("error.code=STILL_PREPARED")?;
    for (name, id) in &stuck.branches {
        contains(failure.text("error.message")?, &[name, &id.to_string()])?;
    }
    ensure!(!site.directory().join("ran").exists());
    let mut waiting = quiet(&site, "--wait 60s").spawn()?;
    load.advances().await?;
    ensure!(!waiting.has_ended()?);
    stuck.execute().await?.is("COMMITTED")?;
    waiting.finished(3 * WAIT_LIMIT).await?.exits(0)?;
    assert_eq!(load.end(&site).await?, 0, "aborted runs");

    // A branch that has its proof could prepare at any moment, and no list shows it.
    for (database, words) in site
        .both()
        .into_iter()
        .zip(["(1) are the session", "another session keeps a lock"])
    {
        let mut open = site.begin(Duration::from_secs(60))?.open(database).await?;
        open.prove().await?;
        (quiet(&site, "--wait 1s").exits(6).await?).says(&[&database.name, words])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_u4_it_ends_at_its_limit_and_with_a_frozen_or_dead_host_and_says_so() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let commits = async |name: &str| {
        let transaction = tokio::time::timeout(WAIT_LIMIT, prepared(&site, name)).await??;
        transaction.execute().await?.is("COMMITTED")
    };
    let process = held(&site, "--limit 300ms").await?;
    commits("limit").await?;
    let ran = release(&site, process).await?.exits(7)?;
    ran.json()?.has("error.code=QUIET_BROKEN")?;
    ran.says(&["its limit of 300ms has passed"])?;

    let process = held(&site, "--limit 60s").await?;
    process.pause()?;
    commits("frozen").await?;
    process.go_on()?;
    (release(&site, process).await?.exits(7)?).says(&["the connection that held the lock has failed"])?;

    held(&site, "--limit 60s").await?.kill()?;
    commits("killed").await?;

    let process = held(&site, "orders --limit 60s").await?;
    let reader = site.begin(Duration::from_secs(60))?.open(&site.orders).await?;
    let reader = reader.prepare_without_proof().await?;
    (release(&site, process).await?.exits(7)?).says(&["a branch without a proof has stayed prepared"])?;
    site.orders.roll_back_manually(&reader).await?;

    // This one begins and ends between two looks.
    let process = held(&site, "stock --limit 60s").await?;
    site.stock.run(FOREIGN_PREPARE).await?;
    (release(&site, process).await?.exits(7)?)
        .says(&["stock: another database of its server, or another program"])?;
    let process = held(&site, "orders --limit 60s").await?;
    site.orders.run("BEGIN; PREPARE TRANSACTION 'x'").await?;
    (release(&site, process).await?.exits(7)?).says(&["orders: another program"])
}

#[tokio::test(flavor = "multi_thread")]
async fn u1_the_agents_keep_their_sessions_through_a_long_one() -> Result<()> {
    let mut site = bank(Setup::default()).await?;
    prepared(&site, "before")
        .await?
        .execute()
        .await?
        .is("COMMITTED")?;
    let process = held(&site, "--limit 60s").await?;
    // By then the agents have also failed to delete that transfer's proofs.
    wait_until(
        "the tests of both databases to fail",
        3 * WAIT_LIMIT,
        async || {
            let status = site.json(1, "status").await?;
            ensure!(status.list("needs")?.len() == 2, "{status}");
            status.has("joined=2")
        },
    )
    .await?;
    site.stock
        .run("INSERT INTO moves VALUES ('old, and alone')")
        .await?;
    release(&site, process).await?.exits(0)?;
    assert_eq!(is_whole(&site, &[]).await?, 1);
    let log = site.coordinator.process().stderr().join("\n");
    assert_eq!(log.matches("the agent has joined").count(), 2, "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_keeps_its_output_and_its_failure_and_goes_on_after_its_text() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let script = "printf 'a te'; sleep 0.1; printf 'xt\\n'; echo began >&2; until [ -e go ]; do sleep 0.02; done; echo end";
    let process = quiet(&site, "--limit 60s --until text -- sh -c")
        .arg(script)
        .spawn()?;
    process.says(&["began"]).await?;
    let transaction = tokio::time::timeout(WAIT_LIMIT, prepared(&site, "beside")).await??;
    transaction.execute().await?.is("COMMITTED")?;
    assert_eq!(
        release(&site, process).await?.exits(0)?.stdout.trim_end(),
        "a text\nend"
    );

    let empty = site.orders.another("empty").await?;
    let ((address, _port), directory) = (covenant_tests::server::free_port()?, scratch()?);
    let _pooler = covenant_tests::databases::start_pgbouncer(&site.orders, directory.path(), address).await?;
    let pooled = format!("--database orders={}", site.orders.url_at(address));
    for (line, exit, words) in [
        (&*pooled, 2, "a pooler that shares sessions"),
        ("-- false", 1, "false failed: exit status: 1"),
        ("--until never -- false", 1, "false failed"),
        ("-- no-such-program", 2, "no-such-program cannot be started"),
        ("order", 2, "\"order\" has no URL"),
        ("--limit 2m", 2, "at most 60s"),
        ("--until text", 2, "COMMAND"),
        (
            &format!("--database {}", empty.named_url()),
            1,
            "must lead to an agent's database",
        ),
    ] {
        quiet(&site, line).exits(exit).await?.says(&[words])?;
    }
    covenant("database quiet")
        .exits(2)
        .await?
        .says(&["no database has an address"])
}

#[tokio::test(flavor = "multi_thread")]
async fn u3_the_wait_of_a_gate_is_no_edge_of_a_deadlock() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let transaction = prepared(&site, "holder").await?;
    let mut gate = site.orders.session().await?;
    let mut plain = site.orders.session().await?;
    let lock = "BEGIN; LOCK TABLE covenant_agent.proof IN SHARE MODE; COMMIT";
    let named = format!(
        "SET application_name = '{}'; {lock}",
        covenant_postgres::locks::QUIET_POINT
    );
    let look = async {
        let two = "SELECT 1 FROM pg_stat_activity WHERE query LIKE '%LOCK TABLE%' AND wait_event_type = 'Lock' \
            AND query_start < now() - interval '100 ms' HAVING count(*) = 2";
        eventually(async || has_rows(&site.orders, two).await).await?;
        let connection = covenant_postgres_login::Connector::new(&site.orders.url())?
            .connect()
            .await?;
        let waits = covenant_postgres::locks::waits(&connection, |_| None).await?;
        let own = "SELECT 'pid ' || pid FROM pg_stat_activity WHERE query LIKE '%LOCK TABLE%' AND wait_event_type = 'Lock' \
            ORDER BY application_name DESC";
        let is_listed = |pid: &String| {
            waits
                .iter()
                .any(|one| one.waiter.as_ref().unwrap().session == *pid)
        };
        assert_eq!(
            Vec::from_iter(site.orders.rows(own).await?.concat().iter().map(is_listed)),
            [false, true]
        );
        transaction.execute().await?.is("COMMITTED")
    };
    tokio::try_join!(gate.run(&named), plain.run(lock), look).map(drop)
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_quiet_point_delays_none_of_16_callers_by_half_a_second() -> Result<()> {
        let site = bank_with_binlog().await?;
        let load = Load::start(&site, Duration::ZERO).await?;
        load.advances().await?;
        let warm = load.done().len();
        for _ in 0..50 {
            quiet(&site, "").exits(0).await?;
            load.advances().await?;
        }
        let mut times = Vec::from_iter(load.done()[warm..].iter().map(|(_, time)| *time));
        times.sort();
        let (usual, longest) = (times[times.len() / 2], times[times.len() - 1]);
        eprintln!(
            "{} transfers took {usual:?} in the middle, and at most {longest:?}",
            times.len()
        );
        assert_eq!(load.end(&site).await?, 0, "aborted runs");
        ensure!(longest < Duration::from_millis(500), "{longest:?}");
        Ok(())
    }

    /// Callers that prepare one database after the other, as services do, with much time between the two.
    async fn in_turn(site: &Databases) -> Result<Load> {
        let (client, both) = (site.client().clone(), [site.orders.clone(), site.stock.clone()]);
        Load::of(Duration::ZERO, move |name, account, seen| {
            let (client, both) = (client.clone(), both.clone());
            seen.runs.fetch_add(1, Ordering::SeqCst);
            let transfer = async move {
                let mut transaction = Manual::begin(&client, Duration::from_secs(60))?;
                for (database, sql) in both.iter().zip(statements(&name, account)).rev() {
                    transaction.prepare(database, &sql.join("; ")).await?;
                }
                transaction.execute().await?.is("COMMITTED")
            };
            async { transfer.await.is_ok() }
        })
        .await
    }

    /// Each try of a quiet point has half a second, so with these loads it needs a machine that is otherwise idle.
    #[tokio::test(flavor = "multi_thread")]
    async fn basic_u3_it_begins_under_callers_that_hardly_pause_or_prepare_in_turn() -> Result<()> {
        let site = bank_with_binlog().await?;
        nothing_is_half_done(&site, Load::start(&site, PACE / 10).await?).await?;
        nothing_is_half_done(&site, in_turn(&site).await?).await
    }
}
