//! Runs the participants and the action services of examples/.

use covenant_client::{Branch, Client, Outcome, Transaction};
use covenant_tests::binary::example;
use covenant_tests::prelude::*;
use covenant_tests::python::{PYTHON_TIMEOUT, python};
use covenant_tests::server::free_port;

async fn python_example(name: &str) -> Result<Cmd> {
    let script = repository().join("examples/python").join(name);
    Ok(Cmd::new(python().await?).arg(script).timeout(PYTHON_TIMEOUT))
}

/// Books a seat with book.py, and then tries to book it again.
async fn sells_a_seat_once(coordinator: &Server, flight: &Process) -> Result<()> {
    let listed = async || {
        coordinator
            .exits(0, "participant list")
            .await?
            .prints(&["flight-7"])
    };
    eventually(listed).await.with_context(|| flight.tail())?;
    let book = python_example("book.py").await?.arg(coordinator.url());
    book.exits(0).await?.prints(&["booking-1 OUTCOME_COMMITTED"])?;
    let again = Transaction {
        branches: vec![Branch::new("flight-7", b"12A".to_vec())],
        ..Transfer::new("booking-2", 1).transaction()
    };
    let outcome = Client::new(&coordinator.url())?
        .execute(&again, WAIT_LIMIT)
        .await?;
    ensure!(matches!(outcome, Outcome::Aborted(_)), "the seat is sold twice");
    contains(&format!("{outcome:?}"), &["SEAT_TAKEN"])
}

#[tokio::test]
async fn the_guides_participant_and_caller_in_python_sell_a_seat_once() -> Result<()> {
    let (directory, flight) = (scratch()?, python_example("flight.py").await?);
    let coordinator = Launch::coordinator(&directory.path().join("c1"))?.start().await?;
    let flight = flight.arg(coordinator.url()).dir(&directory).spawn()?;
    sells_a_seat_once(&coordinator, &flight).await
}

#[tokio::test]
async fn the_guides_participant_in_rust_sells_a_seat_once_and_serves_operators() -> Result<()> {
    let (directory, flight) = (scratch()?, Cmd::new(example("flight")?));
    let coordinator = Launch::coordinator(&directory.path().join("c1"))?.start().await?;
    let (admin, _held) = free_port()?;
    let flight = flight.args([coordinator.url(), admin.to_string()]).spawn()?;
    sells_a_seat_once(&coordinator, &flight).await?;
    let in_doubt = format!("in-doubt --participant-endpoint http://{admin}");
    eventually(async || covenant(&in_doubt).exits(0).await)
        .await
        .map(drop)
}

#[tokio::test]
async fn the_guides_participant_passes_the_guides_check() -> Result<()> {
    let directory = scratch()?;
    let script = repository().join("examples/python/flight.py");
    std::fs::copy(script, directory.path().join("flight.py"))?;
    let guide = std::fs::read_to_string(repository().join("docs/guides/participants.md"))?;
    let blocks = markdown::blocks(&guide, "sh");
    let line = blocks
        .iter()
        .find(|block| block.contains("--command 'python3 flight.py"));
    let line = line.context("the guide has no check")?.trim();
    let programs = python().await?.with_file_name("");
    let line = format!("PATH='{}':$PATH; {line} --hold 1s", programs.display());
    let check = shell(line).dir(&directory).timeout(PYTHON_TIMEOUT);
    check.exits(0).await?.says(&["0 fail"])
}

#[tokio::test]
async fn the_guides_actions_take_an_item_and_refuse_when_none_is_left() -> Result<()> {
    for service in [python_example("stock.py").await?, Cmd::new(example("stock")?)] {
        let directory = scratch()?;
        let coordinator = Launch::coordinator(&directory.path().join("c1"))?.start().await?;
        let _service = service.arg(coordinator.url()).dir(&directory).spawn()?;
        let take = |id: &str| {
            let start = coordinator.covenant(&format!("saga start --id {id} --wait"));
            start.arg(repository().join("examples/sagas/take.yaml"))
        };
        take("first").exits(0).await?;
        let db = rusqlite::Connection::open(directory.path().join("stock.db"))?;
        ensure!(db.execute("UPDATE stock SET free = 0 WHERE free = 9", [])? == 1);
        take("second").exits(1).await?.prints(&["sold out"])?;
    }
    Ok(())
}
