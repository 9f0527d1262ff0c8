//! The check of a database: it names each problem, its SQL fixes it, and every user of a database obeys it.

use covenant_action::{Action, Answer, Failure, postgres as action};
use covenant_participant::Resource;
use covenant_postgres::{Check, Options, Purpose};
use covenant_postgres_ledger::PostgresLedger;
use covenant_postgres_login::Connector;
use covenant_tests::postgres::{SETTINGS, connect};
use covenant_tests::prelude::*;
use covenant_tests::relay::reports;
use covenant_tests::server::free_port;

use super::shop::*;

/// The check finds exactly these codes, and nothing after their SQL was run.
pub(crate) async fn fixes(shop: &Shop, url: &str, purpose: Purpose, codes: &str) -> Result<()> {
    let connector = Connector::new(url)?;
    let has = async |codes: &str| {
        let found = Check::new(purpose).findings(&connector).await?;
        let found_codes = Vec::from_iter(found.iter().map(|one| one.code.as_str()));
        ensure!(found_codes.join(" ") == codes, "not {codes:?}: {found:?}");
        Ok(found)
    };
    let admin = shop.client().await?;
    for finding in eventually(async || has(codes).await).await? {
        let guide = std::fs::read_to_string(repository().join("docs/reference/database-checks.md"))?;
        contains(&guide, &[&format!("| `{}` |", finding.code)])?;
        for statement in finding.fix.split("; ") {
            admin.batch_execute(statement).await?;
        }
    }
    eventually(async || has("").await).await.map(drop)
}

fn notify(url: &str, directory: &std::path::Path, coordinator: &str) -> Result<Cmd> {
    std::fs::write(directory.join("people.csv"), "account,name,email,push_token\n")?;
    let line = format!(
        "notify --recipients people.csv --push {coordinator} --endpoint {coordinator} --metrics-listen 127.0.0.1:0 --database"
    );
    Ok(covenant(line).arg(url).dir(directory))
}

