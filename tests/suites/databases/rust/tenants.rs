//! Applications that have only PostgreSQL: their tenants, and their notifications.

use covenant_sql::{Covenant, Error};
use covenant_tests::databases::{Database, Databases, ORDERS, STOCK, Setup};
use covenant_tests::prelude::*;

use super::{ORDERS_TABLE, STOCK_TABLE, TAKE_PEN, fails, order, settles, without_pools};

const LOOK: &str =
    "SELECT concat_ws(' ', current_setting('search_path'), current_user, current_setting('app.tenant'))";
const RED: &str = "SET LOCAL search_path = red; SET LOCAL app.tenant = red; SET LOCAL ROLE pg_read_all_stats";
const BLUE: &str = "SET LOCAL search_path = blue; SET LOCAL app.tenant = blue; SET LOCAL ROLE NONE";

#[tokio::test]
async fn two_databases_in_postgres() -> Result<()> {
    let orders = Database::postgres(ORDERS, &[]).await?;
    let stock = orders.another(STOCK).await?;
    tokio::try_join!(orders.run(ORDERS_TABLE), stock.run(STOCK_TABLE))?;
    let databases = Setup::default().start_on(orders, stock).await?;
    let covenant = without_pools(&databases)
        .postgres(ORDERS, databases.orders.postgres_pool()?)
        .postgres(STOCK, databases.stock.postgres_pool()?)
        .keys_in(ORDERS)
        .build()?;
    settings_last_as_in_the_drivers_own_transaction(&databases, &covenant).await?;
    the_only_writer_may_notify(&databases, &covenant).await
}

async fn settings_last_as_in_the_drivers_own_transaction(
    databases: &Databases,
    covenant: &Covenant,
) -> Result<()> {
    let mut client = databases.orders.postgres_pool()?.get().await?;
    let (plain, tx) = (client.transaction().await?, covenant.begin_with_key("red").await?);
    let ours = tx.postgres(ORDERS).await?;
    for sql in [RED, "SAVEPOINT own", BLUE, "ROLLBACK TO own"] {
        plain.batch_execute(sql).await?;
        ours.batch_execute(sql).await?;
        tx.postgres(STOCK).await?.batch_execute(BLUE).await?;
        assert_eq!(
            ours.query_one(LOOK, &[]).await?.get::<_, &str>(0),
            plain.query_one(LOOK, &[]).await?.get::<_, &str>(0)
        );
    }
    fails(
        tx.commit().await,
        &["GRANT USAGE ON SCHEMA covenant_agent TO app"],
    )
}

async fn the_only_writer_may_notify(databases: &Databases, covenant: &Covenant) -> Result<()> {
    let queue = async |tx: covenant_sql::Transaction, in_stock: &str| -> Result<_, Error> {
        tx.postgres(STOCK).await?.batch_execute(in_stock).await?;
        tx.postgres(ORDERS).await?.batch_execute("NOTIFY job").await?;
        order(&tx).await?;
        tx.commit().await
    };
    fails(
        queue(covenant.begin(), &format!("SELECT 1; {TAKE_PEN}")).await,
        &["NOTIFY"],
    )?;
    fails(
        queue(covenant.begin_with_key("job").await?, "SELECT 1").await,
        &["NOTIFY"],
    )?;
    queue(covenant.begin(), "SELECT n FROM stock").await?;
    settles(databases, (1, 0)).await
}
