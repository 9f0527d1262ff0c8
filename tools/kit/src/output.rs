//! Writes commands' results to stdout: tables for people, JSON and YAML for programs.
//!
//! `json` is one indented object for the whole result, `jsonl` one compact object per item, `yaml` the same object as
//! `json`. A closed pipe is not an error. Messages go to stderr, and data to stdout.

use std::io::{self, Write};

use clap::ValueEnum;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::exit::{Exit, Failure};
use crate::parse::quoted;
use crate::table::Column;
pub use crate::table::Table;

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Format {
    /// A table.
    #[default]
    Table,
    /// A table with more columns.
    Wide,
    /// One indented JSON object.
    Json,
    /// One compact JSON object per item, each on its own line.
    Jsonl,
    /// YAML, the same object as json.
    Yaml,
}

/// Whether stdout still has a reader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reader {
    /// The text was written.
    There,
    /// The pipe is closed.
    Gone,
}

/// A list under its name, with the token of the next page if there is one.
struct List<'a, T> {
    name: &'static str,
    items: &'a [T],
    next: &'a str,
}

impl<T: Serialize> Serialize for List<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry(self.name, self.items)?;
        if !self.next.is_empty() {
            map.serialize_entry("next_page_token", self.next)?;
        }
        map.end()
    }
}

/// Writes answers in one format.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct Output {
    /// The output format. Data goes to stdout, messages to stderr.
    #[arg(
        id = "output",
        short,
        long,
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    pub format: Format,
}

impl Output {
    /// Writes in this format.
    pub fn new(format: Format) -> Self {
        Self { format }
    }

    /// Whether the format is JSON, JSON lines or YAML.
    pub fn is_for_programs(self) -> bool {
        match self.format {
            Format::Table | Format::Wide => false,
            Format::Json | Format::Jsonl | Format::Yaml => true,
        }
    }

    /// Whether the format is `jsonl`, so that a long list can be streamed.
    pub fn is_for_lines(self) -> bool {
        self.format == Format::Jsonl
    }

    /// Whether a list is written as one object, and so must be collected first.
    pub fn is_one_object(self) -> bool {
        matches!(self.format, Format::Json | Format::Yaml)
    }

    /// Whether the format is `wide`.
    pub fn is_wide(self) -> bool {
        self.format == Format::Wide
    }

    /// Writes one object.
    pub fn one(self, value: &impl Serialize, tables: impl FnOnce(bool) -> Vec<Table>) -> Result<(), Failure> {
        let text = self.render(value, tables)?;
        write(&text).map(drop)
    }

    /// Writes a list with these columns, and says on stderr how to get the next page if there is one.
    pub fn rows(
        self,
        name: &'static str,
        columns: &[Column],
        items: impl IntoIterator<Item: Serialize>,
        next: &str,
    ) -> Result<Exit, Failure> {
        let items: Vec<_> = items.into_iter().collect();
        self.list(name, &items, next, |wide| Table::of(columns, &items, wide))?;
        if !next.is_empty() {
            say(&format!("there is more: --page-token {}", quoted(next)));
        }
        Ok(Exit::Done)
    }

    /// Writes a list under the key `name`. `next` is the next page's token, or empty.
    pub fn list<T: Serialize>(
        self,
        name: &'static str,
        items: &[T],
        next: &str,
        table: impl FnOnce(bool) -> Table,
    ) -> Result<(), Failure> {
        if self.format == Format::Jsonl {
            let lines: Result<Vec<String>, Failure> = items.iter().map(compact).collect();
            return write(&lines?.concat()).map(drop);
        }
        self.one(&List { name, items, next }, |wide| vec![table(wide)])
    }

    /// Writes one item of a stream. A table gets its header before the first item, and JSON is always compact.
    pub fn item(
        self,
        value: &impl Serialize,
        is_first: bool,
        table: impl FnOnce(bool) -> Table,
    ) -> Result<Reader, Failure> {
        let text = match self.format {
            Format::Table => table(false).render(is_first),
            Format::Wide => table(true).render(is_first),
            Format::Json | Format::Jsonl => compact(value)?,
            Format::Yaml => format!("---\n{}", yaml(value)?),
        };
        write(&text)
    }

    /// Reports a failure and the suggested commands on stderr. For JSON and YAML it also writes the failure to stdout.
    pub fn fail(self, failure: &Failure) -> Exit {
        say(&format!("covenant: {}: {}", failure.code, failure.message));
        failure.next.iter().for_each(|next| say(&format!("next: {next}")));
        if self.is_for_programs() {
            let _ = self.one(&failure.view(), |_| Vec::new());
        }
        failure.exit
    }

    fn render(
        self,
        value: &impl Serialize,
        tables: impl FnOnce(bool) -> Vec<Table>,
    ) -> Result<String, Failure> {
        match self.format {
            Format::Table | Format::Wide => {
                let tables = tables(self.is_wide()).into_iter().map(|table| table.render(true));
                Ok(tables.collect::<Vec<_>>().join("\n"))
            }
            Format::Json => {
                Ok(serde_json::to_string_pretty(value).map_err(|error| unwritable(&error))? + "\n")
            }
            Format::Jsonl => compact(value),
            Format::Yaml => yaml(value),
        }
    }
}

/// Writes a line to stderr, [`printable`] and with secrets masked. Unlike `eprintln!` it does not panic if stderr is closed.
pub fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(&crate::secrets::mask(line)));
}

/// The text without control characters other than line feeds. A message may quote a row or a file, which must not command
/// the terminal.
pub fn printable(text: &str) -> String {
    text.replace(|one: char| one.is_control() && one != '\n', " ")
}

/// Writes text to stdout and flushes it.
pub fn write(text: &str) -> Result<Reader, Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(Reader::There),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(Failure::internal(
            "STDOUT",
            format!("stdout could not be written: {error}"),
        )),
    }
}

/// One JSON object on a line.
pub fn compact(value: &impl Serialize) -> Result<String, Failure> {
    Ok(serde_json::to_string(value).map_err(|error| unwritable(&error))? + "\n")
}

fn yaml(value: &impl Serialize) -> Result<String, Failure> {
    let mut text = serde_saphyr::to_string(value).map_err(|error| unwritable(&error))?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text)
}

fn unwritable(error: &dyn std::error::Error) -> Failure {
    Failure::internal(
        "OUTPUT",
        format!("the answer could not be written in this format: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_its_name_and_a_token_only_if_there_is_more() {
        let items = [1, 2];
        let text = |next| {
            serde_json::to_string(&List {
                name: "accounts",
                items: &items,
                next,
            })
            .unwrap()
        };
        assert_eq!(text(""), r#"{"accounts":[1,2]}"#);
        assert_eq!(text("t"), r#"{"accounts":[1,2],"next_page_token":"t"}"#);
    }

    #[test]
    fn one_value_in_every_format() {
        let value = serde_json::json!({"a": 1, "b": null});
        let render = |format| {
            Output::new(format)
                .render(&value, |_| vec![Table::new(&["ACCOUNT"]); 2])
                .unwrap()
        };
        assert_eq!(render(Format::Json), "{\n  \"a\": 1,\n  \"b\": null\n}\n");
        assert_eq!(render(Format::Jsonl), "{\"a\":1,\"b\":null}\n");
        let read: serde_json::Value = serde_saphyr::from_str(&render(Format::Yaml)).unwrap();
        assert_eq!(read, value);
        assert_eq!(render(Format::Table).matches("ACCOUNT").count(), 2);
    }
}
