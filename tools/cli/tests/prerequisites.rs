//! Installs what the tests of the workspace need, or ends the run with the line that does.
//!
//! It is in this package because `cargo test --workspace` tests packages in the order of their names, and stops at the
//! first test program that fails.

use std::process::Command;

#[test]
fn the_packages_that_tests_need_are_installed() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/install-packages");
    let output = Command::new("sh").arg(script).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
}

#[test]
fn mounts_and_networks_can_be_made_as_root() {
    let made = Command::new("unshare")
        .args(["--mount", "--net", "true"])
        .output();
    assert!(
        made.is_ok_and(|output| output.status.success()),
        "Some tests mount file systems or make networks, which needs root (in a container: --privileged). \
         To leave them out, run:\n\n    cargo test --workspace -- --skip as_root\n"
    );
}
