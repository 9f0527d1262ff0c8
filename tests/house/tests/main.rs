//! The house rules as tests: file lengths, headers, who may import whom, no ignored tests, no notes to ourselves in code.
//!
//! It reads sources as text, so it cannot see what a macro makes, and it takes a crate's word for its features.

mod codes;
mod examples;
mod imports;
mod links;
mod manual;
mod modules;
mod tiers;
mod versions;
mod wrapping;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Result, ensure};

/// The most lines of a source file.
const MAX_FILE_LINES: usize = 500;

fn repository() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

struct Source {
    /// From the root of the repository, with slashes.
    name: String,
    text: String,
}

impl Source {
    fn is_test(&self) -> bool {
        self.name.starts_with("tests/suites/")
            || self.name.contains("/tests/")
            || self.name.ends_with("/tests.rs")
    }

    /// The text without comments and without what is compiled for tests only.
    fn shipped(&self) -> String {
        let mut shipped = String::new();
        let mut lines = self.text.lines();
        while let Some(line) = lines.next() {
            let code = line.trim_start();
            if code.starts_with("#[cfg(test)]") {
                skip_item(&mut lines);
            } else if !code.starts_with("//") {
                shipped.push_str(line);
                shipped.push('\n');
            }
        }
        shipped
    }
}

/// Takes one item off: up to its closing brace, which stands where the item began, or to its semicolon.
fn skip_item<'a>(lines: &mut impl Iterator<Item = &'a str>) {
    let Some(first) = lines.by_ref().find(|line| !line.trim_start().starts_with("#[")) else {
        return;
    };
    if first.trim_end().ends_with([';', '}']) {
        return;
    }
    let indent = first.len() - first.trim_start().len();
    let end = format!("{}}}", " ".repeat(indent));
    lines.by_ref().find(|line| *line == end);
}

