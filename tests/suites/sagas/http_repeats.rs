//! A POST or a PATCH is repeated only if its step says so, and what the release has stored keeps its meaning (G18).

use covenant_tests::prelude::*;

use super::http_server::Listener;
use crate::shipping::released::{clock_after, unpack};

fn definition(work: &str) -> String {
    format!("steps: [{{name: ship, pivot: true, backoff: 1ms, do: {{http: api, {work}}}}}]")
}

#[tokio::test]
async fn g18_a_lost_response_is_followed_by_a_repeat_only_if_the_step_or_its_method_allows_it() -> Result<()>
{
    let (plan, api) = (Plan::new()?, Listener::new().await?);
    let services = plan.directory().join("services.toml");
    std::fs::write(&services, format!("api.url = 'http://{}'", api.address()?))?;
    let cluster = plan.set("http_services", services.display()).start().await?;
    let file = cluster.directory().join("saga.yaml");
    let run = |words: &str| cluster.covenant(&format!("saga {words}")).arg(&file).exits(0);
    for (number, (method, keys, is_repeated)) in (1..).zip([
        ("POST", "", false),
        ("patch", "", false),
        ("POST", ", repeatable: true", true),
        ("POST", ", repeat-within: 1h", true),
        ("PUT", "", true),
    ]) {
        std::fs::write(&file, definition(&format!("request: {method} /ship{keys}")))?;
        assert_eq!(
            covenant("saga check")
                .arg(&file)
                .exits(0)
                .await?
                .stdout
                .contains("not repeatable"),
            !is_repeated
        );
        run(&format!("store ship@{number} --reason test")).await?;
        run(&format!("store ship@{number} --reason test"))
            .await?
            .says(&["stored already"])?;
        for is_stored in [false, true] {
            let (id, line) = (
                format!("S{number}-{is_stored}"),
                format!("{} /ship", method.to_uppercase()),
            );
            // Each way to start is a repeat of the other.
            for by_name in [is_stored, !is_stored] {
                let start = cluster.covenant(&format!("saga start --id {id}"));
                let start = if by_name {
                    start.words("--stored ship")
                } else {
                    start.arg(&file)
                };
                start.exits(0).await?;
            }
            drop(api.expect(&line).await?);
            let (exit, end) = match is_repeated {
                true => api
                    .expect(&line)
                    .await?
                    .answer("200 OK", "")
                    .await
                    .map(|()| (0, "state=COMPLETED"))?,
                false => (8, "state=STUCK problem=OUTCOME_UNKNOWN"),
            };
            cluster.shows(exit, &format!("saga get {id}"), end).await?;
        }
    }
    api.has_nothing().await
}

/// The fixture has the open saga `open` of the stored definition `pay@1`, whose POST says nothing about repeats.
#[tokio::test]
async fn g18_a_saga_and_a_definition_from_before_the_upgrade_are_still_repeated_and_still_match() -> Result<()>
{
    let (fixture, api) = (unpack("format-6")?, Listener::new().await?);
    let [services, file] = ["services.toml", "pay.yaml"].map(|name| fixture.path().join(name));
    std::fs::write(&services, format!("api.url = 'http://{}'", api.address()?))?;
    let launch = Launch::coordinator(&fixture.path().join("format-6"))?;
    let launch = launch.argument("--http-services").argument(services);
    let coordinator = clock_after(fixture.path(), 1)?.0.governs(launch).start().await?;
    let created = format!(
        "--set lines=[7] --created {}",
        coordinator.json(0, "status").await?.text("started")?
    );
    for id in ["open", "new"] {
        coordinator
            .exits(0, &format!("saga start --stored pay@1 --id {id} {created}"))
            .await?;
        drop(api.expect("POST /v1").await?);
        api.expect("POST /v1")
            .await?
            .answer("200 OK", r#"{"state": "paid"}"#)
            .await?;
    }
    let work =
        "http: api, request: POST /v1, json: {lines: $lines}, key-header: Request-Id, done-if: {state: paid}";
    for (keys, exit) in [(", repeatable: true", 0), (", repeatable: false", 1), ("", 0)] {
        std::fs::write(
            &file,
            format!("inputs: {{lines: list}}\nsteps: [{{name: pay, pivot: true, do: {{{work}{keys}}}}}]"),
        )?;
        let start = coordinator.covenant(&format!("saga start --id open {created}"));
        start.arg(&file).exits(exit).await?;
    }
    let store = coordinator
        .covenant("saga store pay@1 --set lines=[] --reason again")
        .arg(&file);
    store.exits(0).await?.says(&["stored already"])
}
