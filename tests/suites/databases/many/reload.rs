//! SIGHUP adds and removes databases.

use covenant_tests::databases::describe;
use covenant_tests::etcd::Etcd;
use covenant_tests::process::signal;
use covenant_tests::server::free_port;
use rustix::process::Signal;

use super::*;
use crate::databases::agent::LONG;

fn entry(database: &Database) -> String {
    format!("databases.{}.url = '{}'\n", database.name, database.url())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_adds_and_removes_databases_and_leaves_no_branch_behind() -> Result<()> {
    add_and_remove(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn separate_agents_do_the_same() -> Result<()> {
    add_and_remove(true).await
}

#[tokio::test(flavor = "multi_thread")]
async fn h10_only_the_tests_at_its_start_keep_a_standby_from_taking_over() -> Result<()> {
    let (etcd, directory) = (Etcd::start(1, "").await?, scratch()?);
    let owner = Launch::coordinator(&directory.path().join("c1"))?.argument("--init");
    let (owner, file) = (
        owner.argument(format!("--log={}", etcd.url())),
        directory.path().join("covenant.toml"),
    );
    std::fs::write(&file, "")?;
    let standby = owner
        .sibling("c2")?
        .argument(format!("--config={}", file.display()));
    let (owner, mut standby) = (owner.start().await?, standby.start().await?);
    eventually(async || owner.json(0, "status").await).await?;

    let (silent, (closed, _port)) = (tokio::net::TcpListener::bind("127.0.0.1:0").await?, free_port()?);
    // Three silent hosts make a first test last as long as it can, which is 15 s.
    let hosts = vec![silent.local_addr()?.to_string(); 3].join(",");
    let entry = |name, hosts| format!("databases.{name}.url = 'postgres://shop@{hosts}/shop'\n");
    std::fs::write(
        &file,
        entry("silent", hosts) + &entry("closed", closed.to_string()),
    )?;
    signal(standby.process().id(), Signal::HUP)?;
    let _starting = standby.launch().sibling("c3")?.start().await?;
    // The failure of the one shows that the owner has heard of both.
    eventually(async || {
        let listed = owner.json(0, "cluster list").await?;
        ensure!(
            listed.column("lacked_databases", "database")? == ["closed"; 2],
            "{listed}"
        );
        Ok(())
    })
    .await?;
    for (to, code) in [("c3", 6), ("c2", 0)] {
        owner
            .exits(code, &format!("cluster hand-over --to {to} --reason test --yes"))
            .await?;
    }
    Ok(())
}

async fn add_and_remove(is_separate: bool) -> Result<()> {
    let (directory, (orders, stock)) = (scratch()?, Setup::default().servers().await?);
    let (kept, refused) = (orders.another("kept").await?, orders.another("refused").await?);
    let file = directory.path().join("covenant.toml");
    let mut launch = Launch::coordinator(&directory.path().join("c1"))?;
    let config = format!("--config={}", file.display());
    // A coordinator may begin without any database.
    std::fs::write(&file, if is_separate { entry(&kept) } else { String::new() })?;
    if !is_separate {
        launch = launch.argument(&config);
    }
    let (client, mut coordinator) = (Client::with_link(launch.link()?), launch.start().await?);
    let endpoint = coordinator.url();
    let run = covenant(format!("database run --coordinator {endpoint}")).arg(&config);
    let command = |line: &str| covenant(line).env("COVENANT_ENDPOINT", &endpoint);
    let mut agents = is_separate.then(|| run.spawn()).transpose()?;
    let process = agents.as_mut().unwrap_or_else(|| coordinator.process());
    process.first_line(WAIT_LIMIT).await?;
    let reload = async |text: String, said: &[&str]| {
        std::fs::write(&file, text)?;
        signal(process.id(), Signal::HUP)?;
        process.says(said).await
    };
    let all = entry(&kept) + &entry(&orders) + &entry(&stock) + "agents.deadlock_detection = false";
    reload(all, &["databases were added"]).await?;
    process.says(&["need a restart"]).await?;
    for database in [&kept, &orders, &stock] {
        eventually(async || describe(&client, &database.name).await).await?;
    }

    let bad = entry(&refused) + "databases.wrong.url = 'oracle://db'";
    reload(bad, &["nothing changed", "database wrong"]).await?;
    reload(entry(&refused) + "[databases", &["nothing changed", "line 2"]).await?;
    let partial = "log_level = 'info'".into();
    reload(partial, &["nothing changed", "names no database"]).await?;

    let mut transaction = Manual::begin(&client, LONG)?;
    transaction.prepare(&orders, "SELECT 1").await?;
    stock.stop().await?;
    reload(
        entry(&kept),
        &["orders", "not removed yet", "prepared branches (1)"],
    )
    .await?;
    process
        .says(&["stock", "not removed yet", "participant retire stock"])
        .await?;
    transaction.execute().await?.is("COMMITTED")?;
    // It is refused until the agent has noticed that its server is gone.
    let retire = "participant retire stock --reason gone --yes";
    eventually(async || command(retire).exits(0).await).await?;
    for name in ["stock", "orders"] {
        process.says(&[name, "it was removed"]).await?;
    }
    eventually(async || {
        let sessions =
            "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'covenant' AND datname <> 'kept'";
        ensure!(orders.number(sessions).await? == 0, "an agent is still connected");
        Ok(())
    })
    .await?;

    reload(
        entry(&kept) + &entry(&orders),
        &["databases were added", "count=1"],
    )
    .await?;
    let status = eventually(async || {
        let status = command("status").json(0).await?;
        status.has("joined=2").map(|()| status)
    })
    .await?;
    assert_eq!(status.column("databases", "name")?, ["kept", "orders"]);
    Ok(())
}
