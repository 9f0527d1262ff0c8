//! The command and all libraries have one version, which is the workspace's.

use anyhow::{Result, ensure};

use crate::{repository, sources};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The ending of a file's path, and what stands before a version of ours in such a file. White space does not count.
const PLACES: [(&str, &str); 11] = [
    ("pom.xml", "covenant-parent</artifactId><version>"),
    ("pom.xml", "covenant-spring-boot-starter</artifactId><version>"),
    (".md", "covenant-spring-boot-starter</artifactId><version>"),
    (".md", "covenant-client</artifactId><version>"),
    ("pyproject.toml", "name=\"covenant-participant\"version=\""),
    ("go.mod", "covenant.git/participant/gov"),
    ("compose.yaml", "image:covenant:"),
    ("kubernetes.yaml", "image:covenant:"),
    ("Containerfile", "-tcovenant:"),
    ("Chart.yaml", "version:"),
    ("Chart.yaml", "appVersion:"),
];

#[test]
fn every_file_that_names_a_version_names_the_workspaces() -> Result<()> {
    let files = sources(&PLACES.map(|(ending, _)| ending))?;
    for (ending, before) in PLACES {
        let mut count = 0;
        for file in files.iter().filter(|file| file.name.ends_with(ending)) {
            let text: String = file.text.split_whitespace().collect();
            for after in text.split(before).skip(1) {
                let named: String = after
                    .chars()
                    .take_while(|c| c.is_ascii_digit() || *c == '.')
                    .collect();
                let named = named.trim_end_matches('.');
                let is_ours = named == VERSION || after.starts_with("${project.version}");
                ensure!(is_ours, "{} has the version {named}, not {VERSION}", file.name);
                count += 1;
            }
        }
        ensure!(count > 0, "no {ending} has a version after {before}");
    }
    Ok(())
}

#[test]
fn every_crate_takes_the_workspaces_version() -> Result<()> {
    for manifest in sources(&["/Cargo.toml"])? {
        let inherits = manifest.text.contains("\nversion.workspace = true\n");
        ensure!(inherits, "{} has a version of its own", manifest.name);
    }
    Ok(())
}

#[test]
fn the_changelog_begins_with_this_version() -> Result<()> {
    let changelog = std::fs::read_to_string(repository().join("CHANGELOG.md"))?;
    let newest = changelog.lines().find_map(|line| line.strip_prefix("## "));
    assert_eq!(
        newest.and_then(|heading| heading.split(' ').next()),
        Some(VERSION)
    );
    Ok(())
}
