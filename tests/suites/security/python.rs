//! Runs the Python ledger and a Python action service with TLS, against the real coordinator and command.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use covenant_proto::ledger::v1::GetFiguresRequest;
use covenant_proto::ledger::v1::ledger_service_client::LedgerServiceClient;
use covenant_proto::v1::ExecuteOnePhaseRequest;
use covenant_tests::prelude::*;
use covenant_tests::python::{self, python};
use covenant_tests::server::free_port;
use covenant_tests::tls::{Pki, link};

use super::common::Authority;
use super::refusals::flawed;

const OWN: &str = "participant ledger-b";

/// A cluster with mutual TLS, whose ledger B is the one in Python.
async fn plan() -> Result<Plan> {
    let (plan, words) = (Plan::new()?.with_tls()?, python::ledger().await?);
    Ok(plan.with(Who::LedgerB, |launch| launch.program(words)))
}

#[tokio::test]
async fn the_role_table_is_that_of_rust() -> Result<()> {
    let print = "from covenant_participant.gate import ROLES; import json; \
                 print(json.dumps({rpc: roles.split() for rpc, roles in ROLES.items()}))";
    let printed = Cmd::new(python().await?).args(["-c", print]).exits(0).await?;
    let found: BTreeMap<&str, BTreeSet<String>> = serde_json::from_str(&printed.stdout)?;
    let expected = covenant_net::roles::TABLE
        .iter()
        .filter(|(rpc, _)| rpc.contains(".LedgerService/") || rpc.contains(".ParticipantAdminService/"))
        .map(|(rpc, roles)| (*rpc, roles.iter().map(ToString::to_string).collect()));
    assert_eq!(found, expected.collect());
    Ok(())
}

#[tokio::test]
async fn transfers_go_on_through_a_rotation_without_a_restart() -> Result<()> {
    let mut cluster = plan().await?.start().await?;
    let filter = fs::read_to_string(format!(
        "/proc/{}/coredump_filter",
        cluster.ledger_b.process().id()
    ))?;
    assert_eq!(filter.trim(), "00000000");
    let (pki, ledger, old) = (cluster.pki(), &cluster.ledger_b, cluster.directory().join("old"));
    program("cp -rL")
        .arg(pki.of("operator admin"))
        .arg(&old)
        .output()?;
    let stale = link(&ledger.url(), &old)?;
    let ask = |channel, _| async {
        LedgerServiceClient::new(channel)
            .get_figures(GetFiguresRequest {})
            .await
    };
    stale.ask(WAIT_LIMIT, ask).await?;
    for (number, step) in ["list", "rotate", "renew", "rotate --finish"].iter().enumerate() {
        pki.run(step)?;
        cluster
            .commits(&Transfer::new(format!("T{number}"), 1).within(WAIT_LIMIT))
            .await?;
    }
    let answer = async || format!("{:?}", stale.ask(WAIT_LIMIT, ask).await);
    eventually(async || contains(&answer().await, &["authority was removed"])).await?;
    eventually(async || ledger.exits(0, "in-doubt").await).await?;
    cluster.coordinator.kill_and_restart().await?;
    cluster.wait_joined().await?;
    cluster.commits(&Transfer::new("last", 1)).await?;
    pki.run("revoke coordinator c1")?;
    cluster
        .ledger_b
        .says(&["reconnecting: CERTIFICATE_REVOKED"])
        .await
}

