//! HTTP steps against a service that reports outcomes in its own ways: in fields, in headers, and when it is asked (G16, G17, G21).

use std::fs;

use covenant_tests::prelude::*;
use covenant_tests::server::Server;

use super::http_server::{Listener, Request};

/// A coordinator that knows one server as the services `api` and `oauth`.
struct Rig {
    coordinator: Server,
    api: Listener,
    directory: tempfile::TempDir,
}

impl Rig {
    async fn new() -> Result<Self> {
        let (directory, api) = (scratch()?, Listener::new().await?);
        let settings = format!(
            "[api]\nurl = 'http://{0}/v1'\n\
             [oauth]\nurl = 'http://{0}/v1'\nkey_header = 'Request-Id'\nkey_length = 16\n\
             oauth = {{token_url = 'http://{0}/token', client_id = 'shop', client_secret_file = 'secret', scope = 'a b'}}\n",
            api.address()?
        );
        let file = |name| directory.path().join(name);
        fs::write(file("services.toml"), settings)?;
        fs::write(file("secret"), "open-sesame\r\n")?;
        let launch = Launch::coordinator(&file("data"))?.argument("--http-services");
        let coordinator = launch.argument(file("services.toml")).start().await?;
        Ok(Self {
            coordinator,
            api,
            directory,
        })
    }

    /// Runs `covenant saga WORDS` with a charge that has these keys, and a shipment.
    fn saga(&self, words: &str, charge: &str, refund: &str) -> Result<Cmd> {
        let file = self.directory.path().join("saga.yaml");
        let repeats = if charge.contains("repeatable") {
            ""
        } else {
            "repeatable: true, "
        };
        let steps = format!(
            "steps: [{{name: charge, backoff: 10ms, attempts: 3, do: {{request: POST /charges, grace: 100ms, {repeats}{charge}}}, \
             undo: {{http: api, request: '{refund}', repeatable: true}}}}, {{name: ship, pivot: true, do: {{http: api, request: POST /ship}}}}]"
        );
        fs::write(&file, steps)?;
        let command = covenant(format!("saga {words}")).arg(file);
        Ok(command.env("COVENANT_ENDPOINT", self.coordinator.url()))
    }

    async fn start(&self, id: &str, charge: &str, refund: &str) -> Result<()> {
        self.saga(&format!("start --id {id}"), charge, refund)?
            .exits(0)
            .await
            .map(drop)
    }

    async fn answers(&self, line: &str, status: &str, body: &str) -> Result<()> {
        self.api.expect(line).await?.answer(status, body).await
    }

    /// The shipment is refused, so the refund must come with this line.
    async fn refunds(&self, id: &str, line: &str) -> Result<String> {
        self.answers("POST /v1/ship", "422 No", "").await?;
        self.answers(line, "200 OK", "").await?;
        self.ends(id, 1, "COMPENSATED").await
    }

    /// Returns everything that is shown about the saga.
    async fn ends(&self, id: &str, exit: i32, state: &str) -> Result<String> {
        let shown = eventually(async || {
            let shown = self.coordinator.json(exit, &format!("saga get {id}")).await?;
            shown.has(&format!("state={state}")).map(|()| shown)
        });
        let shown = shown.await?.to_string();
        self.api.has_nothing().await.map(|()| shown)
    }
}

const CHARGE: &str = "POST /v1/charges";

