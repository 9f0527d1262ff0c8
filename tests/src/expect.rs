//! Assertions on text and JSON that show the whole value when they fail.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Fails unless the text contains each of these parts.
pub fn contains(text: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(text.contains(part), "no {part:?} in: {text}");
    }
    Ok(())
}

/// An assertion on what the coordinator answered.
pub trait IsOutcome {
    /// Fails unless the outcome has this name, such as `COMMITTED`.
    fn is(&self, word: &str) -> Result<()>;
}

impl IsOutcome for covenant_client::Outcome {
    fn is(&self, word: &str) -> Result<()> {
        ensure!(self.word() == word, "expected {word}: {self:?}");
        Ok(())
    }
}

/// Access to JSON by dotted paths such as `needs.0.code`. A path that does not exist is an error.
pub trait Fields {
    /// The value at a path.
    fn at(&self, path: &str) -> Result<&Value>;

    /// Fails unless every `path=value` holds. They are separated by spaces; a value that is not JSON is a string.
    fn has(&self, expected: &str) -> Result<()> {
        for pair in expected.split_whitespace() {
            let (path, value) = pair.split_once('=').context("write path=value")?;
            let value = serde_json::from_str(value).unwrap_or_else(|_| Value::from(value));
            ensure!(*self.at(path)? == value, "not {pair} in {}", self.at("")?);
        }
        Ok(())
    }

    /// The string at a path.
    fn text(&self, path: &str) -> Result<&str> {
        (self.at(path)?.as_str()).with_context(|| format!("{path} is no string"))
    }

    /// The number at a path.
    fn number(&self, path: &str) -> Result<f64> {
        (self.at(path)?.as_f64()).with_context(|| format!("{path} is no number"))
    }

    /// The array at a path.
    fn list(&self, path: &str) -> Result<&Vec<Value>> {
        (self.at(path)?.as_array()).with_context(|| format!("{path} is no array"))
    }

    /// One string member of every element of the array at a path.
    fn column(&self, path: &str, member: &str) -> Result<Vec<&str>> {
        self.list(path)?.iter().map(|row| row.text(member)).collect()
    }

    /// The first element of the array at a path that [has](Fields::has) these values.
    fn row(&self, path: &str, expected: &str) -> Result<&Value> {
        let rows = self.list(path)?;
        let found = rows.iter().find(|row| row.has(expected).is_ok());
        found.with_context(|| format!("no {expected} among {rows:?}"))
    }
}

impl Fields for Value {
    fn at(&self, path: &str) -> Result<&Value> {
        let pointer = format!("/{}", path.replace('.', "/"));
        let found = self.pointer(pointer.trim_end_matches('/'));
        found.with_context(|| format!("no {path} in {self}"))
    }
}
