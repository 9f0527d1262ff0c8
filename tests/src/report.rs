//! How far a long run is, for people on stderr: over and over on one line of a terminal, else line by line.

use std::io::{IsTerminal, Write};

use anyhow::Result;

use crate::binary::binary;

/// Into how many parts a count is cut where every line stays.
const PARTS: usize = 10;

/// Says how far it is.
pub fn progress(line: &str) {
    if std::io::stderr().is_terminal() {
        write(&format!("\r\x1b[2K{line}"));
    } else {
        write(&format!("{line}\n"));
    }
}

/// Says how many of all are done; where every line stays, only at each tenth of them.
pub fn counted(what: &str, done: usize, all: usize) {
    if std::io::stderr().is_terminal() || done == all || done.is_multiple_of((all / PARTS).max(1)) {
        progress(&format!("{what}: {done} of {all}"));
    }
}

/// Leaves the line of a terminal empty, for what is printed next.
pub fn clear() {
    if std::io::stderr().is_terminal() {
        write("\r\x1b[2K");
    }
}

/// Builds the command under test, which can take minutes, and says so.
///
/// # Errors
/// What cargo says when the build fails.
pub fn build() -> Result<()> {
    progress("building covenant, which takes some minutes the first time");
    binary()?;
    clear();
    Ok(())
}

fn write(text: &str) {
    let mut stderr = std::io::stderr();
    // Talk that nobody hears changes nothing.
    let _ = stderr.write_all(text.as_bytes()).and_then(|()| stderr.flush());
}
