//! Checks that every link to a page of this repository resolves, whether it stands in a page, a message, a comment or an alert.

use std::path::Path;

use anyhow::Result;
use pulldown_cmark::{Event, Options, Parser, Tag};

use crate::{repository, sources};

const RUNBOOK: &str = "docs/operating/runbook.md";

fn headings(text: &str) -> impl Iterator<Item = &str> {
    Parser::new(text).into_offset_iter().filter_map(|(event, line)| {
        matches!(event, Event::Start(Tag::Heading { .. })).then(|| text[line].trim_matches(['#', ' ', '\n']))
    })
}

/// The anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    let kept: String = heading.chars().filter(is_kept).collect();
    kept.to_lowercase().replace(' ', "-")
}

/// The targets of a page's links, without those to other sites.
pub(crate) fn targets(text: &str) -> impl Iterator<Item = String> {
    Parser::new_ext(text, Options::ENABLE_TABLES).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            (!dest_url.contains("://")).then(|| dest_url.into_string())
        }
        _ => None,
    })
}

/// Says why a link that starts in this directory leads nowhere.
fn fault(directory: &Path, target: &str) -> Option<&'static str> {
    let (file, fragment) = target.split_once('#').unwrap_or((target, ""));
    let path = directory.join(file);
    if !path.exists() {
        return Some("no such file");
    }
    let has_heading = |text: String| headings(&text).any(|heading| anchor(heading) == fragment);
    let is_found = fragment.is_empty() || std::fs::read_to_string(path).is_ok_and(has_heading);
    (!is_found).then_some("no such heading")
}

/// Each word that names a Markdown file, with its anchor if it has one.
fn mentions(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"/._-#".contains(c));
    let words = words.map(|word| word.trim_end_matches('.'));
    words.filter(|word| {
        let stem = word.split('#').next().and_then(|file| file.strip_suffix(".md"));
        stem.is_some_and(|stem| stem.ends_with(char::is_alphanumeric))
    })
}

#[test]
fn a_broken_link_is_found() {
    let page = "[a](README.md#install) [b](README.md#none)\n```\n[c](code)\n```\n[d](none.md) [e](https://x)";
    let faults = Vec::from_iter(targets(page).map(|target| fault(repository(), &target)));
    assert_eq!(faults, [None, Some("no such heading"), Some("no such file")]);
    let mentioned = Vec::from_iter(mentions("See a/b.md. Or (`c.md#d`), but not *.md"));
    assert_eq!(mentioned, ["a/b.md", "c.md#d"]);
}

#[test]
fn every_link_in_a_page_resolves() -> Result<()> {
    let mut broken = Vec::new();
    for page in sources(&[".md"])? {
        let path = repository().join(&page.name);
        let own_name = page.name.rsplit('/').next().unwrap();
        for target in targets(&page.text) {
            let file = if target.starts_with('#') { own_name } else { "" };
            let why = fault(path.parent().unwrap(), &format!("{file}{target}"));
            broken.extend(why.map(|why| format!("{}: {target}: {why}", page.name)));
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
    Ok(())
}

/// Outside a link, a page may be named by its path from the root or from the file, or by its bare name in docs/.
#[test]
fn every_page_that_is_mentioned_exists() -> Result<()> {
    let endings =
        ".md .rs .py .proto .sql .html .toml .yml .yaml .json .service .env Containerfile /local-cluster";
    let files = sources(&Vec::from_iter(endings.split(' ')))?;
    let roots = [
        "",
        "docs",
        "docs/guides",
        "docs/operating",
        "docs/reference",
        "docs/internals",
    ];
    let mut broken = Vec::new();
    for file in files
        .iter()
        .filter(|file| !file.name.ends_with("house/tests/links.rs"))
    {
        let path = repository().join(&file.name);
        let above = path.ancestors().skip(1).take(file.name.split('/').count());
        let directories = Vec::from_iter(roots.map(|root| repository().join(root)));
        let directories = Vec::from_iter(above.chain(directories.iter().map(Path::new)));
        for target in mentions(&file.text) {
            let target = target.trim_start_matches("/usr/share/doc/covenant/");
            if directories
                .iter()
                .all(|directory| fault(directory, target).is_some())
            {
                broken.push(format!("{}: {target}", file.name));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
    Ok(())
}

/// Messages point to a section as `docs/operating/runbook.md, HEADING`.
#[test]
fn every_section_of_the_runbook_that_a_message_names_exists() -> Result<()> {
    let runbook = std::fs::read_to_string(repository().join(RUNBOOK))?;
    let names = Vec::from_iter(headings(&runbook).flat_map(|heading| heading.split(", ")));
    let (mut checked, mut broken) = (0, Vec::new());
    for file in sources(&[".rs", ".py"])?.iter().filter(|file| !file.is_test()) {
        for rest in file.text.split(&format!("{RUNBOOK}, ")).skip(1) {
            let rest = rest.trim_start_matches(['\\', '\n', ' ']);
            checked += 1;
            if rest.starts_with(char::is_uppercase) && !names.iter().any(|name| rest.starts_with(name)) {
                broken.push(format!("{}: {}", file.name, rest.lines().next().unwrap()));
            }
        }
    }
    assert!(checked > 0 && broken.is_empty(), "{broken:#?}");
    Ok(())
}
