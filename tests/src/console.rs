//! Reads the commands of a page's `console` blocks, so that a test can run them.
//!
//! A line that begins with `$ ` is a command, and one that ends in ` &` stays running. A line `[exit N]` is the exit code of
//! the command before it, which is 0 without one.

use anyhow::{Context, Result};

/// One command.
#[derive(Default, Debug)]
pub struct Step {
    /// The shell line, without its ` &`.
    pub line: String,
    /// Whether it stays running.
    pub stays: bool,
    /// Its exit code.
    pub exit: i32,
    /// What the page shows as its output.
    pub shown: String,
}

/// The commands of all `console` blocks, in order.
pub fn steps(text: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for line in crate::markdown::blocks(text, "console").concat().lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            let (line, stays) = (command.trim_end_matches(" &").to_owned(), command.ends_with(" &"));
            steps.push(Step {
                line,
                stays,
                ..Step::default()
            });
            continue;
        }
        let step = steps.last_mut().context("a block begins with a command")?;
        match line.strip_prefix("[exit ") {
            Some(code) => step.exit = code.trim_end_matches(']').parse()?,
            None => step.shown += &format!("{line}\n"),
        }
    }
    Ok(steps)
}
