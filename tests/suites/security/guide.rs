//! Runs the commands of docs/operating/security.md, with the set-up of bank.md, from an empty directory, on three network namespaces.
//!
//! Only `ssh` is replaced: by a script that enters the host's namespace and home directory.

use std::cell::Cell;
use std::path::Path;

use covenant_client::{Client, Link};
use covenant_net::{Credentials, Files};
use covenant_tests::faults::private::ran_in_child;
use covenant_tests::network::{Network, commands};
use covenant_tests::prelude::*;
use covenant_tests::server::READY_TIMEOUT;

const HOSTS: [&str; 3] = ["host1", "host2", "host3"];

fn install_ssh(root: &Path, network: &Network) -> Result<()> {
    let mut script = format!("#!/bin/sh -e\nhost=$1; shift; cd {root:?}/$host\n");
    for host in HOSTS {
        std::fs::create_dir(root.join(host))?;
        let enter = network.inside(host)?;
        script += &format!(
            "[ $host != {host} ] || exec {:?} {:?} \"$@\"\n",
            enter[0], enter[1]
        );
    }
    std::fs::write(root.join("ssh"), script)?;
    program("chmod +x ssh").dir(root).output().map(drop)
}

/// Runs `work` while four callers on one long-lived client, and the command in a loop, transfer 1 each time. Every transfer
/// must commit. Returns their number.
async fn under_load(
    client: &Client,
    command: impl Fn() -> Cmd,
    work: impl Future<Output = Result<()>>,
) -> Result<u64> {
    let (done, sent) = (Cell::new(false), Cell::new(0));
    let caller = async |number| {
        while !done.get() {
            sent.set(sent.get() + 1);
            if number == 0 {
                command().exits(0).await?;
            } else {
                let transfer = Transfer::new(format!("T{}", sent.get()), 1).completed();
                client
                    .execute(&transfer.transaction(), WAIT_LIMIT)
                    .await?
                    .is("COMMITTED")?;
            }
        }
        anyhow::Ok(())
    };
    let callers = futures_util::future::try_join_all((0..5).map(caller));
    tokio::try_join!(callers, async { work.await.map(|()| done.set(true)) })?;
    Ok(sent.get())
}

#[tokio::test]
async fn three_machines_run_and_rotate_everything_without_a_failed_transfer_as_root() -> Result<()> {
    binary()?;
    if ran_in_child(true)? {
        return Ok(());
    }
    let (root, empty) = (scratch()?, scratch()?);
    let network = Network::new(root.path(), HOSTS)?;
    install_ssh(root.path(), &network)?;
    let sh = |lines: &str| shell(format!("PATH={:?}:$PATH\n{lines}", root.path())).dir(&empty);
    let [issue, servers, first_use] = &commands("bank.md", "Set up TLS")?[..] else {
        bail!("expected three blocks");
    };
    sh(issue).exits(0).await?;
    let mut running = Vec::new();
    for line in servers.lines() {
        let mut server = sh(&format!("exec {line}")).spawn()?;
        server.first_line(READY_TIMEOUT).await?;
        running.push(server);
    }
    sh(first_use).exits(0).await?;

    let exports = first_use.lines().next().context("no export")?;
    let admin = |lines: &str| sh(&format!("{exports}\n{lines}"));
    let follow = async |heading| admin(&commands("security.md", heading)?.concat()).exits(0).await;
    let credentials = Credentials::load(&Files::in_dir(empty.path().join("pki/operator-admin")))?;
    let client = Client::with_link(Link::with_credentials("https://host1:7400", &credentials)?);
    let transfer = || admin(&format!("covenant {TRANSFER} --amount 1 --wait completed"));
    let sent = under_load(&client, transfer, async {
        follow("Issue a token").await?;
        follow("Renew").await?;
        sh("cp -rL pki/operator-admin old").exits(0).await?;
        follow("Rotate the certificate authority").await?;
        let viewer = "covenant tx list --tls-dir token";
        admin(&format!("cp -rL pki/viewer-ci token; {viewer}"))
            .exits(0)
            .await?;
        follow("Revoke").await?;
        admin(viewer).exits(5).await?.says(&["TOKEN_REFUSED"])
    });
    let sent = sent.await?;
    ensure!(sent > 100, "only {sent} transfers");

    // No server accepts the old authority, or still shows a certificate from it.
    let [a, b] = ["host2", "host3"].map(|host| format!("covenant accounts --ledger https://{host}:7410"));
    for ask in ["covenant tx list", &a, &b] {
        for old in ["--tls-dir old --tls-ca pki/ca.crt", "--tls-ca old/ca.crt"] {
            admin(&format!("{ask} {old}"))
                .exits(5)
                .await?
                .says(&["UNKNOWN_AUTHORITY"])?;
        }
    }
    for (ask, posted) in [(a, 400_000 - sent), (b, 100_000 + sent)] {
        let accounts = admin(&format!("{ask} -o json")).exits(0).await?.json()?;
        accounts.has(&format!("accounts.0.posted={posted}"))?;
    }
    // It ends with `covenant reconcile`.
    sh(first_use).exits(0).await.map(drop)
}
