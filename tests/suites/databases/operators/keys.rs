//! An operator finds out what happened to an application's key.

use covenant_tests::databases::{Databases, Manual};
use covenant_tests::prelude::*;

use super::{LONG, Visitor, crashing};

/// Text that must stay text in SQL, in a table and on the page.
const KEY: &str = "<b>Bestellung</b> '17' \\ ü";

async fn prepared(databases: &Databases, key: &str, item: u32) -> Result<Manual> {
    let mut transaction = databases.begin(LONG)?;
    transaction.key = Some(key.to_owned());
    for database in databases.both() {
        transaction
            .prepare(database, &format!("INSERT INTO item VALUES ({item})"))
            .await?;
    }
    Ok(transaction)
}

async fn by_key(databases: &Databases, verb: &str, key: &str, code: i32) -> Result<Ran> {
    databases
        .covenant(&format!("tx {verb} -o json"))
        .arg("--key")
        .arg(key)
        .exits(code)
        .await
}

#[tokio::test]
async fn basic_a_key_is_shown_and_found_whatever_became_of_it() -> Result<()> {
    let mut databases = crashing(false).await?;
    let aborted = prepared(&databases, "order-17", 1).await?;
    for (database, (_, branch)) in databases.both().into_iter().zip(&aborted.branches) {
        database.roll_back_manually(branch).await?;
    }
    aborted.execute().await?.is("ABORTED")?;
    let shown = by_key(&databases, "show", "order-17", 0).await?;
    shown
        .json()?
        .has("transaction.outcome=ABORTED transaction.key=order-17")?;
    shown.says(&["has not taken effect"])?;
    let committed = prepared(&databases, "order-17", 1).await?;
    committed.execute().await?.is("COMMITTED")?;
    for list in [
        by_key(&databases, "list", "order-17", 0).await?.json()?,
        databases.json(0, "tx list").await?,
    ] {
        assert_eq!(
            list.column("transactions", "transaction_id")?,
            [&committed.id, &aborted.id]
        );
        assert_eq!(list.column("transactions", "key")?, ["order-17"; 2]);
    }
    databases
        .exits(0, &format!("tx show {}", committed.id))
        .await?
        .prints(&["KEY", "order-17"])?;
    let hint = databases.exits(3, "tx show order-17").await?;
    shell(hint.next()?).exits(0).await?.prints(&[&committed.id])?;
    by_key(&databases, "show", "order-1", 3)
        .await?
        .says(&["has not taken effect"])?;
    by_key(&databases, "show", &"k".repeat(256), 2).await?;

    // A transaction in one database never reaches the coordinator.
    let (alone, hex) = (
        "a".repeat(32),
        String::from_iter(KEY.bytes().map(|byte| format!("{byte:02x}"))),
    );
    databases
        .stock
        .run(&format!(
            "INSERT INTO covenant_key VALUES (X'{hex}', '{alone}', DEFAULT)"
        ))
        .await?;
    let shown = by_key(&databases, "show", KEY, 0).await?;
    shown.json()?.has(&format!(
        "transaction.outcome=COMMITTED transaction.transaction_id={alone}"
    ))?;
    shown.says(&["stock has its row", "only one database"])?;

    the_page_shows_the_same(&databases, &committed.id, &alone).await?;

    // The log has a commit's key. Of a key that it lacks, nothing is certain while a database is down.
    databases.orders.stop().await?;
    databases.coordinator.kill_and_restart().await?;
    let shown = by_key(&databases, "show", "order-17", 0).await?;
    shown
        .json()?
        .has(&format!("transaction.transaction_id={}", committed.id))?;
    by_key(&databases, "list", "order-1", 7).await?;
    by_key(&databases, "show", "order-1", 7)
        .await?
        .says(&["could not be asked: orders"])
}

async fn the_page_shows_the_same(databases: &Databases, committed: &str, alone: &str) -> Result<()> {
    let anne = Visitor::sign_in(databases).await?;
    let query = String::from_iter(KEY.bytes().map(|byte| format!("%{byte:02x}")));
    let found = anne.get(&format!("/transactions?key={query}")).await?;
    ensure!(
        found.contains(alone) && found.contains("Bestellung") && !found.contains("<b>"),
        "{found}"
    );
    contains(&anne.get("/transactions").await?, &["/transactions?key=order-17"])?;
    contains(
        &anne.get("/transactions?q=order-17").await?,
        &["Look for it as a key"],
    )?;
    let healthy = anne.get(&format!("/transaction?id={committed}")).await?;
    ensure!(
        healthy.contains("Its key is order-17") && !healthy.contains("waiting for"),
        "{healthy}"
    );
    let books = anne.get("/books?run=yes").await?;
    ensure!(
        books.contains("Prepared branches in databases") && !books.contains("Committed transactions"),
        "{books}"
    );
    Ok(())
}
