//! An owner and a standby that both have many databases.

use covenant_tests::databases::{PASSWORD, STOCK, USER};
use covenant_tests::etcd::complete;
use covenant_tests::store::Store;

use super::*;
use crate::databases::agent::LONG;

#[tokio::test(flavor = "multi_thread")]
async fn a27_h10_a_standby_shows_the_one_database_that_it_has_lost_and_then_takes_all_over() -> Result<()> {
    let (store, server) = tokio::try_join!(Store::start(), Database::mysql(STOCK, &[]))?;
    let directory = scratch()?;
    let owner = Launch::coordinator(&directory.path().join("c1"))?.argument("--init");
    let mut owner = owner.argument(format!("--log={}", store.url()));
    let (mut standby, mut all) = (owner.sibling("c2")?, Vec::new());
    let rights = "PROCESS ON *.* TO standby";
    server
        .admin(&format!(
            "CREATE USER standby IDENTIFIED BY '{PASSWORD}'; GRANT {rights}"
        ))
        .await?;
    if server.kind == Kind::Mysql {
        server.admin("GRANT XA_RECOVER_ADMIN ON *.* TO standby").await?;
    }
    let grant = |name: &str| format!("GRANT ALL ON {name}.* TO standby");
    for at in 0..COUNT {
        let database = server.another(&format!("shard{at:02}")).await?;
        database.admin(&grant(&database.name)).await?;
        let url = database.named_url().replacen(USER, "standby", 1);
        standby = standby.argument(format!("--database={url}"));
        owner = owner.with_database(&database);
        all.push(database);
    }
    let (mut owner, standby) = (owner.start().await?, standby.start().await?);
    let is_green = async |code, server: &Server| {
        let status = server.json(code, "status").await?;
        status.has(&format!("joined={COUNT}")).map(|()| status)
    };
    eventually(async || is_green(0, &owner).await).await?;

    let last = &all[COUNT - 1];
    last.admin(&format!("REVOKE ALL ON {}.* FROM standby", last.name))
        .await?;
    eventually(async || {
        let listed = owner.json(0, "cluster list").await?;
        let lacked = listed.column("lacked_databases", "database")?;
        ensure!(lacked == [last.name.as_str()], "{listed}");
        Ok(())
    })
    .await?;
    last.admin(&grant(&last.name)).await?;
    eventually(async || is_green(0, &owner).await).await?;

    owner.kill()?;
    complete(&[standby.launch()]).await?;
    let status = eventually(async || is_green(1, &standby).await).await?;
    assert_eq!(status.column("needs", "code")?, ["NO_STANDBY"]);
    let mut transaction = Manual::begin(&Client::new(&standby.url())?, LONG)?;
    transaction.prepare(last, "SELECT 1").await?;
    transaction.execute().await?.is("COMMITTED")
}
