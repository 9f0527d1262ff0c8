//! Starts what deploy/orders/compose.yaml describes, without an engine, and runs the README's program on it.

use std::fs::read_to_string;

use covenant_tests::databases::Database;
use covenant_tests::machine::start;
use covenant_tests::metrics::page;
use covenant_tests::prelude::*;
use covenant_tests::python::python;

#[tokio::test]
async fn the_files_of_compose_run_the_readmes_application() -> Result<()> {
    let (directory, deploy) = (scratch()?, repository().join("deploy/orders"));
    let compose: Value = serde_saphyr::from_str(&read_to_string(deploy.join("compose.yaml"))?)?;
    let mounted = |service: &str| {
        anyhow::Ok(deploy.join(compose.text(&format!("services.{service}.volumes.1.source"))?))
    };
    let setting = [compose.text("services.postgres.command.2")?];
    let (postgres, mariadb) = tokio::try_join!(
        Database::plain_postgres("first", &setting),
        Database::mysql("first", &[])
    )?;
    let psql = program("psql -v ON_ERROR_STOP=1 -f").arg(mounted("postgres")?);
    psql.arg(postgres.admin_url()).exits(0).await?;
    mariadb.admin(&read_to_string(mounted("mariadb")?)?).await?;

    let (mut file, mut order) = (
        read_to_string(mounted("coordinator")?)?,
        read_to_string(repository().join("examples/python/order.py"))?,
    );
    for port in ["7400", "7401", "7480"] {
        contains(
            &compose.at("services.coordinator.ports")?.to_string(),
            &[&format!("127.0.0.1:{port}:{port}")],
        )?;
        file = file.replace(&format!("0.0.0.0:{port}"), "127.0.0.1:0");
    }
    for (service, port, name, server) in [
        ("postgres", 5432, "orders", &postgres),
        ("mariadb", 3306, "stock", &mariadb),
    ] {
        compose.has(&format!("services.{service}.ports.0=127.0.0.1:{port}:{port}"))?;
        file = file.replace(&format!("{service}:{port}"), &server.address.to_string());
        order = order.replace(
            &format!("127.0.0.1/{name}"),
            &format!("{}/{name}", server.address),
        );
    }
    std::fs::write(directory.path().join("covenant.toml"), file.replace("/data/", ""))?;
    let command: Vec<String> = serde_json::from_value(compose.at("services.coordinator.command")?.clone())?;
    let serve = covenant(command.join(" ").replace("/etc/covenant/", "")).dir(&directory);
    let (_running, ready) = start(serve).await?;
    ready.has("databases.orders=joined databases.stock=joined")?;
    ensure!(page(ready.text("metrics_listen")?, "/readyz").await?.status == 200);
    program("curl --fail --noproxy *")
        .arg(format!("{}/sign-in", ready.text("page")?))
        .exits(0)
        .await?;
    let endpoint = format!("http://{}", ready.text("listen")?);
    let run = Cmd::new(python().await?).arg("-c").arg(order);
    run.env("COVENANT_ENDPOINT", &endpoint)
        .exits(0)
        .await?
        .prints(&["placed order 1"])?;
    let shown = covenant("tx show --key order-17 --endpoint")
        .arg(&endpoint)
        .json(0)
        .await?;
    shown.has("transaction.outcome=COMMITTED branches.1.participant=stock")
}
