//! Checks that the prose of every page is wrapped, so that it can be read in an editor and in a diff.

use std::collections::BTreeSet;

use anyhow::Result;
use pulldown_cmark::{Event, Options, Parser, Tag};

use crate::sources;

/// The most characters of a line of prose.
const MAX_COLUMNS: usize = 120;

/// The numbers of the lines that are too long, and have a space at which they could be broken.
fn long_lines(page: &str) -> BTreeSet<usize> {
    let lines = Vec::from_iter(page.lines());
    let (mut long, mut exempt_until) = (BTreeSet::new(), 0);
    for (event, at) in Parser::new_ext(page, Options::ENABLE_TABLES).into_offset_iter() {
        match event {
            Event::Start(
                Tag::Table(_)
                | Tag::CodeBlock(_)
                | Tag::Heading { .. }
                | Tag::Link { .. }
                | Tag::Image { .. },
            ) => exempt_until = at.end.max(exempt_until),
            Event::Text(text) if at.start >= exempt_until && text.contains(' ') => {
                let line = page[..at.start].matches('\n').count();
                if lines[line].chars().count() > MAX_COLUMNS {
                    long.insert(line + 1);
                }
            }
            _ => {}
        }
    }
    long
}

#[test]
fn prose_is_wrapped() -> Result<()> {
    let mut long = Vec::new();
    for page in sources(&[".md"])? {
        let is_transcript =
            page.name.starts_with("tests/simulations/cluster/golden/") && !page.name.ends_with("README.md");
        if !is_transcript && !page.text.contains("\n<!-- Generated from ") {
            long.extend(
                long_lines(&page.text)
                    .iter()
                    .map(|line| format!("{}:{line}", page.name)),
            );
        }
    }
    assert!(long.is_empty(), "more than {MAX_COLUMNS} columns: {long:#?}");
    Ok(())
}

#[test]
fn only_a_line_that_can_be_broken_is_too_long() {
    let full = "µs ".repeat(MAX_COLUMNS / 3 - 1) + "end";
    for (page, expected) in [
        ("@", &[][..]),
        ("a\n@.", &[2]),
        ("* @\n\n> @", &[1, 3]),
        ("# @\n\n| a |\n|---|\n| @ |\n\n```\n@.\n```\n\n<!-- @ -->", &[]),
        ("* [@](a).\n* `@`,", &[]),
        ("See [@](a).\n`@` and more", &[1, 2]),
    ] {
        let found = long_lines(&page.replace('@', &full));
        assert_eq!(Vec::from_iter(found), expected, "{page}");
    }
}
