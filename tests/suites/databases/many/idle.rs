//! What must be found in an idle database. With a period of a minute, its own sweep would come later than a test waits.

use covenant_sql::{Covenant, Error, MAX_TIMEOUT};
use covenant_tests::databases::{Dump, PASSWORD, SchemaCopy, USER};
use futures_util::future::try_join_all;

use super::*;
use crate::databases::agent::{LONG, has_no_proofs};
use crate::databases::operators::Visitor;

#[tokio::test(flavor = "multi_thread")]
async fn a27_orphans_and_other_programs_transactions_are_found_in_every_idle_database() -> Result<()> {
    let crowd = Crowd::plain("60s").await?;
    // One of them has the lookout.
    for at in 3..COUNT {
        crowd.insert(at, 1, Duration::from_millis(1)).await?;
        for database in crowd.pair(at) {
            database.nothing_prepared().await?;
        }
    }
    let [orders, stock] = crowd.pair(0);
    orders.run("BEGIN; PREPARE TRANSACTION 'other'").await?;
    let other = "XA START 'other'; INSERT INTO item VALUES (1); XA END 'other'; XA PREPARE 'other'";
    stock.run(other).await?;
    let shows = async |expected: [u32; 4]| {
        let status = crowd.coordinator.json(0, "status").await?;
        for (database, count) in crowd.pair(0).into_iter().chain(crowd.pair(1)).zip(expected) {
            status.row("databases", &format!("name={} foreign={count}", database.name))?;
        }
        Ok(())
    };
    // MariaDB lists it for all schemas.
    eventually(async || shows([1, 1, 0, 1]).await).await?;
    orders.run("ROLLBACK PREPARED 'other'").await?;
    stock.run("XA ROLLBACK 'other'").await?;
    eventually(async || shows([0; 4]).await).await?;
    crowd.is_idle().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a27_an_orphan_is_found_although_a_lock_wait_has_woken_its_agent_first() -> Result<()> {
    let crowd = Crowd::plain("60s").await?;
    let is_freed = async |database: &Database| {
        let (mut holder, insert) = (database.session().await?, "INSERT INTO item VALUES (1)");
        holder.rows(&format!("BEGIN; {insert}")).await?;
        let orphan = async {
            let looks = "SELECT count(*) FROM pg_stat_activity \
                         WHERE application_name = 'covenant' AND datname = current_database()";
            eventually(async || {
                ensure!(database.number(looks).await? > 1, "the agent is still idle");
                Ok(())
            })
            .await?;
            let mut transaction = Manual::begin(&crowd.client, Duration::from_millis(1))?;
            transaction
                .prepare(database, "INSERT INTO item VALUES (2)")
                .await?;
            database.nothing_prepared().await?;
            holder.rows("ROLLBACK").await
        };
        tokio::try_join!(database.run(insert), orphan)
    };
    // Their own sweeps are spread over the minute.
    try_join_all(crowd.servers[0].iter().map(is_freed))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a27_a_deadlock_is_broken_although_the_other_logins_cannot_see_it() -> Result<()> {
    const LAST: usize = COUNT - 1;
    let blind_unless_last = async |database: &Database| {
        let (name, url) = (&database.name, database.url());
        if name.ends_with(&LAST.to_string()) {
            return Ok(url);
        }
        let login = match database.kind {
            Kind::Postgres => format!("CREATE ROLE {name} LOGIN; GRANT CREATE ON DATABASE {name} TO {name}"),
            Kind::Mariadb => format!("GRANT ALL ON {name}.* TO {name} IDENTIFIED BY '{PASSWORD}'"),
            Kind::Mysql => format!(
                "CREATE USER {name} IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON {name}.* TO {name}; \
                 GRANT XA_RECOVER_ADMIN ON *.* TO {name}"
            ),
        };
        database.admin(&login).await?;
        if database.kind == Kind::Mysql && !name.ends_with("00") {
            let rights =
                format!("GRANT PROCESS ON *.* TO {name}; GRANT SELECT ON performance_schema.* TO {name}");
            database.admin(&rights).await?;
        }
        Ok(url.replacen(USER, name, 1))
    };
    let crowd = Crowd::start("60s", blind_unless_last).await?;
    let [orders, stock] = crowd.pair(LAST);
    // In MySQL a login can also lose its sight while it has the lookout.
    let blinded = &crowd.servers[1][if stock.kind == Kind::Mysql { 1 } else { LAST }..LAST];
    eventually(async || {
        let status = crowd.coordinator.json(0, "status").await?;
        let blind = status.list("lock_waits.problems")?.len();
        ensure!(blind == 2 * LAST - blinded.len(), "{status}");
        Ok(())
    })
    .await?;
    for one in blinded {
        one.admin(&format!(
            "REVOKE SELECT ON performance_schema.* FROM {}",
            one.name
        ))
        .await?;
    }
    let covenant = Covenant::builder(crowd.client.clone())
        .timeout(MAX_TIMEOUT)
        .lock_timeout(MAX_TIMEOUT)
        .postgres(&orders.name, orders.postgres_pool()?)
        .mysql(&stock.name, stock.mysql_pool()?)
        .build()?;
    let (first, second, insert) = (covenant.begin(), covenant.begin(), "INSERT INTO item VALUES (1)");
    first.postgres(&orders.name).await?.batch_execute(insert).await?;
    second.mysql(&stock.name).await?.query_drop(insert).await?;
    let first = async move { first.mysql(&stock.name).await?.query_drop(insert).await.map(drop) };
    let second = async move { second.postgres(&orders.name).await?.batch_execute(insert).await };
    match tokio::time::timeout(WAIT_LIMIT, async { tokio::join!(first, second) }).await? {
        (Ok(()), Err(Error::Deadlock { .. })) | (Err(Error::Deadlock { .. }), Ok(())) => Ok(()),
        ends => bail!("{ends:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a27_every_idle_database_shows_a_failed_server_and_joins_again() -> Result<()> {
    let crowd = Crowd::plain("60s").await?;
    let (servers, all) = (crowd.pair(0), crowd.servers.concat());
    try_join_all(servers.map(Database::kill)).await?;
    for database in &all {
        crowd.shows(database, "refused").await?;
    }
    try_join_all(servers.map(Database::start)).await?;
    crowd.is_green().await?;
    try_join_all(servers.map(Database::pause)).await?;
    let shown = eventually(async || {
        let status = crowd.coordinator.json(1, "status").await?;
        contains(&status.column("needs", "participant")?.join(" "), &["orders"])?;
        let troubled = status
            .list("databases")?
            .iter()
            .filter(|one| !one["problem"].is_null());
        contains(
            &String::from_iter(troubled.map(|one| one["name"].to_string())),
            &["stock"],
        )
    })
    .await;
    try_join_all(servers.map(Database::go_on)).await?;
    shown?;
    crowd.is_green().await?;
    crowd.insert(1, 1, LONG).await?.execute().await?.is("COMMITTED")
}

#[tokio::test(flavor = "multi_thread")]
async fn a27_few_log_in_and_yet_a_database_that_refuses_logins_is_shown_first() -> Result<()> {
    /// Each database would log in twice meanwhile.
    const COUNTED: Duration = Duration::from_secs(11);
    let crowd = Crowd::plain("5s").await?;
    let [orders, stock] = crowd.pair(COUNT - 1);
    let mut session = stock.admin_session().await?;
    let count = "SHOW GLOBAL STATUS LIKE 'Connections'";
    let before: usize = session.rows(count).await?[0][1].parse()?;
    tokio::time::sleep(COUNTED).await;
    let logins = session.rows(count).await?[0][1].parse::<usize>()? - before;
    ensure!((1..COUNT).contains(&logins), "there were {logins} logins");
    drop(session);

    // A connection that is open meets neither.
    let read_only = format!(
        "ALTER DATABASE {} SET default_transaction_read_only = on",
        orders.name
    );
    orders.admin(&read_only).await?;
    stock
        .admin(&format!("REVOKE ALL ON {}.* FROM {USER}", stock.name))
        .await?;
    crowd.shows(orders, "read-only").await?;
    crowd.shows(stock, "denied").await?;
    let first_words = async |line| {
        let ran = crowd.coordinator.exits(1, line).await?;
        let words = ran
            .stdout
            .lines()
            .filter_map(|line| line.split_whitespace().next());
        anyhow::Ok((Vec::from_iter(words.map(str::to_owned)), ran))
    };
    let (words, ran) = first_words("status").await?;
    let need = "DATABASE_UNAVAILABLE";
    assert_eq!(words[2..6], ["NEEDS-A-PERSON", need, need, "DATABASE"]);
    assert!(
        [orders, stock].iter().all(|one| words[6..8].contains(&one.name)),
        "{words:?}"
    );
    ran.says(&["2 more rows"])?;
    assert_eq!(first_words("status -o wide").await?.0.len(), words.len() + 2);

    let page = Visitor::of(&crowd.coordinator).await?.get("/").await?;
    let (_, table) = page.rsplit_once(">Databases<").context("no table of databases")?;
    let mut all = crowd.servers.concat();
    all.sort_by_key(|one| table.find(&one.name));
    let first = [&all[0].name, &all[1].name];
    assert_eq!(first, [&orders.name, &stock.name]);

    let [other, _] = crowd.pair(0);
    other
        .run(&format!("REVOKE INSERT ON covenant_agent.proof FROM {USER}"))
        .await?;
    // The test write or the check of the rights may find it first.
    eventually(async || {
        let status = crowd.coordinator.json(1, "status").await?;
        let row = status.row("databases", &format!("name={}", other.name))?;
        let problem = row.text("problem")?;
        contains(problem, &["permission denied"])
            .or_else(|_| contains(problem, &["GRANT INSERT ON covenant_agent.proof"]))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a27_a_database_that_was_restored_while_it_was_idle_does_not_vote() -> Result<()> {
    let crowd = Crowd::plain("60s").await?;
    let [orders, stock] = crowd.pair(0);
    let (dump, copy) = tokio::try_join!(Dump::of(orders), SchemaCopy::of(stock, "copy"))?;
    crowd.insert(0, 1, LONG).await?.execute().await?.is("COMMITTED")?;
    for database in crowd.pair(0) {
        eventually(async || has_no_proofs(database).await).await?;
    }
    crowd.is_idle().await?;
    tokio::try_join!(dump.load(orders), copy.load(stock, &copy.tables))?;
    for database in [orders, stock] {
        let mut transaction = Manual::begin(&crowd.client, LONG)?;
        transaction
            .prepare(database, "INSERT INTO item VALUES (2)")
            .await?;
        transaction.execute().await?.is("ABORTED")?;
    }
    let status = crowd.coordinator.json(1, "status").await?;
    for database in crowd.pair(0) {
        status.row(
            "needs",
            &format!("code=COMMITS_LOST participant={}", database.name),
        )?;
    }
    Ok(())
}
