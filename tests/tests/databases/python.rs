//! Runs the Python library's tests, and its examples, against real servers.

use covenant_tests::databases::with_library_servers;
use covenant_tests::prelude::*;
use covenant_tests::python::{PYTHON_TIMEOUT, python};

/// One pytest would outlast the other tests by minutes, on one core. So two share the tests, each with its own servers.
const HALF: &str = "django or differential or guests or fastapi";

#[tokio::test]
async fn the_python_library_keeps_its_promises_first_half() -> Result<()> {
    passes(HALF).await
}

#[tokio::test]
async fn the_python_library_keeps_its_promises_second_half() -> Result<()> {
    passes(&format!("not ({HALF})")).await
}

async fn passes(keywords: &str) -> Result<()> {
    let directory = scratch()?;
    let pytest = Cmd::new(python().await?)
        .words(
            "-m pytest --quiet --tb=short -p no:cacheprovider participant/python/tests/databases --basetemp",
        )
        .arg(directory.path().join("pytest"))
        .arg("-k")
        .arg(keywords)
        .dir(repository())
        .timeout(PYTHON_TIMEOUT * 4);
    with_library_servers(pytest, async |pytest| pytest.exits(0).await).await
}
