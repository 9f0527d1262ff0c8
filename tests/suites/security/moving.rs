//! Clear text needs consent off loopback, a running cluster moves to TLS and back, and crash points stay exact.

use covenant_client::Client;
use covenant_fault::metered::MeteredStream;
use covenant_tests::checks::Told;
use covenant_tests::load::Load;
use covenant_tests::prelude::*;
use covenant_tests::process::signal;
use futures_util::future::try_join_all;
use rustix::process::Signal;
use tokio::io::{AsyncWriteExt, BufWriter};

use super::common::*;

#[tokio::test]
async fn off_loopback_a_server_starts_only_with_tls_or_insecure_as_root() -> Result<()> {
    let authority = Authority::new("ours", 99)?;
    let start = async |line: &str| {
        let directory = scratch()?;
        std::fs::write(directory.path().join("people"), "account,name,email,push_token\n")?;
        // In a network of its own, where it reaches nobody and nobody reaches it.
        let server = || {
            shell(format!(
                "exec unshare --net sh -c 'ip link set lo up && exec covenant {line} 0.0.0.0:0'"
            ))
            .dir(&directory)
            .timeout(WAIT_LIMIT)
        };
        server().exits(2).await?.says(&[
            "TLS_REQUIRED",
            "covenant pki init",
            "covenant pki issue",
            "--insecure",
        ])?;
        ensure!(
            !directory.path().join("data").exists(),
            "the refused `{line}` made a directory"
        );
        let mut insecure = server().env("COVENANT_INSECURE", "true").spawn()?;
        insecure.says(&["WARN", "--insecure"]).await?;
        if line.starts_with("serve") {
            insecure.first_line(WAIT_LIMIT).await?;
            insecure.kill()?;
            server()
                .tls(&authority.issue("coordinator/c1")?)
                .spawn()?
                .first_line(WAIT_LIMIT)
                .await?;
        }
        Ok(())
    };
    let servers = [
        "serve --data-dir data --listen",
        "serve --data-dir data --metrics-listen",
        "ledger --name a --data-dir data --listen",
        "ledger --name a --data-dir data --metrics-listen",
        "relay --consumer a --to - --metrics-listen",
        "notify --recipients people --push http://127.0.0.1:1 --metrics-listen",
    ];
    try_join_all(servers.map(start)).await.map(drop)
}

#[tokio::test]
async fn an_open_gate_off_loopback_reports_that_it_is_insecure_as_root() -> Result<()> {
    if !covenant_tests::faults::private::ran_in_child(true)? {
        for (address, insecure) in [("127.0.0.1:0", false), ("0.0.0.0:0", true)] {
            let gate = covenant_net::Gate::default();
            let _port = gate.incoming(tokio::net::TcpListener::bind(address).await?);
            assert_eq!(gate.overview().insecure, insecure);
        }
    }
    Ok(())
}

fn callers(at: &Launch, prefix: &'static str) -> Result<Load> {
    let (client, pause) = (Client::with_link(at.link()?), Duration::from_millis(20));
    Ok(Load::through(&client, prefix, 4, WAIT_LIMIT, pause))
}

#[tokio::test]
async fn a_cluster_moves_to_tls_and_back_under_load_and_every_transfer_commits() -> Result<()> {
    let mut plan = Plan::new()?;
    let (file, pki) = (plan.directory().join("covenant.toml"), plan.pki());
    std::fs::write(&file, "")?;
    plan.coordinator = plan.coordinator.argument("--config").argument(&file).watched()?;
    let clear = [&plan.coordinator, &plan.ledger_a, &plan.ledger_b].map(Launch::clone);
    let mut cluster = plan.start().await?;
    pki.run("init")?;
    let (admin, mut secure) = (pki.issue("operator admin")?, clear.clone());
    for (launch, identity) in
        secure
            .iter_mut()
            .zip(["coordinator c1", "participant ledger-a", "participant ledger-b"])
    {
        *launch = launch.clone().tls(&pki.issue(identity)?, &admin);
    }
    let process = cluster.coordinator.process().id();
    let configure = |text: &str| std::fs::write(&file, text).map(|()| signal(process, Signal::HUP))?;
    let answers = async |code, at: &Launch| {
        let list = || covenant("tx list --endpoint").arg(at.url()).tls(&admin);
        eventually(async || list().exits(code).await).await
    };
    let tls = format!("tls_dir = {:?}\n", pki.of("coordinator c1"));
    let (mut load, mut sent) = (callers(&clear[0], "before")?, Vec::new());

    for (old, new, left, last) in [
        (&clear, &secure, "clear", &*tls),
        (&secure, &clear, "tls", "tls_dir = 'off'"),
    ] {
        configure(&format!("{tls}insecure = true"))?;
        answers(0, &new[0]).await?;
        measures(&cluster.coordinator, "covenant_insecure", 1.0).await?;
        cluster.coordinator.says(&["still uses clear text"]).await?;
        cluster
            .covenant("status -o json")
            .await?
            .json()?
            .has("security.insecure=true")?;
        let unused = format!("covenant_connections{{transport=\"{left}\"}}");
        let is_unused = async || new[0].samples().await?.are(&[(&unused, 0.0)]);
        assert!(new[0].samples().await?.value(&unused)? > 0.0);
        for (who, launch) in [(Who::LedgerA, &new[1]), (Who::LedgerB, &new[2])] {
            let ledger = cluster.server(who);
            ledger.stop_cleanly().await?;
            ledger.respawn_as(launch)?;
            ledger.wait_ready().await?;
            load.advance(8).await?;
        }
        sent.extend(std::mem::replace(&mut load, callers(&new[0], left)?).end().await);
        // The cluster's own client stays connected in clear text, so this also has to cut a connection.
        configure(last)?;
        answers(5, &old[0]).await?;
        load.advance(8).await?;
        eventually(is_unused).await?;
    }
    sent.extend(load.end().await);
    for caller in &sent {
        ensure!(
            caller.told == Told::Committed,
            "{:?}",
            cluster.outcome(&caller.id).await
        );
    }
    cluster.ends_with(sent.len().try_into()?).await
}

