//! Follows docs/guides/databases.md from two empty servers to a commit, with only the ports replaced.

use covenant_tests::console::steps;
use covenant_tests::databases::{Database, Kind, Session};
use covenant_tests::prelude::*;
use covenant_tests::python::python;
use covenant_tests::server::{READY_TIMEOUT, free_port};

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_goes_from_two_empty_servers_to_a_commit() -> Result<()> {
    let text = std::fs::read_to_string(repository().join("docs/guides/databases.md"))?;
    let sql = markdown::blocks(&text, "sql");
    let [postgres_login, mysql_login, orders_table, stock_table] = &sql[..] else {
        bail!("the guide has {} blocks of SQL", sql.len());
    };
    let (postgres, mysql, python) = tokio::try_join!(
        Database::postgres("empty", &[]),
        Database::mysql("empty_one", &[]),
        python()
    )?;
    for statement in postgres_login.lines() {
        postgres.admin(statement).await?;
    }
    mysql.admin(mysql_login).await?;
    if mysql.kind == Kind::Mysql {
        mysql.admin("GRANT XA_RECOVER_ADMIN ON *.* TO shop").await?;
    }
    let orders = format!("postgres://shop:shop@{}/orders", postgres.address);
    let stock = format!("mysql://shop:shop@{}/stock", mysql.address);
    Session::open(&orders).await?.run(orders_table).await?;
    Session::open(&stock).await?.run(stock_table).await?;

    let ((address, _port), directory) = (free_port()?, scratch()?);
    let (mut running, mut printed) = (Vec::new(), String::new());
    for step in steps(&text)? {
        let line = (step.line.replace("127.0.0.1:5432", &postgres.address.to_string()))
            .replace("127.0.0.1:3306", &mysql.address.to_string())
            .replace("serve ", &format!("serve --listen {address} "))
            .replace(
                "python examples",
                &format!("{} {}/examples", python.display(), repository().display()),
            );
        let command = shell(format!("exec {line}")).dir(&directory);
        if step.stays {
            let mut process = command.spawn()?;
            printed += &process.first_line(READY_TIMEOUT).await?;
            running.push(process);
        } else {
            let coordinator = format!("http://{address}");
            let command = command.env("COVENANT_ENDPOINT", &coordinator);
            let ran = command
                .env("ORDERS_URL", &orders)
                .env("STOCK_URL", &stock)
                .exits(step.exit)
                .await?;
            printed += &(ran.stdout + &ran.stderr);
        }
    }
    let ready = r#""databases":{"orders":"joined","stock":"joined"}"#;
    contains(
        &printed,
        &[ready, "placed order 1", "COMMITTED", "OrderPlaced", "AlreadyDone"],
    )?;
    let count = async |url, sql| Session::open(url).await?.value::<i64>(sql).await;
    assert_eq!(count(&orders, "SELECT count(*) FROM orders").await?, 1);
    assert_eq!(count(&stock, "SELECT n FROM stock").await?, 9);
    Ok(())
}