#[tokio::test]
async fn the_admin_port_checks_roles_tokens_and_revocations() -> Result<()> {
    let (plan, (address, _port)) = (plan().await?, free_port()?);
    let (pki, main, tokens) = (plan.pki(), plan.ledger_b.url(), format!("https://{address}"));
    for who in ["viewer vera", "caller app", "viewer ci --token"] {
        pki.issue(who)?;
    }
    let flag = format!("--token-listen={address}");
    let cluster = plan.with(Who::LedgerB, |b| b.argument(flag)).start().await?;
    let list = |who, url| covenant(format!("in-doubt --participant-endpoint {url}")).tls(&pki.of(who));
    let refused = async |who, url, code| {
        eventually(async || list(who, url).exits(5).await?.says(&[code])).await?;
        cluster.ledger_b.says(&[code]).await
    };
    list("viewer vera", &main).exits(0).await?;
    list("viewer ci", &tokens).exits(0).await?;
    refused("caller app", &main, "WRONG_ROLE").await?;
    refused("viewer vera", &tokens, "NO_CREDENTIALS").await?;
    // A broken key leaves the old one in force, and holds up no revocation.
    fs::write(pki.of(OWN).join("tls.key"), "half")?;
    cluster.ledger_b.says(&["TLS_FILES", "tls.key"]).await?;
    pki.run("revoke viewer vera")?;
    pki.run("revoke viewer ci")?;
    refused("viewer ci", &tokens, "TOKEN_REFUSED").await?;
    fs::write(pki.of(OWN).join("access"), "\u{feff}# note\r\ntypo\r\n")?;
    cluster.ledger_b.says(&["access: line 2"]).await?;
    fs::write(pki.of(OWN).join("access"), "")?;
    fs::write(pki.of(OWN).join("token"), "two words")?;
    cluster.ledger_b.says(&["one ASCII word"]).await?;
    refused("viewer vera", &main, "CERTIFICATE_REVOKED").await
}

#[tokio::test]
async fn a_refused_start_or_dial_names_its_cause() -> Result<()> {
    let plan = plan().await?;
    let (pki, foreign) = (plan.pki(), Pki(plan.directory().join("foreign")));
    foreign.run("init")?;
    let (coordinator, ledger) = (plan.coordinator.start().await?, plan.ledger_a.start().await?);
    let clear = Launch::coordinator(&plan.directory().join("clear"))?
        .start()
        .await?;
    let (url, own) = (coordinator.url(), pki.of(OWN));
    for (code, url, files) in [
        ("may not act as", &url, &pki.of("participant ledger-a")),
        ("UNKNOWN_AUTHORITY", &url, &foreign.issue(OWN)?),
        ("WRONG_ROLE", &ledger.url(), &own),
        ("NOT_TLS", &clear.url().replace("http", "https"), &own),
        ("https://", &url.replace("https", "http"), &own),
    ] {
        let command = plan.ledger_b.command()?.args(["--coordinator", url, "--tls-dir"]);
        command.arg(files).spawn()?.says(&[code]).await?;
    }
    let bare = plan.ledger_b.variable("COVENANT_TLS_DIR", "");
    let only_ca = format!("--tls-ca {}/ca.crt", own.display());
    for (flags, said) in [
        ("--listen 0.0.0.0:0", ["TLS_REQUIRED", "--insecure"]),
        ("--tls-dir nowhere", ["TLS_FILES", "nowhere/ca.crt"]),
        (&only_ca, ["TLS_FILES", "needs a certificate"]),
        ("--insecure", ["may do everything", "https needs"]),
    ] {
        bare.command()?.words(flags).exits(2).await?.says(&said)?;
    }
    Ok(())
}

#[tokio::test]
async fn when_the_admin_port_closes_a_connection_both_sides_say_why() -> Result<()> {
    let (plan, ours) = (plan().await?, Authority::new("ours", 99)?);
    let (own, viewer) = (ours.issue("participant/ledger-b")?, ours.issue("viewer/v")?);
    let ledger = plan.ledger_b.clone().tls(&own, &viewer).start().await?;
    let refused = async |(code, logged): (&str, &str)| {
        let scheme = if code == "TLS_REQUIRED" { "http" } else { "https" };
        let list = covenant("in-doubt --participant-endpoint").arg(ledger.url().replace("https", scheme));
        let list = list.tls(&flawed(&ours, "viewer/v", code)?);
        list.exits(7).await?.says(&[code])?;
        // The log lines are those of gRPC's own library, which the README lists.
        ledger.says(&[logged]).await
    };
    let cases = [
        ("TLS_REQUIRED", "WRONG_VERSION_NUMBER"),
        ("NO_CREDENTIALS", "PEER_DID_NOT_RETURN_A_CERTIFICATE"),
        ("CERTIFICATE_EXPIRED", "certificate has expired"),
        ("CERTIFICATE_NOT_YET_VALID", "certificate is not yet valid"),
        ("UNKNOWN_AUTHORITY", "certificate signature failure"),
    ];
    futures_util::future::try_join_all(cases.map(refused)).await?;
    ledger.exits(0, "in-doubt").await.map(drop)
}

