//! The rules of docs/internals/tenants.md. Each library's own tests have its pools' hooks, which differ too much.

use covenant_tests::databases::{Database, ORDERS, STOCK};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;

use super::Stage;
use super::faults::kill_and_arm;
use crate::script::{Script, only, write};
use crate::service::Service;
use crate::wire::Wire;

/// `a` and `b` have deferred triggers that note their settings, and `plain` has only a deferred foreign key.
const BOOKS: &str = "DROP SCHEMA IF EXISTS books CASCADE; CREATE SCHEMA books;
    CREATE TABLE books.seen (line text); CREATE TABLE books.a (); CREATE TABLE books.b ();
    CREATE TABLE books.plain (id int PRIMARY KEY DEFAULT random() * 1e9, parent int REFERENCES books.plain INITIALLY DEFERRED);
    CREATE FUNCTION books.note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO books.seen VALUES (concat_ws(' ', TG_NAME, nullif(current_setting('app.tenant', true), ''),
            nullif(current_user, session_user)));
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER a AFTER INSERT ON books.a INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION books.note();
    CREATE CONSTRAINT TRIGGER b AFTER INSERT ON books.b INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION books.note();
    GRANT USAGE ON SCHEMA books TO PUBLIC; GRANT ALL ON ALL TABLES IN SCHEMA books TO PUBLIC";
const A: &str = "INSERT INTO books.a DEFAULT VALUES";
const B: &str = "INSERT INTO books.b DEFAULT VALUES";
const PLAIN: &str = "INSERT INTO books.plain DEFAULT VALUES";
const LOOK: &str = "INSERT INTO books.seen VALUES (concat('look ', current_setting('app.tenant', true)))";
const RED: &str = "SET LOCAL app.tenant = 'red'";
const BLUE: &str = "SELECT set_config('app.tenant', 'blue', true)";
const ALSO_RED: &str = "SELECT set_config('app.tenant', 'red', true)";
const WEAK: &str = "SET LOCAL ROLE pg_read_all_stats";

fn sessions(start: Script, all: &[&[&str]]) -> Script {
    all.iter().fold(start, |script, one| script.session(ORDERS, one))
}

async fn start(stage: &Stage, orders: String) -> Result<Service> {
    stage.shop.databases.orders.run(BOOKS).await?;
    Service::start_with_sessions(stage.language, &stage.shop.databases, orders).await
}

async fn has_seen(orders: &Database, expected: &[&str]) -> Result<()> {
    let mut seen = orders
        .rows("DELETE FROM books.seen RETURNING line")
        .await?
        .concat();
    seen.sort();
    ensure!(
        seen == expected,
        "the statements saw {seen:?}, and not {expected:?}"
    );
    Ok(())
}

pub(super) async fn only_a_program_that_changes_a_setting_pays(stage: &mut Stage) -> Result<()> {
    let (orders, mut wire) = (stage.shop.databases.orders.clone(), Wire::default());
    let service = start(stage, wire.connect(&orders).await?).await?;
    let catalogs = "SELECT ON pg_proc, pg_policy";
    orders.admin(&format!("REVOKE {catalogs} FROM PUBLIC")).await?;
    // A pool and a driver ask their own questions when they connect.
    wire.settles(async || {
        let script = sessions(Script::default(), &[&[PLAIN], &[PLAIN], &[PLAIN]]);
        service.run(&script.default_timeout()).is("committed").await?;
        // Sessions that send the same setting need no comparison either.
        let script = sessions(Script::default(), &[&[RED, PLAIN], &[RED, PLAIN]]);
        service.run(&script.default_timeout()).is("committed").await?;
        let sent = wire.take();
        ensure!(
            !sent.contains("SELECT") && !sent.contains("SHOW"),
            "it sent {sent}"
        );
        Ok(())
    })
    .await?;
    // A comparison needs no right on the catalogs either.
    let script = sessions(Script::default(), &[&[RED, LOOK], &[ALSO_RED, LOOK]]);
    service.run(&script).is("committed").await?;
    has_seen(&orders, &["look red", "look red"]).await?;
    orders.admin(&format!("GRANT {catalogs} TO PUBLIC")).await?;

    // The library takes no snapshot before the application has chosen its level.
    let level = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ";
    let early = [RED, "SET work_mem = '5MB'", level, LOOK, "RESET work_mem"];
    let script = early
        .iter()
        .fold(Script::default(), |script, sql| script.sql(ORDERS, sql));
    service.run(&script).is("committed").await?;
    has_seen(&orders, &["look red"]).await
}

