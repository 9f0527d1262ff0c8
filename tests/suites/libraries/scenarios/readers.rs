//! Branches that change no row, but hold a lock or have an effect.

use covenant_tests::databases::{Kind, ORDERS, STOCK};
use covenant_tests::faults::Cut;
use covenant_tests::prelude::*;
use tokio::sync::mpsc::unbounded_channel;
use tokio_postgres::{AsyncMessage, NoTls};

use super::Stage;
use super::faults::connect;
use crate::contract;
use crate::script::{LONG, Script, only};
use crate::traps::Trap;

/// Locks that PostgreSQL grants without a transaction id, each with a statement that fails while it is held.
const LOCKS: [(&str, &str); 2] = [
    (
        "SELECT pg_advisory_xact_lock(7)",
        "SELECT 1 / pg_try_advisory_xact_lock(7)::int",
    ),
    (
        "LOCK TABLE hot IN SHARE MODE",
        "BEGIN; LOCK TABLE hot IN EXCLUSIVE MODE NOWAIT; COMMIT",
    ),
];

pub(super) async fn a_roots_lock_lasts_until_the_others_have_committed(stage: &mut Stage) -> Result<()> {
    connect(&mut stage.shop, &stage.first, LONG).await?;
    for (lock, attempt) in LOCKS {
        let script = Script::default().sql(ORDERS, lock).insert(STOCK, "under a lock");
        for script in [script.clone(), script.read_only(ORDERS)] {
            stage.first.line.cut(Cut::HoldDown);
            let mut running = stage.first.run(&script);
            stage.shop.expect_in(STOCK, "under a lock");
            let (shop, orders) = (&stage.shop, &stage.shop.databases.orders);
            running
                .reaches(eventually(async || shop.has_its_rows().await))
                .await?;
            ensure!(orders.run(attempt).await.is_err(), "{lock} has ended too early");
            stage.first.line.heal(Cut::HoldDown);
            running.is("committed").await?;
            eventually(async || orders.run(attempt).await).await?;
        }
    }
    stage.shop.settles().await
}

pub(super) async fn a_called_services_lock_lasts_until_the_decision(stage: &mut Stage) -> Result<()> {
    let write = "SELECT n FROM hot FOR UPDATE NOWAIT";
    let rows = [ORDERS, STOCK].map(|database| (database, ("SELECT n FROM hot FOR UPDATE", write)));
    let mut locks = [LOCKS.map(|lock| (ORDERS, lock)), rows].concat();
    locks.push((ORDERS, ("SELECT n FROM hot FOR SHARE", write)));
    let shared = "SELECT n FROM hot LOCK IN SHARE MODE";
    let calling = |database, lock| {
        let called = Script::default().sql(database, lock);
        only(STOCK, "guarded").call(&stage.second.join_url(), called)
    };
    if stage.shop.databases.stock.kind == Kind::Mariadb {
        // MariaDB would free this lock before the caller has decided.
        stage.first.run(&calling(STOCK, shared)).is("failed").await?;
    } else {
        locks.push((STOCK, (shared, write)));
    }
    for (name, (lock, attempt)) in locks {
        let mut trap = Trap::new().await?;
        let mut running = stage.first.run(&calling(name, lock).wait(&trap.url));
        let held = running.reaches(trap.hold()).await?;
        let database = stage.shop.databases.both()[usize::from(name == STOCK)].clone();
        ensure!(
            database.run(attempt).await.is_err(),
            "{lock} has ended too early in {name}"
        );
        held.release().await?;
        running.is("committed").await?;
        database.run(attempt).await?;
        stage.shop.expect_in(STOCK, "guarded");
    }
    stage.shop.settles().await
}

pub(super) async fn a_notification_is_delivered_only_with_a_commit(stage: &mut Stage) -> Result<()> {
    let (listener, mut connection) =
        tokio_postgres::connect(&stage.shop.databases.orders.url(), NoTls).await?;
    let (sender, mut heard) = unbounded_channel();
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notification(notification) = message {
                let _ = sender.send(notification.payload().to_owned());
            }
        }
    });
    listener.batch_execute("LISTEN placed").await?;
    let notify = |text: &str| Script::default().sql(ORDERS, &format!("SELECT pg_notify('placed', '{text}')"));
    for script in [
        notify("refused").insert(STOCK, "refused").pay(OPENING + 1),
        notify("failed")
            .insert(STOCK, "failed")
            .bad_sql(STOCK)
            .swallowed(),
        // Nothing could deliver this one, so it must not be reported as done.
        only(STOCK, "called").call(&stage.second.join_url(), notify("called")),
    ] {
        stage.first.run(&script).is("failed").await?;
    }
    let also_writes = notify("wrote").insert(ORDERS, "wrote").insert(STOCK, "wrote");
    stage.first.run(&also_writes).fails_with("DATABASE_ERROR").await?;

    stage
        .first
        .run(&notify("committed").insert(STOCK, "notified"))
        .is("committed")
        .await?;
    // Notifications arrive in the order of their commits.
    let first = tokio::time::timeout(WAIT_LIMIT, heard.recv()).await?;
    ensure!(
        first.as_deref() == Some("committed"),
        "the listener heard {first:?}"
    );
    stage.shop.expect_in(STOCK, "notified");
    stage.shop.settles().await
}

pub(super) async fn a_write_to_a_foreign_table_is_no_read(stage: &mut Stage) -> Result<()> {
    let orders = &stage.shop.databases.orders;
    let foreign = format!(
        "CREATE EXTENSION postgres_fdw; \
         CREATE SERVER itself FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{}', dbname '{ORDERS}'); \
         CREATE USER MAPPING FOR PUBLIC SERVER itself OPTIONS (password_required 'false'); \
         CREATE FOREIGN TABLE elsewhere (label text) SERVER itself OPTIONS (table_name 'effect'); \
         CREATE FUNCTION write_elsewhere() RETURNS void LANGUAGE sql AS $$ INSERT INTO elsewhere VALUES ('foreign') $$; \
         GRANT ALL ON elsewhere TO PUBLIC",
        orders.address.port()
    );
    orders.admin(&foreign).await?;
    let script = only(STOCK, "foreign").sql(ORDERS, "SELECT write_elsewhere()");
    stage.first.run(&script).fails_with("DATABASE_ERROR").await?;
    stage.shop.settles().await
}

pub(super) async fn only_calls_that_write_count_against_the_limit(stage: &mut Stage) -> Result<()> {
    let (url, most) = (stage.second.join_url(), contract::number("branches")?);
    let calls = |count, called: &Script| {
        (0..count).fold(Script::default(), |script, _| script.call(&url, called.clone()))
    };
    let (reads, writes) = (
        Script::default().sql(ORDERS, "SELECT n FROM hot"),
        only(STOCK, "many"),
    );
    stage.first.run(&calls(most + 1, &reads)).is("committed").await?;
    stage.first.run(&calls(most + 1, &writes)).is("failed").await?;
    stage.first.run(&calls(most, &writes)).is("committed").await?;
    for _ in 0..most {
        stage.shop.expect_in(STOCK, "many");
    }
    stage.shop.settles().await
}
