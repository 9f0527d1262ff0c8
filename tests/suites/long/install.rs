//! `cargo install --git` and `pip install git+URL` on an empty [`Machine`].

use std::path::{Path, PathBuf};

use covenant_tests::machine::{Machine, demo_and_serve, publish};
use covenant_tests::prelude::*;

/// A build directory with the other people's crates that the tests were built with. It is a copy, because a library that is
/// built again in place no longer fits those above it, and the tests that cargo compiles last would fail.
async fn copy_of_dependencies() -> Result<PathBuf> {
    let copy = Path::new(env!("CARGO_TARGET_TMPDIR")).join("install");
    let script = r#"
        mkdir -p "$0/debug"
        # Cargo would take our crates of an earlier run for current, although they come from another commit.
        rm -rf "$0"/debug/build/covenant*
        rsync -a --ignore-existing --exclude '*covenant*' build "$0/debug""#;
    let copying = program("sh -ec").arg(script).arg(&copy);
    copying.dir(binary()?.with_file_name("")).exits(0).await?;
    Ok(copy)
}

#[tokio::test]
async fn cargo_installs_from_a_git_url() -> Result<()> {
    let machine = Machine::new()?;
    let url = publish(concat!(env!("CARGO_TARGET_TMPDIR"), "/cargo.git"))?;
    // With the tests' profile, cargo reuses most dependencies.
    let reuse = "--debug --target-dir target";
    Cmd::new(env!("CARGO"))
        .words(format!(
            "install --locked --git {url:?} covenant --root usr/local {reuse}"
        ))
        // Our own crates are built again, and need neither speed nor symbols here.
        .words("--config=profile.dev.package.covenant-rules.opt-level=0")
        .words("--config=profile.dev.package.covenant.strip=true")
        // As in a real installation, so that the command names its commit.
        .words("--config=profile.dev.package.covenant.debug-assertions=false")
        .env("CARGO_BUILD_BUILD_DIR", copy_of_dependencies().await?)
        .env("CARGO_INCREMENTAL", "0")
        .dir(machine.path(""))
        .timeout(Duration::from_secs(1_800))
        .exits(0)
        .await?;
    let head = program("git ls-remote").arg(&url).arg("HEAD").exits(0).await?;
    let version = format!("covenant {} ({:.8})\n", env!("CARGO_PKG_VERSION"), head.stdout);
    assert_eq!(machine.run("covenant --version").await?.stdout, version);
    demo_and_serve(&machine, "sled,sled", "covenant ledger").await
}

#[tokio::test]
async fn pip_installs_from_a_git_url() -> Result<()> {
    let url = publish(concat!(env!("CARGO_TARGET_TMPDIR"), "/pip.git"))? + "#subdirectory=participant/python";
    let machine = Machine::new()?;
    let venv = program("python3 -m venv").arg(machine.path("venv"));
    venv.exits(0).await?;
    machine.run(&format!("cp {:?} venv/bin", binary()?)).await?;
    let too_early = machine.sh("covenant demo --ledgers sled,python").await?;
    too_early.prints(&["covenant-ledger-python is not on the PATH"])?;
    // A source distribution cannot hold a link to the repository's licence, so the package has a copy.
    let install = format!(
        "pip install 'covenant-participant[ledger] @ git+{url}'
         cmp {:?} venv/lib/*/site-packages/covenant_participant-*/licenses/LICENSE",
        repository().join("LICENSE")
    );
    machine.run(&install).await?;
    demo_and_serve(&machine, "sled,python", "covenant-ledger-python").await
}