pub(super) async fn one_tenant_commits_with_its_deferred_triggers(stage: &mut Stage) -> Result<()> {
    let orders = stage.shop.databases.orders.clone();
    let service = start(stage, orders.url()).await?;
    let cases: [(&[&[&str]], &[&str]); 4] = [
        (
            &[&[RED, A], &[RED, B], &[ALSO_RED, LOOK]],
            &["a red", "b red", "look red"],
        ),
        // One connection has the server's own rules.
        (
            &[&[RED, A, LOOK, BLUE, LOOK]],
            &["a blue", "look blue", "look red"],
        ),
        (&[&[A, RED], &[RED, B]], &["a red", "b red"]),
        // Without a deferred trigger, a setting that no work follows harms nobody.
        (&[&[RED, LOOK, PLAIN], &[BLUE]], &["look red"]),
    ];
    for (all, expected) in cases {
        for start in [Script::default(), only(STOCK, "deferred")] {
            service.run(&sessions(start, all)).is("committed").await?;
            has_seen(&orders, expected).await?;
        }
        stage.shop.expect_in(STOCK, "deferred");
    }
    let script = sessions(Script::default(), &[&[RED, WEAK, A], &[RED, WEAK, B]]);
    service.run(&script).is("committed").await?;
    has_seen(&orders, &["a red pg_read_all_stats", "b red pg_read_all_stats"]).await?;

    // An aborted child takes its settings and its rows with it.
    let child = sessions(Script::default(), &[&[ALSO_RED, B]]).fail();
    let script = sessions(Script::default(), &[&[RED, A]]).nested("child", child);
    let script = sessions(script.swallowed(), &[&[RED, LOOK]]);
    service.run(&script).is("committed").await?;
    has_seen(&orders, &["a red", "look red"]).await?;
    let child = sessions(Script::default(), &[&[RED, B]]).fail();
    let script = sessions(Script::default().nested("child", child).swallowed(), &[&[RED, A]]);
    service.run(&script).is("committed").await?;
    has_seen(&orders, &["a red"]).await?;
    stage.shop.settles().await
}

pub(super) async fn other_settings_are_refused_with_both_values(stage: &mut Stage) -> Result<()> {
    let orders = stage.shop.databases.orders.clone();
    let service = start(stage, orders.url()).await?;
    let cases: [(&[&[&str]], &str); 6] = [
        (
            &[&[RED, A], &[BLUE, B]],
            "app.tenant is 'blue', but earlier work had 'red'",
        ),
        (
            &[&[A], &[RED, PLAIN]],
            "app.tenant is 'red', but earlier work had the default",
        ),
        (
            &[&[RED, A], &[LOOK]],
            "app.tenant is 'red' from other work, but this connection has the pool's default",
        ),
        (
            &[&[RED, A], &[RED, LOOK, BLUE, LOOK]],
            "app.tenant is 'blue', but earlier work had 'red'",
        ),
        (&[&[RED, WEAK, A], &[RED, B]], "role is 'pg_read_all_stats'"),
        (
            &[&[RED, A], &[BLUE]],
            "the deferred triggers of earlier work need 'red'",
        ),
    ];
    for (all, said) in cases {
        let answer = service
            .run(&sessions(only(STOCK, "refused"), all))
            .is("failed")
            .await?;
        ensure!(answer["reason"] == "OTHER_SETTINGS", "the answer is {answer}");
        contains(&answer.to_string(), &[said, "a transaction for each tenant"])?;
        has_seen(&orders, &[]).await?;
    }
    stage.shop.settles().await
}