#[tokio::test]
async fn an_intermediate_alone_is_trusted_until_it_is_revoked() -> Result<()> {
    let (plan, middle) = (plan().await?, Authority::new("root", 99)?.intermediate()?);
    let own = middle.issue("coordinator/c1")?;
    let _coordinator = plan.coordinator.clone().tls(&own, &own).start().await?;
    let (own, viewer) = (middle.issue("participant/ledger-b")?, middle.issue("viewer/v")?);
    let ledger = plan.ledger_b.clone().tls(&own, &viewer).start().await?;
    ledger.exits(0, "in-doubt").await?;
    fs::write(own.join("access"), "revoked 77")?;
    ledger
        .says(&["no access file", "reconnecting: CERTIFICATE_REVOKED"])
        .await
}

#[tokio::test]
async fn a_channel_trusts_only_the_certificate_that_was_checked() -> Result<()> {
    let script = "
import subprocess, sys
from covenant_base import dialer
from covenant_participant import Credentials, Dialer
to = Dialer(sys.argv[1])
shown = lambda: dialer._fetch_certificate(str(to), Credentials().current)
with to.connect() as channel:
    checked = shown()
    subprocess.run([sys.argv[2], 'pki', 'renew', 'coordinator', 'c1'], check=True)
    while shown() == checked:
        pass
    channel.unary_unary('/grpc.health.v1.Health/Check')(b'')";
    let plan = plan().await?;
    let coordinator = plan.coordinator.start().await?;
    let run = Cmd::new(python().await?).args(["-c", script, &coordinator.url()]);
    let run = run.arg(binary()?).dir(plan.directory()).tls(&plan.pki().of(OWN));
    run.exits(1).await?.says(&["CERTIFICATE_VERIFY_FAILED"])
}

#[tokio::test]
async fn a_decision_by_hand_is_audited_under_the_certificates_name() -> Result<()> {
    let mut cluster = plan()
        .await?
        .crash_at(Who::Coordinator, "c.votes.all:T")
        .start()
        .await?;
    let caller = cluster.send(Transfer::new("T", 1).transaction());
    cluster.coordinator.died_at("c.votes.all").await?;
    caller.abort();
    // A coordinator with a new log answers UNKNOWN, which is quicker than silence.
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    let ledger = &cluster.ledger_b;
    ledger
        .exits(0, "branch resolve T --abort --reason lost --actor eve --yes")
        .await?;
    let audit = ledger.json(0, "audit list").await?;
    audit.has("entries.0.actor=admin")?;
    contains(
        audit.text("entries.0.authenticated_by")?,
        &["certificate ", "; typed: eve"],
    )?;
    ledger.exits(0, "audit verify").await.map(drop)
}

#[tokio::test]
async fn an_action_service_serves_with_a_token_until_it_is_revoked() -> Result<()> {
    let plan = plan().await?;
    let (files, database) = (
        plan.pki().issue("participant shop --token")?,
        plan.directory().join("shop.db"),
    );
    rusqlite::Connection::open(&database)?.execute_batch("CREATE TABLE effect (key text)")?;
    let coordinator = plan.coordinator.start().await?;
    let script =
        Cmd::new(python().await?).arg(repository().join("participant/python/tests/action_service.py"));
    let service = script.arg(coordinator.url()).arg(database).tls(&files).spawn()?;
    let client = covenant_client::Client::with_link(plan.coordinator.link()?);
    let request = ExecuteOnePhaseRequest {
        transaction_id: "one".into(),
        participant: "shop".into(),
        operation: "ok".into(),
        cancel: false,
    };
    let answer = async || format!("{:?}", client.execute_one_phase(&request, WAIT_LIMIT).await);
    eventually(async || contains(&answer().await, &["result: b\"ok\""])).await?;
    plan.pki().run("revoke participant shop")?;
    service.says(&["token is unknown or was revoked"]).await
}
