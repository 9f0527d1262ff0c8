//! Definitions that the coordinator stores, and sagas that are started by their name (G22).

use covenant_tests::prelude::*;
use serde_json::json;
use tokio::net::TcpListener;

use crate::http::curl::Curl;

const FIRST: &str = "
inputs: {amount: integer, lines: {type: list, default: []}}
steps:
  - name: pay
    pivot: true
    do:
      transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: $amount}
      events: [{type: Paid, subject: $saga.id, json: {lines: $lines}}]
";

async fn store(cluster: &Cluster, exit: i32, words: &str, file: &str) -> Result<Ran> {
    let path = cluster.directory().join("order.yaml");
    std::fs::write(&path, file)?;
    cluster
        .covenant(&format!("saga store --reason test {words}"))
        .arg(path)
        .exits(exit)
        .await
}

#[tokio::test]
async fn g22_a_version_never_changes_and_a_repeat_outlives_a_newer_one() -> Result<()> {
    let mut cluster = Plan::new()?.set("log.checkpoint_records", 5).start().await?;
    let curl = Curl(cluster.coordinator.url(), repository());
    let lines = json!([{"sku": "$pay.id", "n": 2}]);
    let (start, order) = (
        "PUT /v1/sagas/S/by-name?max_wait=60s",
        json!({"name": "order", "set": {"amount": 9, "lines": lines}}),
    );
    curl.with(start, &order, "http=422 code=DEFINITION_UNKNOWN")
        .await?;
    store(&cluster, 2, "order@1", FIRST)
        .await?
        .says(&["--set amount=VALUE"])?;
    store(&cluster, 0, "order@1 --set amount=1", FIRST).await?;
    store(&cluster, 0, "order@1 --set amount=2", FIRST)
        .await?
        .says(&["stored already"])?;
    let second = FIRST
        .replace("amount: integer", "price: integer")
        .replace("$amount", "$price");
    store(&cluster, 1, "order@1 --set price=1", &second)
        .await?
        .says(&["OTHER_CONTENT"])?;
    curl.with(start, &order, "http=200").await?;
    let events = curl.gives("GET /v1/events", "events.0.subject=S").await?;
    assert_eq!(*events.at("events.0.json.lines")?, lines);

    store(&cluster, 0, "order@2 --set price=1", &second).await?;
    for id in 0..10 {
        cluster
            .exits(
                0,
                &format!("saga start --stored order --id {id} --set price=1 --wait"),
            )
            .await?;
    }
    store(&cluster, 0, "other@7 --set amount=1", FIRST).await?;
    cluster.coordinator.kill_and_restart().await?;
    let all = "definitions.0.version=1 definitions.1.version=2 definitions.2.name=other";
    cluster.json(0, "saga definitions").await?.has(all)?;
    let highest = cluster.json(0, "saga definitions order").await?;
    contains(highest.text("definitions.0.json")?, &["$price"])?;
    curl.with(start, &order, "http=200").await?;
    curl.with(
        start,
        &json!({"name": "order", "set": {"price": 8}}),
        "http=422 code=OTHER_CONTENT",
    )
    .await?;
    let refused = curl.with("PUT /v1/sagas/T/by-name", &order, "http=400").await?;
    contains(refused.text("detail")?, &["order@2", "price"])?;
    cluster
        .exits(0, "saga start --stored order@1 --id T --set amount=5 --wait")
        .await?;
    cluster
        .exits(0, "audit list -o wide")
        .await?
        .prints(&["order@2 is stored"])?;
    // `ends_with` would look for the records that the checkpoints have replaced.
    cluster.check(&[]).await?;
    assert_eq!(cluster.bob().await?, 24);
    Ok(())
}

#[tokio::test]
async fn g22_definitions_outlive_a_move_and_a_restore() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    store(&cluster, 0, "order@1 --set amount=1", FIRST).await?;
    for way in [
        "covenant move --data-dir c1 --to f --yes; rm -r c1; covenant move --data-dir c1 --from f",
        "covenant backup --data-dir c1 --to g; rm -r c1; covenant restore --data-dir c1 --from g --reason test",
    ] {
        cluster.coordinator.kill()?;
        let script = format!("set -e; {way}; covenant log verify --data-dir c1");
        shell(script).dir(cluster.directory()).exits(0).await?;
        cluster.coordinator.restart().await?;
        cluster
            .json(0, "saga definitions order")
            .await?
            .has("definitions.0.version=1")?;
    }
    Ok(())
}

#[tokio::test]
async fn g22_a_start_by_name_needs_the_right_to_each_service() -> Result<()> {
    let (plan, api) = (Plan::new()?.with_tls()?, TcpListener::bind("127.0.0.1:0").await?);
    let file = plan.directory().join("services.toml");
    std::fs::write(
        &file,
        format!(
            "[api]\nurl = 'http://{}'\ncallers = ['shop']\n",
            api.local_addr()?
        ),
    )?;
    let (shop, other) = (
        plan.pki().issue("caller shop")?,
        plan.pki().issue("caller other")?,
    );
    let cluster = plan.set("http_services", file.display()).start().await?;
    let steps = "steps: [{name: ship, pivot: true, do: {http: api, request: POST /ship}}]";
    store(&cluster, 0, "ship@1", steps).await?;
    for (caller, body, expected) in [
        (&other, json!({"name": "ship"}), "http=403 code=WRONG_NAME"),
        (
            &shop,
            json!({"name": "ship", "set": {"undeclared": 1}}),
            "http=400",
        ),
        (&shop, json!({"name": "ship"}), "http=201"),
    ] {
        let curl = Curl(cluster.coordinator.url(), caller);
        curl.with("PUT /v1/sagas/S/by-name", &body, expected).await?;
    }
    Ok(())
}
