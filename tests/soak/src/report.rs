//! Output of the long runs: progress on stderr, the result on stdout as rows or as JSON.

#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::io::IsTerminal;

use anyhow::Result;
use serde_json::Value;

/// The profile of this build. Only figures of a release build mean anything.
pub const PROFILE: &str = if cfg!(debug_assertions) {
    "debug"
} else {
    "release"
};

/// How a result is printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Format {
    /// One row for each value.
    Table,
    /// One line of JSON.
    Json,
}

impl Format {
    /// Prints a result.
    pub fn print(self, result: &Value) {
        progress("");
        match self {
            Self::Table => rows("", result),
            Self::Json => println!("{result}"),
        }
    }
}

fn rows(name: &str, value: &Value) {
    match value {
        Value::Object(members) => members
            .iter()
            .for_each(|(key, value)| rows(&format!("{name}{key} "), value)),
        Value::Array(items) => items.iter().for_each(|item| rows(name, item)),
        Value::String(text) => println!("{name:<48} {text}"),
        _ if value.is_f64() => println!("{name:<48} {:.2}", value.as_f64().unwrap_or_default()),
        _ => println!("{name:<48} {value}"),
    }
}

/// Prints a progress line. On a terminal each line replaces the last.
pub fn progress(line: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[2K{line}");
    } else if !line.is_empty() {
        eprintln!("{line}");
    }
}

/// Prints `done` of `all` as progress; without a terminal only at each tenth.
pub fn counted(what: &str, done: usize, all: usize) {
    if std::io::stderr().is_terminal() || done.is_multiple_of((all / 10).max(1)) {
        progress(&format!("{what}: {done} of {all}"));
    }
}

/// Builds the command under test, and says so.
pub fn build() -> Result<()> {
    progress("building covenant, which takes some minutes the first time");
    covenant_tests::binary::binary().map(drop)
}
