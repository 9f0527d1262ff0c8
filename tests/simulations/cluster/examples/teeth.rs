//! Tests the checkers by mutation: plants each fault of `teeth/*.toml` in a copy of the sources, and expects the
//! gate to find it: by one of its seeds in the unchanged simulation, or by the named test.
//!
//! All faults go into one copy, each behind its own switch, so that one build serves them all. That takes minutes:
//! `cargo run -p covenant-sim --example teeth`. An argument selects the faults whose names contain it.
//! The test here only checks that every fault still fits the sources.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use covenant_sim::MIXED_SEEDS;
use covenant_sim::batch::{TESTED_MIXED_SEEDS, TESTED_SEEDS, kept_seeds};
use serde::Deserialize;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

/// The crates that get their own fault switch. The others use the one in the rules.
const WITH_SWITCH: [&str; 2] = ["proto/rules", "runtime/journal"];

const SWITCH: &str = r#"
/// Whether this fault is switched on.
pub fn tooth(number: u32) -> bool {
    extern crate std;
    static ON: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    number == *ON.get_or_init(|| std::env::var("TOOTH").map_or(0, |on| on.parse().unwrap_or(0)))
}
"#;

#[derive(Deserialize)]
struct Table {
    tooth: Vec<Tooth>,
}

/// A planted fault. One of `invariants` must find it, or else `test` (a test target and a test name).
#[derive(Deserialize)]
struct Tooth {
    name: String,
    #[serde(default)]
    invariants: Vec<String>,
    test: Option<[String; 2]>,
    edit: Vec<Edit>,
}

#[derive(Deserialize)]
struct Edit {
    file: String,
    find: String,
    replace: String,
}

fn teeth() -> Result<Vec<Tooth>> {
    let text = source("tests/simulations/cluster/teeth/teeth.toml")?
        + &source("tests/simulations/cluster/teeth/servers.toml")?;
    Ok(toml::from_str::<Table>(&text)?.tooth)
}

fn source(file: &str) -> Result<String> {
    fs::read_to_string(Path::new(REPOSITORY).join(file)).context(file.to_owned())
}

/// The files that differ in the copy, with their content there.
fn planted(teeth: &[Tooth]) -> Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for file in WITH_SWITCH.map(|directory| format!("{directory}/src/lib.rs")) {
        files.insert(file.clone(), source(&file)? + SWITCH);
    }
    // Another version, and another name for this program, keep the copy's artifacts apart in the shared target/.
    let mut manifest: toml::Table = toml::from_str(&source("Cargo.toml")?)?;
    manifest["workspace"]["package"]["version"] = "0.1.0+teeth".into();
    files.insert("Cargo.toml".to_owned(), toml::to_string(&manifest)?);
    let own = "tests/simulations/cluster/Cargo.toml";
    let renamed = "name = 'planted'\npath = 'examples/teeth.rs'";
    files.insert(own.to_owned(), source(own)?.replace("name = \"teeth\"", renamed));
    for (number, tooth) in (1..).zip(teeth) {
        for Edit { file, find, replace } in &tooth.edit {
            let original = source(file)?;
            let count = original.matches(find).count();
            ensure!(count == 1, "update the fault: {file} has {count} of {find:?}");
            let has_switch = WITH_SWITCH.iter().any(|directory| file.starts_with(directory));
            let owner = if has_switch { "crate" } else { "covenant_rules" };
            let switched = replace.replace("TOOTH", &format!("{owner}::tooth({number})"));
            let text = files.entry(file.clone()).or_insert(original);
            *text = text.replace(find, &switched);
        }
    }
    Ok(files)
}

/// Copies a directory of the repository. Writes only what changed, so that a second run has little to build.
fn copy(directory: &str, to: &Path, planted: &BTreeMap<String, String>) -> Result<()> {
    fs::create_dir_all(to.join(directory))?;
    for entry in fs::read_dir(Path::new(REPOSITORY).join(directory))? {
        let entry = entry?;
        let name = format!("{directory}{}", entry.file_name().display());
        if entry.path().is_file() {
            let original = fs::read(entry.path())?;
            let content = planted.get(&name).map_or(&original[..], String::as_bytes);
            if fs::read(to.join(&name)).ok().as_deref() != Some(content) {
                fs::write(to.join(&name), content)?;
            }
            fs::set_permissions(to.join(&name), fs::metadata(entry.path())?.permissions())?;
        } else if entry.file_name() != "target" && !name.starts_with('.') {
            copy(&format!("{name}/"), to, planted)?;
        }
    }
    Ok(())
}