/// The relay and the notification service end with these words.
pub(crate) async fn refuses_everywhere(url: &str, words: &str) -> Result<()> {
    let (directory, (nobody, _reserved)) = (scratch()?, free_port()?);
    let relay = covenant("relay --to - --no-coordinator --from").arg(url);
    for command in [relay, notify(url, directory.path(), &format!("http://{nobody}"))?] {
        command.timeout(WAIT_LIMIT).exits(6).await?.says(&[words])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_problem_is_named_and_its_sql_fixes_it() -> Result<()> {
    let shop = Shop::alone(SETTINGS).await?;
    covenant_outbox::postgres::create_tables(&shop.client().await?).await?;
    shop.run("CREATE ROLE \"Relay\" LOGIN").await?;
    let url = shop.server.server.url_as("Relay", &shop.name);
    // The statements that cause a problem, and what is found then. Each line goes on from the one before.
    let cases = r#"
        SELECT => privilege
        ALTER TABLE covenant_outbox SET UNLOGGED => unlogged
        ALTER TABLE covenant_outbox ENABLE ROW LEVEL SECURITY => row_security
        DROP POLICY "covenant_Relay" ON covenant_outbox; CREATE POLICY r ON covenant_outbox FOR SELECT USING (true); CREATE POLICY u ON covenant_outbox FOR UPDATE USING (true) => row_security
        DROP POLICY "covenant_Relay" ON covenant_outbox; CREATE POLICY d ON covenant_outbox FOR DELETE USING (true) =>
        CREATE POLICY few ON covenant_outbox AS RESTRICTIVE USING (seq > 5) => row_security
        CREATE PUBLICATION everything FOR ALL TABLES =>
        ALTER TABLE covenant_outbox REPLICA IDENTITY NOTHING => replica_identity
        ALTER SYSTEM SET fsync = off; ALTER SYSTEM SET full_page_writes = off; SELECT pg_reload_conf() => fsync full_page_writes"#;
    for (statements, codes) in cases.lines().filter_map(|line| line.split_once("=>")) {
        for statement in statements.split(';') {
            shop.run(statement).await?;
        }
        let fixed = fixes(&shop, &url, Purpose::Outbox, codes.trim());
        fixed.await.context(statements)?;
    }
    shop.run("ALTER ROLE postgres SET default_transaction_read_only = on")
        .await?;
    fixes(&shop, &shop.url, Purpose::Outbox, "transaction_read_only").await?;

    // The ledger's tables without a key are in the publication too.
    let name = covenant_rules::Name::new("bank")?;
    for _ in 0..2 {
        PostgresLedger::open(&shop.url, &name, Options::default()).await?;
    }
    shop.run("ALTER TABLE covenant_ledger.entry SET UNLOGGED").await?;
    super::starts::refuses(&shop.url, 6, &["ALTER TABLE covenant_ledger.entry SET LOGGED"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_a_subscription_fills_is_refused() -> Result<()> {
    let shop = Shop::alone(&["wal_level=logical"]).await?;
    let origin = connect(&shop.server.database("origin").await?).await?;
    for db in [&origin, &shop.client().await?] {
        covenant_outbox::postgres::create_tables(db).await?;
    }
    origin
        .batch_execute("CREATE PUBLICATION copy FOR ALL TABLES")
        .await?;
    let slot = "SELECT pg_create_logical_replication_slot('copy', 'pgoutput')";
    origin.batch_execute(slot).await?;
    let from = shop.server.server.url("origin");
    shop.run(&format!(
        "CREATE SUBSCRIPTION copy CONNECTION '{from}' PUBLICATION copy WITH (create_slot = false, copy_data = false)"
    ))
    .await?;
    refuses_everywhere(&shop.url, "ALTER SUBSCRIPTION copy DISABLE").await?;
    fixes(&shop, &shop.url, Purpose::Outbox, "subscription").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ledger_reads_committed_and_a_program_keeps_the_isolation_of_its_database() -> Result<()> {
    let (bank, shop) = (Shop::open().await?, Shop::open().await?);
    for one in [&bank, &shop] {
        let set = format!(
            "ALTER DATABASE {} SET default_transaction_isolation = serializable",
            one.name
        );
        one.run(&set).await?;
    }
    let ledger =
        PostgresLedger::open(&bank.url, &covenant_rules::Name::new("bank")?, Options::default()).await?;
    let (ledger, shop) = (
        ledger.participant().lend().await?,
        shop.start().await?.lend().await?,
    );
    for (connection, wanted) in [(ledger, "read committed"), (shop, "serializable")] {
        let level = connection.query_one("SHOW transaction_isolation", &[]).await?;
        assert_eq!(level.get::<_, &str>(0), wanted);
    }
    Ok(())
}

pub(crate) struct Idle;

impl action::Handler for Idle {
    async fn act(&self, _: &tokio_postgres::Client, _: &Action) -> Result<Answer, Failure> {
        Ok(Answer::Done(Vec::new()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_problem_that_appears_later_stops_the_work_until_it_is_fixed() -> Result<()> {
    let shop = Shop::alone(SETTINGS).await?;
    let (directory, (nobody, _reserved)) = (scratch()?, free_port()?);
    let nobody = format!("http://{nobody}");
    let participant = shop.start().await?;
    let mut notify = notify(&shop.url, directory.path(), &nobody)?.spawn()?;
    reports(&mut notify, "/readyz?verbose", &["[+] notifications"]).await?;

    shop.run("ALTER SYSTEM SET fsync = off").await?;
    shop.run("SELECT pg_reload_conf()").await?;
    let why = eventually(async || participant.answers().await.err().context("it is ready")).await?;
    contains(&why, &["fsync = off", "ALTER SYSTEM SET fsync = on"])?;
    ensure!(participant.prepare(branch(1, SALE)).await.is_err());
    reports(&mut notify, "/readyz", &["[-] notifications", "fsync = off"]).await?;
    let served = tokio::time::timeout(WAIT_LIMIT, action::serve("idle", &nobody, &shop.url, Idle)).await?;
    contains(&served.unwrap_err().to_string(), &["fsync = off"])?;

    fixes(&shop, &shop.url, Purpose::Participant, "fsync").await?;
    reports(&mut notify, "/readyz?verbose", &["[+] notifications"]).await?;
    eventually(async || prepares(&participant, 1..=1, SALE).await).await
}
