//! The key of an HTTP step: as `$step.key`, as a hash, after an operator's retry, and in `covenant saga keys` (G20).

use covenant_tests::prelude::*;
use serde_json::json;

use super::http_server::{Listener, Request};

struct Rig {
    cluster: Cluster,
    api: Listener,
}

impl Rig {
    /// The service `short` takes keys of at most 20 characters, and `api` takes all.
    async fn new() -> Result<Self> {
        let (plan, api) = (Plan::new()?, Listener::new().await?);
        let (file, url) = (plan.directory().join("services.toml"), api.address()?);
        let services = format!("api.url = 'http://{url}'\nshort = {{url = 'http://{url}', key_length = 20}}");
        std::fs::write(&file, services)?;
        let cluster = plan.set("http_services", file.display()).start().await?;
        Ok(Self { cluster, api })
    }

    fn saga(&self, words: &str, steps: &str) -> Result<Cmd> {
        let file = self.cluster.directory().join("saga.yaml");
        std::fs::write(&file, format!("steps: [{steps}]"))?;
        Ok(self.cluster.covenant(&format!("saga {words}")).arg(file))
    }

    async fn keys(&self, id: &str) -> Result<Vec<String>> {
        let listed = self.cluster.json(0, &format!("saga keys '{id}'")).await?;
        let keys = listed["keys"].as_array().context("no keys")?.iter();
        Ok(keys
            .filter_map(|one| Some(one["key"].as_str()?.to_owned()))
            .collect())
    }

    /// The next request, which must have this key in its header.
    async fn expect(&self, line: &str, key: &str) -> Result<Request> {
        let request = self.api.expect(line).await?;
        assert_eq!(request.header("idempotency-key"), key);
        Ok(request)
    }
}

const SHIP: &str = "{name: ship, pivot: true, do: {http: api, request: POST /ship}}";

#[tokio::test]
async fn g20_the_key_in_a_body_is_that_of_the_header_also_after_a_kill_and_a_retry() -> Result<()> {
    let (mut rig, id) = (Rig::new().await?, r#"order-"$7"-long-enough"#);
    let charge = "{name: charge, do: {http: short, request: POST /charges, repeatable: true, grace: 1ms, json: {key: $step.key}}, \
                  undo: {http: api, request: POST /refunds, json: {key: $step.key, money: $charge.money}}}";
    rig.saga(&format!("start --id '{id}'"), &format!("{charge}, {SHIP}"))?
        .exits(0)
        .await?;
    let keys = rig.keys(id).await?;
    assert_eq!(keys[0].len(), 20);
    assert_eq!(keys[1..], [format!("{id}/1/undo"), format!("{id}/2/do")]);
    let first = rig.expect("POST /charges", &keys[0]).await?;
    assert_eq!(first.body, json!({"key": keys[0]}).to_string());
    rig.cluster.coordinator.kill_and_restart().await?;
    let repeat = rig.expect("POST /charges", &keys[0]).await?;
    assert_eq!(repeat.body, first.body);
    let padded = format!(
        r#"{{"money": {{"value": 10.50,{}"tags": ["$step.key", "a b"]}}}}"#,
        " ".repeat(2_000)
    );
    repeat.answer("200 OK", &padded).await?;
    rig.expect("POST /ship", &keys[2])
        .await?
        .answer("422 No", "")
        .await?;
    let retried = format!("{id}/1/undo/1");
    for (key, status, state) in [(&keys[1], "400 No", "STUCK"), (&retried, "200 OK", "COMPENSATED")] {
        let refund = rig.expect("POST /refunds", key).await?;
        let money = r#"{"value":10.50,"tags":["$step.key","a b"]}"#;
        assert_eq!(
            refund.body,
            format!(r#"{{"key":{},"money":{money}}}"#, json!(key))
        );
        refund.answer(status, "").await?;
        let (line, expected) = (format!("saga get '{id}'"), format!("state={state}"));
        eventually(async || {
            rig.cluster
                .shows(if state == "STUCK" { 8 } else { 1 }, &line, &expected)
                .await
        })
        .await?;
        if state == "STUCK" {
            rig.cluster
                .exits(0, &format!("saga resolve retry '{id}' --reason test --yes"))
                .await?;
        }
    }
    assert_eq!(rig.keys(id).await?, [&*keys[0], &keys[1], &retried, &keys[2]]);
    rig.cluster.exits(3, "saga keys other").await.map(drop)
}

#[tokio::test]
async fn g20_the_key_is_encoded_in_a_query_or_a_form_and_is_a_hash_in_a_path() -> Result<()> {
    let rig = Rig::new().await?;
    let steps = "{name: a, undo: none, do: {http: api, request: 'POST /a?key=$step.key', form: {key: $step.key}}}, \
                 {name: b, undo: none, backoff: 1ms, do: {http: api, request: POST /b, repeatable: false, grace: 1ms, \
                 lookup: {request: GET /b/$step.key, done: [200]}}}, \
                 {name: c, pivot: true, do: {http: api, request: PUT /c/$step.key}}";
    rig.saga("start --id ../x&y", steps)?.exits(0).await?;
    let (keys, encoded) = (rig.keys("../x&y").await?, "key=..%2Fx%26y%2F1%2Fdo");
    assert_eq!(Vec::from_iter(keys.iter().map(String::len)), [11, 36, 36]);
    let first = rig.expect(&format!("POST /a?{encoded}"), "../x&y/1/do").await?;
    assert_eq!(first.body, encoded);
    first.answer("200 OK", "").await?;
    drop(rig.expect("POST /b", &keys[1]).await?);
    rig.expect(&format!("GET /b/{}", keys[1]), "")
        .await?
        .answer("200 OK", "")
        .await?;
    rig.expect(&format!("PUT /c/{}", keys[2]), &keys[2])
        .await
        .map(drop)
}

#[tokio::test]
async fn g20_a_step_named_step_keeps_its_field_and_only_http_requests_have_the_key() -> Result<()> {
    let rig = Rig::new().await?;
    let steps = "{name: step, undo: none, do: {http: api, request: POST /a}}, \
                 {name: b, pivot: true, do: {http: api, request: PUT /b/$step.key}}";
    rig.saga("start --id old", steps)?.exits(0).await?;
    rig.expect("POST /a", "old/1/do")
        .await?
        .answer("200 OK", r#"{"key": 7}"#)
        .await?;
    rig.expect("PUT /b/7", "old/2/do").await?;
    for (work, way_out) in [
        ("action: a, json: {key: $step.key}", "only in an HTTP request"),
        ("action: a, text: $step.key", "the key of a step"),
        ("http: api, request: PUT /a/$step.kex", "did you mean $step.key?"),
        (
            "http: api, request: PUT /a/$step.key, pending-if: {s: wait}",
            "take it out of the path",
        ),
    ] {
        let steps = format!("{{name: a, undo: none, do: {{{work}}}}}, {SHIP}");
        rig.saga("start --id new", &steps)?
            .exits(2)
            .await?
            .says(&[way_out])?;
    }
    let with_input =
        "{name: a, pivot: true, do: {http: api, request: PUT /a/$step.key}}]\ninputs: {step: object} #";
    let checked = rig
        .saga("start --id new --set step={}", with_input)?
        .exits(2)
        .await?;
    checked.says(&["an input has no fields"])
}