/// Runs in the copy: one of the gate's seeds must break an invariant in `expected`. If that is empty, none may break.
fn search(expected: &[String]) -> Result<()> {
    std::panic::set_hook(Box::new(|_| {}));
    let mixed = MIXED_SEEDS..MIXED_SEEDS + TESTED_MIXED_SEEDS;
    let mut in_gate = kept_seeds().chain(mixed).chain(0..TESTED_SEEDS);
    let violation = |seed| covenant_sim::run(seed).violation;
    if expected.is_empty() {
        let first = in_gate.find_map(violation);
        ensure!(first.is_none(), "without a fault: {first:?}");
        return Ok(());
    }
    let is_expected = |name: &&str| expected.iter().any(|one| one == name);
    let finds =
        |seed| violation(seed).filter(|one| is_expected(&one.invariant) || one.also.iter().any(is_expected));
    let Some(found) = in_gate.find_map(finds) else {
        let mut others = (0..20_000).flat_map(|seed| [seed, MIXED_SEEDS + seed]);
        let seed = others.find_map(finds).context("no seed finds it")?.seed;
        bail!("the gate does not find it; add {seed} to seeds.txt");
    };
    eprintln!("  seed {}: {}", found.seed, found.detail);
    Ok(())
}

fn main() -> Result<()> {
    if env!("CARGO_CRATE_NAME") == "planted" {
        return search(&std::env::args().skip(1).collect::<Vec<_>>());
    }
    let teeth = teeth()?;
    let target = Path::new(REPOSITORY).canonicalize()?.join("target");
    copy("", &target.join("teeth"), &planted(&teeth)?)?;
    let run = |program: &str, tooth: u32| {
        let mut command = Command::new("timeout");
        command.args(["1800", program]).current_dir(target.join("teeth"));
        command.env("CARGO_TARGET_DIR", &target);
        command.env("TOOTH", tooth.to_string());
        // Build scripts watch what `cargo run` says about this package, and would build the shared dependencies again.
        for (name, _) in std::env::vars() {
            if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
                command.env_remove(name);
            }
        }
        command
    };
    eprintln!("building the copy with the faults");
    let build = ["build", "--workspace", "--example", "planted"];
    ensure!(run(env!("CARGO"), 0).args(build).status()?.success());
    let searcher = "../debug/examples/planted";
    ensure!(run(searcher, 0).status()?.success());
    let mut missed = Vec::new();
    let part = std::env::args().nth(1).unwrap_or_default();
    let chosen: Vec<_> = (1..)
        .zip(&teeth)
        .filter(|(_, one)| one.name.contains(&part))
        .collect();
    for &(number, tooth) in &chosen {
        eprintln!("{}", tooth.name);
        let found = if let Some([file, test]) = &tooth.test {
            let says = |tooth, verdict| -> Result<bool> {
                let arguments = [
                    "test",
                    "--quiet",
                    "--workspace",
                    "--features=long",
                    "--test",
                    file,
                    test,
                ];
                let output = run(env!("CARGO"), tooth).args(arguments).output()?;
                let said = String::from_utf8([output.stdout, output.stderr].concat())?;
                let is_expected = said.contains(verdict);
                for line in said
                    .lines()
                    .filter(|line| !is_expected || line.starts_with("Error: "))
                {
                    eprintln!("  {line:.300}");
                }
                Ok(is_expected)
            };
            says(0, " 1 passed; 0 failed")? && says(number, " 0 passed; 1 failed")?
        } else {
            run(searcher, number).args(&tooth.invariants).status()?.success()
        };
        missed.extend((!found).then_some(&tooth.name));
    }
    // Tests with servers have built the copy's command, at the path of the real one.
    let mut real = run(env!("CARGO"), 0);
    ensure!(real.current_dir(REPOSITORY).arg("build").status()?.success());
    ensure!(missed.is_empty(), "not found: {missed:#?}");
    eprintln!("all {} faults were found", chosen.len());
    Ok(())
}

#[test]
fn every_fault_fits_the_sources_and_names_who_finds_it() -> Result<()> {
    let (teeth, known) = (teeth()?, covenant_sim::invariants());
    for tooth in &teeth {
        assert!(!tooth.edit.is_empty() && tooth.invariants.is_empty() == tooth.test.is_some());
        assert!(tooth.invariants.iter().all(|name| known.contains(&&**name)));
    }
    planted(&teeth).map(drop)
}
