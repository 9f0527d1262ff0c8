//! The temporary servers, on which the other tests rely.

use covenant_tests::databases::{Database, Kind, Session, Setup};
use covenant_tests::prelude::*;

#[tokio::test]
async fn a_prepared_transaction_outlives_a_pause_and_a_kill_of_its_server() -> Result<()> {
    let (orders, stock) = Setup::default().servers().await?;
    tokio::try_join!(outlives(&orders), outlives(&stock))?;
    let root = Session::open(&format!("mysql://root@{}/stock", stock.address)).await;
    ensure!(root.is_err(), "the superuser can connect through the port");
    Ok(())
}

async fn outlives(database: &Database) -> Result<()> {
    let (prepare, commit) = match database.kind {
        Kind::Postgres => (
            "BEGIN; INSERT INTO item VALUES (7); PREPARE TRANSACTION 'x'",
            "COMMIT PREPARED 'x'",
        ),
        _ => (
            "XA START 'x'; INSERT INTO item VALUES (7); XA END 'x'; XA PREPARE 'x'",
            "XA COMMIT 'x'",
        ),
    };
    database.run("CREATE TABLE item (id INT PRIMARY KEY)").await?;
    ensure!(database.run("SELECT 1; SELECT * FROM missing").await.is_err());
    ensure!(database.run("DELETE FROM item; CREATE USER other").await.is_err());
    database.run(prepare).await?;

    database.pause().await?;
    let asked = tokio::time::timeout(Duration::from_millis(200), database.prepared()).await;
    ensure!(asked.is_err(), "a paused server answered");
    database.go_on().await?;
    assert_eq!(database.prepared().await?, ["x"]);

    database.kill().await?;
    ensure!(database.session().await.is_err());
    database.start().await?;
    assert_eq!(database.prepared().await?, ["x"]);
    database.run(commit).await?;
    assert_eq!(database.number("SELECT id FROM item").await?, 7);
    database.nothing_prepared().await
}
