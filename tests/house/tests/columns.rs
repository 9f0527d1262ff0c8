//! Scripts read the command's tables by position, so a new column goes last.

use anyhow::Result;

use crate::sources;

const RELEASED: &str = concat!(
    include_str!("../../fixtures/75bbcde.columns"),
    include_str!("../../fixtures/966b1b95.columns"),
    include_str!("../../fixtures/656b1a42.columns"),
    include_str!("../../fixtures/c4536543.columns"),
    include_str!("../../fixtures/a3990fa2.columns")
);

/// The items of the list whose opening bracket stands just before `text`.
fn items(text: &str) -> Vec<&str> {
    let (mut items, mut start, mut depth, mut is_quoted) = (Vec::new(), 0, 0, false);
    for (at, character) in text.char_indices() {
        match character {
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            ',' | ']' if depth == 0 => {
                items.push(text[start..at].trim());
                start = at + 1;
                if character == ']' {
                    break;
                }
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    items.retain(|item| !item.is_empty());
    items
}

/// The title of a column, with a star if only `-o wide` shows it. A constant or a variable is named after its title.
fn title(item: &str) -> String {
    let title = item
        .split('"')
        .nth(1)
        .map_or_else(|| item.to_uppercase(), str::to_owned);
    title + if item.contains(".wide()") { "*" } else { "" }
}

/// The titles of every list in the text that begins with a column or a title.
fn headers(text: &str) -> Vec<Vec<String>> {
    let lists = text.match_indices('[').map(|(at, _)| text[at + 1..].trim_start());
    let is_header = |list: &&str| {
        ["column(", "figure(", "\""]
            .iter()
            .any(|start| list.starts_with(start))
    };
    lists
        .filter(is_header)
        .map(|list| items(list).into_iter().map(title).collect())
        .collect()
}

/// Whether a header continues a line of [`RELEASED`].
fn continues(header: &[String], released: &str) -> bool {
    let header = header.join(" | ") + " |";
    match released.strip_suffix(" (closed)") {
        Some(whole) => header == format!("{whole} |"),
        None => header.starts_with(&format!("{released} |")),
    }
}

#[test]
fn every_released_table_begins_with_its_released_columns() -> Result<()> {
    let mut today = Vec::new();
    for source in sources(&[".rs"])?.iter().filter(|source| !source.is_test()) {
        if source.name.starts_with("tools/") && !source.name.starts_with("tools/page/") {
            today.extend(headers(&source.shipped()));
        }
    }
    let tables = RELEASED
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut changed = Vec::from_iter(tables);
    changed.retain(|released| !today.iter().any(|header| continues(header, released)));
    assert!(
        changed.is_empty(),
        "add new columns last; no table begins like these: {changed:#?}"
    );
    Ok(())
}

#[test]
fn a_column_may_be_appended_but_not_inserted_renamed_or_hidden() {
    let fits = |list: &str| continues(&headers(list)[0], "A | B*");
    assert!(fits(
        r#"[column("A", "a").format(|v| f(v["],"], 1)), column("B", "b").wide(), C,]"#
    ));
    assert!(!fits(r#"[column("A", "a"), C, column("B", "b").wide()]"#));
    assert!(!fits(r#"[column("A", "a"), column("BB", "b").wide()]"#));
    assert!(!fits(r#"[column("A", "a").wide(), column("B", "b").wide()]"#));
    assert!(!continues(&headers(r#"["A", "B"]"#)[0], "A (closed)"));
}
