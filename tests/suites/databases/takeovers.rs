//! A successor can work in the databases: no silent agent keeps it out, and a standby knows beforehand what it lacks.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use covenant_client::Client;
use covenant_tests::databases::{Database, Kind, Manual, PASSWORD, Setup, describe};
use covenant_tests::etcd::complete;
use covenant_tests::faults::proxy::{Chunk, Proxy};
use covenant_tests::prelude::*;
use covenant_tests::store::Store;
use tokio::sync::watch;

fn table(database: &Database, name: &str) -> String {
    match database.kind {
        Kind::Postgres => format!("covenant_agent.{name}"),
        _ => format!("covenant_{name}"),
    }
}

async fn commit(client: &Client, database: &Database) -> Result<()> {
    eventually(async || describe(client, &database.name).await).await?;
    let mut transaction = Manual::begin(client, WAIT_LIMIT)?;
    transaction.prepare(database, "SELECT 1").await?;
    // The vote may have to wait for the end of another agent's locks.
    let mut request = transaction.transaction()?;
    request.timeout = Some(WAIT_LIMIT);
    client.execute(&request, 2 * WAIT_LIMIT).await?.is("COMMITTED")
}

/// A line that holds whatever follows the first statement with both texts, and keeps that connection open.
async fn falling_silent(
    database: &Database,
    texts: [&'static str; 2],
) -> Result<(Proxy, watch::Receiver<bool>)> {
    let (line, (held, is_held)) = (Proxy::start(database.address).await?, watch::channel(false));
    let marked = AtomicU64::new(u64::MAX);
    line.tap(Box::new(
        move |Chunk {
                  connection,
                  is_up,
                  bytes,
              }| {
            if is_up && marked.load(SeqCst) == connection {
                held.send_replace(true);
                return Box::pin(std::future::pending());
            }
            let sent = String::from_utf8_lossy(&bytes);
            if is_up && texts.iter().all(|text| sent.contains(text)) && !sent.contains("'test ") {
                marked.store(connection, SeqCst);
            }
            Box::pin(async { Some(bytes) })
        },
    ));
    Ok((line, is_held))
}

async fn successors_work(coordinator: &Server, database: &Database) -> Result<()> {
    let (client, name) = (Client::new(&coordinator.url())?, &database.name);
    let agent = |url| {
        covenant(format!(
            "database run {name}={url} --coordinator {}",
            coordinator.url()
        ))
        .spawn()
    };
    let mut lines = Vec::new();
    // Each agent gets to its statement only after the locks of the one before it have ended.
    for texts in [
        ["CREATE TABLE", "mark"],
        ["mark SET", "low_counter"],
        ["DELETE", "AND xa_id"],
    ] {
        let (line, is_held) = falling_silent(database, texts).await?;
        let _agent = agent(database.url_at(line.address()) + clear_text(database))?;
        if !lines.is_empty() {
            commit(&client, database).await?;
        }
        eventually(async || is_held.borrow().then_some(()).context(texts[0])).await?;
        lines.push(line);
    }
    let last = agent(database.url())?;
    commit(&client, database).await?;
    // The successor deletes inherited proofs only after their deadline, so the test asks for their locks itself.
    let lock = format!("SELECT * FROM {} FOR UPDATE NOWAIT", table(database, "proof"));
    eventually(async || database.run(&lock).await).await?;
    drop(last);

    let mut other = database.session().await?;
    let (own_id, way) = match database.kind {
        Kind::Postgres => ("SELECT pg_backend_pid()", "pg_terminate_backend("),
        _ => ("SELECT CONNECTION_ID()", "KILL "),
    };
    let id: u64 = other.value(own_id).await?;
    other
        .run(&format!(
            "BEGIN; SELECT * FROM {} FOR UPDATE",
            table(database, "mark")
        ))
        .await?;
    let _agent = agent(database.url())?;
    eventually(async || {
        let status = coordinator.json(1, "status").await?;
        let need = status.row("needs", &format!("code=DATABASE_UNAVAILABLE participant={name}"))?;
        contains(
            need.text("detail")?,
            &[&format!("session {id} of app"), &format!("{way}{id})")],
        )
    })
    .await?;
    other.run("COMMIT").await?;
    commit(&client, database).await
}

/// MySQL offers TLS by itself, and the line could then read nothing.
fn clear_text(database: &Database) -> &'static str {
    match database.kind {
        Kind::Postgres => "",
        _ => "?ssl-mode=DISABLED",
    }
}

#[tokio::test]
async fn basic_a25_a_vanished_agent_keeps_no_lock_and_any_other_session_is_named() -> Result<()> {
    let ((orders, stock), directory) = (Setup::default().servers().await?, scratch()?);
    let coordinator = Launch::coordinator(&directory.path().join("c1"))?.start().await?;
    tokio::try_join!(
        successors_work(&coordinator, &orders),
        successors_work(&coordinator, &stock)
    )
    .map(drop)
}

