//! Commits, keys, the example and PgBouncer.

use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU32, Ordering};

use covenant_client::Outcome;
use covenant_proto::ledger::v1::{Direction, Operation};
use covenant_tests::binary::example;
use covenant_tests::collector::{Collector, caller};
use covenant_tests::databases::{Session, postgres_pool};
use covenant_tests::server::free_port;
use covenant_tests::transfer::leg;
use futures_util::future::join_all;
use prost::Message;
use tokio::sync::Barrier;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_commits_everywhere_and_once_per_key() -> Result<()> {
    let collector = Collector::start().await?;
    let traced = |launch: Launch| launch.argument("--otlp-endpoint").argument(collector.url());
    let setup = Setup {
        ledger: true,
        coordinator: Some(&traced),
        ..Setup::default()
    };
    let databases = shop(setup).await?;
    the_example_of_the_guide_places_one_order(&databases).await?;
    sql_an_operation_and_an_event_commit_or_abort_together(&databases, &collector).await?;
    only_what_needs_it_goes_to_the_coordinator(&databases).await?;
    for keys_in in [ORDERS, STOCK] {
        a_key_takes_effect_once(&databases, keys_in).await?;
    }
    a_deadlock_across_databases_is_run_again(&databases).await?;
    a_branch_works_through_pgbouncer(&databases).await
}

async fn the_example_of_the_guide_places_one_order(databases: &Databases) -> Result<()> {
    let read = |path| std::fs::read_to_string(repository().join(path));
    let source = read("examples/rust/order.rs")?;
    let code = &source[source.find("use std").context("no imports")?..];
    contains(
        &read("docs/guides/databases-rust.md")?,
        &[&format!("```rust\n{code}```")],
    )?;
    let program = example("order")?;
    for said in ["placed order 1", "placed before"] {
        let command = Cmd::new(&program)
            .env("COVENANT_ENDPOINT", databases.coordinator.url())
            .env("ORDERS_URL", databases.orders.url())
            .env("STOCK_URL", databases.stock.url());
        command.exits(0).await?.prints(&[said])?;
    }
    settles(databases, (1, 1)).await
}

async fn sql_an_operation_and_an_event_commit_or_abort_together(
    databases: &Databases,
    collector: &Collector,
) -> Result<()> {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let covenant = builder(databases)?.build()?;
    let pay = async |amount| {
        let tx = covenant.begin();
        let id = sell(tx.clone()).await?;
        let operation = Operation {
            legs: vec![
                leg("alice", Direction::Debit, amount),
                leg("bob", Direction::Credit, amount),
            ],
            ..Operation::default()
        };
        tx.operation(LEDGER_A, operation.encode_to_vec())?;
        tx.emit(event(&format!("paid-{id}")))?;
        tx.set_trace(caller(TRACE, "00f067aa0ba902b7", true));
        tx.commit().await
    };
    let committed = pay(OPENING).await?;
    // The effects can be read as soon as the commit returns.
    assert_eq!(
        (counts(databases).await?, committed.not_visible),
        ((2, 2), vec![])
    );
    // The first payment took all the money.
    fails(pay(1).await, &["Aborted", "INSUFFICIENT_FUNDS", LEDGER_A])?;
    settles(databases, (2, 2)).await?;
    assert_eq!(subjects(databases).await?, "order-1 paid-2");
    eventually(async || {
        let mut spans = collector.seen().into_iter().filter(|span| span.trace_id == TRACE);
        let span = spans.find(|span| span.attribute("covenant.transaction_id") == committed.transaction_id);
        span.map(drop)
            .context("no span of the commit in the caller's trace")
    })
    .await
}

async fn only_what_needs_it_goes_to_the_coordinator(databases: &Databases) -> Result<()> {
    let covenant = builder(databases)?.build()?;
    let hidden_write = "WITH new AS (INSERT INTO orders (item) VALUES ('pen')) SELECT 1";
    for (in_orders, takes, emits, expected) in [
        (None, false, false, ""),
        (Some("SELECT 1"), false, false, ""),
        (Some(hidden_write), false, false, ""),
        (None, true, false, ""),
        (Some("SELECT count(*) FROM orders"), true, false, "stock"),
        (Some(hidden_write), true, false, "orders stock"),
        (Some("SELECT 1"), false, true, "orders"),
    ] {
        let (before, tx) = (counts(databases).await?, covenant.begin());
        let orders = tx.postgres(ORDERS).await?;
        if let Some(sql) = in_orders {
            orders.query(&orders.prepare_cached(sql).await?, &[]).await?;
        }
        if takes {
            assert_eq!(take(&tx).await?, 1);
        }
        if emits {
            tx.emit(event("read"))?;
        }
        let id = tx.commit().await?.transaction_id;
        let named = match databases.client().get(&id, None, WAIT_LIMIT).await? {
            Outcome::Committed(view) => Vec::from_iter(view.branches.into_iter().map(|one| one.participant)),
            other => other.is("UNKNOWN").map(|()| Vec::new())?,
        };
        assert_eq!(named.join(" "), expected, "{in_orders:?}");
        let orders = i64::from(in_orders == Some(hidden_write));
        settles(databases, (before.0 + orders, before.1 + i64::from(takes))).await?;
    }
    Ok(())
}