#[tokio::test]
async fn g16_a_field_decides_and_a_header_or_an_item_names_the_charge() -> Result<()> {
    let rig = Rig::new().await?;
    let charge = "http: api, refused-if: {resultCode: [Refused, Error]}, key-header: Request-Id";
    rig.start("declined", charge, "POST /refunds").await?;
    let request = rig.api.expect(CHARGE).await?;
    assert_eq!(
        ["request-id", "idempotency-key"].map(|name| request.header(name)),
        ["declined/1/do", ""]
    );
    request.answer("200 OK", r#"{"resultCode": "Refused"}"#).await?;
    rig.ends("declined", 1, "COMPENSATED").await?;

    for (id, refund, line) in [
        (
            "whole",
            "POST ${charge.headers.location}/refund",
            "POST /v1/c/7/refund",
        ),
        (
            "segment",
            "DELETE /c/$charge.headers.Location.id",
            "DELETE /v1/c/7",
        ),
        ("item", "DELETE /c/$charge.items[1].id", "DELETE /v1/c/8"),
    ] {
        rig.start(id, "http: api", refund).await?;
        rig.answers(
            CHARGE,
            "201 Made\r\nLOCATION: c/7",
            r#"{"items": [{}, {"id": 8}]}"#,
        )
        .await?;
        rig.refunds(id, line).await?;
    }
    for (charge, refund, way_out) in [
        ("", "DELETE /c/$charge.items[*].id", "items[0].id"),
        ("", "DELETE /c/$charge", "$charge.id"),
        ("", "DELETE /c/$charge.headers.location", "location.id"),
        (", poll: {request: GET /jobs}", "POST /r", "done-if"),
        (", lookup: {request: POST /search, done: [200]}", "POST /r", "GET"),
        (
            ", lookup: {request: GET /c/$ship.id, done: [200]}",
            "POST /r",
            "ends before",
        ),
        (", done-if: [ok]", "POST /r", "a value or a list"),
        (", done-if: {id: $saga.id}", "POST /r", "no placeholders"),
        (", refused-if: {error: '*'}", "POST /r", "add `done-if`"),
        (
            ", done: [202], poll: {request: GET /j, done: [200]}",
            "POST /r",
            "never be sent",
        ),
        (", keep: [headers.Set-Cookie]", "POST /r", "a secret"),
        ("", "DELETE /c/$charge.headers.charge-id", "in braces"),
        (", key-header: Host", "POST /r", "free header"),
    ] {
        let check = rig.saga("check", &format!("http: api{charge}"), refund)?;
        check.exits(2).await?.says(&[way_out])?;
    }
    Ok(())
}

#[tokio::test]
async fn g17_a_refused_repeat_is_believed_only_if_it_is_stored_or_looked_up() -> Result<()> {
    let rig = Rig::new().await?;
    let lookup = ", lookup: {request: GET /charges?order=$saga.id, at: 'data[0]', done-if: {paid: true}}";
    for (id, keys, found, (exit, state)) in [
        ("doubted", "", None, (8, "STUCK")),
        ("stored", ", refusal-is-stored: true", None, (1, "COMPENSATED")),
        ("absent", lookup, Some(r#"{"data": []}"#), (1, "COMPENSATED")),
    ] {
        rig.start(id, &format!("http: api{keys}"), "POST /refunds")
            .await?;
        drop(rig.api.expect(CHARGE).await?);
        // It is asked once or twice, depending on whether the grace period has ended.
        let refuse = async {
            while let Ok(stream) = rig.api.accept().await {
                let request = super::http_server::Request::read(stream).await?;
                match found.filter(|_| request.head.starts_with("GET /v1/charges?order=")) {
                    Some(body) => request.answer("200 OK", body).await?,
                    None => request.answer("402 Used", "").await?,
                }
            }
            bail!("the server has ended")
        };
        tokio::select! {
            ended = rig.ends(id, exit, state) => drop(ended?),
            failed = refuse => return failed,
        }
    }
    for (id, keys) in [("found", ""), ("once", ", repeatable: false")] {
        rig.start(id, &format!("http: api{keys}{lookup}"), "DELETE /c/$charge.id")
            .await?;
        drop(rig.api.expect(CHARGE).await?);
        if keys.is_empty() {
            rig.answers(CHARGE, "402 Used", "").await?;
        }
        let found = r#"{"data": [{"id": 9, "paid": true}]}"#;
        rig.answers(&format!("GET /v1/charges?order={id}"), "200 OK", found)
            .await?;
        rig.refunds(id, "DELETE /v1/c/9").await?;
    }
    Ok(())
}

#[tokio::test]
async fn g21_an_accepted_request_is_polled_for_across_a_kill_and_never_sent_again() -> Result<()> {
    let mut rig = Rig::new().await?;
    let charge = "http: api, repeatable: false, poll: {request: GET $response.headers.location, \
                  done-if: {state: paid}, refused-if: {state: failed}, pending-if: {state: running}}";
    let (accepted, poll) = ("202 Later\r\nlocation: /v1/jobs/1", "GET /v1/jobs/1");
    rig.start("polled", charge, "DELETE /c/$charge.id/$charge.fee")
        .await?;
    rig.answers(CHARGE, accepted, r#"{"id": 5}"#).await?;
    // These are more tries than the step has attempts.
    for (status, body) in [
        ("200 OK", r#"{"state": "running"}"#),
        ("400 Bad", ""),
        ("202 Later", ""),
        ("404 No", ""),
    ] {
        rig.answers(poll, status, body).await?;
    }
    let unanswered = rig.api.expect(poll).await?;
    rig.coordinator.kill_and_restart().await?;
    drop(unanswered);
    rig.answers(poll, "200 OK", r#"{"state": "paid", "fee": 2}"#)
        .await?;
    rig.refunds("polled", "DELETE /v1/c/5/2").await?;

    rig.start("failed", charge, "POST /refunds").await?;
    rig.answers(CHARGE, accepted, "").await?;
    rig.answers(poll, "200 OK", r#"{"state": "failed"}"#).await?;
    rig.ends("failed", 1, "COMPENSATED").await?;

    rig.start("elsewhere", charge, "POST /refunds").await?;
    rig.answers(CHARGE, "202 Later\r\nlocation: /admin", "").await?;
    contains(
        &rig.ends("elsewhere", 8, "STUCK").await?,
        &["not below the service's url"],
    )
}

#[tokio::test]
async fn g21_what_a_question_cannot_prove_is_not_believed() -> Result<()> {
    let rig = Rig::new().await?;
    // The first request may have succeeded, although the job of its repeat has failed.
    let polled =
        "http: api, poll: {request: GET /jobs/1, done-if: {state: paid}, refused-if: {state: failed}}";
    rig.start("repeat", polled, "POST /refunds").await?;
    drop(rig.api.expect(CHARGE).await?);
    rig.answers(CHARGE, "202 Later", "").await?;
    let fail = async {
        while rig
            .answers("GET /v1/jobs/1", "200 OK", r#"{"state": "failed"}"#)
            .await
            .is_ok()
        {}
        std::future::pending().await
    };
    tokio::select! {
        shown = rig.ends("repeat", 8, "STUCK") => contains(&shown?, &["an earlier request may have taken effect"])?,
        () = fail => {}
    }
    rig.start("query", "http: api", "POST ${charge.headers.location}/refund")
        .await?;
    rig.answers(CHARGE, "201 Made\r\nlocation: /v1/c?id=7", "")
        .await?;
    rig.answers("POST /v1/ship", "422 No", "").await?;
    contains(&rig.ends("query", 8, "STUCK").await?, &["has a query"])
}

#[tokio::test]
async fn a_token_is_fetched_and_renewed_and_no_secret_is_shown() -> Result<()> {
    let rig = Rig::new().await?;
    let id = "an-id-that-is-too-long-for-a-key";
    rig.start(id, "http: oauth, keep: [echo, id]", "POST /refunds")
        .await?;
    let request = rig.api.expect("POST /token").await?;
    assert_eq!(request.header("authorization"), "Basic c2hvcDpvcGVuLXNlc2FtZQ==");
    assert_eq!(request.body, "grant_type=client_credentials&scope=a+b");
    request
        .answer("200 OK", r#"{"access_token": "first/token", "expires_in": 3600}"#)
        .await?;
    let first = rig.api.expect(CHARGE).await?;
    let key = first.header("request-id").to_owned();
    assert_eq!(
        (key.len(), first.header("authorization")),
        (16, "Bearer first/token")
    );
    first
        .answer("401 Revoked", r#"{"token": "first\/token"}"#)
        .await?;
    rig.answers(
        "POST /token",
        "200 OK",
        r#"{"access_token": "second/token", "expires_in": "0"}"#,
    )
    .await?;
    rig.answers(CHARGE, "429 Busy", "second%2Ftoken").await?;
    rig.answers("POST /token", "200 OK", r#"{"access_token": "third/token"}"#)
        .await?;
    let last = rig.api.expect(CHARGE).await?;
    assert_eq!(
        ["request-id", "authorization"].map(|name| last.header(name)),
        [&key, "Bearer third/token"]
    );
    last.answer("200 OK", r#"{"id": 4711, "echo": "Bearer third/token"}"#)
        .await?;
    let shown = rig.refunds(id, "POST /v1/refunds").await?;
    contains(&shown, &["repeats a secret", "4711"])?;
    ensure!(
        !["first", "second", "third"]
            .iter()
            .any(|token| shown.contains(token)),
        "{shown}"
    );
    Ok(())
}

#[tokio::test]
async fn refused_tokens_are_spaced_out_and_sagas_wait_for_the_issuers_retry_after() -> Result<()> {
    let rig = Rig::new().await?;
    for id in ["first", "second"] {
        let saga = rig.saga(&format!("start --id {id}"), "http: oauth", "POST /refunds")?;
        let file = rig.directory.path().join("saga.yaml");
        fs::write(
            &file,
            fs::read_to_string(&file)?.replace("attempts: 3", "attempts: 100"),
        )?;
        saga.exits(0).await?;
    }
    let mut asked = Vec::new();
    while asked.len() < 4 {
        let request = Request::read(tokio::time::timeout(WAIT_LIMIT, rig.api.accept()).await??).await?;
        if !request.head.starts_with("POST /token") {
            request.answer("401 No", "").await?;
            continue;
        }
        asked.push(request.at);
        let status = if asked.len() < 4 {
            "200 OK"
        } else {
            "429 Quota\r\nRetry-After: 3600"
        };
        request
            .answer(status, &format!(r#"{{"access_token": "t{}"}}"#, asked.len()))
            .await?;
    }
    // The second token lasts for a second and the third for two. Both were asked for after the first had come.
    ensure!(asked[3] - asked[0] >= Duration::from_secs(3), "{asked:?}");
    for id in ["first", "second"] {
        let waits = async || {
            let shown = rig.coordinator.json(0, &format!("saga get {id}")).await?;
            contains(
                &shown["detail"].to_string(),
                &["Retry-After", "token_url answered 429"],
            )
        };
        eventually(waits).await?;
    }
    rig.api.has_nothing().await
}

#[tokio::test]
async fn only_a_services_callers_can_make_an_open_saga_compensate() -> Result<()> {
    let (plan, api) = (Plan::new()?.with_tls()?, Listener::new().await?);
    let [shop, other] = ["caller shop", "caller other"].map(|name| plan.pki().issue(name));
    let (shop, other, file) = (shop?, other?, plan.directory().join("services.toml"));
    fs::write(
        &file,
        format!("api = {{url = 'http://{}', callers = ['shop']}}", api.address()?),
    )?;
    let saga = plan.directory().join("saga.yaml");
    let steps = "steps: [{name: a, do: {http: api, request: PUT /a}, undo: {http: api, request: DELETE /a}}, \
                 {name: b, undo: none, do: {transfer: {from: x/a, to: x/b, amount: 1}}}]";
    fs::write(&saga, steps)?;
    let plan = plan.set("http_services", file.display());
    let coordinator = plan.coordinator.start().await?;
    coordinator
        .covenant("saga start --id S")
        .arg(&saga)
        .tls(&shop)
        .exits(0)
        .await?;
    let first = api.expect("PUT /a").await?;
    for line in [
        "saga cancel S --reason no",
        "tx abort S/2/do",
        "transfer --id S/2/do --from x/a --to x/b --amount 1",
    ] {
        coordinator
            .covenant(line)
            .tls(&other)
            .exits(5)
            .await?
            .says(&["`callers`"])?;
    }
    coordinator
        .covenant("saga cancel S --reason no")
        .tls(&shop)
        .exits(0)
        .await?;
    first.answer("200 OK", "").await?;
    api.expect("DELETE /a").await.map(drop)
}
