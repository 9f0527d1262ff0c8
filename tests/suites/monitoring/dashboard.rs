//! The dashboard: every query shows something of a cluster that runs.

use covenant_tests::databases::{Database, Manual, ORDERS};
use covenant_tests::etcd::Etcd;
use covenant_tests::machine::start;
use covenant_tests::prelude::*;
use covenant_tests::prometheus::Prometheus;

use super::watched_plan;

async fn database_with_a_prepared_branch(cluster: &Cluster) -> Result<(Process, Database)> {
    let orders = Database::postgres(ORDERS, &[]).await?;
    let agent = covenant("database run --coordinator").args([cluster.coordinator.url(), orders.named_url()]);
    let agent = agent.spawn()?;
    let mut open = Manual::begin(cluster.client(), Duration::from_secs(60))?;
    eventually(async || open.prepare(&orders, "SELECT 1").await).await?;
    Ok((agent, orders))
}

fn queries() -> Result<Vec<String>> {
    let text = std::fs::read_to_string(repository().join("deploy/grafana/covenant.json"))?;
    let dashboard: Value = serde_json::from_str(&text)?;
    let panels = dashboard["panels"].as_array().context("it has panels")?;
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array());
    let queries: Vec<String> = targets
        .flatten()
        .filter_map(|target| target["expr"].as_str().map(str::to_owned))
        .collect();
    ensure!(
        queries.len() >= panels.len(),
        "each panel asks something: {queries:?}"
    );
    Ok(queries)
}

#[tokio::test]
async fn every_query_of_the_dashboard_has_an_answer() -> Result<()> {
    let queries = queries()?;
    let plan = watched_plan()?.with(Who::LedgerB, |launch| launch.crash_at("p.vote.sent:T"));
    let mut cluster = plan.start().await?;
    std::fs::write(
        cluster.directory().join("nobody"),
        "account,name,email,push_token",
    )?;
    let (gateway, _port) = covenant_tests::server::free_port()?;
    let notify = format!("notify --recipients nobody --push http://{gateway} --metrics-listen 127.0.0.1:0");
    // One process has a certificate, and denies a request.
    let issue = shell("covenant pki init; covenant pki issue consumer notify");
    issue.dir(cluster.directory()).exits(0).await?;
    let notify = notify + " --tls-dir pki/consumer-notify --insecure";
    let mut notify = cluster.covenant(&notify).dir(cluster.directory()).spawn()?;
    let ready: Value = serde_json::from_str(&notify.first_line(WAIT_LIMIT).await?)?;
    let url = format!("https://{}/metrics", ready.text("metrics_listen")?);
    let curl = program("curl --fail --noproxy * --cacert pki/ca.crt --oauth2-bearer wrong");
    curl.arg(url).dir(cluster.directory()).exits(22).await?;
    let (etcd, (_agent, orders)) = (
        Etcd::start(1, "").await?,
        database_with_a_prepared_branch(&cluster).await?,
    );
    let member = |name: &str, url: String| {
        let serve = format!(
            "serve --init --data-dir {name} --listen 127.0.0.1:0 --metrics-listen 127.0.0.1:0 --log {url}"
        );
        start(covenant(serve).dir(cluster.directory()))
    };
    let (first, second) =
        tokio::try_join!(member("on-etcd", etcd.url()), member("in-postgres", orders.url()))?;
    let others = [
        ready.text("metrics_listen")?,
        first.1.text("metrics_listen")?,
        second.1.text("metrics_listen")?,
    ];
    let prometheus = Prometheus::watching_with(&cluster, &others).await?;
    cluster.commits(&Transfer::new("before", 1)).await?;
    let consumer = covenant_client::v1::SubscribeRequest {
        consumer: "idle".into(),
        ..Default::default()
    };
    cluster.client().feed().subscribe(&consumer, WAIT_LIMIT).await?;
    cluster
        .exits(0, &format!("{TRANSFER} --amount 1 --event"))
        .await?;
    let saga = "steps: [{name: book, undo: none, attempts: 1000, do: {action: seats, text: x}}]";
    std::fs::write(cluster.directory().join("saga.yaml"), saga)?;
    let start = cluster.covenant("saga start --id S saga.yaml");
    start.dir(cluster.directory()).exits(0).await?;
    // What is in doubt is shown only while something is.
    cluster.commits(&Transfer::new("T", 1)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    for query in queries {
        let query = query.replace("$__rate_interval", "30s");
        wait_until(&query, WAIT_LIMIT, async || {
            let samples = prometheus.query(&query).await?;
            ensure!(!samples.is_empty(), "it shows nothing");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
