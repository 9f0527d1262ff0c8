//! Every test is in the gate or in the long tier.
//!
//! `cargo test --workspace` runs whatever no manifest switches off. Anything else must be named by `.ci/run`, or by a
//! script that it reaches. The long tier runs every test of the Java, Go and Python libraries, so they need no check.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::Path;

use anyhow::Result;

use crate::{Source, repository, sources};

/// The scripts that no tier needs.
const FOR_PEOPLE: [&str; 1] = ["tests/scripts/quick-check"];

/// The commands of a script, without its comments.
fn commands(path: &Path) -> Result<String> {
    let text = read_to_string(path)?;
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    Ok(String::from_iter(lines.map(|line| format!("{line}\n"))))
}

/// Whether the commands have this text, and not only a longer name that begins with it.
fn names(commands: &str, text: &str) -> bool {
    let goes_on = |rest: &str| rest.starts_with(|next: char| next.is_alphanumeric() || "-_".contains(next));
    commands.split(text).skip(1).any(|rest| !goes_on(rest))
}

/// The commands that `.ci/run --all` reaches, and the scripts that it does not reach.
fn reach() -> Result<(String, Vec<String>)> {
    let mut left = BTreeMap::new();
    for entry in repository().join("tests/scripts").read_dir()? {
        let entry = entry?;
        let name = format!("tests/scripts/{}", entry.file_name().display());
        // A directory without a script `run` belongs to another script.
        let script = [entry.path(), entry.path().join("run")]
            .into_iter()
            .find(|path| path.is_file());
        if let Some(script) = script {
            left.insert(name, commands(&script)?);
        }
    }
    let mut reached = commands(&repository().join(".ci/run"))?;
    while let Some(name) = left.keys().find(|name| names(&reached, name)).cloned() {
        reached += &left.remove(&name).unwrap_or_default();
    }
    Ok((reached, left.into_keys().collect()))
}

fn has_test(source: &Source) -> bool {
    let is_test = |line: &str| line.starts_with("#[test]") || line.starts_with("#[tokio::test");
    source.text.lines().map(str::trim_start).any(is_test)
}

#[test]
fn every_script_is_run() -> Result<()> {
    assert_eq!(
        reach()?.1,
        FOR_PEOPLE,
        "add the script to .ci/run or to tests/scripts/long"
    );
    Ok(())
}

#[test]
fn every_test_that_a_manifest_switches_off_is_run_by_a_script() -> Result<()> {
    let ((reached, _), mut code) = (reach()?, sources(&[".rs"])?);
    code.retain(has_test);
    let manifests = sources(&["/Cargo.toml"])?;
    let is_off = |target: &&toml::Value| target.get("test").and_then(toml::Value::as_bool) == Some(false);
    let mut never = Vec::new();
    for manifest in &manifests {
        let table: toml::Table = manifest.text.parse()?;
        let targets = |kind| {
            table
                .get(kind)
                .and_then(toml::Value::as_array)
                .into_iter()
                .flatten()
        };
        for target in targets("test").filter(is_off) {
            let name = target["name"].as_str().unwrap_or_default();
            never.extend((!names(&reached, &format!("--test {name}"))).then(|| name.to_owned()));
        }
        let directory = manifest.name.replace("Cargo.toml", "src/");
        let package = table["package"]["name"].as_str().unwrap_or_default();
        let is_run = names(&reached, &format!("--package {package}"))
            || (manifests.iter()).any(|other| other.text.contains(&format!("/{directory}lib.rs")));
        for source in code.iter().filter(|_| !is_run) {
            let is_skipped = match source.name.strip_prefix(&directory) {
                Some(file) if file == "main.rs" || file.starts_with("bin/") => {
                    targets("bin").any(|bin| is_off(&bin))
                }
                Some(_) => table.get("lib").as_ref().is_some_and(is_off),
                None => false,
            };
            never.extend(is_skipped.then(|| source.name.clone()));
        }
    }
    assert!(never.is_empty(), "no tier runs the tests of {never:?}");
    Ok(())
}

/// The long tier chooses its tests by `long::`.
#[test]
fn the_feature_long_only_adds_modules_of_that_name_to_programs_that_the_long_tier_runs() -> Result<()> {
    let (reached, _) = reach()?;
    let programs = [("tests/suites/", "end_to_end"), ("tests/soak/tests/", "soak")];
    let apart = ["chart", "kafka", "libraries"].map(|name| format!("tests/suites/{name}/"));
    for (_, program) in programs {
        assert!(
            names(&reached, &format!("long_tests {program} long::")),
            "{program}"
        );
    }
    for source in sources(&[".rs"])? {
        for rest in source.text.split("#[cfg(feature = \"long\")]").skip(1) {
            let is_run = programs.iter().any(|(folder, _)| source.name.starts_with(folder))
                && !apart.iter().any(|folder| source.name.starts_with(folder));
            let is_module = names(rest.trim_start().lines().next().unwrap_or_default(), "mod long");
            assert!(
                is_run && is_module,
                "no tier runs the long tests of {}",
                source.name
            );
        }
    }
    Ok(())
}

#[test]
fn every_file_with_a_test_is_compiled() -> Result<()> {
    let all = sources(&[".rs", "/Cargo.toml"])?;
    let text = |name: &str| {
        all.iter()
            .find(|one| one.name == name)
            .map_or("", |one| &one.text)
    };
    let mut orphans = Vec::new();
    for source in &all {
        let path = source.name.trim_end_matches(".rs").trim_end_matches("/mod");
        let Some((folder, module)) = path.rsplit_once('/') else {
            continue;
        };
        if !(source.is_test() || has_test(source)) || source.name.ends_with(".toml") {
            continue;
        }
        let parents = ["/mod.rs", "/main.rs", "/lib.rs", "/end_to_end.rs", ".rs"];
        let is_module = parents
            .iter()
            .any(|end| text(&format!("{folder}{end}")).contains(&format!("mod {module};")));
        // Cargo finds its targets by their places, unless the manifest forbids that and names them.
        let manifest = folder
            .rsplit_once('/')
            .map(|(above, _)| text(&format!("{above}/Cargo.toml")));
        let is_found = manifest.is_some_and(|text| !text.is_empty() && !text.contains("autotests = false"));
        let is_target =
            ["main", "lib", "end_to_end"].contains(&module) || is_found && !folder.ends_with("/src");
        orphans.extend((!is_module && !is_target).then_some(&source.name));
    }
    assert!(orphans.is_empty(), "no module declares {orphans:?}");
    Ok(())
}