/// The files whose paths end in one of these ways.
fn sources(endings: &[&str]) -> Result<Vec<Source>> {
    let (mut found, mut directories) = (Vec::new(), vec![repository().to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in directory.read_dir()? {
            let path = entry?.path();
            let name = path.strip_prefix(repository())?.to_string_lossy().into_owned();
            // Build directories mark themselves, unless somebody else made them first.
            let is_built = path.ends_with("target")
                || path.ends_with("node_modules")
                || path.join("CACHEDIR.TAG").exists();
            if path.is_dir() && !name.starts_with('.') && !name.contains("/.") && !is_built {
                directories.push(path);
            } else if path.is_file() && endings.iter().any(|ending| name.ends_with(ending)) {
                let text = std::fs::read_to_string(path)?;
                found.push(Source { name, text });
            }
        }
    }
    ensure!(found.len() > 20, "only {} files were found", found.len());
    Ok(found)
}

/// The files of every language, without the generated ones.
fn code() -> Result<Vec<Source>> {
    let endings = ".rs .java .go .py .js .mjs .ts .c .css .html .sql .proto .tpl";
    let mut found = sources(&Vec::from_iter(endings.split(' ')))?;
    found.retain(|source| !source.name.ends_with(".pb.go"));
    Ok(found)
}

#[test]
fn no_comment_is_only_the_numbers_of_rules() -> Result<()> {
    let is_rule = |word: &str| {
        let number = word.strip_prefix(char::is_uppercase).unwrap_or_default();
        number.trim_end_matches([',', '.']).parse::<u8>().is_ok()
    };
    for source in code()? {
        let lines = Vec::from_iter(source.text.lines().map(str::trim));
        for [before, line] in lines.array_windows() {
            let comment = line.strip_prefix("/// ").or(line.strip_prefix("// "));
            let is_bare = comment.is_some_and(|comment| comment.split(' ').all(is_rule));
            ensure!(!is_bare || before.starts_with("//"), "{}: {line}", source.name);
        }
    }
    Ok(())
}

#[test]
fn files_are_short_enough_to_read() -> Result<()> {
    let mut long = BTreeMap::new();
    for source in code()? {
        let lines = source.text.lines().count();
        // Generated code names its classes and modules after a released .proto file, so that cannot be split.
        if lines > MAX_FILE_LINES && source.name != "proto/covenant/v1/operator.proto" {
            long.insert(source.name, lines);
        }
    }
    assert!(long.is_empty(), "more than {MAX_FILE_LINES} lines: {long:?}");
    Ok(())
}

#[test]
fn every_module_begins_with_what_it_is_for() -> Result<()> {
    let mut bare = sources(&[".rs"])?;
    bare.retain(|source| !has_header(&source.text));
    let bare = Vec::from_iter(bare.into_iter().map(|source| source.name));
    assert!(bare.is_empty(), "begin these with a `//!` sentence: {bare:?}");
    Ok(())
}

fn has_header(text: &str) -> bool {
    let first = text.lines().next().and_then(|line| line.strip_prefix("//! "));
    first.is_some_and(|line| line.split_whitespace().count() > 1)
}

#[test]
fn a_missing_or_empty_header_is_found() {
    assert!(has_header("//! Builds responses.\n"));
    for bare in [
        "",
        "//!\n",
        "//! Tests.\n",
        "/// An item.\n",
        "use a;\n//! Too late.\n",
    ] {
        assert!(!has_header(bare), "{bare:?}");
    }
}

#[test]
fn nothing_is_left_for_later_and_no_test_is_switched_off() -> Result<()> {
    // Put together here, so that this file does not find itself.
    let notes = ["TO DO", "FIX ME", "X XX"].map(|note| note.replace(' ', ""));
    let ignored = ["#[", "ignore"].concat();
    let extensions = [
        ".rs",
        ".proto",
        ".toml",
        ".yaml",
        ".service",
        "Containerfile",
        "run",
    ];
    for source in sources(&extensions)? {
        for (number, line) in source.text.lines().enumerate() {
            let mut words = line.split(|c: char| !c.is_alphanumeric());
            let note = words.find(|word| notes.iter().any(|note| note == word));
            let is_clean = note.is_none() && !line.contains(&ignored);
            assert!(is_clean, "{}:{}: {line}", source.name, number + 1);
        }
    }
    Ok(())
}

#[test]
fn tests_and_comments_do_not_count_as_shipped() {
    let text = "use a;\n#[cfg(test)]\nmod tests {\n    x;\n}\nfn b() {}\n#[cfg(test)]\nmod t;\nc\n// d\n";
    let (name, text) = (String::new(), text.into());
    assert_eq!(Source { name, text }.shipped(), "use a;\nfn b() {}\nc\n");
}

#[test]
fn every_case_is_listed_once_and_every_test_that_is_named_exists() -> Result<()> {
    let list = std::fs::read_to_string(repository().join("docs/internals/cases.md"))?;
    let all: String = sources(&[".rs"])?.into_iter().map(|source| source.text).collect();
    let mut cases = BTreeSet::new();
    for line in list.lines() {
        if let Ok(number) = line.split('|').nth(1).unwrap_or_default().trim().parse::<u32>() {
            ensure!(cases.insert(number), "case {number} is listed twice");
            ensure!(line.contains('`'), "{line}");
        }
        for test in line.split('`').skip(1).step_by(2) {
            let exists = ["(", ",\n", ": "]
                .iter()
                .any(|end| all.contains(&format!(" {test}{end}")));
            ensure!(exists, "docs/internals/cases.md names {test}, which is no test");
        }
    }
    assert_eq!(cases.len(), 76);
    Ok(())
}

/// The libraries are packaged separately, and the agent's tables are released, so no one place can hold this statement.
#[test]
fn all_libraries_ask_about_a_lost_answer_with_the_same_statement() -> Result<()> {
    let mut texts = BTreeSet::new();
    for file in [
        "go/inquiry.go",
        "java/jta/src/main/java/covenant/jta/internal/postgres/Inquiry.java",
        "python/src/covenant_sql/_core/postgres/inquiry.py",
        "sql/src/postgres/inquiry.rs",
    ] {
        let source = std::fs::read_to_string(repository().join("participant").join(file))?;
        let body = source.split("$$").nth(1).unwrap_or_default();
        ensure!(body.contains("pg_xact_status"), "{file} has no such statement");
        texts.insert(Vec::from_iter(body.split_whitespace()).join(" "));
    }
    ensure!(texts.len() == 1, "they differ: {texts:#?}");
    Ok(())
}
