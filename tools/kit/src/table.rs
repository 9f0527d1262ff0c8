//! Renders text tables. A [`Column`] shows one field of the JSON output, so tables and JSON cannot disagree.

use serde::Serialize;
use serde_json::{Value, json};
use unicode_width::UnicodeWidthStr;

/// The number of spaces between two columns.
const GAP: usize = 2;

/// A wider cell is shown whole, but does not widen its column. Otherwise one long cell would pad every row.
const MAX_COLUMN_WIDTH: usize = 200;

/// How a table shows one field.
#[derive(Clone, Copy)]
pub struct Column {
    /// The heading, in capitals.
    pub title: &'static str,
    /// The key of the JSON field.
    pub key: &'static str,
    is_right: bool,
    /// Whether only `-o wide` shows it.
    pub is_wide: bool,
    /// Formats a non-null value.
    pub format: fn(&Value) -> String,
}

/// A left-aligned column with the field `key` of each row.
pub const fn column(title: &'static str, key: &'static str) -> Column {
    Column {
        title,
        key,
        is_right: false,
        is_wide: false,
        format: cell,
    }
}

impl Column {
    /// Aligns the column to the right.
    pub const fn right(mut self) -> Self {
        self.is_right = true;
        self
    }

    /// Shows the column only with `-o wide`.
    pub const fn wide(mut self) -> Self {
        self.is_wide = true;
        self
    }

    /// Formats values other than null with this function in place of [`cell`].
    pub const fn format(self, format: fn(&Value) -> String) -> Self {
        Self { format, ..self }
    }
}

/// The default text of a value.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(_) => joined(value, ",", cell),
        Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// The items of a list in one cell.
pub fn joined(list: &Value, separator: &str, format: fn(&Value) -> String) -> String {
    let items = list.as_array().into_iter().flatten();
    items.map(format).collect::<Vec<_>>().join(separator)
}

/// Columns with their rows.
#[derive(Clone, Debug, Default)]
pub struct Table {
    header: Vec<String>,
    /// The indexes of right-aligned columns.
    right: Vec<usize>,
    /// The minimum widths of the first columns.
    widths: Vec<u16>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// One row per item.
    pub fn of(columns: &[Column], items: impl IntoIterator<Item: Serialize>, wide: bool) -> Self {
        let columns = || columns.iter().filter(|column| wide || !column.is_wide);
        let text = |column: &Column, item: &Value| match item.get(column.key) {
            Some(Value::Null) => String::new(),
            Some(value) => (column.format)(value),
            None => unreachable!("the column {} names no field", column.title),
        };
        let row = |item: Value| columns().map(|column| text(column, &item)).collect();
        let right = columns().enumerate().filter(|(_, column)| column.is_right);
        Self {
            header: columns().map(|column| column.title.to_owned()).collect(),
            right: right.map(|(index, _)| index).collect(),
            widths: Vec::new(),
            rows: items.into_iter().map(|item| row(json!(item))).collect(),
        }
    }

    /// An empty table, to be filled with [`Table::row`].
    pub fn new(header: &[&str]) -> Self {
        Self {
            header: header
                .iter()
                .map(|title| title.replace(char::is_control, " "))
                .collect(),
            ..Self::default()
        }
    }

    /// Aligns these columns to the right.
    pub fn right(mut self, columns: &[usize]) -> Self {
        self.right = columns.to_vec();
        self
    }

    /// Sets the minimum widths of the first columns, in characters.
    pub fn at_least(mut self, widths: &[u16]) -> Self {
        self.widths = widths.to_vec();
        self
    }

    /// Adds a row.
    pub fn row(&mut self, row: Vec<String>) {
        assert_eq!(row.len(), self.header.len(), "a row has one cell per column");
        self.rows.push(row);
    }

    /// Whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Keeps only the first rows if the first column has this heading, and returns how many it has left out.
    pub fn shorten(&mut self, heading: &str, most: usize) -> usize {
        match self.header.first().is_some_and(|first| first == heading) {
            true => self.rows.drain(most.min(self.rows.len())..).count(),
            false => 0,
        }
    }

    /// The text, without trailing blanks.
    pub fn render(&self, with_header: bool) -> String {
        let header = with_header.then(|| self.header.clone());
        let rows = self
            .rows
            .iter()
            .map(|row| row.iter().map(|cell| shown(cell)).collect());
        let rows: Vec<Vec<String>> = header.into_iter().chain(rows).collect();
        let width = |index: usize| {
            let least = self.widths.get(index).copied().map_or(0, usize::from);
            let widths = rows.iter().map(|row| row[index].width());
            widths
                .filter(|width| *width <= MAX_COLUMN_WIDTH)
                .fold(least, usize::max)
        };
        let widths = Vec::from_iter((0..self.header.len()).map(width));
        let padded = |(index, cell): (usize, &String)| {
            let padding = " ".repeat(widths[index].saturating_sub(cell.width()));
            match self.right.contains(&index) {
                true => padding + cell,
                false => format!("{cell}{padding}"),
            }
        };
        let line = |row: &Vec<String>| {
            let cells = Vec::from_iter(row.iter().enumerate().map(padded));
            cells.join(&" ".repeat(GAP)).trim_end().to_owned()
        };
        let lines = Vec::from_iter(rows.iter().map(line));
        lines.join("\n") + "\n"
    }
}

/// An empty cell is shown as a dash.
fn shown(cell: &str) -> String {
    if cell.is_empty() {
        "-".to_owned()
    } else {
        // Text from a participant must not inject terminal escape sequences.
        cell.replace(char::is_control, " ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_cell_does_not_widen_the_other_rows() {
        let (mut table, long) = (Table::new(&["ID", "WHY"]), "x".repeat(100_000));
        for id in [&long, "日本", "T1"] {
            table.row(vec![id.to_owned(), "y".to_owned()]);
        }
        assert_eq!(
            table.render(true),
            format!("ID    WHY\n{long}  y\n日本  y\nT1    y\n")
        );
    }

    #[test]
    fn columns_are_aligned_and_control_characters_removed() {
        let columns = [
            column("NAME", "a"),
            column("SUM", "b").right(),
            column("OK", "c").wide(),
        ];
        let rows = [
            json!({"a": "x\u{1b}\n\u{9b}y", "b": 5000, "c": true}),
            json!({"a": null, "b": 0, "c": false}),
        ];
        let text = |wide| Table::of(&columns, &rows, wide).render(true);
        assert_eq!(text(false), "NAME    SUM\nx   y  5000\n-         0\n");
        assert_eq!(text(true), "NAME    SUM  OK\nx   y  5000  yes\n-         0  no\n");
    }
}