async fn a_key_takes_effect_once(databases: &Databases, keys_in: &str) -> Result<()> {
    const KEY: &str = "o'clock \\ \"ปากกา\"; --";
    let before = counts(databases).await?;
    let covenant = builder(databases)?
        .keys_in(keys_in)
        .lock_timeout(WAIT_LIMIT)
        .build()?;
    let refused = covenant.run(KEY, async |tx| -> Result<()> {
        sell(tx).await?;
        bail!("out of ink")
    });
    fails(refused.await, &["out of ink"])?;
    // Spawning them shows that the future is `Send`.
    let runs = (0..4).map(|_| {
        let covenant = covenant.clone();
        tokio::spawn(async move { covenant.run(KEY, sell).await })
    });
    let (mut ids, mut commits) = (Vec::new(), 0);
    for result in join_all(runs).await {
        commits += u32::from(matches!(result, Ok(Ok(_))));
        ids.push(match result? {
            Ok(committed) => committed.transaction_id,
            Err(Error::AlreadyDone { transaction_id, .. }) => transaction_id,
            Err(other) => return Err(other.into()),
        });
    }
    ids.dedup();
    assert_eq!((commits, ids.len()), (1, 1));

    let holder = covenant.begin_with_key("held").await?;
    let hasty = builder(databases)?
        .keys_in(keys_in)
        .lock_timeout(Duration::from_millis(1));
    fails(
        hasty.runs(1).build()?.run("held", sell).await,
        &["Unknown", "may still commit"],
    )?;
    let (waiter, cancelled) = tokio::join!(covenant.begin_with_key("held"), cancel_claim(databases, keys_in));
    cancelled?;
    fails(waiter, &["Unknown", "may still commit"])?;
    holder.commit().await?;
    fails(covenant.begin_with_key("held").await, &["AlreadyDone"])?;
    settles(databases, (before.0 + 1, before.1 + 1)).await
}

/// Cancels the statement that waits for a key. The coordinator knows of no deadlock that would explain it.
async fn cancel_claim(databases: &Databases, keys_in: &str) -> Result<()> {
    eventually(async || {
        if keys_in == ORDERS {
            let waiter = "SELECT pid FROM pg_locks WHERE NOT granted";
            let cancel = format!(
                "SELECT pg_cancel_backend({})",
                databases.orders.number(waiter).await?
            );
            return databases.orders.run(&cancel).await;
        }
        let waiter =
            "SELECT id FROM information_schema.processlist WHERE info LIKE 'INSERT INTO covenant_key%'";
        let cancel = format!("KILL QUERY {}", databases.stock.number(waiter).await?);
        databases.stock.run(&cancel).await
    })
    .await
}

async fn a_deadlock_across_databases_is_run_again(databases: &Databases) -> Result<()> {
    let before = counts(databases).await?;
    let lock = async |tx: &Transaction| {
        tx.postgres(ORDERS)
            .await?
            .batch_execute("LOCK TABLE orders")
            .await
    };
    let (met, runs) = (Barrier::new(2), AtomicU32::new(0));
    let hasty = builder(databases)?
        .lock_timeout(Duration::from_millis(50))
        .runs(50)
        .build()?;
    let loser = hasty.run_without_key(async |tx| {
        take(&tx).await?;
        if runs.fetch_add(1, Ordering::Relaxed) == 0 {
            met.wait().await;
        }
        // The conflict is noticed although the application hides it in an error of its own.
        order(&tx).await.ok().context("no order")
    });
    let winner = async {
        let tx = builder(databases)?.lock_timeout(WAIT_LIMIT).build()?.begin();
        lock(&tx).await?;
        met.wait().await;
        sell(tx.clone()).await?;
        Ok(tx.commit().await?)
    };
    tokio::try_join!(loser, winner)?;
    assert!(runs.into_inner() > 1);
    settles(databases, (before.0 + 2, before.1 + 2)).await
}

async fn a_branch_works_through_pgbouncer(databases: &Databases) -> Result<()> {
    let (directory, (address, _reserved)) = (scratch()?, free_port()?);
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755))?;
    let ini = format!(
        "[databases]\norders = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
         unix_socket_dir =\npool_mode = transaction\ndefault_pool_size = 2\nauth_type = trust\nauth_file = users\n",
        databases.orders.address.port(),
        address.port()
    );
    std::fs::write(directory.path().join("pgbouncer.ini"), ini)?;
    std::fs::write(directory.path().join("users"), "\"app\" \"\"\n")?;
    let user = rustix::process::geteuid().is_root().then_some("--user=postgres");
    let pooler = program("/usr/sbin/pgbouncer pgbouncer.ini").args(user);
    let _pooler = pooler.dir(directory.path()).spawn()?;
    let url = databases.orders.url_at(address);
    eventually(async || Session::open(&url).await.map(drop)).await?;

    let covenant = without_pools(databases)
        .postgres(ORDERS, postgres_pool(&url)?)
        .mysql(STOCK, databases.stock.mysql_pool()?)
        .keys_in(ORDERS)
        .lock_timeout(WAIT_LIMIT)
        .build()?;
    let before = counts(databases).await?;
    let keys = Vec::from_iter((0..6).map(|number| format!("pooled-{number}")));
    for result in join_all(keys.iter().map(|key| covenant.run(key, sell_as_text))).await {
        result?;
    }
    let tx = covenant.begin();
    sell_as_text(tx.clone()).await?;
    tx.rollback().await?;
    settles(databases, (before.0 + 6, before.1 + 6)).await
}
