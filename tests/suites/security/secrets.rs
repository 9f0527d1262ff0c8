//! Plants a marker in every secret, and looks for it in all that the command writes.

use std::os::unix::process::ExitStatusExt;

use covenant_tests::metrics::page;
use covenant_tests::prelude::*;
use covenant_tests::relay::{SECRET, Webhook, event, publish};
use covenant_tests::server::free_port;
use rustix::process::Signal;

const MARKER: &str = "5ec2e75ec2e75ec2";

/// A shell line, in which `$S` is the marker and nobody listens at `$H`, and what it must say.
const CASES: &str = r#"
covenant status --endpoint ftp://u:$S@$H -o json | argument 3 seems to hold a secret
COVENANT_ENDPOINT=http://u:$S@$H covenant status --help | u:***@
covenant status "postgres://u:a b@$S@$H" | unexpected argument
covenant status --endpoint https://$H --token-file covenant_$S$S$S$S | covenant_***
COVENANT_RELAY_TO=http://$H/$S covenant relay --help | COVENANT_RELAY_TO
COVENANT_PUSH_URL=http://$H/$S covenant notify --help | COVENANT_PUSH_URL
$RELAY --to http://$H --secret-file whsec_$S --log-format json | "message":"argument 9 seems
echo sasl.password:$S== >f; $RELAY --to kafka://$H/t --kafka-properties f | line 1
covenant notification list --database "postgres://u@$H/d?password=$S" | PGPASSFILE
echo "password = '$S'" >f; covenant config show --config f | unknown field `password`
echo $S== >f; covenant config show --config f | line 1
echo "otlp_endpoint = http://u:$S@$H" >f; covenant config show --config f | u:***@
echo "otlp_endpoint = 'http://u:$S@$H'" >f; covenant config show --config f | u:***@
covenant config show --otlp-endpoint "u://u:\"$S@$H" -o json | u:***@
COVENANT_TLS_KEY=$(printf '%s\n' '-----BEGIN PRIVATE KEY-----' $S) covenant config show | KEY-----***
COVENANT_TOKN=$S covenant config show | COVENANT_TOKN names no
COVENANT_SMTP_PASSWORD=$S covenant config show -o json | "COVENANT_SMTP_PASSWORD": "***"
COVENANT_TOKEN=$S covenant config show -o wide | (secret)
PGPASSWORD=$S covenant config show --otlp-endpoint http://u:$S@$H >f && covenant config show --config f && cat f | PGPASSWORD=***"#;

fn is_clean(text: &str, secret: &str) -> Result<()> {
    let leak = text.lines().find(|line| line.contains(secret));
    ensure!(leak.is_none(), "{leak:?}");
    Ok(())
}

#[tokio::test]
async fn errors_help_and_the_configuration_show_no_secret() -> Result<()> {
    let (directory, (nobody, _reserved)) = (scratch()?, free_port()?);
    for (line, expected) in CASES.lines().filter_map(|line| line.split_once(" | ")) {
        let names =
            format!("S={MARKER} H={nobody}; RELAY=\"covenant relay --consumer c --endpoint http://$H\"");
        let ran = shell(format!("{names}; ({line}) 2>&1 || true"))
            .dir(&directory)
            .exits(0)
            .await?;
        is_clean(&ran.stdout, MARKER)
            .and(ran.prints(&[expected]))
            .context(line)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_webhooks_secrets_reach_no_log_metric_or_dead_letter() -> Result<()> {
    let (cluster, hook) = (Cluster::start().await?, Webhook::start("http", "*=418").await?);
    let url = hook.url.replace("//", &format!("//u:a{MARKER}@")) + &format!("/b{MARKER}?x=c{MARKER}");
    let relay = cluster.covenant("relay --consumer c --metrics-listen 127.0.0.1:0");
    let relay = relay
        .env("COVENANT_RELAY_TO", url)
        .env("COVENANT_WEBHOOK_SECRET", SECRET);
    let mut relay = relay.env("COVENANT_LOG", "trace").spawn()?;
    let ready: Value = relay.first_line(WAIT_LIMIT).await?.parse()?;
    publish(&cluster, "T", &[event("a", 1)]).await?;
    let mut all = eventually(async || {
        let letters = format!(
            "{:?}",
            cluster.client().feed().dead_letters("c", WAIT_LIMIT).await?
        );
        contains(&letters, &["/***?x=*** Basic ***"]).map(|()| letters)
    })
    .await?;
    all += &page(ready.text("metrics_listen")?, "/metrics").await?.text;
    all += &relay.stderr().join("\n");
    is_clean(&all, MARKER).and(is_clean(&all, &SECRET["whsec_".len()..]))
}

#[tokio::test]
async fn a_token_and_the_collectors_key_reach_no_log_or_audit() -> Result<()> {
    let collector = covenant_tests::collector::Collector::start().await?;
    collector
        .state()
        .answers
        .push(Err(tonic::Status::unauthenticated(format!("bad key {MARKER}"))));
    let plan = Plan::new()?.with_tls()?.with(Who::Coordinator, |launch| {
        launch
            .variable("COVENANT_LOG", "trace")
            .variable("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url())
            .variable("OTEL_EXPORTER_OTLP_HEADERS", format!("key=Bearer%20{MARKER}"))
    });
    let (mut cluster, mut transaction) = (plan.start().await?, Transfer::new("T", 1).transaction());
    let olga = cluster.pki().issue("operator olga --token")?;
    transaction.trace = Some(covenant_tests::collector::caller(
        &"1".repeat(32),
        &"2".repeat(16),
        true,
    ));
    cluster.send(transaction).await??;
    cluster.coordinator.says(&["bad key ***"]).await?;
    eventually(async || {
        cluster
            .covenant("coordinator drain --reason test --yes")
            .tls(&olga)
            .exits(0)
            .await
    })
    .await?;
    let audit = cluster.exits(0, "audit list -o json").await?;
    audit.prints(&["olga"])?;
    let all = audit.stdout + &cluster.coordinator.process().stderr().join("\n");
    is_clean(&all, MARKER).and(is_clean(
        &all,
        std::fs::read_to_string(olga.join("token"))?.trim(),
    ))
}

#[tokio::test]
async fn an_abort_dumps_no_core_unless_dumps_are_turned_on() -> Result<()> {
    let directory = scratch()?;
    let start = async |dumps: &str| {
        let line = "ulimit -c $(ulimit -Hc); exec covenant serve --data-dir d --listen 127.0.0.1:0";
        let mut server = shell(line)
            .dir(&directory)
            .env("COVENANT_CORE_DUMPS", dumps)
            .spawn()?;
        server.first_line(WAIT_LIMIT).await?;
        let filter = std::fs::read_to_string(format!("/proc/{}/coredump_filter", server.id()))?;
        anyhow::Ok((server, filter))
    };
    let (mut server, filter) = start("").await?;
    covenant_tests::process::signal(server.id(), Signal::ABORT)?;
    ensure!(!server.exited(WAIT_LIMIT).await?.core_dumped() && filter == "00000000\n");
    ensure!(start("true").await?.1 == std::fs::read_to_string("/proc/self/coredump_filter")?);
    Ok(())
}