#[tokio::test]
async fn at_a_sent_crash_point_the_message_has_left_tls_and_no_later_one_has() -> Result<()> {
    // How many ledgers hold money and how many have posted it, while the coordinator is dead.
    for (point, expected) in [("c.prepare.sent_some", (1, 0)), ("c.commit.sent_some", (1, 1))] {
        let mut cluster = Plan::new()?
            .with_tls()?
            .crash_at(Who::Coordinator, point)
            .start()
            .await?;
        let caller = cluster.send(Transfer::new("T", 1).transaction());
        cluster.coordinator.died_at(point).await?;
        caller.abort();
        eventually(async || {
            let (a, b) = (
                cluster.ledger(Who::LedgerA).await?,
                cluster.ledger(Who::LedgerB).await?,
            );
            let holding = [&a, &b].iter().filter(|it| !it.holds.is_empty()).count();
            let posted = [&a, &b]
                .iter()
                .filter(|it| it.entries.iter().any(|entry| entry.transaction_id == "T"))
                .count();
            ensure!((holding, posted) == expected, "{point}: {a:?} {b:?}");
            Ok(())
        })
        .await?;
    }
    // Neither ledger comes back: the commit needs B's vote, and only B stays in doubt if A's acknowledgement left.
    let plan = Plan::new()?.with_tls()?.crash_at(Who::LedgerA, "p.ack.sent");
    let mut cluster = plan.crash_at(Who::LedgerB, "p.vote.sent").start().await?;
    cluster.commits(&Transfer::new("T", 1)).await?;
    cluster.ledger_a.died_at("p.ack.sent").await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster
        .shows(0, "tx show T", "transaction.in_doubt=1")
        .await
        .map(drop)
}

#[tokio::test]
async fn what_waits_in_a_buffer_such_as_that_of_tls_does_not_count_as_sent() -> Result<()> {
    let mut stream = MeteredStream::server(BufWriter::new(Vec::new())).buffered(true);
    // A DATA frame with one byte.
    stream.write_all(&[0, 0, 1, 0, 0, 0, 0, 0, 1, 7]).await?;
    assert_eq!(stream.meter().data_written(), 0);
    stream.flush().await?;
    assert_eq!(stream.meter().data_written(), 1);
    Ok(())
}

#[tokio::test]
async fn a_reload_of_a_file_that_may_be_incomplete_changes_nothing() -> Result<()> {
    let plan = Plan::new()?;
    let (file, pki) = (plan.directory().join("covenant.toml"), plan.pki());
    pki.run("init")?;
    let (own, admin) = (pki.issue("coordinator c1")?, pki.issue("operator admin")?);
    let tls = format!("tls_dir = {own:?}\n");
    std::fs::write(&file, format!("{tls}retention.retention_ms = 9000000000"))?;
    let serve = covenant("serve --data-dir c1 --listen 127.0.0.1:0 --config covenant.toml");
    let (server, ready) = covenant_tests::machine::start(serve.dir(plan.directory())).await?;
    for (text, lacks) in [
        (&*tls, "retention.retention_ms"),
        ("retention.retention_ms = 9000000000", "tls_dir"),
    ] {
        std::fs::write(&file, text)?;
        signal(server.id(), Signal::HUP)?;
        server.says(&["nothing changed", lacks]).await?;
    }
    for (scheme, exit) in [("http", 5), ("https", 0)] {
        let list = covenant(format!("tx list --endpoint {scheme}://{}", ready.text("listen")?));
        list.tls(&admin).exits(exit).await?;
    }
    Ok(())
}
