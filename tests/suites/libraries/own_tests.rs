//! Runs the own tests of the Go, Java and Python libraries against real servers.

use covenant_tests::databases::with_library_servers;
use covenant_tests::prelude::*;
use covenant_tests::python::python;
use tempfile::TempDir;

use crate::service::{BRIEF_JVM, BUILD_TIMEOUT};

#[tokio::test]
async fn go() -> Result<()> {
    passes(go_test(), "participant/go").await
}

#[tokio::test]
async fn go_frameworks() -> Result<()> {
    passes(go_test(), "participant/go/frameworks").await
}

/// Leaves out the benchmark, the repeats on Spring Boot 3, and the application that runs on Narayana and on Covenant under
/// kills. The long tier tests all modules.
const JAVA_GATE: &str = "--projects !bench,!acceptance/existing/boot-3,\
    !acceptance/shop,!acceptance/on-narayana,!acceptance/on-covenant";

/// Maven prints only the failures, which megabytes of logs would hide. The logs are in each module's `target/surefire-reports`.
#[tokio::test]
async fn java() -> Result<()> {
    let options = format!("{BRIEF_JVM} {}", std::env::var("MAVEN_OPTS").unwrap_or_default());
    let maven = program("mvn --batch-mode --quiet -Dmaven.test.redirectTestOutputToFile package");
    let tests = maven.words(JAVA_GATE).env("MAVEN_OPTS", options);
    passes(tests, "participant/java").await
}

#[tokio::test]
async fn python_without_servers() -> Result<()> {
    let directory = scratch()?;
    let tests = pytest("participant/python/tests", &directory)
        .await?
        .dir(repository());
    tests.timeout(BUILD_TIMEOUT).exits(0).await.map(drop)
}

/// One pytest would outlast the other tests by minutes, on one core. So two share the tests, each with its own servers.
const HALF: &str = "django or differential or guests or fastapi";

#[tokio::test]
async fn python_first_half() -> Result<()> {
    python_passes(HALF).await
}

#[tokio::test]
async fn python_second_half() -> Result<()> {
    python_passes(&format!("not ({HALF})")).await
}

async fn python_passes(keywords: &str) -> Result<()> {
    let directory = scratch()?;
    let tests = pytest("participant/python/tests/databases", &directory).await?;
    passes(tests.arg("-k").arg(keywords), "").await
}

async fn pytest(tests: &str, directory: &TempDir) -> Result<Cmd> {
    let pytest = Cmd::new(python().await?).words("-m pytest --quiet --tb=short -p no:cacheprovider");
    Ok(pytest
        .arg(tests)
        .arg("--basetemp")
        .arg(directory.path().join("pytest")))
}

/// Go's cache of results does not know that the command under test may have changed. `participant/go/check` runs the analysers.
/// What the race detector finds depends on luck, so it is in the long tier.
fn go_test() -> Cmd {
    program("go test -vet=off -count=1 ./...")
}

async fn passes(tests: Cmd, directory: &str) -> Result<()> {
    let tests = tests.dir(repository().join(directory)).timeout(BUILD_TIMEOUT);
    with_library_servers(tests, async |tests| tests.exits(0).await).await
}
