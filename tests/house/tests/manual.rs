//! Keeps the manual short, and its contents complete.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::links::targets;
use crate::{repository, sources};

/// The most words of each part, with its examples. The appendices have no limit.
const BUDGETS: [(&str, usize); 7] = [
    ("Start", 3_000),
    ("Languages", 9_000),
    ("Services, nesting, XA and snapshots", 5_000),
    ("Sagas and events", 7_000),
    ("Operating and upgrading", 9_000),
    ("When something is wrong", 5_000),
    ("Reference", 7_000),
];

/// A longer text needs a section.
const MAX_CELL_WORDS: usize = 70;

fn page(name: &str) -> Result<String> {
    Ok(std::fs::read_to_string(repository().join("docs").join(name))?)
}

fn words(text: &str) -> usize {
    (text
        .split_whitespace()
        .filter(|word| word.contains(char::is_alphanumeric)))
    .count()
}

#[test]
fn the_contents_list_every_page() -> Result<()> {
    let listed = BTreeSet::from_iter(targets(&page("SUMMARY.md")?));
    let pages = sources(&[".md"])?;
    let names = pages.iter().filter_map(|page| page.name.strip_prefix("docs/"));
    let missing = Vec::from_iter(names.filter(|name| *name != "SUMMARY.md" && !listed.contains(*name)));
    ensure!(missing.is_empty(), "docs/SUMMARY.md does not list {missing:?}");
    Ok(())
}

/// With `--nocapture`, this shows the words of each part.
#[test]
fn each_part_is_within_its_budget() -> Result<()> {
    for part in page("SUMMARY.md")?.split("\n# ").skip(1) {
        let title = part.lines().next().unwrap();
        let count = (targets(part).map(|name| Ok(words(&page(&name)?)))).sum::<Result<usize>>()?;
        eprintln!("{count:6} {title}");
        ensure!(
            title.starts_with("Appendix")
                || BUDGETS
                    .iter()
                    .any(|(name, most)| *name == title && count <= *most),
            "\"{title}\" has {count} words; explain a rare case in its error's message or in tools/operator/src/codes.txt"
        );
    }
    Ok(())
}

#[test]
fn no_cell_of_a_table_is_a_page_of_its_own() -> Result<()> {
    for page in sources(&[".md"])? {
        let rows = page.text.lines().filter(|line| line.starts_with('|'));
        for cell in rows.flat_map(|row| row.split(" | ")) {
            ensure!(
                words(cell) <= MAX_CELL_WORDS,
                "{} has a long cell: {cell}",
                page.name
            );
        }
    }
    Ok(())
}

#[test]
fn a_secure_pair_takes_one_file_and_four_commands() -> Result<()> {
    let page = page("operating/production.md")?;
    let section = page
        .split("\n## ")
        .find(|text| text.starts_with("Start a secure pair"))
        .unwrap();
    assert_eq!(section.matches("```toml").count(), 1);
    let blocks = section
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"));
    let script = String::from_iter(blocks).replace("ssh root@$host ", "");
    let lines = (script.lines()).filter(|line| !line.starts_with("for ") && *line != "done");
    let commands = BTreeSet::from_iter(lines.map(|line| {
        let length = match line.split_whitespace().next() {
            Some("covenant") => 3,
            Some("systemctl") => 2,
            _ => 1,
        };
        Vec::from_iter(line.split_whitespace().take(length))
    }));
    ensure!((1..=4).contains(&commands.len()), "{commands:?}");
    Ok(())
}
