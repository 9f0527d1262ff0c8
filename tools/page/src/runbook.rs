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
