//! Reads the tables of errors, defaults and limits in the manual, so that the scenarios expect what it says.
//!
//! It notes which rows a test has used. A row that no scenario holds against a library fails that library's run.

use std::cell::RefCell;
use std::collections::BTreeSet;

use covenant_tests::prelude::*;

const PAGE: &str = "docs/reference/library-errors.md";

thread_local! {
    /// Each test has a thread of its own.
    static USED: RefCell<BTreeSet<String>> = RefCell::default();
}

/// The name and the value of each row.
fn rows() -> Result<Vec<(String, String)>> {
    let text = std::fs::read_to_string(repository().join(PAGE))?;
    let table = |header: &'static str| {
        let lines = text.lines().skip_while(move |line| !line.starts_with(header));
        lines.take_while(|line| line.starts_with('|')).skip(2)
    };
    let rows = table("| reason | effect |").chain(table("| limit | value |"));
    let row = |line: &str| {
        let mut cells = line.split('|').skip(1).map(|cell| cell.trim_matches([' ', '`']));
        Some((cells.next()?.to_owned(), cells.next()?.to_owned()))
    };
    rows.map(row).collect::<Option<_>>().context("a row has no value")
}

/// The effect of an error with this reason.
pub(crate) fn effect(reason: &str) -> Result<String> {
    USED.with_borrow_mut(|used| used.insert(reason.to_owned()));
    let row = rows()?.into_iter().find(|(name, _)| name == reason);
    Ok(row.with_context(|| format!("{PAGE} has no row for {reason}"))?.1)
}

/// A default or a limit.
pub(crate) fn number(name: &str) -> Result<u64> {
    Ok(effect(name)?.parse()?)
}

pub(crate) fn every_row_was_used_except(never_reported: &[&str]) -> Result<()> {
    let mut names = Vec::from_iter(rows()?.into_iter().map(|(name, _)| name));
    USED.with_borrow(|used| names.retain(|name| !used.contains(name) && !never_reported.contains(&&**name)));
    ensure!(names.is_empty(), "no scenario checks {names:?} of {PAGE}");
    Ok(())
}
