//! Sets `VERSION_LINE`, which `--version` prints: the version, and the commit if it is known. It also links a debug build
//! so that it starts quickly.
//!
//! The commit is the variable `BUILD_COMMIT`, or else, except in a debug build, the checkout's HEAD. Cargo runs this again only
//! when one of them may have changed, so changes that are not committed are not shown.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let given = env::var("BUILD_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(head).map(|commit| format!(" ({commit:.8})"));
    let version = env!("CARGO_PKG_VERSION");
    println!(
        "cargo::rustc-env=VERSION_LINE={version}{}",
        commit.unwrap_or_default()
    );
    // The tests start the command thousands of times, and each start would relocate 360,000 addresses. A release build
    // keeps its random address.
    let is = |name, value| env::var(name).is_ok_and(|found| found == value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

fn head() -> Option<String> {
    // Otherwise the tests would compile the command again after every commit, even one that changes no Rust.
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        return None;
    }
    watch(Path::new(&git(&["rev-parse", "--git-path", "HEAD"])?));
    if let Some(tables) =
        git(&["rev-parse", "--git-path", "reftable"]).filter(|path| Path::new(path).exists())
    {
        watch(Path::new(&tables));
    } else if let Some(branch) = git(&["symbolic-ref", "HEAD"]) {
        watch(Path::new(&git(&["rev-parse", "--git-path", &branch])?));
    }
    git(&["rev-parse", "--verify", "HEAD"])
}

/// Cargo takes a missing file for a changed one. A packed branch has no file, so the directory where it will appear is watched.
fn watch(file: &Path) {
    if let Some(existing) = file.ancestors().find(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", existing.display());
    }
}

/// The directory is named, because git would otherwise find any repository into which the sources were unpacked.
fn git(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let ran = git.arg("--git-dir=../../.git").args(arguments).output().ok()?;
    let printed = String::from_utf8(ran.stdout).ok()?;
    ran.status.success().then(|| printed.trim_end().to_owned())
}
