//! Sagas over HTTP: their statuses, and that a body means what the same definition file means.

use covenant_tests::prelude::*;
use serde_json::json;

use crate::http::curl::{Curl, transfer};

/// It has every key of a definition file. No service takes its action, so it stays open.
fn every_key() -> Value {
    let reservation = json!({"account": "ledger-a/alice", "reservation": "r"});
    let mut reserve = reservation.clone();
    (reserve["amount"], reserve["expires-after"], reserve["currency"]) =
        (9.into(), "1d 90m".into(), "THB".into());
    json!({"name": "all", "owner": "shop", "steps": [
        {"name": "hold", "attempts": 3, "backoff": "1.5s", "timeout": "40s", "owner": "bank",
         "do": {"reserve": reserve, "description": "held\n"}, "undo": {"release": reservation}},
        {"name": "book", "deadline": "1h", "undo": "none", "do": {"action": "seats", "json": {"z": [1.5, "é\""], "a": null}}},
        {"name": "note", "together": true, "undo": {"action": "seats", "base64": "/w=="}, "do": {"action": "seats", "text": "$x"}},
        {"name": "pay", "pivot": true, "do": {
            "post": {"from": "ledger-a/alice", "to": "ledger-b/bob", "amount": 9, "reservation": "r"},
            "version": {"account": "ledger-b/carol", "is": 1},
            "branches": [{"participant": "other", "text": "t", "append-result": "book"}],
            "events": [{"type": "A", "subject": "s", "json": {}, "attributes": {"k": "v"}},
                       {"type": "B", "subject": "s", "text": "<a/>", "content-type": "text/xml"}]}},
        {"name": "mail", "must-succeed": true, "do": {"action": "mail", "uses": ["book"]}},
    ]})
}

#[tokio::test]
async fn a_saga_is_201_until_it_ends_and_the_command_sends_the_same_definition() -> Result<()> {
    let cluster = Cluster::start().await?;
    let curl = Curl(cluster.coordinator.url(), repository());
    let pay = json!({"steps": [{"name": "pay", "pivot": true, "do": transfer(2)}]});
    curl.with(
        "PUT /v1/sagas/paid?max_wait=60s",
        &pay,
        "http=200 state=COMPLETED",
    )
    .await?;
    let mut old = pay.clone();
    old["created"] = "2001-01-01T00:00:00Z".into();
    let old = curl
        .with("PUT /v1/sagas/old", &old, "http=202 outcome=UNKNOWN")
        .await?;
    contains(old.text("detail")?, &["the current time as `created`"])?;
    curl.gives("POST /v1/sagas/paid/cancel", "http=422").await?;
    curl.with("PUT /v1/sagas/paid", &every_key(), "http=422 code=OTHER_CONTENT")
        .await?;
    curl.gives("GET /v1/sagas/none", "http=404 code=NOT_FOUND")
        .await?;

    curl.with("PUT /v1/sagas/all", &every_key(), "http=201 state=RUNNING")
        .await?;
    let file = cluster.directory().join("all.json");
    std::fs::write(&file, format!("{:#}", every_key()))?;
    cluster
        .exits(0, &format!("saga start {} --id all", file.display()))
        .await?;
    eventually(async || {
        curl.gives("GET /v1/sagas/all", "http=202 steps.0.do.state=DONE")
            .await
    })
    .await?;
    eventually(async || {
        curl.with("PUT /v1/sagas/all?max_wait=50ms", &every_key(), "http=201")
            .await
    })
    .await?;
    curl.gives(
        "GET /v1/sagas?state=RUNNING",
        "sagas.0.saga_id=all next_page_token=null",
    )
    .await?;

    curl.with(
        "POST /v1/sagas/all/cancel",
        &json!({"reason": "sold-out"}),
        "http=200",
    )
    .await?;
    let ended = "http=409 code=COMPENSATED saga.steps.0.undo.state=DONE";
    let ended = eventually(async || curl.gives("GET /v1/sagas/all", ended).await).await?;
    contains(ended.text("detail")?, &["sold-out"])?;
    let alice = format!("accounts.0.reserved=0 accounts.0.available={}", OPENING - 2);
    let ledger = Curl(cluster.ledger_a.url(), repository());
    eventually(async || ledger.gives("GET /v1/accounts", &alice).await).await?;
    Ok(())
}
