//! Every script of the failure matrix keeps the invariants and does what `golden/` says.

use std::process::Command;

use covenant_sim::matrix;

#[test]
fn every_script_does_what_the_golden_files_say_and_a_change_is_noticed() {
    let mut pages = matrix::pages().unwrap();
    let differences = matrix::differences(&pages, matrix::GOLDEN.as_ref());
    assert!(differences.is_empty(), "{differences}see golden/README.md");
    assert!(pages.iter().all(|page| page.scripts > 0));
    let crashes = pages.iter().filter(|page| page.name.starts_with(['c', 'p']));
    assert_eq!(crashes.map(|page| page.scripts).sum::<usize>(), 480);

    let written = tempfile::tempdir().unwrap();
    assert_ne!(matrix::differences(&pages, written.path()), "", "missing");
    matrix::write(&pages, written.path()).unwrap();
    assert_eq!(matrix::differences(&pages, written.path()), "");
    pages[0].text += "one more line\n";
    assert!(matrix::differences(&pages, written.path()).contains(pages[0].name));
}

#[test]
fn the_command_prints_a_page_that_is_kept_only_as_a_digest() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_covenant-sim"));
    let printed = command.args(["matrix", "m.lost"]).output().unwrap();
    assert!(printed.status.success());
    assert!(String::from_utf8_lossy(&printed.stdout).contains("its connection breaks"));
}

#[test]
fn a_wrong_claim_about_reaching_a_point_fails() {
    matrix::refuses_wrong_claims().unwrap();
}
