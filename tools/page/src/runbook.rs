//! Renders the runbook, which is embedded in the binary. It parses only the Markdown that the runbook uses.

use crate::html::{Block, Line, Page, Piece, Row, Section, anchor, capital};

const TEXT: &str = include_str!("../../../docs/operating/runbook.md");

/// The title and the text of each section.
fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    TEXT.split("\n##")
        .filter_map(|part| part.trim_start_matches(['#', ' ']).split_once('\n'))
}

/// The URL of the section that has this code in its heading, or else in its table.
pub(crate) fn address(code: &str) -> String {
    let names = |list: &str| list.split(", ").any(|name| name.trim_matches(['`', ' ']) == code);
    let has_row = |text: &str| text.lines().filter_map(|line| line.split('|').nth(1)).any(names);
    let found = sections()
        .find(|(title, _)| names(title))
        .or_else(|| sections().find(|(_, text)| has_row(text)));
    format!("/runbook#{}", anchor(found.unwrap_or_default().0))
}

pub(crate) fn link(code: &str) -> Piece {
    Piece::link("What the runbook says", address(code))
}

pub(crate) fn page() -> Page {
    sections().fold(Page::new("Runbook"), |page, (title, text)| {
        let mut section = Section::new(if title == "Runbook" { "" } else { title });
        for (at, part) in text.split("```").enumerate() {
            if at % 2 == 1 {
                section.blocks.push(Block::Commands(
                    part.split_once('\n').unwrap_or_default().1.to_owned(),
                ));
            } else {
                let apart =
                    |text: String, item| text.replace(&format!("\n{item}. "), &format!("\n\n{item}. "));
                let part = (1..10).fold(part.replace("\n* ", "\n\n• "), apart);
                section.blocks.extend(
                    part.split("\n\n")
                        .map(str::trim)
                        .filter(|text| !text.is_empty())
                        .map(paragraph),
                );
            }
        }
        page.with(section)
    })
}

fn paragraph(text: &str) -> Block {
    let mut lines = text
        .lines()
        .map(|line| line.trim_matches('|').split(" | ").map(str::trim));
    match lines.next() {
        Some(titles) if text.starts_with('|') && text.lines().count() > 2 => {
            let rows = lines
                .skip(1)
                .map(|cells| Row::from_iter(titles.clone().map(capital).zip(cells.map(inline))));
            Block::Table(rows.collect())
        }
        _ => Block::Text(inline(text)),
    }
}

fn inline(mut text: &str) -> Line {
    let mut line = Line::default();
    while let Some(at) = text.find(['`', '*', '[']) {
        let (piece, rest) =
            marked(&text[at..]).unwrap_or((Piece::Text(text[at..=at].to_owned()), &text[at + 1..]));
        (line, text) = (line.and(&text[..at]).and(piece), rest);
    }
    line.and(text)
}

/// The code, emphasis or link with which `text` begins, and what follows it.
fn marked(text: &str) -> Option<(Piece, &str)> {
    let between = |mark| text.strip_prefix(mark)?.split_once(mark);
    if let Some((code, rest)) = between("`") {
        return Some((Piece::Code(code.to_owned()), rest));
    }
    if let Some((strong, rest)) = between("**").or(between("*")) {
        return Some((Piece::Strong(strong.replace('`', "")), rest));
    }
    let (words, rest) = text.strip_prefix('[')?.split_once("](")?;
    let (to, rest) = rest.split_once(')')?;
    // Links to other files become text, because those files are not embedded.
    let piece = match to.starts_with('#') {
        true => Piece::link(words, to),
        false if to.ends_with(words) => Piece::Code(words.to_owned()),
        false => Piece::Text(format!("{words} ({to})")),
    };
    Some((piece, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The codes and alerts in the runbook's headings and first columns. The end-to-end tests under `monitoring` check
    /// that these are all the codes and alerts there are.
    fn codes() -> Vec<&'static str> {
        let entries = TEXT
            .lines()
            .filter_map(|line| line.strip_prefix("### ").or(line.strip_prefix("| ")));
        let names = entries
            .filter_map(|entry| entry.split(" | ").next())
            .flat_map(|names| names.split(", "));
        let is_code = |name: &&str| {
            let is_capitals = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
            (name.len() > 2 && is_capitals) || (name.starts_with("Covenant") && !name.contains(' '))
        };
        names.map(|name| name.trim_matches('`')).filter(is_code).collect()
    }

    /// The headings and alerts that the source of the pages names.
    fn named_by_pages() -> Vec<String> {
        let mut names = Vec::new();
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/pages")).unwrap() {
            let source = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let pieces = Vec::from_iter(source.split('"'));
            let is_named =
                |pair: &&[&str]| pair[0].ends_with("runbook::link(") || pair[1].starts_with("Covenant");
            names.extend(pieces.windows(2).filter(is_named).map(|pair| pair[1].to_owned()));
        }
        names
    }

    #[test]
    fn the_link_for_each_code_leads_to_a_section_that_names_it() {
        let html = page().to_string();
        let resolves = |name: &str| {
            let heading = format!("<h2 id=\"{}\">", address(name).trim_start_matches("/runbook#"));
            let section = html.split("<section>").find(|section| section.contains(&heading));
            section.is_some_and(|section| section.contains(name))
        };
        let (mut names, named) = (codes(), named_by_pages());
        assert!(names.len() > 200 && named.len() > 10, "{names:?} {named:?}");
        names.extend(named.iter().map(String::as_str));
        names.retain(|name| !resolves(name));
        assert!(names.is_empty(), "no link leads to {names:?}");
        assert!(!resolves("NO_SUCH_CODE"));
    }
}
