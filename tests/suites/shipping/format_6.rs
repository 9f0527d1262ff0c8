//! A directory of format 6 still works. `tests/fixtures/write-format-6` wrote the fixture and shows what is in it.

use covenant_tests::prelude::*;

use super::released::{clock_after, unpack};
use crate::sagas::http_server::Listener;

#[tokio::test]
async fn a_coordinator_of_format_6_continues_its_saga_and_starts_its_stored_definition() -> Result<()> {
    let (fixture, api) = (unpack("format-6")?, Listener::new().await?);
    let file = fixture.path().join("services.toml");
    std::fs::write(&file, format!("api = {{url = 'http://{}'}}", api.address()?))?;
    let launch = Launch::coordinator(&fixture.path().join("format-6"))?;
    let launch = launch.argument("--http-services").argument(file);
    let coordinator = clock_after(fixture.path(), 1)?.0.governs(launch).start().await?;
    for (id, line) in [("open", "POST /v1"), ("new", "POST /v2")] {
        if id == "new" {
            let now = coordinator.json(0, "status").await?;
            let start = format!(
                "saga start --stored pay --id new --set lines=[7] --created {}",
                now.text("started")?
            );
            coordinator.exits(0, &start).await?;
        }
        let request = api.expect(line).await?;
        assert_eq!(
            (&*request.body, request.header("request-id")),
            (r#"{"lines":[7]}"#, &*format!("{id}/1/do"))
        );
        request.answer("200 OK", r#"{"state": "paid"}"#).await?;
        eventually(async || {
            coordinator
                .json(0, &format!("saga get {id}"))
                .await?
                .has("state=COMPLETED")
        })
        .await?;
    }
    Ok(())
}
