//! Tokens work wherever certificates do, and credentials that stop being valid end open streams.

use std::fs;

use covenant_net::token_hash;
use covenant_tests::prelude::*;
use covenant_tests::relay::{event, publish};
use covenant_tests::rogue::final_status;
use covenant_tests::tls::{link, page};

use super::common::*;

const SAGA: &str =
    "steps: [{name: pay, pivot: true, do: {transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: 1}}}]";

#[tokio::test]
async fn every_kind_of_client_works_with_a_token_until_it_is_revoked() -> Result<()> {
    let mut plan = Plan::new()?.with_tls()?;
    plan.ledger_a = plan.ledger_a.watched()?;
    let token = plan.pki().issue("operator ci --token")?;
    let weak = plan.pki().issue("viewer weak --token")?;
    let mut cluster = plan.start().await?;
    publish(&cluster, "first", &[event("first", 1)]).await?;
    fs::write(cluster.directory().join("saga"), SAGA)?;
    let run = |line: &str| {
        covenant(line)
            .env("COVENANT_ENDPOINT", cluster.coordinator.url())
            .tls(&token)
            .dir(cluster.directory())
    };
    let ledger = cluster.ledger_a.url();
    let metrics = format!("https://{}/metrics", cluster.ledger_a.launch().metrics()?);
    let commands = [
        &format!("{TRANSFER} --amount 1 --wait completed"),
        "saga start saga --wait",
        "event tail",
        "backup --to backup",
        &format!("backup --to backup --ledger {ledger}"),
        &format!("accounts --ledger {ledger}"),
        &format!("in-doubt --participant-endpoint {ledger}"),
        &format!("reconcile {}", cluster.ledger_flags()),
    ];
    for line in commands {
        run(line).exits(0).await?;
        program("rm -f backup").dir(cluster.directory()).output()?;
    }
    assert_eq!(page(&metrics, &token, "").await?.status, 200);
    let mut streams = Vec::new();
    for line in [
        "tx watch first -o jsonl",
        "event tail -f -o jsonl",
        "relay --consumer shop --to -",
    ] {
        let mut stream = run(line).spawn()?;
        contains(&stream.first_line(WAIT_LIMIT).await?, &["first"])?;
        streams.push(stream);
    }
    run(commands[0]).tls(&weak).await?.says(&["came from a token"])?;
    // The token wins over a certificate.
    let secret = fs::read_to_string(token.join("token"))?;
    let viewer = cluster.pki().issue("viewer vera")?;
    run(commands[0]).tls(&viewer).exits(5).await?;
    run(commands[0])
        .tls(&viewer)
        .env("COVENANT_TOKEN", &secret)
        .exits(0)
        .await?;

    let kept = anonymous(&viewer)?;
    copy("token", &token, &kept)?;
    cluster.pki().run("revoke operator ci")?;
    streams[0].exited(WAIT_LIMIT).await?;
    streams[0]
        .says(&["UNANSWERED", "TOKEN_REFUSED", "revoked"])
        .await?;
    streams[2].says(&["TOKEN_REFUSED"]).await?;
    eventually(async || contains(&page(&metrics, &kept, "").await?.text, &["TOKEN_REFUSED"])).await?;
    for line in commands {
        let refused = run(line).tls(&kept).exits(5).await?;
        refused.says(&["TOKEN_REFUSED"])?;
        assert!(!refused.stderr.contains(secret.trim()));
    }
    let log = cluster.coordinator.process().stderr().concat();
    assert!(!log.contains(secret.trim()));
    cluster.pki().issue("operator ci --token")?;
    publish(&cluster, "second", &[event("second", 1)]).await?;
    eventually(async || contains(&streams[2].stdout().concat(), &["second"])).await?;
    cluster.ends_with(5).await
}

#[tokio::test]
async fn expiry_revocation_and_a_removed_authority_end_the_streams_of_that_peer_only() -> Result<()> {
    let (ours, former) = (Authority::new("ours", 99)?, Authority::new("former", 99)?);
    let own = ours.issue("coordinator/c1")?;
    let middle = Authority::new("root", 99)?.intermediate()?;
    let (below, kept) = (
        middle.issue("viewer/v")?,
        ours.issuer.pem() + &middle.issuer.pem(),
    );
    copy("ca.crt", &own, &below)?;
    fs::write(own.join("ca.crt"), former.issuer.pem() + &kept)?;
    let server = ours.coordinator(&own)?.start().await?;
    let (foreign, token) = (former.issue("viewer/former")?, anonymous(&own)?);
    copy("ca.crt", &own, &foreign)?;
    let (secret, soon) = ("0123456789abcdef".repeat(3), from_now(10));
    fs::write(token.join("token"), &secret)?;
    let expires = jiff::Timestamp::from_second(soon.unix_timestamp())?;
    let access = format!("token {} viewer brief {expires}\n", token_hash(&secret));
    fs::write(own.join("access"), &access)?;

    let mut streams = Vec::new();
    for (credentials, expected) in [
        (foreign, "UNKNOWN_AUTHORITY"),
        (below, "CERTIFICATE_REVOKED"),
        (
            ours.issue_with("viewer/lost", |it| it.serial_number = Some(0xab01.into()))?,
            "CERTIFICATE_REVOKED",
        ),
        (
            ours.issue_with("viewer/brief", |it| it.not_after = soon)?,
            "CERTIFICATE_EXPIRED",
        ),
        (token, "TOKEN_REFUSED"),
    ] {
        let link = link(&server.url(), &credentials)?;
        let stream = eventually(async || Ok(call(&link, WATCH, ()).await?)).await?;
        streams.push((link, stream, expected));
    }
    let mut bystander = call(&server.launch().link()?, WATCH, ()).await?;
    fs::write(own.join("ca.crt"), kept)?;
    fs::write(own.join("next"), access + "revoked 00:AB:01 # lost\nrevoked 77")?;
    fs::rename(own.join("next"), own.join("access"))?;
    for (link, mut stream, expected) in streams {
        final_status(&mut stream).await.context(expected)?;
        eventually(async || contains(&code(call(&link, WATCH, ()).await), &[expected])).await?;
    }
    assert!(is_open(&mut bystander));
    Ok(())
}

#[tokio::test]
async fn the_cause_that_closed_a_participants_session_is_shown() -> Result<()> {
    let cluster = Plan::new()?.with_tls()?;
    let pki = cluster.pki();
    let cluster = cluster.start().await?;
    let brief = pki.issue("participant brief --lifetime 12s")?;
    let launch = Launch::ledger(
        "brief",
        &cluster.directory().join("brief"),
        &cluster.coordinator.url(),
    )?;
    let _ledger = launch.tls(&brief, &pki.issue("operator other")?).start().await?;
    eventually(async || {
        let status = cluster.exits(1, "status --in-doubt-after 1ms").await?;
        status.prints(&["PARTICIPANT_AWAY", "CERTIFICATE_EXPIRED"])
    })
    .await?;
    cluster
        .exits(0, "participant list -o json")
        .await?
        .prints(&["CERTIFICATE_EXPIRED"])
}
