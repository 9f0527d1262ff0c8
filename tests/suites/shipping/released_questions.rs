//! HTTP steps that release 656b1a42 left in a poll or before a lookup go on asking, and are not sent again.
//! `tests/fixtures/write-656b1a42` wrote the fixture and shows what is in it.

use covenant_tests::prelude::*;

use super::released::{clock_after, unpack};
use crate::sagas::http_server::Listener;

#[tokio::test]
async fn a_poll_continues_with_the_fields_of_the_first_response() -> Result<()> {
    completes(
        "polled",
        "GET /jobs/J1",
        r#"{"state": "paid"}"#,
        "e83f43968bd34bbb",
    )
    .await
}

#[tokio::test]
async fn an_unanswered_request_is_looked_up() -> Result<()> {
    let found = r#"{"data": [{"state": "paid", "receipt": "R1"}]}"#;
    completes(
        "unanswered",
        "GET /charges?order=order-that-is-unanswered",
        found,
        "f2ef07f044e4b5a7",
    )
    .await
}

/// `key` is the start of the SHA-256 of `SAGA/2/do`, as in the release. With another one, a service would not recognise a repeat.
async fn completes(name: &str, question: &str, answer: &str, key: &str) -> Result<()> {
    let (fixture, api) = (unpack("656b1a42")?, Listener::new().await?);
    let file = fixture.path().join("services.toml");
    std::fs::write(&file, format!("api = {{url = 'http://{}'}}", api.address()?))?;
    let launch = Launch::coordinator(&fixture.path().join(name))?;
    let launch = launch.argument("--http-services").argument(file);
    let coordinator = clock_after(fixture.path(), 1)?.0.governs(launch).start().await?;
    api.expect(question).await?.answer("200 OK", answer).await?;
    let ship = api.expect("POST /ship/R1").await?;
    assert_eq!(ship.header("idempotency-key"), key);
    ship.answer("200 OK", "{}").await?;
    let get = format!("saga get order-that-is-{name}");
    eventually(async || coordinator.json(0, &get).await?.has("state=COMPLETED")).await
}