pub(super) async fn a_tenant_with_its_own_database_commits(stage: &mut Stage) -> Result<()> {
    let stock = stage.shop.databases.stock.clone();
    let (bare, copy) = (
        stock.another("tenant_bare").await?,
        stock.another("tenant_copy").await?,
    );
    for table in ["identity", "key", "proof", "session"].map(|name| format!("covenant_{name}")) {
        copy.run(&format!("CREATE TABLE {table} LIKE {STOCK}.{table}"))
            .await?;
    }
    copy.run(&format!(
        "INSERT INTO covenant_identity SELECT * FROM {STOCK}.covenant_identity"
    ))
    .await?;
    copy.run("CREATE TABLE effect (label varchar(64))").await?;
    bare.run("CREATE TABLE effect (label varchar(64))").await?;
    // A pool that leads to the copy has the agent's tables and its seed, so only the database's name tells them apart.
    let line = Proxy::start(stage.shop.databases.coordinator.launch().address()).await?;
    let urls = [stage.shop.databases.orders.url(), copy.url()];
    let elsewhere = Service::start_with(stage.language, line, None, urls).await?;
    elsewhere
        .run(&write("elsewhere"))
        .fails_with("WRONG_DATABASE")
        .await?;
    // A tenant's database does not hide that.
    let script = only(ORDERS, "elsewhere").sql(STOCK, "USE tenant_bare");
    let script = script.insert(STOCK, "elsewhere");
    elsewhere.run(&script).fails_with("WRONG_DATABASE").await?;
    let script = Script::default()
        .sql(STOCK, "USE tenant_bare")
        .insert(STOCK, "elsewhere");
    let script = script.insert(ORDERS, "elsewhere");
    elsewhere.run(&script).fails_with("WRONG_DATABASE").await?;
    // Its connections return to the pool with the tenant's database, so the later transactions begin there.
    let service = Service::start(stage.language, &stage.shop.databases, None).await?;
    for tenant in [&bare, &copy] {
        let choose = format!("USE {}", tenant.name);
        let work = |start: Script| start.sql(STOCK, &choose).insert(STOCK, "tenant");
        let child = Script::default().nested("child", work(Script::default()));
        for script in [
            work(only(ORDERS, "tenant")),
            work(Script::default()).insert(ORDERS, "tenant"),
            child.insert(ORDERS, "tenant"),
        ] {
            service.run(&script.clone().fail()).is("failed").await?;
            service.run(&script).is("committed").await?;
            stage.shop.expect_in(ORDERS, "tenant");
        }
        stage.shop.settles().await?;
        ensure!(tenant.number("SELECT count(*) FROM effect").await? == 3);
    }

    // Recovery finishes such a branch like any other.
    let (databases, point) = (&mut stage.shop.databases, "c.commit.forced");
    kill_and_arm(databases, point).await?;
    let script = only(ORDERS, "recovered").sql(STOCK, "USE tenant_bare");
    let mut running = service.run(&script.insert(STOCK, "recovered"));
    running.reaches(databases.coordinator.died_at(point)).await?;
    ensure!(stock.prepared().await?.len() == 1);
    databases.coordinator.restart().await?;
    running.is("committed|unknown").await?;
    databases.wait_joined().await?;
    stage.shop.expect_in(ORDERS, "recovered");
    stage.shop.settles().await?;
    ensure!(bare.number("SELECT count(*) FROM effect").await? == 4);
    stage.shop.databases.shows(0, "status", "needs=[]").await?;

    let left =
        "SELECT (SELECT count(*) FROM tenant_copy.covenant_proof) + (SELECT count(*) FROM covenant_session)";
    ensure!(
        stock.number(left).await? == 0,
        "the library's rows are in a wrong place"
    );
    Ok(())
}
