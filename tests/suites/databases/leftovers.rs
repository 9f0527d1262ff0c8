//! A branch whose receipt was lost ends with its transaction, long before its deadline (A14).

use covenant_proto::v1::AbandonTransactionRequest;
use covenant_proto::v1::database_service_client::DatabaseServiceClient;
use covenant_tests::databases::{Databases, Manual};
use covenant_tests::prelude::*;

#[tokio::test]
async fn a14_a_branch_that_nobody_can_name_ends_with_its_transaction_and_not_before() -> Result<()> {
    let databases = Databases::start().await?;
    let (orders, stock) = (&databases.orders, &databases.stock);
    for database in databases.both() {
        database.run("CREATE TABLE item (id int PRIMARY KEY)").await?;
    }
    let prepared = async |item: u8| -> Result<Manual> {
        let mut transaction = databases.begin(Duration::from_secs(60))?;
        for database in databases.both() {
            transaction
                .prepare(database, &format!("INSERT INTO item VALUES ({item})"))
                .await?;
        }
        Ok(transaction)
    };
    let (open, mut committed, abandoned) = (prepared(1).await?, prepared(2).await?, prepared(3).await?);
    committed.branches.pop();
    committed.execute().await?.is("COMMITTED")?;
    let abandon = |channel, _| {
        let transaction_id = abandoned.id.clone();
        async {
            DatabaseServiceClient::new(channel)
                .abandon_transaction(AbandonTransactionRequest { transaction_id })
                .await
        }
    };
    databases.client().link().ask(WAIT_LIMIT, abandon).await?;
    eventually(async || {
        for (database, (_, id)) in databases.both().into_iter().zip(&open.branches) {
            ensure!(database.prepared().await? == [id.to_string()]);
        }
        Ok(())
    })
    .await?;
    abandoned.execute().await?.is("ABORTED")?;
    open.execute().await?.is("COMMITTED")?;
    let items = "SELECT id FROM item ORDER BY id";
    assert_eq!(orders.rows(items).await?.concat(), ["1", "2"]);
    assert_eq!(stock.rows(items).await?.concat(), ["1"]);
    Ok(())
}