#[tokio::test]
async fn h10_a_standby_says_what_it_lacks_goes_last_and_gets_the_log_only_by_force_or_need() -> Result<()> {
    let (setup, directory) = (Setup::default(), scratch()?);
    let (store, (orders, stock)) = tokio::try_join!(Store::start(), setup.servers())?;
    let (empty, forgotten) = (orders.another("empty").await?, orders.another("forgotten").await?);
    let bare = Launch::coordinator(&directory.path().join("c1"))?.argument("--init");
    let bare = bare.argument(format!("--log={}", store.url()));
    let whole = [&orders, &stock, &forgotten]
        .into_iter()
        .fold(bare.clone(), Launch::with_database);
    let lacking = (bare.sibling("c2")?)
        .argument(format!("--database=orders={}", empty.url()))
        .argument(format!(
            "--database={}",
            stock.named_url().replace("//app", "//later")
        ));
    let (mut c1, c2) = (whole.start().await?, lacking.start().await?);
    let mut c3 = whole.sibling("c3")?.start().await?;
    let lacks = async |server: &Server, expected: &[[&str; 2]]| {
        let listed = server.json(0, "cluster list").await?;
        ensure!(
            listed.list("lacked_databases")?.len() == expected.len(),
            "{listed}"
        );
        expected.iter().try_for_each(|[name, why]| {
            let row = listed.row(
                "lacked_databases",
                &format!("standby=c2 database={name} owner_reaches=true"),
            )?;
            contains(row.text("problem")?, &[why])
        })
    };
    let all = [
        ["forgotten", "started without"],
        ["orders", "another database"],
        ["stock", "Access denied"],
    ];
    for server in [&c1, &c2] {
        eventually(async || lacks(server, &all).await).await?;
    }
    c1.json(1, "status")
        .await?
        .row("needs", "code=STANDBY_LACKS_DATABASE participant=stock")?;
    let hand_over = |flags| format!("cluster hand-over --reason test --yes {flags}");
    c1.json(6, &hand_over("--to c2"))
        .await?
        .has("error.code=STANDBY_LACKS_DATABASE")?;
    eventually(async || c1.json(0, &hand_over("--dry-run")).await?.has("owner=c3")).await?;
    stock
        .admin(&format!(
            "CREATE USER later IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON *.* TO later"
        ))
        .await?;
    eventually(async || lacks(&c1, &all[..2]).await).await?;

    c1.kill()?;
    assert_eq!(complete(&[c2.launch(), c3.launch()]).await?, 1);
    c3.json(0, &hand_over("--force")).await?.has("owner=c2")?;
    commit(&Client::new(&c2.url())?, &stock).await?;
    eventually(async || c2.exits(0, &hand_over("--to c3")).await).await?;
    complete(&[c2.launch(), c3.launch()]).await?;
    c3.stop_cleanly().await?;
    // Its URL leads to another database, so it first waits for two leases.
    wait_until("the last standby", 2 * WAIT_LIMIT, async || {
        c2.exits(0, "tx list").await.map(drop)
    })
    .await
}

#[tokio::test]
async fn h10_a_standby_reaches_a_database_past_a_silent_host_and_under_a_lock() -> Result<()> {
    let (store, orders) = tokio::try_join!(Store::start(), Database::postgres("orders", &[]))?;
    let (directory, silent) = (scratch()?, std::net::TcpListener::bind("127.0.0.1:0")?);
    let bare = Launch::coordinator(&directory.path().join("c1"))?.argument("--init");
    let bare = bare.argument(format!("--log={}", store.url()));
    let c1 = bare.clone().with_database(&orders).start().await?;
    eventually(async || c1.json(1, "status").await?.has("joined=1")).await?;
    let mut gate = orders.session().await?;
    gate.run("BEGIN; LOCK TABLE covenant_agent.proof IN SHARE MODE")
        .await?;
    let url = (orders.named_url()).replace('@', &format!("@{},", silent.local_addr()?));
    let _c2 = bare
        .sibling("c2")?
        .argument(format!("--database={url}"))
        .start()
        .await?;
    let hand_over = "cluster hand-over --reason test --yes --to c2 --dry-run";
    wait_until("the standby's test", 3 * WAIT_LIMIT, async || {
        c1.json(0, hand_over).await?.has("owner=c2")
    })
    .await?;
    orders
        .admin("REVOKE DELETE ON covenant_agent.proof FROM app")
        .await?;
    let lacks = async || {
        let listed = c1.json(0, "cluster list").await?;
        let problem = listed.row("lacked_databases", "standby=c2")?.text("problem")?;
        contains(problem, &["GRANT DELETE ON covenant_agent.proof TO app"])
    };
    wait_until("the missing right", 3 * WAIT_LIMIT, lacks).await
}
