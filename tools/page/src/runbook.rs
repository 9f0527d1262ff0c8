//! Renders the runbook and the catalogue of codes, which are embedded in the binary. It parses only the Markdown that
//! they use.

use covenant_operator::codes::{self, Code};

use crate::html::{Block, Line, Page, Piece, Row, Section, anchor, capital, href};

/// The runbook, and the pages that have more of its procedures.
const PAGES: [(&str, &str); 4] = [
    (codes::RUNBOOK, include_str!("../../../docs/operating/runbook.md")),
    (
        "docs/operating/saga-recovery.md",
        include_str!("../../../docs/operating/saga-recovery.md"),
    ),
    (
        "docs/operating/maintenance.md",
        include_str!("../../../docs/operating/maintenance.md"),
    ),
    (
        "docs/reference/ledger.md",
        include_str!("../../../docs/reference/ledger.md"),
    ),
];

/// The title and the text of each section, without the ledger's tour and the runbook's pointers to the other pages.
fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    let procedures = PAGES.into_iter().map(|(_, text)| {
        let start = text.find("## Operating a ledger").unwrap_or(0);
        &text[start..text.find("\n## On other pages").unwrap_or(text.len())]
    });
    let all = procedures.flat_map(|text| text.split("\n##"));
    all.filter_map(|part| part.trim_start_matches(['#', ' ']).split_once('\n'))
}

/// The anchor in a link to one of the embedded sections.
fn embedded(link: &str) -> Option<&str> {
    let (file, anchor) = link.split_at(link.find('#')?);
    let file = file.trim_start_matches("../");
    PAGES
        .iter()
        .any(|(page, _)| page.ends_with(file))
        .then_some(anchor)
}

/// The URL of the section that has this name in its heading, or else of the code's entry in the catalogue.
pub(crate) fn address(code: &str) -> String {
    match sections().find(|(title, _)| title.split(", ").any(|name| name == code)) {
        Some((title, _)) => format!("/runbook#{}", anchor(title)),
        None => href("/codes", &[("code", code)]),
    }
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
                let texts = part.split("\n\n").map(str::trim);
                section
                    .blocks
                    .extend(texts.filter(|text| !text.is_empty()).map(paragraph));
            }
        }
        page.with(section)
    })
}

/// The entries for one code, or for all if `only` is empty.
pub(crate) fn catalogue(only: &str) -> Page {
    let is_wanted = |one: &&Code| only.is_empty() || one.code == only;
    let found = Vec::from_iter(codes::all().iter().filter(is_wanted));
    if found.is_empty() {
        let why = "Covenant has no such code. It may be a participant's own.";
        return Page::new("Codes").with(Section::new("").text(why));
    }
    let groups = found.chunk_by(|one, next| one.group == next.group);
    groups.fold(Page::new("Codes"), |page, group| {
        let section = Section::new(group[0].group).with(Block::Text(inline(group[0].note)));
        page.with(section.table(group.iter().copied().map(entry), ""))
    })
}

fn entry(one: &Code) -> Row {
    let see = one.see.as_deref().map(|see| match embedded(see) {
        Some(section) => Piece::link("Steps", format!("/runbook{section}")),
        None => Piece::Text(see.to_owned()),
    });
    vec![
        ("Code".to_owned(), Line::from(one.code)),
        ("Meaning".to_owned(), inline(one.meaning)),
        ("What to do".to_owned(), inline(one.action)),
        ("See".to_owned(), Line::from_iter(see)),
    ]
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
    let piece = match to.trim_start_matches("../reference/").strip_prefix("codes.md") {
        Some(group) => Piece::link(words, format!("/codes{group}")),
        None if let Some(anchor) = embedded(to) => Piece::link(words, anchor),
        None if to.ends_with(words) => Piece::Code(words.to_owned()),
        None => Piece::Text(format!("{words} ({to})")),
    };
    Some((piece, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let resolves = |name: &str| match address(name).strip_prefix("/runbook#") {
            Some(id) => html.contains(&format!("<h2 id=\"{id}\">")),
            None => catalogue(name).to_string().contains(name),
        };
        let named = named_by_pages();
        assert!(named.len() > 10, "{named:?}");
        let mut names = Vec::from_iter(codes::all().iter().map(|one| one.code));
        names.extend(named.iter().map(String::as_str));
        names.retain(|name| !resolves(name));
        assert!(names.is_empty(), "no link leads to {names:?}");
        assert!(!resolves("NO_SUCH_CODE"));
    }
}
