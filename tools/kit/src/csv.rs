//! Writes CSV as RFC 4180 has it, so that a spreadsheet takes every text as text.

use csv::{Terminator, WriterBuilder};

/// No UTF-8 has this byte. The writer quotes each field that has it, and it is removed afterwards.
const FORCES_QUOTES: u8 = 0xff;

/// One field.
#[derive(Clone, Copy)]
pub enum Cell<'a> {
    /// An empty field.
    Null,
    /// A number, which may begin with a minus sign.
    Number(&'a str),
    /// A text. The empty one is two quotation marks, as in PostgreSQL's CSV.
    Text(&'a str),
}

impl Cell<'_> {
    fn bytes(self) -> Vec<u8> {
        let text = match self {
            Self::Null => return Vec::new(),
            Self::Number(digits) => return digits.into(),
            Self::Text(text) => text,
        };
        // A spreadsheet would run such a text as a formula. Its own apostrophe gets one too, so that one can be removed.
        let is_formula =
            text.trim_start().starts_with(['=', '+', '-', '@']) || text.starts_with(['\'', '\t', '\r']);
        let mut bytes = [if is_formula { "'" } else { "" }, text].concat().into_bytes();
        // Some spreadsheets also split at these two.
        bytes.extend((text.is_empty() || text.contains([';', '\t'])).then_some(FORCES_QUOTES));
        bytes
    }
}

/// The text of these rows.
pub fn write<'a>(rows: impl IntoIterator<Item = Vec<Cell<'a>>>) -> String {
    let mut builder = WriterBuilder::new();
    builder
        .terminator(Terminator::CRLF)
        .comment(Some(FORCES_QUOTES))
        .flexible(true);
    let mut writer = builder.from_writer(Vec::new());
    for row in rows {
        writer
            .write_record(row.into_iter().map(Cell::bytes))
            .expect("a vector takes every write");
    }
    let mut bytes = writer.into_inner().expect("a vector takes every write");
    bytes.retain(|byte| *byte != FORCES_QUOTES);
    String::from_utf8(bytes).expect("all fields are UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_stays_one_cell_of_text() {
        for (text, written) in [
            ("order 1", "order 1"),
            ("a,\"b\"\n", "\"a,\"\"b\"\"\n\""),
            ("a;=1", "\"a;=1\""),
            ("", "\"\""),
            ("=1+1", "'=1+1"),
            (" @x", "' @x"),
            ("'a", "''a"),
        ] {
            let row = vec![Cell::Text(text), Cell::Null, Cell::Number("-1")];
            assert_eq!(write([row]), format!("{written},,-1\r\n"));
        }
    }
}
