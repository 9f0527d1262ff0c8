//! A saga that is started over HTTP has inputs and HTTP steps, and its service completes a step over HTTP.

use std::sync::Arc;

use covenant_tests::prelude::*;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::http::curl::Curl;

/// Answers every request with 202, and notes its first line.
async fn accept_all(listener: TcpListener, seen: Arc<Mutex<Vec<String>>>) -> Result<()> {
    let mut open = Vec::new();
    loop {
        let (mut socket, mut line) = (BufReader::new(listener.accept().await?.0), String::new());
        socket.read_line(&mut line).await?;
        seen.lock().await.push(line);
        socket
            .write_all(b"HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
            .await?;
        // Closing with an unread body would reset the connection.
        open.push(socket);
    }
}

#[tokio::test]
async fn inputs_and_http_steps_mean_what_they_mean_in_a_file() -> Result<()> {
    let (plan, listener) = (Plan::new()?, TcpListener::bind("127.0.0.1:0").await?);
    let (services, seen) = (plan.directory().join("services.toml"), Arc::default());
    std::fs::write(
        &services,
        format!("[pay]\nurl = 'http://{}'\n", listener.local_addr()?),
    )?;
    tokio::spawn(accept_all(listener, Arc::clone(&seen)));
    let cluster = plan.set("http_services", services.display()).start().await?;
    let curl = Curl(cluster.coordinator.url(), repository());

    let mut saga = json!({
        "inputs": {"amount": "integer", "note": "text", "fee": {"type": "number", "default": 1.5}},
        "steps": [
            {"name": "charge",
             "do": {"http": "pay", "request": "post /charges?note=$note", "json": {"n": "$amount", "fee": "$fee"},
                    "refused": [409], "retry": [503], "done": [200], "grace": "2s", "repeatable": false, "keep": ["fee"]},
             "undo": {"http": "pay", "request": "POST /refunds", "repeat-within": "2h",
                      "form": {"of": "$charge.id", "why": "$note", "n": 1}}},
            {"name": "book", "pivot": true, "do": {
                "transfer": {"from": "ledger-a/alice", "to": "ledger-b/bob", "amount": "$amount"},
                "events": [{"type": "Paid", "subject": "$saga.id", "json": {"charge": "$charge.id", "note": "$note"}}]}},
        ],
    });
    let file = cluster.directory().join("saga.json");
    std::fs::write(&file, saga.to_string())?;
    let note = "$charge.id&\"";
    wrong_values(&curl, saga.clone()).await?;
    saga["set"] = json!({"amount": 9, "note": note});
    curl.with("PUT /v1/sagas/S", &saga, "http=201").await?;
    let repeat = cluster.covenant("saga start --id S --set amount=9");
    repeat
        .arg(format!("--set=note={note}"))
        .arg(file)
        .exits(0)
        .await?;
    eventually(async || curl.gives("GET /v1/sagas/S", "steps.0.do.state=ACCEPTED").await).await?;
    assert_eq!(
        *seen.lock().await,
        ["POST /charges?note=%24charge.id%26%22 HTTP/1.1\r\n"]
    );

    let done = json!({"outcome": "DONE", "json": {"id": 17}});
    for key in ["S/1/do", "S%2F1%2Fdo"] {
        curl.with(&format!("PUT /v1/actions/{key}"), &done, "http=200")
            .await?;
    }
    curl.with(
        "PUT /v1/sagas/S?max_wait=60s",
        &saga,
        "http=200 steps.0.do.result.json.id=17",
    )
    .await?;
    let events = curl.gives("GET /v1/events", "events.0.subject=S").await?;
    assert_eq!(*events.at("events.0.json")?, json!({"charge": 17, "note": note}));
    cluster.ends_with(9).await
}

async fn wrong_values(curl: &Curl<'_>, mut saga: Value) -> Result<()> {
    for (set, says) in [
        (json!({"amount": 9}), "inputs.note: it has no value"),
        (json!({"amount": 1.5, "note": ""}), "give a whole number"),
        (
            json!({"amount": 9, "note": "", "other": 1}),
            "set.other: there is no such input",
        ),
        (json!({"amount": 9, "note": {}}), "give one text"),
    ] {
        saga["set"] = set;
        contains(
            curl.with("PUT /v1/sagas/S", &saga, "http=400")
                .await?
                .text("detail")?,
            &[says],
        )?;
    }
    let repeated = json!({"set": {"a": "x".repeat(2_000)}, "steps": [
        {"name": "s", "pivot": true, "do": {"action": "s", "text": "$a".repeat(2_000)}}]});
    let refused = curl.with("PUT /v1/sagas/S", &repeated, "http=400").await?;
    contains(refused.text("detail")?, &["MAX_PLACEHOLDER_BYTES"])?;
    Ok(())
}
